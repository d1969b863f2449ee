package main

import (
	"fmt"
	"net/http"
	"strings"
)

const (
	managementToken = "10000000-0000-4000-8000-000000000001"
	anonymousID     = "00000000-0000-0000-0000-000000000002"
)

// ruleNames has the names that rules get, by resource. They are prefixes of each other and of what the fixture has.
var ruleNames = map[string][]string{
	"key":     {"", "", "a", "a/", "a/b", "a/b/", "a/b/c", "ab", "A", "b", "a*", "a/gone"},
	"service": {"", "", "w", "web", "web", "web2", "Web", "db", "db-1", "consul", "*"},
	"node":    {"", "", "", agentNode, "a", "ext", "ext1", "Ext", "Ext2", "ext2"},
	"session": {"", "", agentNode, "ext", "ext1", "Ext2", "Alpha"},
	"agent":   {"", agentNode},
}

// A grant is a token with all that it links to.
type grant struct {
	// The role has the first inRole policies.
	policies []string
	inRole   int
	// identity names a service, or is empty. If there is a role, the role has it.
	identity    string
	isAnonymous bool
}

func (g *generator) grant() grant {
	made := grant{isAnonymous: g.chance(25)}
	for range g.IntN(4) {
		made.policies = append(made.policies, g.policy())
	}
	made.inRole = g.IntN(len(made.policies) + 1)
	if g.chance(15) {
		made.identity = g.pick("web", "db")
	}
	return made
}

// policy returns rules in HCL or in JSON.
func (g *generator) policy() string {
	var lines []string
	tree := object{}
	for range 1 + g.IntN(10) {
		kind := g.pick("key", "key", "key", "service", "service", "service", "node", "node", "session", "session", "agent")
		name, level := g.pick(ruleNames[kind]...), g.pick("read", "read", "write", "write", "write", "deny")
		if kind == "key" && g.chance(10) {
			level = "list"
		}
		if g.chance(65) {
			kind += "_prefix"
		}
		lines = append(lines, fmt.Sprintf("%s %q { policy = %q }", kind, name, level))
		if tree[kind] == nil {
			tree[kind] = object{}
		}
		tree[kind].(object)[name] = object{"policy": level}
	}
	if g.chance(20) {
		tree["operator"] = g.pick("read", "write", "deny")
		lines = append(lines, fmt.Sprintf("operator = %q", tree["operator"]))
	}
	if g.chance(25) {
		return toJSON(tree)
	}
	return strings.Join(lines, "\n")
}

// must sends a request with every permission, and returns the object in its answer.
func (p *peer) must(method, path string, body any) object {
	text := ""
	if body != nil {
		text = toJSON(body)
	}
	got := p.request(method, path, text)
	if got.status != http.StatusOK {
		panic(fmt.Sprintf("port %d: %s %s %s: %v\n%s", p.port, method, path, text, got, p.log()))
	}
	fields, _ := got.body.(object)
	return fields
}

// install stores a grant, and returns its secret and a function that removes it again.
func (p *peer) install(g grant) (secret string, remove func()) {
	var stored []string
	links := []object{}
	for nth, rules := range g.policies {
		id := p.must("PUT", "acl/policy", object{"Name": fmt.Sprint("policy", nth), "Rules": rules})["ID"]
		links, stored = append(links, object{"ID": id}), append(stored, fmt.Sprint("acl/policy/", id))
	}
	token := object{"Policies": links[g.inRole:]}
	holder := token
	if g.inRole > 0 {
		holder = object{"Name": "role", "Policies": links[:g.inRole]}
	}
	if g.identity != "" {
		holder["ServiceIdentities"] = []object{{"ServiceName": g.identity}}
	}
	if g.inRole > 0 {
		id := p.must("PUT", "acl/role", holder)["ID"]
		token["Roles"], stored = []object{{"ID": id}}, append(stored, fmt.Sprint("acl/role/", id))
	}
	if g.isAnonymous {
		p.must("PUT", "acl/token/"+anonymousID, token)
	} else {
		made := p.must("PUT", "acl/token", token)
		secret, stored = fmt.Sprint(made["SecretID"]), append(stored, fmt.Sprint("acl/token/", made["AccessorID"]))
	}
	return secret, func() {
		if g.isAnonymous {
			p.must("PUT", "acl/token/"+anonymousID, object{})
		}
		for _, path := range stored {
			p.must("DELETE", path, nil)
		}
	}
}
