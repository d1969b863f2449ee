package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	attemptsPerRound = 24
	// readPatience is how long a read may differ, since DNS has a cache.
	readPatience = 2 * time.Second
	manualPath   = "../../man/holdfast-from-consul.7.md"
)

// A side is a peer with the IDs that it has chosen.
type side struct {
	peer
	token    string
	sessions map[string]string
}

// An outcome says whether a call was permitted, and what it showed.
type outcome struct {
	answer
	isPermitted bool
	rows        []string
}

// A trial compares the permissions of two programs.
type trial struct {
	want, got side
	manual    string
	// counts has the number of calls by their result.
	counts map[string]int
}

// rights checks that holdfast permits nothing that Consul refuses, and refuses only what the manual lists.
func rights(arguments []string) error {
	flags := flag.NewFlagSet("rights", flag.ExitOnError)
	count := flags.Uint64("n", 100, "tokens for each default policy")
	first := flags.Uint64("seed", 1, "the seed of the first token")
	isTwin := flags.Bool("twin", false, "compare with a second Consul, which must show no difference")
	_ = flags.Parse(arguments)
	manual, err := os.ReadFile(manualPath)
	if err != nil || flags.NArg() > 0 {
		return errors.Join(err, errors.New(usage))
	}
	if !isIsolated() {
		scratch, err := os.MkdirTemp("", "rights")
		if err != nil {
			return err
		}
		defer os.RemoveAll(scratch)
		return isolate(scratch)
	}
	// A quoted item may span lines.
	t := trial{manual: strings.Join(strings.Fields(string(manual)), " "), counts: map[string]int{}}
	t.want.peer, t.got.peer = peer{isConsul: true, port: 7100}, peer{isConsul: *isTwin, port: 7200}
	for _, policy := range []string{"deny", "allow"} {
		if err := errors.Join(t.want.begin(policy), t.got.begin(policy)); err != nil {
			return err
		}
		for seed := *first; seed < *first+*count; seed++ {
			if err := t.round(seed); err != nil {
				return fmt.Errorf("default policy %s, -seed %d -n 1: %w", policy, seed, err)
			}
		}
	}
	for _, result := range slices.Sorted(maps.Keys(t.counts)) {
		fmt.Printf("%7d %s\n", t.counts[result], result)
	}
	return nil
}

func (s *side) begin(defaultPolicy string) error {
	s.defaultPolicy, s.sessions = defaultPolicy, map[string]string{}
	if err := s.start(); err != nil {
		return err
	}
	for _, part := range append(slices.Clone(nodeNames), "keys", "sessions") {
		s.restore(part)
	}
	return nil
}

func (t *trial) round(seed uint64) error {
	g := generator{Rand: rand.New(rand.NewPCG(seed, 1))}
	granted := g.grant()
	for _, s := range []*side{&t.want, &t.got} {
		var remove func()
		s.token, remove = s.install(granted)
		defer remove()
	}
	attempts := allReads(granted.isAnonymous)
	for range attemptsPerRound {
		attempts = append(attempts, g.attempt())
	}
	faults := []error{t.settle()}
	for _, a := range attempts {
		if err := t.compare(a); err != nil {
			faults = append(faults, fmt.Errorf("%v\n    %w", a, err))
		}
	}
	if err := errors.Join(faults...); err != nil {
		return fmt.Errorf("%+v\n%w", granted, err)
	}
	return nil
}

// settle waits until the agents have published the same instances and checks.
func (t *trial) settle() error {
	var want, got []string
	if !await(cleanLimit, func() bool {
		want, got = rowsOf(t.want.request("GET", "health/state/passing", "").body), rowsOf(t.got.request("GET", "health/state/passing", "").body)
		return slices.Equal(want, got) && slices.Equal(got, rowsOf(t.got.request("GET", "health/state/any", "").body))
	}) {
		return fmt.Errorf("the passing checks differ: Consul has %q, and holdfast %q", want, got)
	}
	return nil
}

func (t *trial) compare(a attempt) (err error) {
	var result string
	if a.part == "" {
		await(readPatience, func() bool {
			result, err = t.judge(a, t.want.try(a), t.got.try(a))
			return err == nil
		})
	} else {
		if a.path == "session/create" {
			err = t.settle()
		}
		want, got := t.want.try(a), t.got.try(a)
		if err == nil {
			result, err = t.judge(a, want, got)
		}
		if err == nil && got.isPermitted && a.path == "agent/service/register" {
			// The servers judge the token again when the agent publishes the instance.
			err = t.settle()
		}
		if want.isPermitted || got.isPermitted {
			t.want.restore(a.part)
			t.got.restore(a.part)
		}
	}
	t.counts[result]++
	return err
}

