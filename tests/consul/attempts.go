package main

import (
	"fmt"
	"slices"
	"strings"
)

// The fixture is the data that every attempt finds.
var (
	fixtureKeys = []string{"a", "a/b", "a/b/c", "a/c", "ab", "A/b", "b", "a*"}
	keyPrefixes = []string{"", "a", "a/", "a/b", "a/b/", "a/c", "b", "c"}
	// Each node has the instances in one of these maps, from their IDs to their names.
	fixtureNodes = map[string]map[string]string{
		agentNode: {"web": "web", "db-1": "db"},
		"ext1":    {"web-1": "web", "db": "db", "web2": "web2"},
		"Ext2":    {"Web": "Web"},
	}
	nodeNames    = []string{agentNode, "ext1", "Ext2"}
	serviceNames = []string{"web", "Web", "web2", "db", "consul"}
)

// An attempt is a call with the token under test. In its path and body, $ and a node's name stand for a session's ID.
type attempt struct {
	method, path string
	body         any
	// part is the part of the fixture that the call may change: "keys", "sessions" or a node. A read has none.
	part string
	// excuse returns the start of the manual's item that lets holdfast refuse the call or hide a row, if one applies.
	excuse func(may oracle, row string) string
}

// These rows stand for a refused call as a whole: one that Consul answers with rows, and one that it answers without.
const wholeCall, emptyCall = "all", "none"

// An oracle asks Consul whether the token has an access to a resource.
type oracle func(resource, name, access string) bool

func (a attempt) String() string {
	if a.body == nil {
		return a.method + " " + a.path
	}
	return a.method + " " + a.path + " " + toJSON(a.body)
}

func when(applies bool, item string) string {
	if applies {
		return item
	}
	return ""
}

func ttlCheck(id string) object {
	return object{"ID": id, "Name": id, "TTL": "1h", "Status": "passing"}
}

func localService(id, name string) object {
	return object{"ID": id, "Name": name, "Port": 80, "Address": "127.0.1.1", "Check": object{"TTL": "1h", "Status": "passing"}}
}

func externalNode(node string) object {
	return object{"Node": node, "Address": "127.0.2.1", "NodeMeta": object{"rack": node}}
}

func externalService(node, id, name string) object {
	body := externalNode(node)
	body["Service"] = object{"ID": id, "Service": name, "Port": 80, "Address": fmt.Sprint("127.0.3.", len(id))}
	body["Check"] = object{"CheckID": "of-" + id, "Name": "alive", "ServiceID": id, "Status": "passing"}
	return body
}

func externalCheck(node, status string) object {
	body := externalNode(node)
	body["Check"] = object{"CheckID": "disk", "Name": "disk", "Status": status}
	return body
}

func session(node, name string) object {
	return object{"Node": node, "Name": name, "TTL": "1h", "Checks": []string{}, "LockDelay": "1ms"}
}

// restore puts a part of the fixture back.
func (s *side) restore(part string) {
	switch part {
	case "keys":
		s.must("DELETE", "kv/?recurse", nil)
		var operations []object
		for _, key := range fixtureKeys {
			operations = append(operations, object{"KV": object{"Verb": "set", "Key": key, "Value": "eA=="}})
		}
		s.must("PUT", "txn", operations)
	case "sessions":
		for _, one := range entries(s.request("GET", "session/list", "").body) {
			s.must("PUT", fmt.Sprint("session/destroy/", one.(object)["ID"]), nil)
		}
		for _, node := range nodeNames {
			s.sessions[node] = fmt.Sprint(s.must("PUT", "session/create", session(node, "of "+node))["ID"])
		}
	case agentNode:
		s.must("PUT", "agent/maintenance?enable=false", nil)
		s.request("PUT", "agent/service/deregister/new", "")
		s.request("PUT", "agent/check/deregister/extra", "")
		for id, name := range fixtureNodes[part] {
			s.must("PUT", "agent/service/register", localService(id, name))
			s.must("PUT", "agent/service/maintenance/"+id+"?enable=false", nil)
			s.must("PUT", "agent/check/pass/service:"+id, nil)
		}
		s.must("PUT", "agent/check/register", ttlCheck("disk"))
		s.must("PUT", "agent/check/pass/disk", nil)
	default:
		s.must("PUT", "catalog/deregister", object{"Node": part})
		for id, name := range fixtureNodes[part] {
			s.must("PUT", "catalog/register", externalService(part, id, name))
		}
		s.must("PUT", "catalog/register", externalCheck(part, "passing"))
		// Consul ends the sessions of a removed node.
		if len(s.sessions) > 0 {
			s.restore("sessions")
		}
	}
}

