package interop

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"strings"
	"syscall"
	"testing"

	consul "github.com/hashicorp/consul/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
)

// startGRPCHealth runs gRPC's own health server, whose service "down" does not serve, and returns its address.
func startGRPCHealth(t *testing.T, options ...grpc.ServerOption) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server, states := grpc.NewServer(options...), health.NewServer()
	states.SetServingStatus("down", grpc_health_v1.HealthCheckResponse_NOT_SERVING)
	grpc_health_v1.RegisterHealthServer(server, states)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

func TestGRPCChecksAskARealServer(t *testing.T) {
	server := startConsul(t, "")
	node := fmt.Sprintf("[node]\nenabled = true\nstate_dir = %q\n", t.TempDir()+"/state")
	relay := &daemon{config: t.TempDir() + "/agent.toml"}
	text := fmt.Sprintf("role = \"relay\"\nname = \"n1\"\n%s[relay]\nservers = [%q]\n%s", consulListener, server.daemon.rpc, node)
	server.check(os.WriteFile(relay.config, []byte(text), 0o600))
	relay.run(t, reservePort(t), reservePort(t))
	t.Cleanup(func() { _ = relay.stop(syscall.SIGKILL) })
	agent := consulOf(t, relay, "").Agent()

	certified := httptest.NewTLSServer(nil)
	certified.Close()
	plain := startGRPCHealth(t)
	secure := startGRPCHealth(t, grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: certified.TLS.Certificates})))
	for _, one := range []struct {
		id, target     string
		usesTLS        bool
		status, output string
	}{
		{"plain", plain, false, "passing", ""},
		{"secure", secure, true, "passing", ""},
		{"down", secure + "/down", true, "critical", "NOT_SERVING"},
		{"unknown", plain + "/none", false, "critical", "NOT_FOUND"},
	} {
		server.check(agent.ServiceRegister(&consul.AgentServiceRegistration{Name: one.id, Port: 1, Check: &consul.AgentServiceCheck{
			CheckID: one.id, Interval: "200ms", GRPC: one.target, GRPCUseTLS: one.usesTLS, TLSSkipVerify: one.usesTLS,
		}}))
		eventually(t, consulPatience, one.id, func() bool {
			checks, err := agent.Checks()
			server.check(err)
			check := checks[one.id]
			return check != nil && check.Status == one.status && strings.Contains(check.Output, one.output)
		})
	}
}
