package interop

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	msgpackrpc "github.com/hashicorp/net-rpc-msgpackrpc/v2"
	"github.com/hashicorp/yamux"
)

// standIn plays three Nomad servers with shared state, as far as a relay can tell them from holdfast's:
//
//   - They lack the Holdfast service, and end a stream after an unknown method.
//   - Each lists the peers in an order of its own.
//   - A follower passes on every call that does not allow a stale answer, and hangs if its leader is frozen.
//   - A node's call ties its connection to the node, unless it is marked as forwarded.
//   - The token of a node is its secret or its identity.
type standIn struct {
	servers []*standInServer
	ended   chan struct{}

	mu     sync.Mutex
	leader *standInServer
	// secrets has the secret of each registered node.
	secrets map[string]string
	// routes has the connections that are tied to nodes, the newest last.
	routes []route
	calls  int
	// wantsSecret makes Node.GetClientAllocs require the secret beside the token, as in Nomad 1.11.3.
	wantsSecret bool
}

type route struct {
	nodeID  string
	server  *standInServer
	session *yamux.Session
}

type standInServer struct {
	cluster  *standIn
	address  string
	listener net.Listener

	// The fields below are guarded by the cluster's mutex.
	conns []net.Conn
	// thawed is nil unless the server is frozen.
	thawed chan struct{}
	// hangsUp makes the server close each new connection, as a load balancer does in front of a dead one.
	hangsUp bool
}

// standInRequest has the fields of all requests that the stand-in reads.
type standInRequest struct {
	query
	Forwarded bool
	NodeID    string
	SecretID  string
	Node      struct{ ID, SecretID string }
}

// allocsIndex is the index of the stand-in's allocations, which never change.
const allocsIndex = 7

// electionTime is the time that the stand-in takes to replace a leader.
const electionTime = time.Second

func startStandIn(t *testing.T) *standIn {
	t.Helper()
	c := &standIn{ended: make(chan struct{}), secrets: map[string]string{}}
	for range 3 {
		listener, err := net.Listen("tcp", reservePort(t))
		if err != nil {
			t.Fatal(err)
		}
		c.servers = append(c.servers, &standInServer{cluster: c, address: listener.Addr().String(), listener: listener})
	}
	c.leader = c.servers[0]
	for _, s := range c.servers {
		go s.accept()
	}
	t.Cleanup(func() {
		close(c.ended)
		for _, s := range c.servers {
			s.kill()
		}
	})
	return c
}

func (c *standIn) locked(work func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	work()
}

func (c *standIn) addresses() (all []string) {
	for _, s := range c.servers {
		all = append(all, s.address)
	}
	return all
}

func (c *standIn) server(address string) *standInServer {
	return c.servers[slices.Index(c.addresses(), address)]
}

func (c *standIn) others(s *standInServer) []*standInServer {
	return slices.DeleteFunc(slices.Clone(c.servers), func(other *standInServer) bool { return other == s })
}

func (c *standIn) currentLeader() (leader *standInServer) {
	c.locked(func() { leader = c.leader })
	return leader
}

func (c *standIn) callCount() (calls int) {
	c.locked(func() { calls = c.calls })
	return calls
}

// routesTo returns the open connections to a node at servers that run, the newest last.
func (c *standIn) routesTo(nodeID string) (open []route) {
	c.locked(func() {
		for _, r := range c.routes {
			if r.nodeID == nodeID && r.server.thawed == nil && !r.session.IsClosed() {
				open = append(open, r)
			}
		}
	})
	return open
}

// openToNode opens a stream to a node over its newest connection.
func (c *standIn) openToNode(nodeID string, first byte) (net.Conn, error) {
	routes := c.routesTo(nodeID)
	if len(routes) == 0 {
		return nil, errors.New("No path to node")
	}
	return openStream(routes[len(routes)-1].session, first)
}

// callNode makes a server's call to a node.
func (c *standIn) callNode(nodeID, method string, args, reply any) error {
	conn, err := c.openToNode(nodeID, byteRPC)
	if err != nil {
		return err
	}
	defer conn.Close()
	return call(clientCodec(conn), method, args, reply)
}

// openStream opens a stream with its first byte, and with a deadline that no test reaches.
func openStream(session *yamux.Session, first byte) (net.Conn, error) {
	conn, err := session.Open()
	if err != nil {
		return nil, err
	}
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	_, err = conn.Write([]byte{first})
	return conn, err
}

// freeze stops the server as SIGSTOP does: the kernel still accepts connections and bytes.
func (s *standInServer) freeze() {
	s.cluster.locked(func() { s.thawed = make(chan struct{}) })
	s.resign()
}

func (s *standInServer) thaw() {
	s.cluster.locked(func() {
		close(s.thawed)
		s.thawed = nil
	})
}

func (s *standInServer) kill() {
	s.listener.Close()
	s.cluster.locked(func() {
		for _, conn := range s.conns {
			conn.Close()
		}
	})
	s.resign()
}

// resign has another server elected if this one leads.
func (s *standInServer) resign() {
	c := s.cluster
	if c.currentLeader() == s {
		time.AfterFunc(electionTime, func() { c.locked(func() { c.leader = c.others(s)[0] }) })
	}
}

