package interop

import (
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	consul "github.com/hashicorp/consul/api"
)

func TestConsulSessionsAreCreatedShownAndDestroyed(t *testing.T) {
	c := startConsul(t, "")
	node, err := c.Agent().NodeName()
	c.check(err)
	plain := c.session(consul.SessionEntry{TTL: "86400.0s", Checks: []string{"serfHealth"}})
	c.equal("the ID is a UUID", regexp.MustCompile(`^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$`).MatchString(plain), true)
	named, _, err := c.Session().CreateNoChecks(
		&consul.SessionEntry{Name: "job", TTL: "10m", Behavior: "delete", LockDelay: 1500 * time.Millisecond}, nil)
	c.check(err)
	for id, want := range map[string][]any{
		plain: {plain, "", node, "86400.0s", "release", 15 * time.Second},
		named: {named, "job", node, "10m", "delete", 1500 * time.Millisecond},
	} {
		info := c.sessionInfo(id)
		c.equal("the session", []any{info.ID, info.Name, info.Node, info.TTL, info.Behavior, info.LockDelay}, want)
		renewed, _, err := c.Session().Renew(id, nil)
		c.check(err)
		c.equal("the renewed session", renewed, info)
	}
	for range 2 {
		c.done(c.Session().Destroy(plain, nil))
	}
	c.equal("a destroyed session", c.sessionInfo(plain), (*consul.SessionEntry)(nil))
	gone, _, err := c.Session().Renew(plain, nil)
	c.equal("the renewal of a destroyed session", []any{gone, err}, []any{(*consul.SessionEntry)(nil), nil})
	c.equal("RenewPeriodic", c.Session().RenewPeriodic("10ms", plain, nil, nil), consul.ErrSessionExpired)

	for _, wrong := range []struct {
		entry  consul.SessionEntry
		status int
		text   string
	}{
		{consul.SessionEntry{TTL: "9s"}, 500, "Invalid Session TTL"},
		{consul.SessionEntry{TTL: "24h1s"}, 500, "Invalid Session TTL"},
		{consul.SessionEntry{TTL: "soon"}, 400, "TTL"},
		{consul.SessionEntry{TTL: "10s", Behavior: "keep"}, 400, "Behavior"},
		{consul.SessionEntry{TTL: "10s", NodeChecks: []string{"disk"}}, 500, "Missing node registration"},
		{consul.SessionEntry{TTL: "10s", ServiceChecks: []consul.ServiceCheck{{ID: "web"}}}, 500, "Missing node registration"},
	} {
		_, _, err := c.Session().Create(&wrong.entry, nil)
		c.refused(err, wrong.status, wrong.text)
	}
	all, _, err := c.Session().List(nil)
	c.check(err)
	c.equal("the list", all, []*consul.SessionEntry{c.sessionInfo(named)})
}

func TestConsulLocksAreAdvisory(t *testing.T) {
	c := startConsul(t, "")
	one, two := c.session(consul.SessionEntry{}), c.session(consul.SessionEntry{})
	is := func(value, holder string, lockIndex, flags uint64) {
		t.Helper()
		pair := c.get("k")
		c.equal("the key", []any{string(pair.Value), pair.Session, pair.LockIndex, pair.Flags}, []any{value, holder, lockIndex, flags})
	}
	c.no(c.KV().Release(consulHeld("k", "0", one), nil))
	c.missing("k")
	c.yes(c.KV().Acquire(consulHeld("k", "1", one), nil))
	c.no(c.KV().Acquire(consulHeld("k", "2", two), nil))
	c.no(c.KV().Release(consulHeld("k", "2", two), nil))
	is("1", one, 1, 0)
	c.yes(c.KV().Acquire(&consul.KVPair{Key: "k", Value: []byte("3"), Session: one, Flags: 3}, nil))
	is("3", one, 1, 3)
	written := c.put("k", "4")
	is("4", one, 1, 0)
	c.yes(c.KV().CAS(&consul.KVPair{Key: "k", Value: []byte("5"), ModifyIndex: written.ModifyIndex}, nil))
	is("5", one, 1, 0)

	// Neither a release nor a deletion starts the lock delay.
	c.yes(c.KV().Release(&consul.KVPair{Key: "k", Value: []byte("6"), Session: one, Flags: 6}, nil))
	is("6", "", 1, 6)
	c.yes(c.KV().Acquire(consulHeld("k", "7", two), nil))
	is("7", two, 2, 0)
	c.done(c.KV().Delete("k", nil))
	c.yes(c.KV().Acquire(consulHeld("k", "8", one), nil))
	c.done(c.Session().Destroy(two, nil))
	is("8", one, 1, 0)

	_, _, err := c.KV().Acquire(consulHeld("free", "", two), nil)
	c.refused(err, 500, "")
	c.equal("the text", err.(consul.StatusError).Body, fmt.Sprintf("invalid session %q", two))
	_, _, err = c.KV().Acquire(consulHeld("free", "", ""), nil)
	c.refused(err, 400, "session")
	c.missing("free")
}