// judge returns a description of an acceptable pair of outcomes.
func (t *trial) judge(a attempt, want, got outcome) (string, error) {
	fault := func(what string) error {
		return fmt.Errorf("%s: Consul %d %q, holdfast %d %q\n    %.300s\n    %.300s",
			what, want.status, want.rows, got.status, got.rows, toJSON(want.body), toJSON(got.body))
	}
	kind := when(a.part == "", "reads") + when(a.part != "", "writes")
	if !want.isUnderstood() || !got.isUnderstood() {
		return "", fault("the call fails for another reason")
	}
	if len(without(got.rows, want.rows)) > 0 || (a.part != "" && got.isPermitted && !want.isPermitted) {
		return "", fault("holdfast permits more")
	}
	missing := without(want.rows, got.rows)
	if a.part != "" && want.isPermitted && !got.isPermitted {
		missing = []string{wholeCall}
		if len(want.rows) == 0 {
			missing = []string{emptyCall}
		}
	}
	result := kind + " that both refuse, or answer with nothing"
	if len(got.rows) > 0 || (a.part != "" && got.isPermitted) {
		result = kind + " that both permit"
	}
	for _, row := range missing {
		item := ""
		if a.excuse != nil {
			item = a.excuse(t.may, row)
		}
		if item == "" || !strings.Contains(t.manual, item) {
			return "", fault("holdfast refuses more than the manual says")
		}
		result = "only holdfast refuses: " + item
	}
	return result, nil
}

func (t *trial) may(resource, name, access string) bool {
	question := toJSON([]object{{"Resource": resource, "Segment": name, "Access": access}})
	got := t.want.requestAs(t.want.token, "POST", "internal/acl/authorize", question)
	if got.status != http.StatusOK {
		panic(fmt.Sprint(question, got))
	}
	return strings.Contains(toJSON(got.body), `"Allow":true`)
}

func (s *side) try(a attempt) outcome {
	if a.method == "DNS" {
		got := s.read(read{recordType: "A", path: a.path})
		fields, _ := got.body.(object)
		records, _ := fields["Records"].(string)
		return outcome{got, got.status >= 0, without(strings.Split(records, ", "), []string{""})}
	}
	path, body := a.path, ""
	if a.body != nil {
		body = toJSON(a.body)
	}
	for node, id := range s.sessions {
		path, body = strings.ReplaceAll(path, "$"+node, id), strings.ReplaceAll(body, "$"+node, id)
	}
	got := outcome{answer: s.requestAs(s.token, a.method, path, body)}
	if got.isPermitted = got.status == http.StatusOK; got.isPermitted {
		got.rows = rowsOf(got.body)
	}
	return got
}

// isUnderstood reports whether a call was permitted, denied, or found nothing.
func (o outcome) isUnderstood() bool {
	return o.isPermitted || o.status == http.StatusNotFound || strings.Contains(toJSON(o.body), "Permission denied")
}

// rowsOf returns the keys, sessions, nodes, instances, checks and names in an answer, sorted.
func rowsOf(body any) (rows []string) {
	switch body := body.(type) {
	case []any:
		for _, one := range body {
			if key, ok := one.(string); ok {
				rows = append(rows, "key "+key)
			}
			rows = append(rows, rowsOf(one)...)
		}
	case object:
		_, hasNode := body["Node"].(string)
		_, hasService := body["Service"].(string)
		switch {
		case body["Key"] != nil:
			return []string{fmt.Sprint("key ", body["Key"])}
		case body["Behavior"] != nil:
			return []string{fmt.Sprint("session ", body["Name"])}
		case body["CheckID"] != nil:
			return []string{fmt.Sprint("check ", body["Node"], "/", body["CheckID"])}
		case body["ServiceID"] != nil:
			return []string{fmt.Sprint("service ", body["Node"], "/", body["ServiceID"])}
		case hasService:
			return []string{fmt.Sprint("service ", body["ID"])}
		case body["Voter"] != nil:
			return []string{"server"}
		case hasNode:
			return []string{fmt.Sprint("node ", body["Node"])}
		case body["Addr"] != nil:
			return []string{fmt.Sprint("member ", body["Name"])}
		}
		for name, value := range body {
			if slices.Contains(serviceNames, name) && rowsOf(value) == nil {
				rows = append(rows, "name "+name)
			}
			rows = append(rows, rowsOf(value)...)
		}
	}
	slices.Sort(rows)
	return slices.Compact(rows)
}

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(one string) bool { return slices.Contains(some, one) })
}
