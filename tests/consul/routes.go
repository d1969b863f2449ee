package main

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
)

// A sweep sends the cases of all routes to both programs.
type sweep struct {
	*pair
	// plain has the kinds of difference that the present section shows without a variation, or has shown before.
	plain map[string]bool
	// report has, for each kind of difference, an example and then the places that show it.
	report   map[string][]string
	requests int
	// recording is nil unless the answers are recorded.
	recording *strings.Builder
}

// searchRoutes compares the plain calls with and without ACLs, the variations of DNS without, and the others with them.
// Given a file, it records instead.
func (p *pair) searchRoutes(file string) error {
	world, sections, err := readCases()
	if err != nil {
		return err
	}
	s := sweep{pair: p, report: map[string][]string{}}
	policies := []string{"deny", ""}
	if file != "" {
		s.recording, policies = &strings.Builder{}, policies[:1]
	}
	for _, policy := range policies {
		if err := p.start(policy); err != nil {
			return err
		}
		s.plain = map[string]bool{}
		s.run(&section{script: script{before: world}, call: parseRequest("GET catalog/datacenters")}, variation{})
		for _, one := range sections {
			s.plain = map[string]bool{}
			for _, v := range one.variations {
				isWanted := (v.text == "" || (policy == "") == (one.call.method == "DNS")) && p.only.MatchString(one.call.path)
				if isWanted && (file == "" || (v.isRecorded && one.call.method != "DNS")) {
					// The variations of a call that is not served would only repeat that.
					if !s.run(one, v) && v.text == "" {
						break
					}
				}
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(s.report)) {
		example, places := s.report[kind][0], slices.Compact(s.report[kind][1:])
		fmt.Printf("%s\n    %s\n", kind, example)
		if len(places) > 1 {
			fmt.Printf("    in %d places: %.400s\n", len(places), strings.Join(places, "; "))
		}
	}
	fmt.Printf("%d requests, %d kinds of difference\n", s.requests, len(s.report))
	if file != "" {
		return os.WriteFile(file, []byte(recordingHead+s.recording.String()), 0o644)
	}
	routes, err := uncovered(sections)
	if routes != nil {
		err = fmt.Errorf("no case calls %s", strings.Join(routes, ", "))
	}
	if len(s.report) > 0 {
		err = errors.Join(err, errors.New("the programs differ"))
	}
	return err
}

// run compares one case, and undoes it. It reports whether holdfast serves the call.
func (s *sweep) run(in *section, v variation) bool {
	for _, r := range slices.Concat(in.before, v.before) {
		s.compare(in, v, r, false)
	}
	want, got := s.compare(in, v, v.of(in.call), true)
	// Once only one program has taken the call, the reads would only show the consequences.
	if (want == http.StatusOK) == (got == http.StatusOK) || s.recording != nil {
		for _, r := range slices.Concat(in.after, v.after) {
			s.compare(in, v, r, false)
		}
	}
	for _, r := range slices.Concat(v.undo, in.undo) {
		s.want.do(r)
		s.got.do(r)
		s.record(r, nil, nil)
	}
	return got != http.StatusNotImplemented
}

// compare sends a request, reports the differences, and returns the statuses. It repeats a read until it agrees, unless
// the read is a variation, before which nothing has changed.
func (s *sweep) compare(in *section, v variation, r request, isCall bool) (wantStatus, gotStatus int) {
	route, _, _ := strings.Cut(r.path, "?")
	if route += when(r.part != "", "#"+r.part); r.method == "DNS" {
		route = "dns " + strings.Replace(route, "/", " ", 1)
	}
	var want, got answer
	var found []difference
	h := newHistory(&s.got)
	agrees := func() bool {
		want, got = s.want.do(r), s.got.do(r)
		want.body, got.body = s.want.named(want.body), s.got.named(got.body)
		found = h.differences(route, r.String(), want, got)
		found = slices.DeleteFunc(found, func(d difference) bool { return s.plain[d.kind()] })
		return len(found) == 0 || !r.isRead() || (isCall && v.text != "")
	}
	await(s.patience, agrees)
	s.requests++
	s.record(r, &want, func() []int { return h.mask(route, r.String(), &want, got) })
	if isCall && (isRefusedByName(got, v.unserved) || (v.isLenient && want.status >= http.StatusBadRequest && got.status != -1)) {
		return want.status, got.status
	}
	place := fmt.Sprintf("%s %.50s%s", in.call.method, in.call.path, when(s.want.defaultPolicy == "", " without ACLs"))
	for _, d := range found {
		kind := d.kind()
		switch {
		case v.text == "":
			s.plain[kind] = true
		case v.isCommon && d.field == "status":
			kind = fmt.Sprintf("every route, with %s: status %v, not %v", v.text, d.got, d.want)
		case v.isCommon:
			kind = fmt.Sprintf("every route, with %s: %s", v.text, identityInField.ReplaceAllString(d.field, "[]"))
		default:
			kind = fmt.Sprintf("%s, with %.200s", place, v.text)
		}
		if s.report[kind] == nil {
			s.report[kind] = []string{d.String()}
		}
		s.report[kind] = append(s.report[kind], place)
	}
	return want.status, got.status
}

func isRefusedByName(got answer, name string) bool {
	text, _ := got.body.(string)
	isRefused := got.status == http.StatusBadRequest || got.status == http.StatusNotImplemented
	return name != "" && isRefused && strings.Contains(strings.ToLower(text), strings.ToLower(name))
}

const recordingHead = `# The answers of Consul 1.16.4 to the plain calls and the marked variations in cases/. Do not edit this file:
# tests/README.md has the command that records it.
#
# The requests go, in this order, to a new server with an agent. It has the name alpha, the datacenter dc1 and ACLs that
# deny by default. Each request has the header X-Consul-Token with the management token,
# ` + managementToken + `, unless it sets that header itself. An empty value removes the header.
#
# The fields of a line are separated by tabs:
#
#   >  method  what follows /v1/  headers, as JSON  body
#   <  statuses, with commas  headers, as JSON  JSON pointer  variables, as JSON  body, as JSON
#
# A request without a line < may get any answer. A GET is repeated until its answer fits. An answer fits if it has one
# of the statuses, at least these headers, and this body at the pointer, where a part that is missing counts as null.
# A body that is no JSON counts as a string, without the white space around it, and the pointer applies to it only with
# status 200. Before that test, each variable takes the value at its own pointer.
#
# - In every field, $NAME stands for a variable, and $512 for 512 letters x.
# - "*" fits any value. In a body, it also fits a field that is absent.
# - "*WORDS" fits a string that contains the words.
# - An object fits if it has no further field, and a list if its items fit in some order.
# - Of a header's value, only the part before a semicolon counts.
`

// record adds a request to the recording, and the answer unless it is nil. mask blanks what may differ in the answer,
// and returns the statuses that are allowed.
func (s *sweep) record(r request, want *answer, mask func() []int) {
	if s.recording == nil || r.method == "DNS" {
		return
	}
	fmt.Fprintf(s.recording, ">\t%s\t%s\t%s\t%s\n", r.method, r.path, toJSON(r.headers), r.body)
	if want != nil {
		statuses := strings.Trim(toJSON(mask()), "[]")
		fmt.Fprintf(s.recording, "<\t%s\t%s\t%s\t%s\t%s\n", statuses, toJSON(want.headers), r.part, toJSON(r.kept), toJSON(want.body))
	}
}
