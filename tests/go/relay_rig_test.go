package interop

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/rpc"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	msgpackrpc "github.com/hashicorp/net-rpc-msgpackrpc/v2"
	"github.com/hashicorp/yamux"
)

// relay is holdfastd in the role of a relay.
type relay struct {
	*daemon
	socket string
}

// startRelay runs a relay to these servers until the test ends. keys are further lines of its [relay] table.
func startRelay(t *testing.T, servers []string, keys string) *relay {
	t.Helper()
	// The path of a Unix socket is too short for the name of a test.
	dir, err := os.MkdirTemp("", "relay")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	r := &relay{&daemon{config: filepath.Join(dir, "relay.toml")}, filepath.Join(dir, "sock")}
	text := fmt.Sprintf("role = \"relay\"\n[listen]\nunix = %q\n[relay]\nservers = [\"%s\"]\n%s\n",
		r.socket, strings.Join(servers, `", "`), keys)
	if err := os.WriteFile(r.config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if r.cmd != nil && r.cmd.Process != nil {
			_ = r.stop(syscall.SIGKILL)
		}
		if t.Failed() {
			t.Logf("the relay's log:\n%s", r.text())
		}
	})
	r.run(t, reservePort(t), reservePort(t))
	return r
}

var successorLine = regexp.MustCompile(`successor=(\d+)`)

// upgrade has the relay's process replaced, and waits until the new one serves.
func (r *relay) upgrade(t *testing.T) {
	t.Helper()
	if err := r.cmd.Process.Signal(syscall.SIGUSR2); err != nil {
		t.Fatal(err)
	}
	eventually(t, 20*time.Second, "a successor", func() bool { return successorLine.MatchString(r.text()) })
	pid, _ := strconv.Atoi(successorLine.FindStringSubmatch(r.text())[1])
	t.Cleanup(func() { _ = syscall.Kill(pid, syscall.SIGKILL) })
}

// command makes an operator's call over the Unix socket, where the relay's own user needs no token.
func (r *relay) command(t *testing.T, method string, args map[string]any, reply any) {
	t.Helper()
	conn, err := net.Dial("unix", r.socket)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(20 * time.Second))
	_, _ = conn.Write([]byte{byteRPC})
	args["Region"] = "global"
	if err := call(clientCodec(conn), method, args, reply); err != nil {
		t.Fatalf("%s: %v", method, err)
	}
}

func (r *relay) move(t *testing.T, from *standInServer) {
	t.Helper()
	r.command(t, "Holdfast.RelayMove", map[string]any{"Server": from.address}, &struct{}{})
}

type relayRow struct {
	Address       string
	Alive, Leader bool
	Nodes         int
}

// table returns what "holdfast operator relay" prints, by address.
func (r *relay) table(t *testing.T) map[string]relayRow {
	t.Helper()
	var reply struct{ Servers []relayRow }
	r.command(t, "Holdfast.Relay", map[string]any{}, &reply)
	rows := map[string]relayRow{}
	for _, row := range reply.Servers {
		rows[row.Address] = row
	}
	return rows
}

// counter returns the value of a metric without labels; 0 if it is not listed.
func (r *relay) counter(t *testing.T, name string) float64 {
	t.Helper()
	response, err := (&http.Client{Timeout: 20 * time.Second}).Get("http://" + r.http + "/v1/metrics?format=prometheus")
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, _ := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("metrics: %s %s", response.Status, text)
	}
	found := regexp.MustCompile(`(?m)^` + name + ` (\S+)$`).FindSubmatch(text)
	if found == nil {
		return 0
	}
	value, _ := strconv.ParseFloat(string(found[1]), 64)
	return value
}

// relayedNode is an agent that registers once and then only shows a token, on whichever connection it has. It serves
// every method with an echo.
type relayedNode struct {
	id, secret string
	// usesIdentity makes the node show the identity that it got with its registration, and never again its secret.
	usesIdentity bool
	// polls makes the node wait for allocations. Otherwise it sends heartbeats.
	polls bool

	to      daemon
	token   string
	mu      sync.Mutex
	session *yamux.Session
	// index is that of the last answer about allocations, and answers counts those answers.
	index   uint64
	answers int
}