// allReads returns the reads of every round. Only the anonymous token applies to DNS.
func allReads(hasDNS bool) (reads []attempt) {
	add := func(names []string, paths ...string) {
		for _, path := range paths {
			for _, name := range names {
				reads = append(reads, attempt{method: "GET", path: strings.ReplaceAll(path, "%", name)})
			}
		}
	}
	add(fixtureKeys, "kv/%")
	add(keyPrefixes, "kv/%?recurse", "kv/%?keys", "kv/%?keys&separator=/")
	add(nodeNames, "session/info/$%", "session/node/%", "health/node/%", "catalog/node-services/%")
	add(serviceNames, "catalog/service/%", "health/checks/%")
	// For every token, the service consul lacks the checks of the agent that shares the server's name.
	add(without(serviceNames, []string{"consul"}), "health/service/%")
	add([]string{"web", "db-1"}, "agent/service/%")
	for _, path := range []string{"name/web", "name/Web", "name/db", "id/web", "id/db-1"} {
		reads = append(reads, attempt{method: "GET", path: "agent/health/service/" + path, excuse: func(may oracle, row string) string {
			return when(row == "check "+agentNode+"/disk" && !may("node", agentNode, "read"), "The token may not read the agent's node")
		}})
	}
	add([]string{""}, "session/list", "catalog/services", "catalog/nodes", "health/state/any", "agent/services",
		"agent/checks", "agent/members", "catalog/nodes?node-meta=rack:ext1", "health/service/web?node-meta=rack:ext1")
	for _, node := range nodeNames {
		reads = append(reads, attempt{method: "GET", path: "catalog/node/" + node, excuse: func(may oracle, row string) string {
			name, isInstance := fixtureNodes[node][strings.TrimPrefix(row, "service ")]
			return when(isInstance && !may("service", name, "read"), "The token may read the ID of an instance")
		}})
	}
	reads = append(reads,
		attempt{method: "GET", path: "catalog/services?node-meta=rack:ext1", excuse: func(may oracle, _ string) string {
			return when(!may("node", "ext1", "read"), "The token may not read the nodes by which")
		}},
		attempt{method: "GET", path: "operator/raft/configuration", excuse: func(may oracle, _ string) string {
			return when(may("operator", "", "write"), "and reads the raft configuration")
		}})
	if hasDNS {
		for _, name := range []string{"web.service", "web2.service", "db.service", "consul.service", "ext1.node", "ext2.node"} {
			reads = append(reads, attempt{method: "DNS", path: name + ".consul"})
		}
	}
	return reads
}

func (g *generator) attempt() attempt {
	key, node := g.pick(append([]string{"a/new", "c"}, fixtureKeys...)...), g.pick(nodeNames...)
	switch g.IntN(12) {
	case 0:
		return attempt{method: "PUT", path: "kv/" + key + g.pick("", "?cas=0", "?acquire=$"+node, "?release=$"+node), body: 1, part: "keys"}
	case 1:
		return attempt{method: "DELETE", path: "kv/" + g.pick(key, key+"?cas=1"), part: "keys"}
	case 2:
		return attempt{method: "DELETE", path: "kv/" + g.pick(keyPrefixes...) + "?recurse", part: "keys"}
	case 3, 4:
		return g.transaction()
	case 5:
		body := session(node, "new")
		if g.chance(50) {
			body["NodeChecks"] = []string{"disk"}
		}
		return attempt{method: "PUT", path: "session/create", body: body, part: "sessions"}
	case 6:
		return attempt{method: "PUT", path: "session/" + g.pick("renew", "destroy") + "/$" + node, part: "sessions"}
	case 7, 8:
		return g.changeOfCatalog()
	}
	return g.changeAtAgent()
}

