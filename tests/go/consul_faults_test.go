package interop

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	consul "github.com/hashicorp/consul/api"
)

// consulBehindRelay starts three servers and a relay with a Consul listener.
func consulBehindRelay(t *testing.T) ([]*daemon, *consulPort) {
	t.Helper()
	servers := three(t)
	r := &daemon{config: filepath.Join(t.TempDir(), "relay.toml")}
	text := fmt.Sprintf("role = \"relay\"\n%s[relay]\nservers = [%q, %q, %q]\n", consulListener, servers[0].rpc, servers[1].rpc, servers[2].rpc)
	if err := os.WriteFile(r.config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if r.cmd != nil && r.cmd.Process != nil {
			_ = r.stop(syscall.SIGKILL)
		}
	})
	r.run(t, "127.0.0.1:0", "127.0.0.1:0")
	return servers, consulOf(t, r, "").ready()
}

// leaderAmong returns the position of the leader.
func (c *consulPort) leaderAmong(servers []*daemon) (nth int) {
	c.t.Helper()
	eventually(c.t, consulPatience, "a leader", func() bool {
		address, _ := c.Status().Leader()
		nth = slices.IndexFunc(servers, func(d *daemon) bool { return d.rpc == address })
		return nth >= 0
	})
	return nth
}

func TestConsulLockAndRenewalsOutliveKilledLeadersBehindARelay(t *testing.T) {
	t.Parallel()
	servers, c := consulBehindRelay(t)
	holder := c.lock("holder")
	c.check(consulAwait(t, "the lock", holder.acquired))
	held, waiter := c.get("lock"), c.lock("waiter")
	id := c.session(consul.SessionEntry{TTL: "10s"})
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() { stopped <- c.Session().RenewPeriodic("10s", id, nil, stop) }()
	c.untilSessions(3)

	for range 2 {
		leader := servers[c.leaderAmong(servers)]
		_ = leader.stop(syscall.SIGKILL)
		c.no(c.KV().Acquire(consulHeld("lock", "rival", id), nil))
		c.equal("the key under a new leader", c.get("lock"), held)
		leader.run(t, leader.rpc, leader.http)
	}
	// A session that is created now and never renewed outlasts the others, unless their renewals arrive.
	left := c.session(consul.SessionEntry{TTL: "10s"})
	eventually(t, consulPatience, "the end of a session without renewals", func() bool {
		<-time.After(200 * time.Millisecond)
		return c.sessionInfo(left) == nil
	})
	c.untilSessions(3)
	c.equal("the key", c.get("lock"), held)
	consulPending(t, "the lock was lost", holder.lost)
	consulPending(t, "the waiter stopped waiting", waiter.acquired)
	consulPending(t, "RenewPeriodic ended", stopped)

	c.check(holder.Unlock())
	c.check(consulAwait(t, "the waiter's lock", waiter.acquired))
	c.equal("the next holder", string(c.get("lock").Value), "waiter")
	close(stop)
	c.check(consulAwait(t, "RenewPeriodic", stopped))
}

func TestConsulFailuresWithoutALeaderHaveStatus500(t *testing.T) {
	t.Parallel()
	servers, c := consulBehindRelay(t)
	id := c.session(consul.SessionEntry{})
	leader := c.leaderAmong(servers)
	_ = servers[(leader+1)%3].stop(syscall.SIGKILL)
	_ = servers[leader].stop(syscall.SIGKILL)
	calls := []func() error{
		func() error { _, _, err := c.Session().Renew(id, nil); return err },
		func() error { _, _, err := c.Session().Create(&consul.SessionEntry{TTL: "1h"}, nil); return err },
		func() error { _, _, err := c.KV().Acquire(consulHeld("k", "v", id), nil); return err },
		func() error { _, _, err := c.KV().Get("k", nil); return err },
		func() error { _, _, err := c.KV().List("", nil); return err },
	}
	failures := make(chan error, len(calls))
	for _, call := range calls {
		go func() { failures <- call() }()
	}
	for range cap(failures) {
		c.refused(consulAwait(t, "an answer", failures), 500, "")
	}
}

func TestConsulTheLimitOnConnectionsAndAShutdownAreRetryable(t *testing.T) {
	const limit = 26
	c := startConsul(t, fmt.Sprintf("[limits]\nconsul_max_conns_per_client = %d\n", limit))
	options := (&consul.QueryOptions{WaitIndex: c.put("k", "v").ModifyIndex}).WithContext(t.Context())
	answers := make(chan error, limit+1)
	read := func() {
		_, _, err := c.KV().Get("k", options)
		answers <- err
	}
	for range cap(answers) {
		go read()
	}
	c.refused(consulAwait(t, "the read beyond the limit", answers), 500, "connections")
	c.check(c.daemon.stop(syscall.SIGTERM))
	for range limit {
		// A read may also end with the unchanged key, or with a broken connection.
		if err := consulAwait(t, "a read at shutdown", answers); err != nil && strings.Contains(err.Error(), "response code") {
			c.refused(err, 500, "")
		}
	}
}
