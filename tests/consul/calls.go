package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
)

const (
	// agentNode is the name of the server and its agent.
	agentNode = "alpha"
	// The namespace is empty at first, so its ports are free. The harness answers on the first, and nobody on the second.
	openTarget, closedTarget = "127.0.0.1:7001", "127.0.0.1:7002"
	maxCalls                 = 14
)

// The vocabulary is small, so that calls meet the same services and checks. A repeated entry is more frequent.
var (
	plainNames    = []string{"web", "web", "web", "db", "db"}
	oddNames      = []string{"Web", "go.micro.server", "my service", "last_"}
	serviceIDs    = []string{"web", "web-1", "db:5432", "a b"}
	checkIDs      = []string{"alive", "disk", "load avg"}
	externalNodes = []string{"ext1", "ext1", "ext2"}
	tags          = []string{"v1", "v1", "primary", "Blue", "urlprefix-/a b"}
	addresses     = []string{"127.0.1.1", "127.0.1.2", "127.0.1.2", "2001:db8::1", "db.example.test", "ext1.node.consul"}
	// Neither program can serve these in DNS.
	oddAddresses  = []string{"http://127.0.1.1", "127.0.1.1:8080", "123456789012"}
	nodeAddresses = []string{"127.0.2.1", "127.0.2.2", "127.0.2.2", "host.example.test"}
	statuses      = []string{"passing", "passing", "warning", "critical"}
	texts         = []string{"fine", "two words", "é & ü"}
)

type object = map[string]any

// A call is a PUT request.
type call struct {
	// route is the path without its argument, and path is all that follows /v1/.
	route, argument, path string
	body                  object
	// shape is the seed of the form in which the body is sent, or 0 for the plain one.
	shape uint64
}

func put(route, argument, query string, body object) call {
	path := route
	if argument != "" {
		path += "/" + url.PathEscape(argument)
	}
	if query != "" {
		path += "?" + query
	}
	return call{route, argument, path, body, 0}
}

func (c call) String() string {
	if c.body == nil {
		return "PUT " + c.path
	}
	return "PUT " + c.path + " " + c.text()
}

func toJSON(value any) string {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		panic(err)
	}
	return strings.TrimSpace(text.String())
}

// A generator makes the calls of one seed. It notes the IDs that it has used, so that most calls name something that exists.
type generator struct {
	*rand.Rand
	services, checks []string
}

func sequence(seed uint64) []call {
	g := generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	calls := make([]call, 1+g.IntN(maxCalls))
	for nth := range calls {
		calls[nth] = g.call()
		if g.chance(20) {
			calls[nth].shape = g.Uint64()
		}
	}
	return calls
}

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func (g *generator) pick(from ...string) string { return from[g.IntN(len(from))] }

// known mostly picks from the IDs in use.
func (g *generator) known(used, others []string) string {
	if len(used) > 0 && g.chance(92) {
		return g.pick(used...)
	}
	return g.pick(others...)
}

func (g *generator) maybe(percent int, into object, key string, value any) {
	if g.chance(percent) {
		into[key] = value
	}
}

func (g *generator) call() call {
	if g.chance(12) {
		return g.keyCall()
	}
	roll := g.IntN(100)
	if len(g.services) == 0 && g.chance(60) {
		roll = 0
	}
	switch {
	case roll < 27:
		return g.registerService()
	case roll < 32:
		return put("agent/service/deregister", g.known(g.services, serviceIDs), "", nil)
	case roll < 45:
		return g.registerCheck()
	case roll < 51:
		return put("agent/check/deregister", g.known(g.checks, checkIDs), "", nil)
	case roll < 61:
		route := "agent/check/" + g.pick("pass", "pass", "warn", "fail")
		return put(route, g.known(g.checks, checkIDs), g.pick("", "note="+url.QueryEscape(g.pick(texts...))), nil)
	case roll < 66:
		body := object{"Status": g.status()}
		g.maybe(60, body, "Output", g.pick(texts...))
		return put("agent/check/update", g.known(g.checks, checkIDs), "", body)
	case roll < 74:
		return put("agent/service/maintenance", g.known(g.services, serviceIDs), g.maintenance(), nil)
	case roll < 79:
		return put("agent/maintenance", "", g.maintenance(), nil)
	case roll < 94:
		return g.registerExternal()
	}
	body := object{"Node": g.pick(externalNodes...)}
	if g.chance(50) {
		body["ServiceID"] = g.pick(serviceIDs...)
	} else {
		g.maybe(50, body, "CheckID", g.pick(checkIDs...))
	}
	return put("catalog/deregister", "", "", body)
}

func (g *generator) status() string {
	if g.chance(2) {
		return "unwell"
	}
	return g.pick(statuses...)
}

func (g *generator) maintenance() string {
	return g.pick("enable=true", "enable=true&reason="+url.QueryEscape(g.pick(texts...)), "enable=false")
}

