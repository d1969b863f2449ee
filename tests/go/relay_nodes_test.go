package interop

import (
	"bytes"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// reachLimit is the time in which servers must reach a node again. It is below the limits of yamux and of a dial.
const reachLimit = 9 * time.Second

const (
	movesDone   = "holdfast_conn_migrations_done_total"
	movesPutOff = "holdfast_conn_migrations_put_off_total"
)

// nodeCaller makes a server's call to a node.
type nodeCaller func(nodeID, method string, args, reply any) error

func awaitReach(t *testing.T, callNode nodeCaller, n *relayedNode, when string) {
	t.Helper()
	eventually(t, reachLimit, n.String()+" is reached "+when, func() bool {
		var reply echoed
		args := map[string]any{"Region": "global", "NodeID": n.id}
		return callNode(n.id, "ClientStats.Stats", args, &reply) == nil && reply.NodeID == n.id
	})
}

func holdfastCaller(d *daemon) nodeCaller {
	p := &plain{d: d}
	return func(_, method string, args, reply any) error { return p.do(method, args, reply) }
}

// reachedNode starts a relay in front of the stand-in with a node behind it, and returns the server of its session.
// The node makes no blocking query, so only its session counts as a move.
func reachedNode(t *testing.T, keys string) (*standIn, *relay, *relayedNode, *standInServer) {
	t.Helper()
	c := startStandIn(t)
	r := startRelay(t, c.addresses(), keys)
	n := startNode(t, r, 1, false, false)
	awaitReach(t, c.callNode, n, "at first")
	at := c.routesTo(n.id)[0].server
	eventually(t, reachLimit, "the session is listed", func() bool { return r.table(t)[at.address].Nodes == 1 })
	return c, r, n, at
}

// openEcho begins a server's streaming call to a node.
func openEcho(t *testing.T, c *standIn, n *relayedNode, method string) net.Conn {
	t.Helper()
	conn, err := c.openToNode(n.id, byteStreaming)
	if err != nil {
		t.Fatal(err)
	}
	encoder, decoder := codec.NewEncoder(conn, handle()), codec.NewDecoder(conn, handle())
	_ = encoder.Encode(map[string]string{"Method": method})
	var ack struct{ Error string }
	if err := decoder.Decode(&ack); err != nil || ack.Error != "" {
		t.Fatalf("%s: %+v %v", method, ack, err)
	}
	_ = encoder.Encode(map[string]string{"AllocID": "a1"})
	var first echoed
	if err := decoder.Decode(&first); err != nil || first.Method != method || first.Args["AllocID"] != "a1" {
		t.Fatalf("%s: %+v %v", method, first, err)
	}
	return conn
}

// finishEcho sends more than a yamux window, closes the sending half, and expects all of it back.
func finishEcho(t *testing.T, conn net.Conn) {
	t.Helper()
	sent := bytes.Repeat([]byte("0123456789"), 100_000)
	go func() {
		_, _ = conn.Write(sent)
		conn.Close()
	}()
	if got, err := io.ReadAll(conn); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("%d of %d bytes came back: %v", len(got), len(sent), err)
	}
}

// R4.21: agents do not register again when they reconnect, and their query for allocations blocks for minutes.
func TestNodesAreReachedAfterTheRelayIsRestartedOrUpgraded(t *testing.T) {
	for name, servers := range map[string]func(*testing.T) ([]string, nodeCaller){
		"Nomad": func(t *testing.T) ([]string, nodeCaller) {
			c := startStandIn(t)
			return c.addresses(), c.callNode
		},
		"holdfast": func(t *testing.T) ([]string, nodeCaller) {
			d := start(t, "")
			return []string{d.rpc}, holdfastCaller(d)
		},
	} {
		t.Run(name, func(t *testing.T) {
			addresses, callNode := servers(t)
			r := startRelay(t, addresses, "")
			var nodes []*relayedNode
			for nth := range 4 {
				nodes = append(nodes, startNode(t, r, nth+1, nth&1 == 1, nth&2 == 2))
			}
			reachAll := func(when string) {
				for _, n := range nodes {
					awaitReach(t, callNode, n, when)
				}
			}
			reachAll("at first")

			_ = r.stop(syscall.SIGKILL)
			r.run(t, r.rpc, r.http)
			reachAll("after a restart")
			for _, n := range nodes {
				if n.answerCount() > 1 {
					t.Errorf("%v: a blocking query was answered without a change", n)
				}
			}

			old := r.cmd.Process
			r.upgrade(t)
			within(t, 20*time.Second, "the old process ends", func() error {
				_, err := old.Wait()
				return err
			})
			reachAll("after an upgrade")
		})
	}
}

// A real agent's heartbeat has only its identity, and may reach a restarted relay before the query that has its secret.
func TestANodeThatShowsItsIdentityFirstIsIntroducedWithItsSecret(t *testing.T) {
	c := startStandIn(t)
	c.locked(func() { c.wantsSecret, c.secrets[idA] = true, secretA })
	n := &relayedNode{id: idA, secret: secretA, token: identityOf(idA), index: allocsIndex}
	n.to.rpc = startRelay(t, c.addresses(), "").rpc
	if err := n.beat(); err != nil {
		t.Fatal(err)
	}
	go func() { _ = n.poll() }()
	awaitReach(t, c.callNode, n, "while its query waits")
}

