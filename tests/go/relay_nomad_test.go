package interop

import (
	"errors"
	"testing"
	"time"
)

// leaveLimit is the 3 seconds in which a relay leaves a silent server, and a margin for a loaded machine.
const leaveLimit = 3*time.Second + 3*time.Second

// relayToStandIn starts a relay that is given one server, and waits until it knows all three and their leader.
func relayToStandIn(t *testing.T) (*standIn, *relay) {
	t.Helper()
	c := startStandIn(t)
	r := startRelay(t, c.addresses()[2:], "")
	eventually(t, 20*time.Second, "the servers and their leader are listed", func() bool {
		table := r.table(t)
		for _, s := range c.servers {
			if row := table[s.address]; !row.Alive || row.Leader != (s == c.currentLeader()) {
				return false
			}
		}
		return len(table) == len(c.servers)
	})
	return c, r
}

// servedBy makes a read through the relay, and returns the address of the server that answered it.
func servedBy(r *relay, stale bool) (string, error) {
	var reply struct{ ServedBy string }
	session, err := r.open()
	if err != nil {
		return "", err
	}
	defer session.Close()
	conn, err := openStream(session, byteRPC)
	if err == nil {
		err = call(clientCodec(conn), "Node.List", query{Region: "global", AllowStale: stale}, &reply)
	}
	return reply.ServedBy, err
}

// steerTo moves the relay's traffic until this server gets it.
func steerTo(t *testing.T, c *standIn, r *relay, s *standInServer) {
	t.Helper()
	eventually(t, 20*time.Second, "the relay uses the server", func() bool {
		address, err := servedBy(r, true)
		if err == nil && address != s.address {
			r.move(t, c.server(address))
		}
		return address == s.address
	})
}

func TestAFrozenNomadServerCostsSeconds(t *testing.T) {
	t.Parallel()
	// Server 0 leads.
	for name, servers := range map[string]struct{ used, frozen int }{
		"follower": {1, 1}, "leader": {0, 0}, "leader behind a follower": {2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, r := relayToStandIn(t)
			steerTo(t, c, r, c.servers[servers.used])
			n := startNode(t, r, 1, false, true)
			awaitReach(t, c.callNode, n, "at first")

			frozen := c.servers[servers.frozen]
			frozen.freeze()
			results := make(chan error, 3)
			go func() { results <- n.beat() }()
			for _, stale := range []bool{true, false} {
				go func() {
					_, err := servedBy(r, stale)
					results <- err
				}()
			}
			within(t, leaveLimit, "a heartbeat and two reads", func() error {
				return errors.Join(<-results, <-results, <-results)
			})
			awaitReach(t, c.callNode, n, "at a server that runs")
			if servers.used != servers.frozen {
				return
			}
			isAlive := func() bool { return r.table(t)[frozen.address].Alive }
			eventually(t, leaveLimit, "the server is listed as dead", func() bool { return !isAlive() })
			frozen.thaw()
			eventually(t, 20*time.Second, "the server is listed as alive", isAlive)
		})
	}
}

// The stand-in's servers list their peers in three different orders.
func TestAnIdleRelayMakesFewCallsToNomad(t *testing.T) {
	t.Parallel()
	c, _ := relayToStandIn(t)
	before, began := c.callCount(), time.Now()
	<-time.After(3 * time.Second)
	if rate := float64(c.callCount()-before) / time.Since(began).Seconds(); rate > 10 {
		t.Fatalf("%.0f calls a second", rate)
	}
}

func TestARelayListsNomadsLeaderAndADeadServer(t *testing.T) {
	t.Parallel()
	c, r := relayToStandIn(t)
	dead := c.currentLeader()
	// An idle relay would notice only at its next periodic probe.
	steerTo(t, c, r, dead)
	dead.kill()
	eventually(t, 30*time.Second, "the dead server and the new leader are listed", func() bool {
		_, _ = servedBy(r, true)
		table, leader := r.table(t), c.currentLeader()
		return leader != dead && table[leader.address].Leader && table[leader.address].Alive &&
			table[dead.address] == relayRow{Address: dead.address}
	})
}