func TestConsulTheEndOfASessionFreesOrDeletesItsKeysAndDelaysLocks(t *testing.T) {
	c := startConsul(t, "")
	next := c.session(consul.SessionEntry{})
	for _, behavior := range []string{"release", "delete"} {
		id := c.session(consul.SessionEntry{Behavior: behavior, LockDelay: time.Minute})
		keys := []string{behavior + "/a", behavior + "/b"}
		for _, key := range keys {
			c.yes(c.KV().Acquire(&consul.KVPair{Key: key, Value: []byte("v"), Flags: 9, Session: id}, nil))
		}
		c.done(c.Session().Destroy(id, nil))
		for _, key := range keys {
			c.no(c.KV().Acquire(consulHeld(key, "early", next), nil))
		}
	}
	c.equal("keys", c.keys("", ""), "release/a release/b")
	a, b := c.get("release/a"), c.get("release/b")
	c.equal("a freed key", []any{string(a.Value), a.Flags, a.Session, a.ModifyIndex}, []any{"v", uint64(9), "", b.ModifyIndex})

	id := c.session(consul.SessionEntry{LockDelay: time.Second})
	c.yes(c.KV().Acquire(consulHeld("k", "", id), nil))
	began := time.Now()
	c.done(c.Session().Destroy(id, nil))
	eventually(t, consulPatience, "the end of the lock delay", func() bool {
		acquired, _, err := c.KV().Acquire(consulHeld("k", "", next), nil)
		c.check(err)
		return acquired
	})
	c.equal("the delay has passed", time.Since(began) >= time.Second, true)
}

func TestConsulASessionLastsTwiceItsTTLAfterTheLastRenewal(t *testing.T) {
	c := startConsul(t, consulShortTTL)
	const ttl = 3 * time.Second
	kept := c.session(consul.SessionEntry{TTL: ttl.String()})
	stop, stopped := make(chan struct{}), make(chan error, 1)
	go func() { stopped <- c.Session().RenewPeriodic(ttl.String(), kept, nil, stop) }()
	c.yes(c.KV().Acquire(consulHeld("kept", "", kept), nil))

	left := c.session(consul.SessionEntry{TTL: ttl.String(), Behavior: "delete"})
	c.yes(c.KV().Acquire(consulHeld("left", "", left), nil))
	<-time.After(time.Second)
	renewed := time.Now()
	_, _, err := c.Session().Renew(left, nil)
	c.check(err)
	// Using a session does not extend it.
	eventually(t, consulPatience, "the end of the session", func() bool {
		_, _, err := c.KV().Acquire(consulHeld("left", time.Now().String(), left), nil)
		if err != nil {
			c.refused(err, 500, "invalid session")
		}
		<-time.After(100 * time.Millisecond)
		return err != nil
	})
	if lasted := time.Since(renewed); lasted < 2*ttl {
		t.Fatalf("the session ended after %v", lasted)
	}
	c.missing("left")

	c.equal("the holder that renews", c.get("kept").Session, kept)
	close(stop)
	c.check(consulAwait(t, "RenewPeriodic", stopped))
	c.equal("the holder after RenewPeriodic", c.get("kept").Session, "")
}