// service returns a definition and its ID. The agent and the catalog have different keys for the name.
func (g *generator) service(nameKey string) (object, string) {
	id := g.pick(plainNames...)
	if g.chance(15) {
		id = g.pick(oddNames...)
	}
	service := object{nameKey: id}
	// IDs that differ only in case are two to Consul's agent, but one to its catalog.
	if g.chance(60) || id == "Web" {
		id = g.pick(serviceIDs...)
		service["ID"] = id
	}
	g.maybe(85, service, "Port", 8000+g.IntN(3))
	g.maybe(45, service, "Address", g.pick(addresses...))
	g.maybe(3, service, "Address", g.pick(oddAddresses...))
	g.maybe(50, service, "Tags", []string{g.pick(tags...), g.pick(tags...)}[:1+g.IntN(2)])
	g.maybe(25, service, "Meta", object{g.pick("version", "zone_a"): g.pick(texts...)})
	g.maybe(15, service, "Weights", object{"Passing": 1 + g.IntN(9), "Warning": g.IntN(3)})
	g.maybe(8, service, "EnableTagOverride", true)
	tagged := object{"Address": g.pick("127.0.3.1", "grpc://127.0.3.2:9000"), "Port": 9000}
	g.maybe(12, service, "TaggedAddresses", object{g.pick("wan", "lan", "grpc"): tagged})
	return service, id
}

// check returns a definition, with its ID under idKey if it has one.
//
// No status depends on time: a TTL outlasts the sequence, and a probe starts with the status that it will find. For that,
// each target of probes has an ID of its own, since a replaced check keeps its status.
func (g *generator) check(idKey string) object {
	check := object{}
	g.maybe(25, check, "Notes", g.pick(texts...))
	g.maybe(35, check, "Name", g.pick("first", "second check"))
	if g.chance(85) {
		check["TTL"] = "30m"
		g.maybe(60, check, "Status", g.status())
		g.maybe(35, check, idKey, g.pick(checkIDs...))
		return check
	}
	check["Interval"] = "1h"
	switch g.IntN(3) {
	case 0:
		check[idKey], check["HTTP"], check["Status"] = "http-up", "http://"+openTarget+"/", "passing"
	case 1:
		check[idKey], check["TCP"], check["Status"] = "tcp-up", openTarget, "passing"
	default:
		check[idKey], check["TCP"] = "tcp-down", closedTarget
	}
	return check
}

func (g *generator) registerService() call {
	service, id := g.service("Name")
	g.services = append(g.services, id)
	checks := make([]any, []int{0, 0, 1, 1, 1, 2, 2, 3}[g.IntN(8)])
	for nth := range checks {
		check := g.check("CheckID")
		checkID := "service:" + id
		if given, ok := check["CheckID"].(string); ok {
			checkID = given
		} else if len(checks) > 1 {
			checkID += fmt.Sprintf(":%d", nth+1)
		}
		checks[nth], g.checks = check, append(g.checks, checkID)
	}
	if len(checks) > 0 && g.chance(50) {
		service["Check"], checks = checks[0], checks[1:]
	}
	if len(checks) > 0 {
		service["Checks"] = checks
	}
	return put("agent/service/register", "", g.pick("", "", "replace-existing-checks=true"), service)
}

func (g *generator) registerCheck() call {
	check := g.check("ID")
	if g.chance(2) {
		return put("agent/check/register", "", "", object{"TTL": "30m"})
	}
	// Consul needs a name even if the check has an ID or a service.
	if check["Name"] == nil {
		check["Name"] = g.pick(checkIDs...)
	}
	g.maybe(65, check, "ServiceID", g.known(g.services, serviceIDs))
	if id, ok := check["ID"].(string); ok {
		g.checks = append(g.checks, id)
	} else if name, ok := check["Name"].(string); ok {
		g.checks = append(g.checks, name)
	}
	return put("agent/check/register", "", "", check)
}

func (g *generator) registerExternal() call {
	body := object{"Node": g.pick(externalNodes...)}
	g.maybe(97, body, "Address", g.pick(nodeAddresses...))
	g.maybe(30, body, "NodeMeta", object{"rack": g.pick("r1", "r2")})
	g.maybe(15, body, "TaggedAddresses", object{"wan": "127.0.3.3"})
	g.maybe(20, body, "SkipNodeUpdate", true)
	g.maybe(15, body, "ID", fmt.Sprintf("%x-0000-0000-0000-00000000000%d", body["Node"], g.IntN(2)))
	serviceID := g.pick(serviceIDs...)
	if g.chance(80) {
		body["Service"], serviceID = g.service("Service")
	}
	checks := make([]any, []int{0, 0, 0, 1, 1, 2}[g.IntN(6)])
	for nth := range checks {
		check := object{"Name": g.pick(checkIDs...)}
		g.maybe(70, check, "CheckID", g.pick(checkIDs...))
		g.maybe(85, check, "Status", g.pick(statuses...))
		g.maybe(65, check, "ServiceID", serviceID)
		g.maybe(25, check, "Notes", g.pick(texts...))
		g.maybe(25, check, "Output", g.pick(texts...))
		g.maybe(15, check, "Definition", object{"TCP": closedTarget, "Interval": g.pick("10s", "90s")})
		checks[nth] = check
	}
	if len(checks) == 1 {
		body["Check"] = checks[0]
	} else if len(checks) > 1 {
		body["Checks"] = checks
	}
	return put("catalog/register", "", "", body)
}

