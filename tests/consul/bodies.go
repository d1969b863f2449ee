package main

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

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