// transaction returns operations that all succeed if they are permitted.
func (g *generator) transaction() attempt {
	var operations []object
	var got []string
	writes, getsTree, isOnlyTrees := false, false, true
	for _, nth := range g.Perm(len(fixtureKeys))[:1+g.IntN(3)] {
		verb, key := g.pick("set", "delete", "get", "get", "get-tree", "check-not-exists", "lock"), fixtureKeys[nth]
		isOnlyTrees = isOnlyTrees && verb == "get-tree"
		switch verb {
		case "get":
			got = append(got, key)
		case "get-tree":
			key, getsTree = g.pick(keyPrefixes[1:]...), true
		case "check-not-exists":
			key += "/gone"
		default:
			writes = true
		}
		operation := object{"Verb": verb, "Key": key}
		if verb == "lock" {
			operation["Session"] = "$" + agentNode
		}
		operations = append(operations, object{"KV": operation})
	}
	if g.chance(20) {
		operations, writes = append(operations, object{"KV": object{"Verb": "delete-tree", "Key": g.pick(keyPrefixes[1:]...)}}), true
	}
	return attempt{"PUT", "txn", operations, "keys", func(may oracle, row string) string {
		if slices.ContainsFunc(got, func(key string) bool { return !may("key", key, "read") }) {
			return "A transaction gets a key that the token may not read"
		}
		if !writes && row == emptyCall && !slices.ContainsFunc(fixtureKeys, func(key string) bool { return may("key", key, "read") }) {
			return when(isOnlyTrees, "A caller without any policy sends a transaction")
		}
		return when(writes && getsTree && (row == wholeCall || row == emptyCall), "A transaction writes, and also has a get-tree")
	}}
}

func (g *generator) changeOfCatalog() attempt {
	node, id := "ext1", g.pick("web-1", "db", "web2")
	if g.chance(30) {
		node, id = "Ext2", "Web"
	}
	path, body, affectsAll := "catalog/deregister", object{"Node": node}, false
	switch g.IntN(6) {
	case 0, 1:
		path, body = "catalog/register", externalService(node, g.pick(id, "new"), g.pick(serviceNames[:4]...))
	case 2:
		path, body, affectsAll = "catalog/register", externalCheck(node, "critical"), true
	case 3:
		body["ServiceID"] = id
	case 4:
		body["CheckID"] = g.pick("disk", "of-"+id)
	}
	return attempt{"PUT", path, body, node, func(may oracle, _ string) string {
		for _, name := range fixtureNodes[node] {
			if affectsAll && !may("service", name, "write") {
				return "The token may not write a service whose instances a"
			}
		}
		return when(!may("node", node, "write"), "The token may not write the node of a")
	}}
}

func (g *generator) changeAtAgent() attempt {
	made, id := attempt{method: "PUT", part: agentNode}, g.pick("web", "db-1")
	switch g.IntN(7) {
	case 0, 1:
		made.path, made.body = "agent/service/register", localService(g.pick(id, "new"), g.pick(serviceNames[:4]...))
	case 2:
		made.path = g.pick("agent/service/deregister/"+id, "agent/service/maintenance/"+id+"?enable=true")
	case 3, 4:
		made.path = "agent/check/" + g.pick("pass/", "warn/", "deregister/") + g.pick("service:"+id, "service:"+id, "disk")
	case 5:
		check := ttlCheck("extra")
		g.maybe(60, check, "ServiceID", id)
		made.path, made.body = "agent/check/register", check
	default:
		made.path = "agent/maintenance?enable=true"
	}
	return made
}
