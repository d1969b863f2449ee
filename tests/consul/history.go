package main

import (
	"fmt"
	"slices"
	"strings"
)

// A history holds the facts about a sequence that decide whether a difference is allowed.
type history struct {
	// got is the program that is compared with Consul.
	got *peer
	// first has the first registration of each instance ID.
	first map[string]object
	// renamed and retagged have the IDs of the instances that were registered again with another name or other tags.
	renamed, retagged map[string]bool
	// lagging has the IDs of the checks whose output was set after their status had last changed.
	lagging map[string]bool
	// hasOddAddress is set once an instance has had an address that DNS cannot serve.
	hasOddAddress bool
}

func newHistory(got *peer) *history {
	return &history{got, map[string]object{}, map[string]bool{}, map[string]bool{}, map[string]bool{}, false}
}

// note records a call that Consul is about to get.
func (h *history) note(c call, consul *peer) {
	service, name := c.body, c.body["Name"]
	switch c.route {
	case "catalog/register":
		service, _ = c.body["Service"].(object)
		name = service["Service"]
	case "agent/check/pass", "agent/check/warn", "agent/check/fail", "agent/check/update":
		status := object{"pass": "passing", "warn": "warning", "fail": "critical", "update": c.body["Status"]}
		checks, _ := consul.request("GET", "agent/checks", "").body.(object)
		if check, ok := checks[c.argument].(object); ok && c.body["Status"] != "unwell" {
			h.lagging[c.argument] = check["Status"] == status[strings.TrimPrefix(c.route, "agent/check/")]
		}
		return
	case "agent/service/register":
	default:
		return
	}
	h.hasOddAddress = h.hasOddAddress || slices.Contains(oddAddresses, fmt.Sprint(service["Address"]))
	id, ok := service["ID"].(string)
	if !ok {
		id, _ = name.(string)
	}
	if h.first[id] == nil {
		h.first[id] = object{"Name": name, "Tags": toJSON(service["Tags"])}
	}
	h.renamed[id] = h.renamed[id] || h.first[id]["Name"] != name
	h.retagged[id] = h.retagged[id] || h.first[id]["Tags"] != toJSON(service["Tags"])
}
