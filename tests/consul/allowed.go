package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// allowed lists where holdfast may differ from Consul 1.16.4. Every other difference is a fault.
// The section "Differences from Consul" of holdfast-from-consul(7) has the same list.
var allowed = []struct {
	// where matches a route, a space and a field.
	where *regexp.Regexp
	// when narrows the row down, unless it is nil.
	when   func(difference) bool
	reason string
}{
	{re(`\.(CreateIndex|ModifyIndex|Hash|ContentHash)$|^txn \.Index$|(\.Node|^catalog/(nodes|service/)\S* \[[^]]*]|^session/.*)\.ID$`), nil,
		"Each program chooses its indexes, its hashes, and the IDs of its nodes and sessions."},
	{re(`\.(Output|Description)$`), isOwnWording,
		"Each program words its built-in policies and the results of its probes, and Consul's first probe comes late."},
	{re(`(Meta|\.ServiceTags|\.ServiceChecks|^catalog/node-services/.* \.Services)$`), isEmptyForNull,
		"Null and an empty list or object stand for each other. Consul has both, by what was registered."},
	{re(`Meta\.consul-(network-segment|version)$|\.Services\[consul]\.(Port|Meta)|^agent/self#/Stats/(agent/|serf|raft/num_peers)`), nil,
		"There are no network segments, no protocols of Consul with their port and versions, and few statistics."},
	{re(`^dns \S+ consul\.service\.consul status$`), func(d difference) bool { return d.got == 0 },
		"The checks of an agent do not count for the server that has its name."},
	{re(`^dns `), func(d difference) bool { return d.history.hasOddAddress },
		"DNS leaves out an instance whose address is no host name, where Consul answers with a CNAME that leads nowhere."},
	{re(`^(catalog|health)/.*\.(Service\.|Services\[[^]]*]\.|Service)Address$`), isNodeAddressForEmpty,
		"The node's address takes the place of an instance's empty one."},
	{re(` status$`), isOtherRefusal,
		"A caller's mistake gets 400 or 404, where 500 would tell it to try again, and a denial always gets 403."},
	{re(`^(catalog/(de)?register|acl/.*|txn) status$`), isMeaninglessWrite,
		"A new node needs an address, a write must not name another datacenter, and check-session needs a session."},
	{re(`^(kv|agent/service)/.* status$`), isOtherRedirect,
		"An unclean key is read elsewhere only if it exists there. Its PUT gets 307, as in later versions, and its DELETE no redirect."},
	{re(`^kv/.*\.LockIndex$`), func(d difference) bool { return d.want == json.Number("0") },
		"A write that takes no lock keeps the LockIndex."},
	{re(`^session/`), isOtherCase,
		"A session shows its node's own spelling, and names a check in that check's letter case."},
	{re(`^agent/(self|reload|metrics)\S* status$`), func(d difference) bool { return d.want == 403 && d.got == 200 },
		"agent/self needs no token, nor do reloads and metrics over loopback."},
	{re(`headers\.X-Consul-Results-Filtered-By-ACLs$|^txn \.ResultsFilteredByACLs$`), nil,
		"No answer reveals that there is something which its caller may not see."},
	{re(`^query\S* \.(Index|KnownLeader|LastContact|ConsistencyLevel|Backend|NotModified|ResultsFilteredByACLs)$`), nil,
		"The answer about a prepared query does not repeat its headers."},
	{re(`\.(Output|Notes|Name|\w*Address(es)?)$`), isShortenedForm,
		"The long texts of a check are cut, and an IP address takes its usual form."},
	{re(`\.Type$`), func(d difference) bool { return d.want == "" },
		"A check has its type in every list."},
	{re(`^health/.*\.Output$`), func(d difference) bool { return d.history.lagging[d.checkField("CheckID")] },
		"A new output without a new status reaches the servers late, or never if the check passes."},
	{re(`\.(Name|ServiceName|ServiceTags)$|^health/checks/\S* \[[^]]*]$|^dns SRV .* \.Records$`), followsPresentInstance,
		"A check goes by the present name and tags of its instance, also for the weight, and not by those at its own registration."},
	{re(`^dns SRV .* \.Records$`), hasFurtherWeights,
		"Instances on one node with the same address and port have an SRV record for each weight, of which Consul picks one."},
	{re(`^dns A.* \.Records$`), isAliasBesideAddress,
		"A name that has an address has no CNAME, not even for the other family of addresses."},
	{re(`^dns A.* \.Records$`), hasOtherFamily,
		"After a CNAME, an answer has only the addresses of the family that was asked for."},
}

var re = regexp.MustCompile

func isAllowed(d difference) bool {
	for _, row := range allowed {
		if row.where.MatchString(d.route+" "+d.field) && (row.when == nil || row.when(d)) {
			return true
		}
	}
	return false
}

func isNeverCompared(d difference) bool {
	for _, row := range allowed {
		if row.when == nil && row.where.MatchString(d.route+" "+d.field) {
			return true
		}
	}
	return false
}

