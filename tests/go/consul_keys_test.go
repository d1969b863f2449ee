package interop

import (
	"encoding/json"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	consul "github.com/hashicorp/consul/api"
)

func TestConsulPutReplacesValueAndFlags(t *testing.T) {
	c := startConsul(t, "")
	c.missing("k")
	pair := &consul.KVPair{Key: "k", Value: []byte{0, 0xff, '\n'}, Flags: math.MaxUint64}
	c.done(c.KV().Put(pair, nil))
	first := c.get("k")
	pair.CreateIndex, pair.ModifyIndex = first.CreateIndex, first.CreateIndex
	c.equal("the entry", first, pair)

	c.done(c.KV().Put(pair, nil))
	c.equal("after a write that changes nothing", c.get("k"), first)

	second := c.put("k", "")
	c.equal("an empty value", second, &consul.KVPair{Key: "k", CreateIndex: first.CreateIndex, ModifyIndex: second.ModifyIndex})
	c.equal("the index rose", second.ModifyIndex > first.ModifyIndex, true)

	largest := strings.Repeat("x", consulMaxValue)
	c.equal("the largest value is stored", string(c.put("k", largest).Value) == largest, true)
	_, err := c.KV().Put(consulPair("k", largest+"x"), nil)
	c.refused(err, 413, "too large")
	c.equal("the size after the refusal", len(c.get("k").Value), consulMaxValue)
}

func TestConsulKeysAreTakenAsWritten(t *testing.T) {
	c := startConsul(t, "")
	keys := []string{"a", "a/", "env:prod/x.tfstate", "50%25 +?#&=", "schlüssel", strings.Repeat("k", 4096)}
	for _, key := range keys {
		c.put(key, key)
	}
	for _, key := range keys {
		pair := c.get(key)
		c.equal("key and value", []string{pair.Key, string(pair.Value)}, []string{key, key})
	}
	for _, key := range []string{"a//b", "a/c/../b"} {
		c.put(key, key)
		c.equal("the value after a redirect", string(c.get("a/b").Value), key)
	}
	for key, text := range map[string]string{"": "Missing key", strings.Repeat("k", 4097): "4096", "a\nb": "control"} {
		_, err := c.KV().Put(consulPair(key, "v"), nil)
		c.refused(err, 400, text)
	}
	_, _, err := c.KV().Get("", nil)
	c.refused(err, 400, "Missing key")
	_, err = c.KV().Delete("", nil)
	c.refused(err, 400, "Missing key")
}

func TestConsulListsAndDeletesByPrefixOfBytes(t *testing.T) {
	c := startConsul(t, "")
	c.equal("an empty table", c.keys("", ""), "")
	for _, key := range []string{"b", "ab", "a/y/2", "a/y/1", "a/x", "a/Z", "a-b", "a"} {
		c.put(key, "v"+key)
	}
	pairs, _, err := c.KV().List("a/", nil)
	c.check(err)
	c.equal("entries", pairs, consul.KVPairs{c.get("a/Z"), c.get("a/x"), c.get("a/y/1"), c.get("a/y/2")})
	pairs, meta, err := c.KV().List("none", nil)
	c.check(err)
	c.equal("no entries, but an index", []any{len(pairs), meta.LastIndex > 0}, []any{0, true})

	c.equal("names", c.keys("a", ""), "a a-b a/Z a/x a/y/1 a/y/2 ab")
	c.equal("names at the top", c.keys("", "/"), "a a-b a/ ab b")
	c.equal("names in a folder", c.keys("a/", "/"), "a/Z a/x a/y/")
	c.equal("a longer separator", c.keys("a", "/y"), "a a-b a/Z a/x a/y ab")
	c.equal("no names", c.keys("none", "/"), "")

	for range 2 {
		c.done(c.KV().Delete("a", nil))
		c.done(c.KV().DeleteTree("a/y", nil))
		c.equal("after deletions", c.keys("", ""), "a-b a/Z a/x ab b")
	}
	c.done(c.KV().DeleteTree("a", nil))
	c.equal("after the deletion of a prefix", c.keys("", ""), "b")
	c.done(c.KV().DeleteTree("", nil))
	c.equal("after the deletion of everything", c.keys("", ""), "")
}

func TestConsulCheckAndSet(t *testing.T) {
	c := startConsul(t, "")
	at := func(index uint64, value string) *consul.KVPair {
		return &consul.KVPair{Key: "k", Value: []byte(value), ModifyIndex: index}
	}
	c.no(c.KV().CAS(at(1, "missing"), nil))
	c.yes(c.KV().CAS(at(0, "first"), nil))
	first := c.get("k")
	c.no(c.KV().CAS(at(0, "exists"), nil))
	c.no(c.KV().CAS(at(first.ModifyIndex+1, "ahead"), nil))
	c.no(c.KV().DeleteCAS(at(0, ""), nil))
	c.equal("after refusals", c.get("k"), first)
	c.yes(c.KV().CAS(at(first.ModifyIndex, "second"), nil))
	c.no(c.KV().DeleteCAS(first, nil))
	second := c.get("k")
	c.equal("the value", string(second.Value), "second")
	c.yes(c.KV().DeleteCAS(second, nil))
	c.missing("k")
	c.yes(c.KV().DeleteCAS(second, nil))
}