// txnOperations is the field of a call's body that has the list which a transaction sends.
const txnOperations = "operations"

// knownFields has, for the body of a route or for a field that is an object, some fields that Consul knows there.
var knownFields = map[string][]string{
	"agent/service/register": {"Tags", "Meta", "Check", "Checks", "Weights", "Address", "TaggedAddresses", "Connect"},
	"agent/check/register":   {"Notes", "Status", "Header", "Args", "Timeout", "ServiceID"},
	"agent/check/update":     {"Output"},
	"catalog/register":       {"Service", "Check", "Checks", "NodeMeta", "TaggedAddresses", "Datacenter", "WriteRequest"},
	"catalog/deregister":     {"ServiceID", "CheckID", "Datacenter", "Address"},
	"session/create":         {"Checks", "NodeChecks", "ServiceChecks", "LockDelay", "TTL", "Node", "Behavior"},
	"Service":                {"Tags", "Meta", "Weights", "Proxy", "Connect"},
	"Check":                  {"Notes", "Status"},
	"KV":                     {"Value", "Flags", "Index", "Session"},
}

// userKeys names the objects whose keys are the user's.
var userKeys = []string{"Meta", "NodeMeta", "TaggedAddresses"}

// keyCall returns a call on keys or sessions.
func (g *generator) keyCall() call {
	key := g.pick("a", "a/b", "c")
	switch g.IntN(3) {
	case 0:
		return put("kv", key, g.pick("", "flags=7", "cas=0"), []object{nil, {"some": "value"}}[g.IntN(2)])
	case 1:
		operation := object{"Verb": g.pick("set", "set", "delete", "get", "check-not-exists"), "Key": key}
		g.maybe(60, operation, "Value", g.pick("eA==", ""))
		g.maybe(20, operation, "Flags", 3)
		return put("txn", "", "", object{txnOperations: []any{object{"KV": operation}}})
	}
	// The name tells the sessions of a sequence apart.
	session := object{"Name": "session " + toJSON(g.Uint32())}
	g.maybe(50, session, "TTL", g.pick("30m", "3600s"))
	g.maybe(30, session, "Behavior", g.pick("release", "delete"))
	g.maybe(30, session, "LockDelay", []any{"1s", 2, 3e9}[g.IntN(3)])
	g.maybe(20, session, "NodeChecks", []string{})
	return put("session/create", "", "", session)
}

// text returns the body as it is sent. A shape has null, extra or differently cased fields, or is odd as a whole.
func (c call) text() string {
	var body any = c.body
	if c.route == "txn" {
		body = c.body[txnOperations]
	}
	switch {
	case c.body == nil:
		return ""
	case c.shape == 0 || c.route == "kv":
		return toJSON(body)
	}
	g := generator{Rand: rand.New(rand.NewPCG(c.shape, 2))}
	if g.chance(15) {
		return g.pick("", "null", "{}", "[]", "\r\n"+toJSON(body)+"\r\n", toJSON(body)+toJSON(body), toJSON(body)+"\x00")
	}
	return toJSON(g.reshaped(c.route, body, g.IntN(3)))
}

// reshaped returns a copy of the value of a route's body or of a field, in one of three ways.
func (g *generator) reshaped(name string, value any, way int) any {
	if list, ok := value.([]any); ok {
		copied := make([]any, len(list))
		for nth, item := range list {
			copied[nth] = g.reshaped(strings.TrimSuffix(name, "s"), item, way)
		}
		return copied
	}
	fields, ok := value.(object)
	if !ok || slices.Contains(userKeys, name) {
		return value
	}
	copied := object{}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		spelling := key
		if way == 0 {
			spelling = g.pick(key, strings.ToLower(key), strings.ToUpper(key))
		}
		copied[spelling] = g.reshaped(key, fields[key], way)
	}
	for _, key := range knownFields[name] {
		if way == 1 && fields[key] == nil {
			g.maybe(50, copied, key, nil)
		}
	}
	if way == 2 {
		g.maybe(50, copied, "hostname", []any{"web1", 1, object{"a": true}}[g.IntN(3)])
	}
	return copied
}
