package main

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

const (
	requestLimit = 20 * time.Second
	startLimit   = 60 * time.Second
	cleanLimit   = 10 * time.Second
)

const tokenHeader = "X-Consul-Token"

// A peer is one of the two programs that are compared.
type peer struct {
	isConsul bool
	// port is for HTTP, and those that follow are for DNS and for Consul's own traffic.
	port    int
	process *exec.Cmd
	folder  string
	// defaultPolicy turns ACLs on, if it is set.
	defaultPolicy string
	// variables has the values that answers have set, such as the ID of a session.
	variables map[string]string
	// calls and reads count the generated requests, with those that are repeated.
	calls, reads int
}

// start runs the program with no data, in the place of the one before, and waits until its node is in the catalog.
func (p *peer) start() (err error) {
	p.stop()
	p.variables = map[string]string{}
	if p.folder, err = os.MkdirTemp("", "peer"); err != nil {
		return err
	}
	files := filepath.Join(p.folder, "files")
	if err := os.Mkdir(files, 0o700); err != nil {
		return err
	}
	variable, arguments := "HOLDFASTD", holdfastArguments(agentNode, p.port, p.port+1)
	arguments = append(arguments, "--set", "node.services_dir="+files, "--set", "node.allow_commands=true")
	if p.isConsul {
		variable = "CONSUL"
	}
	if p.isConsul || p.defaultPolicy != "" {
		file := filepath.Join(p.folder, "consul.json")
		arguments = []string{"agent", "-dev", "-config-file", file, "-config-dir", files}
		if err := os.WriteFile(file, []byte(toJSON(p.consulConfig())), 0o600); err != nil {
			return err
		}
	}
	path, err := program(variable)
	if err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(p.folder, "log"))
	if err != nil {
		return err
	}
	defer log.Close()
	p.process = exec.Command(path, arguments...)
	p.process.Env = append(os.Environ(), "TMPDIR="+p.folder)
	p.process.Stdout, p.process.Stderr = log, log
	if err := p.process.Start(); err != nil {
		return err
	}
	isReady := func() bool { return strings.Contains(p.text("health/node/"+agentNode), `"passing"`) }
	if !await(startLimit, isReady) {
		return fmt.Errorf("%s did not start:\n%s", path, p.log())
	}
	return nil
}

func (p *peer) consulConfig() object {
	config := object{
		"node_name": agentNode, "disable_update_check": true, "log_level": "err", "connect": object{"enabled": false},
		"bind_addr": "127.0.0.1", "advertise_addr": "127.0.0.1", "client_addr": "127.0.0.1",
		// By default, a new output reaches the catalog only after minutes.
		"check_update_interval":      "0s",
		"enable_local_script_checks": true,
		"telemetry":                  object{"prometheus_retention_time": "1m"},
		"ports": object{
			"http": p.port, "dns": p.port + 1, "server": p.port + 2, "serf_lan": p.port + 3, "serf_wan": -1, "grpc": -1,
			"grpc_tls": -1,
		},
	}
	if p.defaultPolicy != "" {
		tokens := object{"initial_management": managementToken, "agent": managementToken}
		config["acl"] = object{"enabled": true, "default_policy": p.defaultPolicy, "tokens": tokens}
	}
	return config
}

func (p *peer) stop() {
	if p.process != nil && p.process.Process != nil {
		_ = p.process.Process.Kill()
		_ = p.process.Wait()
		_ = os.RemoveAll(p.folder)
	}
	p.process = nil
}

// log returns the end of the program's output.
func (p *peer) log() string {
	text, _ := os.ReadFile(filepath.Join(p.folder, "log"))
	return string(text[max(0, len(text)-2000):])
}

// request has every permission.
func (p *peer) request(method, path, body string) answer {
	return p.do(request{method: method, path: path, body: body})
}

func (p *peer) requestAs(token, method, path, body string) answer {
	return p.do(request{method: method, path: path, body: body, headers: map[string]string{tokenHeader: token}})
}

func (p *peer) send(c call) answer {
	p.calls++
	return p.request("PUT", c.path, c.text())
}

func (p *peer) read(r read) answer {
	p.reads++
	if r.recordType == "" {
		return p.request("GET", r.path, "")
	}
	return p.request("DNS", r.recordType+"/"+r.path, "")
}

func (p *peer) text(path string) string { return toJSON(p.request("GET", path, "").body) }

// keys returns the keys of an object, or the identities of a list's entries.
func (p *peer) keys(path string) (keys []string) {
	got := p.request("GET", path, "")
	if got.status != http.StatusOK {
		return []string{fmt.Sprintf("status %d", got.status)}
	}
	for key := range entries(got.body) {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}

// clean removes all that these calls may have registered, and returns what is left nevertheless.
func (p *peer) clean(calls []call) (left []string) {
	for _, id := range p.keys("agent/services") {
		p.send(put("agent/service/deregister", id, "", nil))
	}
	for _, id := range p.keys("agent/checks") {
		if id == "_node_maintenance" {
			p.send(put("agent/maintenance", "", "enable=false", nil))
		} else {
			p.send(put("agent/check/deregister", id, "", nil))
		}
	}
	p.request("DELETE", "kv/?recurse", "")
	for _, session := range entries(p.request("GET", "session/list", "").body) {
		p.send(put("session/destroy", fmt.Sprint(entries(session)["ID"]), "", nil))
	}
	_, _, nodes := mentioned(calls)
	for _, node := range nodes {
		if node != agentNode {
			p.send(put("catalog/deregister", "", "", object{"Node": node}))
		}
	}
	own := []string{"consul", agentNode, agentNode + "/serfHealth"}
	await(cleanLimit, func() bool {
		left = nil
		for _, path := range []string{"agent/services", "agent/checks", "catalog/services", "catalog/nodes", "health/state/any"} {
			for _, key := range p.keys(path) {
				if !slices.Contains(own, key) {
					left = append(left, path+" "+key)
				}
			}
		}
		return left == nil
	})
	return left
}

// await reports whether a condition came true within the limit.
func await(limit time.Duration, isTrue func() bool) bool {
	deadline := time.Now().Add(limit)
	for pause := time.Millisecond; ; pause = min(2*pause, 25*time.Millisecond) {
		// The last attempt begins after the deadline, so that a pause of the machine fails nothing.
		isLast := time.Now().After(deadline)
		if isTrue() {
			return true
		} else if isLast {
			return false
		}
		time.Sleep(pause)
	}
}