func TestConsulOptionsOfAllRequests(t *testing.T) {
	c := startConsul(t, "")
	stored := c.put("k", "v")
	self, err := c.Agent().Self()
	c.check(err)
	name, err := c.Agent().NodeName()
	c.check(err)
	c.equal("the agent has a name", name != "", true)
	leader, err := c.Status().Leader()
	c.check(err)
	c.equal("the leader", leader, c.daemon.rpc)

	datacenter := self["Config"]["Datacenter"].(string)
	for _, options := range []*consul.QueryOptions{{AllowStale: true}, {RequireConsistent: true}, {Datacenter: datacenter}} {
		pair, _, err := c.KV().Get("k", options)
		c.check(err)
		c.equal("the entry", pair, stored)
	}
	_, _, err = c.KV().Get("k", &consul.QueryOptions{AllowStale: true, RequireConsistent: true})
	c.refused(err, 400, "stale")
	_, err = c.KV().Put(consulPair("k", "other"), &consul.WriteOptions{Datacenter: "elsewhere"})
	c.refused(err, 500, "No path to datacenter")
	_, err = c.KV().Put(consulPair("k", "other"), &consul.WriteOptions{Namespace: "team"})
	c.refused(err, 400, "namespaces")
	c.equal("after refusals", c.get("k"), stored)

	coordinates, _, err := c.Coordinate().Nodes(nil)
	c.check(err)
	c.equal("coordinates", len(coordinates), 0)
	_, _, err = c.Event().List("", nil)
	c.refused(err, 501, "not served")
	c.refused(c.Agent().ServiceRegister(&consul.AgentServiceRegistration{Name: "vault"}), 501, "--agent")
}

// consulRead is a read that gives the index of its answer.
type consulRead func(*consul.QueryOptions) (*consul.QueryMeta, error)

// wakes checks that a blocking read outlasts `unrelated` and is ended by `change`.
func (c *consulPort) wakes(read consulRead, unrelated, change func()) {
	c.t.Helper()
	before, err := read(nil)
	c.check(err)
	answered := make(chan error, 1)
	go func() {
		after, err := read((&consul.QueryOptions{WaitIndex: before.LastIndex}).WithContext(c.t.Context()))
		if err == nil && after.LastIndex <= before.LastIndex {
			err = fmt.Errorf("the index went from %d to %d", before.LastIndex, after.LastIndex)
		}
		answered <- err
	}()
	unrelated()
	const wait = 200 * time.Millisecond
	began := time.Now()
	same, err := read(&consul.QueryOptions{WaitIndex: before.LastIndex, WaitTime: wait})
	c.check(err)
	c.equal("the index without a change", same.LastIndex, before.LastIndex)
	c.equal("the read waited", time.Since(began) >= wait, true)
	consulPending(c.t, "the read ended without a change", answered)
	change()
	c.check(consulAwait(c.t, "the blocking read", answered))
}

func TestConsulBlockingQueries(t *testing.T) {
	c := startConsul(t, "")
	key := func(options *consul.QueryOptions) (*consul.QueryMeta, error) {
		_, meta, err := c.KV().Get("p/k", options)
		return meta, err
	}
	entries := func(options *consul.QueryOptions) (*consul.QueryMeta, error) {
		_, meta, err := c.KV().List("p/", options)
		return meta, err
	}
	names := func(options *consul.QueryOptions) (*consul.QueryMeta, error) {
		_, meta, err := c.KV().Keys("p/", "/", options)
		return meta, err
	}
	writes := 0
	elsewhere := func() { writes++; c.put("q", fmt.Sprint(writes)) }
	id := c.session(consul.SessionEntry{})

	c.wakes(key, func() {}, func() { c.put("p/k", "1") })
	c.wakes(key, func() { elsewhere(); c.put("p/k", "1"); c.put("p/k2", "1") }, func() { c.put("p/k", "2") })
	meta, err := key(nil)
	elsewhere()
	c.check(err)
	c.equal("the index of a key", meta.LastIndex, c.get("p/k").ModifyIndex)
	c.wakes(key, elsewhere, func() { c.yes(c.KV().Acquire(consulHeld("p/k", "2", id), nil)) })
	renew := func() {
		_, _, err := c.Session().Renew(id, nil)
		c.check(err)
		c.yes(c.KV().Acquire(consulHeld("p/k", "2", id), nil))
	}
	c.wakes(key, renew, func() { c.done(c.Session().Destroy(id, nil)) })
	c.wakes(key, elsewhere, func() { c.done(c.KV().Delete("p/k", nil)) })

	for _, read := range []consulRead{entries, names} {
		c.wakes(read, elsewhere, func() { c.put("p/old", "1") })
		c.put("p/new", "1")
		c.wakes(read, elsewhere, func() { c.done(c.KV().Delete("p/old", nil)) })
		c.wakes(read, elsewhere, func() { c.done(c.KV().DeleteTree("p/", nil)) })
	}

	long := strings.Repeat("k", 4095)
	c.wakes(func(options *consul.QueryOptions) (*consul.QueryMeta, error) {
		_, meta, err := c.KV().List(long, options)
		return meta, err
	}, func() {}, func() { c.put(long+"k", "1") })
}

