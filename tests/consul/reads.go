package main

import (
	"maps"
	"net/url"
	"slices"
	"strings"
)

// A read is a GET request or a DNS question.
type read struct {
	// route has * in the place of the argument.
	route string
	// path is all that follows /v1/, or the name in the question.
	path string
	// recordType is empty unless this is a question.
	recordType string
}

func (r read) String() string {
	if r.recordType != "" {
		return "DNS " + r.recordType + " " + r.path
	}
	return "GET " + r.path
}

// get returns the reads of these routes for each argument.
func get(arguments []string, routes ...string) (reads []read) {
	for _, argument := range arguments {
		for _, route := range routes {
			reads = append(reads, read{route: route, path: strings.Replace(route, "*", url.PathEscape(argument), 1)})
		}
	}
	return reads
}

// ask returns the questions for each argument. A question is a record type and a name.
func ask(arguments []string, questions ...string) (reads []read) {
	for _, argument := range arguments {
		for _, question := range questions {
			recordType, name, _ := strings.Cut(question, " ")
			reads = append(reads, read{"dns " + question, strings.Replace(name, "*", argument, 1), recordType})
		}
	}
	return reads
}

// mentioned returns the names and IDs of the services that these calls register, and the nodes.
func mentioned(calls []call) (names, ids, nodes []string) {
	nameSet, idSet, nodeSet := map[string]bool{"web": true}, map[string]bool{}, map[string]bool{agentNode: true}
	add := func(set map[string]bool, values ...any) {
		for _, value := range values {
			if text, ok := value.(string); ok {
				set[text] = true
			}
		}
	}
	for _, c := range calls {
		add(nodeSet, c.body["Node"])
		if service, ok := c.body["Service"].(object); ok {
			add(nameSet, service["Service"])
		} else if c.route == "agent/service/register" {
			add(nameSet, c.body["Name"])
			add(idSet, c.body["Name"], c.body["ID"])
		}
	}
	return slices.Sorted(maps.Keys(nameSet)), slices.Sorted(maps.Keys(idSet)), slices.Sorted(maps.Keys(nodeSet))
}

// readsAfter returns the reads that could show an effect of these calls.
func readsAfter(calls []call) []read {
	names, ids, nodes := mentioned(calls)
	return slices.Concat(
		get([]string{""}, "agent/services", "agent/checks", "catalog/datacenters", "catalog/nodes", "catalog/services",
			"catalog/nodes?node-meta=rack:r1", "catalog/services?node-meta=rack:r1", "health/state/any?node-meta=rack:r1",
			"kv/?recurse", "kv/?keys", "session/list"),
		get(ids, "agent/service/*", "agent/health/service/id/*"),
		get(names, "agent/health/service/name/*", "catalog/service/*", "catalog/service/*?tag=v1", "health/checks/*",
			"health/service/*", "health/service/*?passing", "health/service/*?tag=v1&tag=primary",
			"health/service/*?node-meta=rack:r1"),
		get(nodes, "catalog/node/*", "catalog/node-services/*", "health/node/*"),
		get([]string{"any", "passing", "warning", "critical"}, "health/state/*"),
		ask(names, "A *.service.consul", "AAAA *.service.consul", "SRV *.service.consul", "A v1.*.service.dc1.consul",
			"SRV _*._tcp.service.consul", "SRV _*._blue.service.consul"),
		ask(nodes, "A *.node.consul"),
		ask([]string{""}, "A consul.service.consul"),
	)
}
