package main

import "regexp"

// allowed lists where holdfast may differ from Consul 1.7.3. Every other difference is a fault.
var allowed = []struct {
	// where matches a route, a space and a field.
	where *regexp.Regexp
	// when narrows the row down, unless it is nil.
	when   func(difference) bool
	reason string
}{
	{re(`\.(CreateIndex|ModifyIndex|ContentHash)$`), nil,
		"Indexes and hashes are opaque."},
	{re(`(\.Node|^catalog/(nodes|service/)\S* \[[^]]*])\.ID$`), nil,
		"Each program chooses the IDs of its nodes."},
	{re(`^(catalog|health)/.*\.(Service\.|Services\[[^]]*]\.|Service)Address$`), isNodeAddressForEmpty,
		"The node's address takes the place of an instance's empty one."},
	{re(`(serfHealth|http-up|tcp-up|tcp-down)]\.Output$`), nil,
		"Each program words the results of its probes, and Consul's first probe comes late."},
	{re(`\.Services\[consul]\.(Port|Meta)`), nil,
		"A server has its own port, and no versions of Consul's protocols."},
	{re(` status$`), isCallersMistake,
		"Consul 1.7.3 answers a caller's mistake with 500, where its documentation now has 400 or 404."},
}

var re = regexp.MustCompile

func isAllowed(d difference) bool {
	for _, row := range allowed {
		if (row.when == nil || row.when(d)) && row.where.MatchString(d.route+" "+d.field) {
			return true
		}
	}
	return false
}

func isNodeAddressForEmpty(d difference) bool { return d.want == "" && d.got == d.nodeAddress }

func isCallersMistake(d difference) bool { return d.want == 500 && (d.got == 400 || d.got == 404) }