// awaitThaw blocks while the server is frozen.
func (s *standInServer) awaitThaw() {
	var thawed chan struct{}
	s.cluster.locked(func() { thawed = s.thawed })
	if thawed != nil {
		select {
		case <-thawed:
		case <-s.cluster.ended:
		}
	}
}

// freezingConn passes no bytes while its server is frozen, not even those of yamux itself.
type freezingConn struct {
	net.Conn
	server *standInServer
}

func (f freezingConn) Read(bytes []byte) (int, error) {
	defer f.server.awaitThaw()
	return f.Conn.Read(bytes)
}

func (f freezingConn) Write(bytes []byte) (int, error) {
	f.server.awaitThaw()
	return f.Conn.Write(bytes)
}

func (s *standInServer) accept() {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return
		}
		s.cluster.locked(func() {
			s.conns = append(s.conns, conn)
			if s.hangsUp {
				conn.Close()
			}
		})
		go s.serveConn(freezingConn{conn, s})
	}
}

func readByte(conn net.Conn) byte {
	first := make([]byte, 1)
	_, _ = io.ReadFull(conn, first)
	return first[0]
}

func (s *standInServer) serveConn(conn net.Conn) {
	defer conn.Close()
	if readByte(conn) != byteV2 {
		return
	}
	session, err := yamux.Server(conn, quiet())
	if err != nil {
		return
	}
	for {
		stream, err := session.Accept()
		if err != nil {
			return
		}
		go s.serveStream(session, stream)
	}
}

func (s *standInServer) serveStream(session *yamux.Session, stream net.Conn) {
	defer stream.Close()
	if readByte(stream) != byteRPC {
		return
	}
	codec := msgpackrpc.NewCodecFromHandle(true, true, stream, handle())
	for {
		var head rpc.Request
		var request standInRequest
		if codec.ReadRequestHeader(&head) != nil || codec.ReadRequestBody(&request) != nil {
			return
		}
		s.cluster.locked(func() { s.cluster.calls++ })
		response := rpc.Response{ServiceMethod: head.ServiceMethod, Seq: head.Seq}
		reply, err := s.handle(session, head.ServiceMethod, &request)
		if err != nil {
			response.Error, reply = err.Error(), struct{}{}
		}
		if codec.WriteResponse(&response, reply) != nil || strings.HasPrefix(response.Error, "rpc: ") {
			return
		}
	}
}

func (s *standInServer) handle(session *yamux.Session, method string, request *standInRequest) (any, error) {
	c := s.cluster
	switch method {
	case "Status.Ping":
		return struct{}{}, nil
	case "Status.Leader", "Status.Peers", "Node.List", "Node.Register", "Node.UpdateStatus", "Node.GetClientAllocs":
	default:
		return nil, fmt.Errorf("rpc: can't find service %s", method)
	}
	if !request.AllowStale {
		c.currentLeader().awaitThaw()
	}
	switch method {
	case "Status.Leader":
		return c.currentLeader().address, nil
	case "Status.Peers":
		all := c.addresses()
		at := slices.Index(all, s.address)
		return slices.Concat(all[at:], all[:at]), nil
	case "Node.List":
		return map[string]any{"Index": allocsIndex, "KnownLeader": true, "ServedBy": s.address}, nil
	case "Node.Register":
		c.locked(func() { c.secrets[request.Node.ID] = request.Node.SecretID })
		request.NodeID, request.AuthToken = request.Node.ID, request.Node.SecretID
	}
	if err := s.admitNode(session, method, request); err != nil {
		return nil, err
	}
	if method == "Node.GetClientAllocs" {
		return s.awaitAllocs(session, request), nil
	}
	return map[string]any{
		"HeartbeatTTL": 10 * time.Second, "LeaderRPCAddr": c.currentLeader().address,
		"SignedIdentity": identityOf(request.NodeID),
		"Servers":        []map[string]string{{"RPCAdvertiseAddr": s.address, "Datacenter": "dc1"}},
	}, nil
}

func identityOf(nodeID string) string {
	return "identity.of." + nodeID
}

// admitNode authenticates a node's call, and ties the connection to the node.
func (s *standInServer) admitNode(session *yamux.Session, method string, request *standInRequest) error {
	c := s.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	secret, known := c.secrets[request.NodeID]
	if !known || (request.AuthToken != secret && request.AuthToken != identityOf(request.NodeID)) {
		return errors.New("Permission denied")
	}
	if c.wantsSecret && method == "Node.GetClientAllocs" && request.SecretID != secret {
		return errors.New("node secret ID does not match")
	}
	if !request.Forwarded && !slices.ContainsFunc(c.routes, func(r route) bool { return r.session == session }) {
		c.routes = append(c.routes, route{request.NodeID, s, session})
	}
	return nil
}

func (s *standInServer) awaitAllocs(session *yamux.Session, request *standInRequest) meta {
	if request.MinQueryIndex >= allocsIndex {
		wait := request.MaxQueryTime
		if wait == 0 {
			wait = 5 * time.Minute
		}
		select {
		case <-time.After(wait):
		case <-session.CloseChan():
		}
	}
	return meta{Index: allocsIndex, KnownLeader: true}
}