func TestAWrongTokenGivesNoRouteToANode(t *testing.T) {
	c, r, n, _ := reachedNode(t, "")
	other := &relayedNode{id: n.id, secret: secretB, token: secretB, index: allocsIndex}
	other.to.rpc = r.rpc
	if other.poll() == nil || other.beat() == nil {
		t.Fatal("a wrong token was accepted")
	}
	// An answer from the other connection would have the same ID, so that connection is left without one.
	other.id = ""
	var reply echoed
	if err := c.callNode(n.id, "ClientStats.Stats", map[string]any{}, &reply); err != nil || reply.NodeID != n.id {
		t.Fatalf("%+v %v", reply, err)
	}
}

func TestAPurgedNodeIsReachedOnceItHasRegisteredAgain(t *testing.T) {
	d := start(t, "")
	n := startNode(t, startRelay(t, []string{d.rpc}, ""), 1, false, false)
	awaitReach(t, holdfastCaller(d), n, "at first")
	purge := map[string]any{"Region": "global", "NodeID": n.id}
	if err := (&plain{d: d}).do("Node.Deregister", purge, &nodeUpdate{}); err != nil {
		t.Fatal(err)
	}
	if err := n.call("Node.Register", register{aNode(n.id, n.secret), "global"}, &nodeUpdate{}); err != nil {
		t.Fatal(err)
	}
	awaitReach(t, holdfastCaller(d), n, "after the purge")
}

func TestAnyMethodPassesFromAServerToANode(t *testing.T) {
	c, _, n, _ := reachedNode(t, "")
	for _, method := range []string{
		"Allocations.Stats", "Allocations.Checks", "Allocations.Signal", "Allocations.Restart", "HostVolume.Create",
		"CSI.NodeDetachVolume", "FileSystem.List", "Status.Ping", "Holdfast.Drain", "Future.Call",
	} {
		var reply echoed
		err := c.callNode(n.id, method, map[string]any{"AllocID": "a1", "AllowStale": true}, &reply)
		if err != nil || reply.Method != method || reply.Args["AllocID"] != "a1" || len(reply.Args) != 2 {
			t.Errorf("%s: %+v %v", method, reply, err)
		}
		const failure = "RPC Error:: 404,Unknown allocation"
		if err := c.callNode(n.id, method, map[string]any{"Fail": failure}, &reply); err == nil || err.Error() != failure {
			t.Errorf("%s: %v", method, err)
		}
	}
	for _, method := range []string{"Allocations.Exec", "FileSystem.Logs", "Agent.MonitorExport", "Future.Stream"} {
		finishEcho(t, openEcho(t, c, n, method))
	}
}

func TestANodeSessionLeavesADeadOrSilentServer(t *testing.T) {
	t.Parallel()
	c, r, n, at := reachedNode(t, "")
	// The session may try the frozen server first, which accepts the connection and never answers. No election
	// replaces it as the leader.
	frozen := c.others(at)[0]
	c.locked(func() { c.leader, frozen.thawed = frozen, make(chan struct{}) })
	at.kill()
	awaitReach(t, c.callNode, n, "at the last server")
	eventually(t, reachLimit, "the move is counted", func() bool { return r.counter(t, movesDone) >= 1 })
}

func TestAMovedNodeSessionIsOpenedBeforeTheOldOneIsClosed(t *testing.T) {
	t.Parallel()
	c, r, n, at := reachedNode(t, "")
	old, exec := c.routesTo(n.id)[0].session, openEcho(t, c, n, "Allocations.Exec")
	r.move(t, at)
	eventually(t, reachLimit, "a second session", func() bool { return len(c.routesTo(n.id)) == 2 })
	if c.routesTo(n.id)[1].server == at {
		t.Fatal("the session went back to its server")
	}
	eventually(t, reachLimit, "the move is listed", func() bool { return r.table(t)[at.address].Nodes == 0 })
	// The old server uses its own connection for as long as it has one.
	conn, err := openStream(old, byteRPC)
	if err != nil || call(clientCodec(conn), "ClientStats.Stats", map[string]any{}, &echoed{}) != nil {
		t.Fatalf("the old session takes no calls: %v", err)
	}
	finishEcho(t, exec)
	eventually(t, reachLimit, "the old session is closed", old.IsClosed)
	awaitReach(t, c.callNode, n, "after the move")
	if r.counter(t, movesDone) < 1 {
		t.Fatal("the move was not counted")
	}
}

func TestANodeSessionStaysWhereItIsWhenItsMoveFails(t *testing.T) {
	t.Parallel()
	c, r, n, at := reachedNode(t, `transfer_timeout = "1s"`)
	old := c.routesTo(n.id)[0].session
	for _, s := range c.others(at) {
		c.locked(func() { s.hangsUp = true })
	}
	r.move(t, at)
	began := time.Now()
	eventually(t, reachLimit, "the move fails and is counted", func() bool {
		if err := c.callNode(n.id, "ClientStats.Stats", map[string]any{}, &echoed{}); err != nil {
			t.Fatalf("during the move: %v", err)
		}
		return time.Since(began) > time.Second && r.counter(t, movesPutOff) >= 1
	})
	if old.IsClosed() || r.counter(t, movesDone) > 0 || r.table(t)[at.address].Nodes != 1 {
		t.Fatal("the session was given up")
	}
}
