package interop

import (
	"fmt"
	"strings"
	"testing"

	consul "github.com/hashicorp/consul/api"
)

type consulOp = consul.KVTxnOp

func (c *consulPort) txn(ops ...consulOp) (bool, *consul.TxnResponse, error) {
	var all consul.TxnOps
	for _, op := range ops {
		all = append(all, &consul.TxnOp{KV: &op})
	}
	applied, response, _, err := c.Txn().Txn(all, nil)
	return applied, response, err
}

// commit returns the results of a transaction that must succeed.
func (c *consulPort) commit(ops ...consulOp) (results []*consul.KVPair) {
	c.t.Helper()
	applied, response, err := c.txn(ops...)
	c.check(err)
	if !applied || response.Errors != nil {
		c.t.Fatalf("the transaction failed: %+v", *response.Errors[0])
	}
	for _, result := range response.Results {
		results = append(results, result.KV)
	}
	return results
}

// txnRefused checks the text of an error. The client does not give the status of a transaction.
func (c *consulPort) txnRefused(text string, ops ...consulOp) {
	c.t.Helper()
	if _, _, err := c.txn(ops...); err == nil || !strings.Contains(err.Error(), text) {
		c.t.Fatalf("got %v, want an error with %q", err, text)
	}
}

func TestConsulTxnOperationsSeeEarlierOnes(t *testing.T) {
	c := startConsul(t, "")
	id, old := c.session(consul.SessionEntry{}), c.put("old", "1")
	c.put("tree/a", "1")
	c.put("gone", "1")
	results := c.commit(
		consulOp{Verb: consul.KVCheckIndex, Key: "old", Index: old.ModifyIndex},
		consulOp{Verb: consul.KVDeleteCAS, Key: "old", Index: old.ModifyIndex},
		consulOp{Verb: consul.KVCheckNotExists, Key: "old"},
		consulOp{Verb: consul.KVSet, Key: "tree/b", Value: []byte("2")},
		consulOp{Verb: consul.KVDeleteTree, Key: "tree/"},
		consulOp{Verb: consul.KVDelete, Key: "gone"},
		consulOp{Verb: consul.KVCAS, Key: "tree/b", Value: []byte("3"), Flags: 7},
		consulOp{Verb: consul.KVLock, Key: "lock", Value: []byte("4"), Session: id},
		consulOp{Verb: consul.KVCheckSession, Key: "lock", Session: id},
		consulOp{Verb: consul.KVUnlock, Key: "lock", Value: []byte("5"), Session: id},
	)
	var seen []string
	for _, result := range results {
		c.equal("the value of a result", result.Value, []byte(nil))
		seen = append(seen, fmt.Sprint(result.Key, " ", result.Flags, result.LockIndex, result.Session == id))
	}
	c.equal("results", seen, []string{"old 0 0 false", "tree/b 0 0 false", "tree/b 7 0 false", "lock 0 1 true",
		"lock 0 1 true", "lock 0 1 false"})
	c.equal("keys", c.keys("", ""), "lock tree/b")
	lock, other := c.get("lock"), c.get("tree/b")
	c.equal("values", string(other.Value)+string(lock.Value), "35")
	c.equal("one index for all", []uint64{lock.ModifyIndex, results[2].ModifyIndex}, []uint64{other.ModifyIndex, other.ModifyIndex})

	// Terraform takes the index for its next write from the result, also if nothing changed.
	same := consulOp{Verb: consul.KVCAS, Key: "tree/b", Value: []byte("3"), Flags: 7, Index: other.ModifyIndex}
	c.equal("the index after no change", c.commit(same)[0].ModifyIndex, other.ModifyIndex)
	c.equal("the entry after no change", c.get("tree/b"), other)
}

func TestConsulTxnAppliesNothingIfOneOperationFails(t *testing.T) {
	c := startConsul(t, "")
	holder, rival := c.session(consul.SessionEntry{}), c.session(consul.SessionEntry{})
	c.yes(c.KV().Acquire(consulHeld("k", "v", holder), nil))
	held := c.get("k")
	for _, failing := range []consulOp{
		{Verb: consul.KVCAS, Key: "k"},
		{Verb: consul.KVDeleteCAS, Key: "k", Index: held.ModifyIndex + 1},
		{Verb: consul.KVCheckIndex, Key: "k", Index: held.ModifyIndex + 1},
		{Verb: consul.KVCheckIndex, Key: "missing", Index: 1},
		{Verb: consul.KVCheckNotExists, Key: "k"},
		{Verb: consul.KVCheckNotExists, Key: "first"},
		{Verb: consul.KVLock, Key: "k", Session: rival},
		{Verb: consul.KVLock, Key: "free", Session: consulNoSuchID},
		{Verb: consul.KVUnlock, Key: "k", Session: rival},
		{Verb: consul.KVCheckSession, Key: "k", Session: rival},
		{Verb: consul.KVCheckSession, Key: "missing", Session: holder},
	} {
		what := fmt.Sprintf("%+v", failing)
		applied, response, err := c.txn(consulOp{Verb: consul.KVSet, Key: "first"}, failing, consulOp{Verb: consul.KVDelete, Key: "k"})
		c.check(err)
		c.equal(what, []any{applied, len(response.Results), len(response.Errors)}, []any{false, 0, 1})
		c.equal(what, []any{response.Errors[0].OpIndex, response.Errors[0].What != ""}, []any{1, true})
		c.equal(what, []any{c.keys("", ""), c.get("k")}, []any{"k", held})
	}
}

func TestConsulTxnLimits(t *testing.T) {
	c := startConsul(t, "")
	var ops []consulOp
	for nth := range 129 {
		ops = append(ops, consulOp{Verb: consul.KVSet, Key: fmt.Sprint(nth)})
	}
	c.txnRefused("too many operations", ops...)
	// Terraform and Vault look for these words. The second size is that of a large Terraform state.
	for _, size := range []int{consulMaxValue * 3 / 4, 8 << 20} {
		c.txnRefused("is too large", consulOp{Verb: consul.KVSet, Key: "k", Value: make([]byte, size)})
	}
	for _, verb := range []consul.KVOp{"get-all", "other"} {
		c.txnRefused(string(verb), ops[0], consulOp{Verb: verb, Key: "k"})
	}
	c.equal("after refusals", c.keys("", ""), "")
	c.equal("results of the longest transaction", len(c.commit(ops[:128]...)), 128)
}