// echoed is a node's reply to any call.
type echoed struct {
	Method, NodeID string
	Args           map[string]any
}

// startNode registers node number nth through a relay, and keeps it running until the test ends.
func startNode(t *testing.T, r *relay, nth int, usesIdentity, polls bool) *relayedNode {
	t.Helper()
	id := func(kind int) string { return fmt.Sprintf("%08x-0000-4000-8000-%012x", nth, kind) }
	n := &relayedNode{id: id(1), secret: id(2), token: id(2), usesIdentity: usesIdentity, polls: polls}
	n.to.rpc = r.rpc
	var update nodeUpdate
	if err := n.call("Node.Register", register{aNode(n.id, n.secret), "global"}, &update); err != nil {
		t.Fatal(err)
	}
	if usesIdentity {
		if update.SignedIdentity == nil {
			t.Fatal("the registration gave no identity")
		}
		n.token = *update.SignedIdentity
	}
	go func() {
		for t.Context().Err() == nil {
			if !polls {
				_ = n.beat()
			} else if n.poll() == nil {
				continue
			}
			<-time.After(100 * time.Millisecond)
		}
	}()
	if polls {
		eventually(t, 20*time.Second, "the first answer about allocations", func() bool { return n.answerCount() > 0 })
	}
	return n
}

func (n *relayedNode) String() string {
	return fmt.Sprintf("node (identity: %v, polls: %v)", n.usesIdentity, n.polls)
}

func (n *relayedNode) beat() error {
	return n.call("Node.UpdateStatus", heartbeat{n.id, "ready", "global", n.token}, &nodeUpdate{})
}

func (n *relayedNode) poll() error {
	args := map[string]any{"Region": "global", "NodeID": n.id, "SecretID": n.secret, "AuthToken": n.token}
	args["AllowStale"], args["MinQueryIndex"] = true, n.index
	if n.usesIdentity {
		args["SecretID"] = ""
	}
	var reply meta
	if err := n.call("Node.GetClientAllocs", args, &reply); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.index = reply.Index
	n.answers++
	return nil
}

func (n *relayedNode) answerCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.answers
}

func (n *relayedNode) call(method string, args, reply any) error {
	conn, err := n.openCall()
	if err != nil {
		return err
	}
	defer conn.Close()
	return call(clientCodec(conn), method, args, reply)
}

// openCall opens a stream for a call, on a new session if the last one takes no more.
func (n *relayedNode) openCall() (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.session != nil {
		if conn, err := openStream(n.session, byteRPC); err == nil {
			return conn, nil
		}
	}
	session, err := n.to.open()
	if err != nil {
		return nil, err
	}
	n.session = session
	go func() {
		for {
			conn, err := session.Accept()
			if err != nil {
				return
			}
			go n.serve(conn)
		}
	}()
	return openStream(session, byteRPC)
}

// serve answers a call with its method and arguments, or fails it if they have a field Fail. A streaming call gets the
// same answer, and then every byte back that it sends.
func (n *relayedNode) serve(conn net.Conn) {
	defer conn.Close()
	reply := echoed{NodeID: n.id}
	if readByte(conn) == byteStreaming {
		encoder, decoder := codec.NewEncoder(conn, handle()), codec.NewDecoder(conn, handle())
		if decoder.Decode(&reply) == nil && encoder.Encode(map[string]string{"Error": ""}) == nil &&
			decoder.Decode(&reply.Args) == nil && encoder.Encode(reply) == nil {
			_, _ = io.Copy(conn, conn)
		}
		return
	}
	server := msgpackrpc.NewCodecFromHandle(true, true, conn, handle())
	var head rpc.Request
	if server.ReadRequestHeader(&head) == nil && server.ReadRequestBody(&reply.Args) == nil {
		reply.Method = head.ServiceMethod
		failure, _ := reply.Args["Fail"].(string)
		_ = server.WriteResponse(&rpc.Response{ServiceMethod: head.ServiceMethod, Seq: head.Seq, Error: failure}, reply)
	}
}