var letters = re(`^\$(\d+)$`)

func isShortenedForm(d difference) bool {
	want, got := fmt.Sprint(d.want), fmt.Sprint(d.got)
	if tagged, ok := d.got.(object); ok && d.isWantAbsent {
		// Consul derives no tagged addresses from an address in brackets.
		lan, _ := tagged["lan_ipv6"].(object)
		return lan["Address"] == "::1"
	}
	if address, err := netip.ParseAddr(strings.Trim(want, "[]")); err == nil {
		return address.String() == got
	}
	return letters.MatchString(want) && (got == "$512" || (got == "$256" && strings.HasSuffix(d.field, ".Name")))
}

func isNodeAddressForEmpty(d difference) bool { return d.want == "" && d.got == d.nodeAddress }

var ownTexts = re(`(serfHealth|http-up|tcp-up|tcp-down)]\.Output$|^\[00000000-0000-0000-0000-00000000000[12]]\.Description$`)

func isOwnWording(d difference) bool {
	return ownTexts.MatchString(d.field) || (strings.HasSuffix(d.field, ".Output") && d.checkField("Notes") == notesOfProbe)
}

func isOtherRefusal(d difference) bool {
	switch d.got {
	case 400, 404:
		return d.want == 500
	case 403:
		return (d.want == 409 && d.route == "txn") || (d.want == 500 && re(`^(agent/join/|acl/login)`).MatchString(d.route)) ||
			(d.want == 404 && strings.HasPrefix(d.request, "DELETE acl/") && strings.Contains(d.explanation, "ACL not found"))
	}
	return false
}

func isMeaninglessWrite(d difference) bool {
	return (d.got == 400 && strings.Contains(d.explanation, "Must provide address")) ||
		(d.got == 500 && !strings.HasPrefix(d.request, "GET ") && strings.Contains(d.explanation, "No path to datacenter")) ||
		(d.got == 409 && strings.HasSuffix(d.request, `"check-session","Key":"a"}}]`))
}

func isOtherRedirect(d difference) bool {
	method, _, _ := strings.Cut(d.request, " ")
	return d.want == 301 && d.got == map[string]int{"GET": 404, "PUT": 307, "DELETE": 200}[method]
}

func isOtherCase(d difference) bool {
	return (strings.HasSuffix(d.field, ".Node") && strings.EqualFold(fmt.Sprint(d.want), fmt.Sprint(d.got))) ||
		(d.field == "status" && strings.Contains(d.explanation, "Missing check 'DISK'"))
}

func followsPresentInstance(d difference) bool {
	switch {
	case strings.HasPrefix(d.route, "dns "):
		return slices.Contains(slices.Collect(maps.Values(d.history.renamed)), true) && differsOnlyInWeights(d)
	case strings.HasSuffix(d.field, "Tags"):
		return d.history.retagged[d.checkField("ServiceID")]
	}
	return d.history.renamed[d.checkField("ServiceID")]
}

func isEmptyForNull(d difference) bool {
	return d.isOnlyInForm() && !d.isWantAbsent && !d.isGotAbsent && (d.want == nil || strings.HasSuffix(d.field, "Checks"))
}

var weights = re(`SRV 1 \d+`)

func differsOnlyInWeights(d difference) bool {
	bare := func(records any) []string {
		all := strings.Split(weights.ReplaceAllString(fmt.Sprint(records), ""), ", ")
		slices.Sort(all)
		return slices.Compact(all)
	}
	return slices.Equal(bare(d.want), bare(d.got))
}

func hasFurtherWeights(d difference) bool {
	got := strings.Split(fmt.Sprint(d.got), ", ")
	isMissing := func(record string) bool { return !slices.Contains(got, record) }
	return !slices.ContainsFunc(strings.Split(fmt.Sprint(d.want), ", "), isMissing) && differsOnlyInWeights(d)
}

// question returns the type of records that a DNS question asks for, the other type of addresses, and the name.
func question(d difference) (asked, other, name string) {
	asked, name, _ = strings.Cut(strings.TrimPrefix(d.request, "DNS "), " ")
	return asked, map[string]string{"A": "AAAA", "AAAA": "A"}[asked], name
}

func isAliasBesideAddress(d difference) bool {
	if want, _ := d.want.(string); d.got != "" || !strings.Contains(want, "CNAME") {
		return false
	}
	_, other, name := question(d)
	answer, _ := d.history.got.read(read{path: name, recordType: other}).body.(object)
	return !isEmpty(answer)
}

func hasOtherFamily(d difference) bool {
	asked, _, _ := question(d)
	want, _ := d.want.(string)
	isOther := func(record string) bool {
		return !strings.HasPrefix(record, "CNAME") && strings.Contains(record, ":") == (asked == "A")
	}
	return strings.Contains(want, "CNAME") && d.got == strings.Join(slices.DeleteFunc(strings.Split(want, ", "), isOther), ", ")
}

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