func TestConsulRenewalsGoOnAtTheQuota(t *testing.T) {
	c := startConsul(t, "[limits]\nvariables_per_namespace = 1\n")
	id := c.session(consul.SessionEntry{})
	c.yes(c.KV().Acquire(consulHeld("leader", "db1", id), nil))
	if _, err := c.KV().Put(consulPair("more", "v"), nil); err == nil || !strings.Contains(err.Error(), "variables_per_namespace") {
		t.Fatalf("a write beyond the quota: %v", err)
	}
	renewed, _, err := c.Session().Renew(id, nil)
	c.check(err)
	c.equal("the renewed session", renewed.ID, id)
}

// consulLock is Consul's lock recipe, which is being acquired in the background.
type consulLock struct {
	*consul.Lock
	acquired chan error
	// lost may be used once `acquired` has given its value.
	lost <-chan struct{}
}

// lock starts to acquire the key "lock". Its monitor does not retry, so any failed read ends the lock.
func (c *consulPort) lock(value string) *consulLock {
	c.t.Helper()
	lock, err := c.LockOpts(&consul.LockOptions{Key: "lock", Value: []byte(value), SessionTTL: "10s", LockDelay: time.Millisecond})
	c.check(err)
	l := &consulLock{Lock: lock, acquired: make(chan error, 1)}
	go func() {
		var err error
		l.lost, err = lock.Lock(c.t.Context().Done())
		l.acquired <- err
	}()
	return l
}

// untilSessions waits until there are so many sessions.
func (c *consulPort) untilSessions(count int) {
	c.t.Helper()
	eventually(c.t, consulPatience, "the sessions", func() bool {
		all, _, err := c.Session().List(nil)
		c.check(err)
		return len(all) == count
	})
}

func TestConsulLockPassesFromHolderToWaiter(t *testing.T) {
	c := startConsul(t, "")
	first := c.lock("first")
	c.check(consulAwait(t, "the first lock", first.acquired))
	second := c.lock("second")
	c.untilSessions(2)
	consulPending(t, "two holders", second.acquired)
	unused, err := c.LockKey("lock")
	c.check(err)
	c.equal("destroying a held lock", unused.Destroy(), consul.ErrLockInUse)

	c.check(first.Unlock())
	c.check(consulAwait(t, "the second lock", second.acquired))
	held := c.get("lock")
	c.equal("the key", []any{string(held.Value), held.Flags}, []any{"second", uint64(consul.LockFlagValue)})
	consulPending(t, "the lock was lost", second.lost)
	c.done(c.Session().Destroy(held.Session, nil))
	consulAwait(t, "the holder learns of the loss", second.lost)
	c.check(unused.Destroy())
	c.missing("lock")
}

// `consul lock -n` uses the semaphore.
func TestConsulSemaphoreAdmitsUpToItsLimit(t *testing.T) {
	c := startConsul(t, "")
	admitted := make(chan *consul.Semaphore, 3)
	for range 3 {
		semaphore, err := c.SemaphorePrefix("slots", 2)
		c.check(err)
		go func() {
			if lost, err := semaphore.Acquire(t.Context().Done()); err == nil && lost != nil {
				admitted <- semaphore
			}
		}()
	}
	first := consulAwait(t, "the first slot", admitted)
	consulAwait(t, "the second slot", admitted)
	eventually(t, consulPatience, "three contenders and the list of holders", func() bool {
		return len(strings.Fields(c.keys("slots/", ""))) == 4
	})
	consulPending(t, "three holders", admitted)
	c.check(first.Release())
	consulAwait(t, "the freed slot", admitted)
}