// token returns the secret of a new token with these capabilities on a path.
func (c *consulPort) token(root, name, path, capabilities string) string {
	c.t.Helper()
	rules := fmt.Sprintf("namespace \"default\" {\n keys {\n path %q { capabilities = [%s] }\n }\n}\n", path, capabilities)
	status, text := c.plain("PUT", c.daemon.http, "/v1/acl/policy/"+name, root, fmt.Sprintf(`{"Name":%q,"Rules":%q}`, name, rules))
	c.equal(text, status, 200)
	return c.secret("/v1/acl/token", root, fmt.Sprintf(`{"Type":"client","Policies":[%q]}`, name))
}

func (c *consulPort) secret(path, token, body string) string {
	c.t.Helper()
	status, text := c.plain("PUT", c.daemon.http, path, token, body)
	c.equal(text, status, 200)
	var created struct{ SecretID string }
	c.check(json.Unmarshal([]byte(text), &created))
	return created.SecretID
}

func TestConsulRights(t *testing.T) {
	t.Parallel()
	d := start(t, consulListener+"[acl]\nenabled = true\n")
	nobody := consulOf(t, d, "")
	secret := nobody.secret("/v1/acl/bootstrap", "", "")
	root := consulOf(t, d, secret).ready()
	const all = `"read", "write", "destroy"`
	ownSecret := root.token(secret, "own", "app/*", all)
	own := consulOf(t, d, ownSecret)
	peer := consulOf(t, d, root.token(secret, "peer", "app/*", all))
	reader := consulOf(t, d, root.token(secret, "reader", "app/*", `"read"`))
	stranger := consulOf(t, d, root.token(secret, "stranger", "other/*", all))
	root.put("apple", "hidden")
	own.put("app/k", "v")

	for _, way := range [][2]string{{"&token=" + ownSecret, ""}, {"", ownSecret}} {
		status, value := own.plain("GET", own.address, "/v1/kv/app/k?raw"+way[0], way[1], "")
		own.equal("a raw read", []any{status, value}, []any{200, "v"})
	}
	for _, denied := range []*consulPort{nobody, stranger} {
		_, _, err := denied.KV().Get("app/k", nil)
		denied.refused(err, 403, "")
	}
	_, err := reader.KV().Put(consulPair("app/k", "w"), nil)
	reader.refused(err, 403, "")
	_, _, err = reader.Session().Create(&consul.SessionEntry{TTL: "1h"}, nil)
	reader.refused(err, 403, "")
	pairs, _, err := reader.KV().List("", nil)
	reader.check(err)
	reader.equal("visible entries", pairs, consul.KVPairs{own.get("app/k")})
	reader.equal("visible names", reader.keys("", ""), "app/k")
	_, err = own.KV().DeleteTree("app", nil)
	own.refused(err, 403, "")
	root.equal("after refusals", root.keys("", ""), "app/k apple")

	id := own.session(consul.SessionEntry{})
	_, err = peer.Session().Destroy(id, nil)
	peer.refused(err, 403, "")
	own.yes(own.KV().Acquire(consulHeld("app/k", "v", id), nil))
	for _, denied := range []*consulPort{nobody, reader, stranger} {
		_, _, err = denied.Session().Renew(id, nil)
		denied.refused(err, 403, "")
		_, err = denied.Session().Destroy(id, nil)
		denied.refused(err, 403, "")
		_, _, err = denied.KV().Acquire(consulHeld("other/k", "v", id), nil)
		denied.refused(err, 403, "")
	}
	// This is how `terraform force-unlock` ends another user's lock.
	peer.done(peer.Session().Destroy(reader.get("app/k").Session, nil))
	own.equal("the holder", own.get("app/k").Session, "")
	root.done(root.Session().Destroy(own.session(consul.SessionEntry{}), nil))
	own.done(own.KV().DeleteTree("app/", nil))
	root.equal("at the end", root.keys("", ""), "apple")
}
