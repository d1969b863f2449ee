package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// shrinkPatience is how long a difference must last while a sequence is shrunk. The result is confirmed with full patience.
const shrinkPatience = 100 * time.Millisecond

// aliasDraws is how often a question is repeated while both programs answer it with different host names.
const aliasDraws = 30

// A pair is Consul and the program that is compared with it.
type pair struct {
	want, got peer
	// only selects the routes whose differences count.
	only     *regexp.Regexp
	patience time.Duration
}

// A finding is the shortest sequence that has shown a kind of difference.
type finding struct {
	difference
	seed      uint64
	calls     []call
	sequences int
}

// compare sends seeded random sequences of calls to Consul and to holdfast, and compares the statuses and all reads.
func compare(arguments []string) error {
	flags := flag.NewFlagSet("compare", flag.ExitOnError)
	count := flags.Uint64("n", 100, "sequences")
	first := flags.Uint64("seed", 1, "the seed of the first sequence")
	lists := flags.Bool("list", false, "list every kind of difference instead of stopping at the first")
	only := flags.String("only", "", "count only the differences of routes that match, such as ^agent/ or ^dns")
	patience := flags.Duration("patience", 3*time.Second, "how long reads may take to agree")
	isTwin := flags.Bool("twin", false, "compare with a second Consul, which must show no difference")
	hasFiles := flags.Bool("files", false, "compare files of definitions instead of sequences of calls")
	hasRoutes := flags.Bool("routes", false, "compare the cases of each route instead of sequences of calls")
	recording := flags.String("record", "", "with -routes, write Consul's answers to this file")
	_ = flags.Parse(arguments)
	routes, err := regexp.Compile(*only)
	if err != nil || flags.NArg() > 0 {
		return errors.Join(err, errors.New(usage))
	}
	if !isIsolated() {
		scratch, err := os.MkdirTemp("", "compare")
		if err != nil {
			return err
		}
		defer os.RemoveAll(scratch)
		return isolate(scratch)
	}

	target, err := net.Listen("tcp", openTarget)
	if err != nil {
		return err
	}
	go func() { _ = http.Serve(target, http.HandlerFunc(answerProbe)) }()
	p := pair{peer{isConsul: true, port: 7100}, peer{isConsul: *isTwin, port: 7200}, routes, *patience}
	if *hasRoutes {
		return p.searchRoutes(*recording)
	}
	if err := p.start(""); err != nil {
		return err
	}
	if *hasFiles {
		return p.searchFiles(*first, *count, *lists)
	}
	return p.search(*first, *count, *lists)
}

// start runs both programs anew, with ACLs if they have a default policy.
func (p *pair) start(defaultPolicy string) error {
	p.want.defaultPolicy, p.got.defaultPolicy = defaultPolicy, defaultPolicy
	return errors.Join(p.want.start(), p.got.start())
}

func (p *pair) search(first, count uint64, lists bool) error {
	findings := map[string]*finding{}
	passed, failed, start := 0, 0, time.Now()
	for seed := first; seed < first+count && (lists || failed == 0); seed++ {
		calls := sequence(seed)
		found, err := p.run(calls, readsAfter(calls), p.patience)
		if err != nil {
			return fmt.Errorf("seed %d: %w", seed, err)
		}
		if len(found) == 0 {
			passed++
		} else {
			failed++
			if !lists {
				found = found[:1]
			}
			note(findings, found, seed, calls)
		}
		if (passed+failed)%500 == 0 {
			fmt.Fprintf(os.Stderr, "%d sequences in %v\n", passed+failed, time.Since(start).Round(time.Second))
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(findings)) {
		f := findings[kind]
		if err := p.shrink(f); err != nil {
			return fmt.Errorf("seed %d: %w", f.seed, err)
		}
		fmt.Printf("%s (%d sequences; -seed %d -n 1)\n", kind, f.sequences, f.seed)
		for _, c := range f.calls {
			fmt.Println("   ", c)
		}
		fmt.Println("    =>", f.difference)
	}
	fmt.Printf("%d passed, %d failed, with %d calls and %d reads\n", passed, failed, p.want.calls, p.want.reads)
	if failed > 0 {
		return fmt.Errorf("kinds of difference: %d", len(findings))
	}
	return nil
}

// note adds the differences of one sequence to the findings.
func note(findings map[string]*finding, found []difference, seed uint64, calls []call) {
	seen := map[string]bool{}
	for _, d := range found {
		kind := d.kind()
		if seen[kind] {
			continue
		}
		seen[kind] = true
		f := findings[kind]
		if f == nil {
			f = &finding{}
			findings[kind] = f
		}
		if f.sequences++; f.calls == nil || len(calls) < len(f.calls) {
			f.difference, f.seed, f.calls = d, seed, calls
		}
	}
}

// run returns the differences that a sequence leads to, and leaves both programs empty.
func (p *pair) run(calls []call, reads []read, patience time.Duration) ([]difference, error) {
	h := newHistory(&p.got)
	found, isComparable := p.send(h, calls)
	// Once a status has differed, the reads would only show its consequences.
	if isComparable {
		found = p.awaitAgreement(h, reads, patience)
	}
	for _, one := range []*peer{&p.want, &p.got} {
		left := one.clean(calls)
		if left == nil {
			continue
		}
		if one == &p.got {
			found = append(found, difference{route: "cleaning", field: "something", got: left, explanation: one.log()})
		}
		if err := one.start(); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(found, func(d difference) bool { return !p.only.MatchString(d.route) }), nil
}

// send makes the calls until their statuses differ, and reports whether both programs have taken the same ones.
func (p *pair) send(h *history, calls []call) ([]difference, bool) {
	for _, c := range calls {
		h.note(c, &p.want)
		want, got := p.want.send(c), p.got.send(c)
		found := h.differences(c.route, "PUT "+c.path, want, got)
		// holdfast may take a shape that Consul refuses.
		if c.shape != 0 && want.status != http.StatusOK && got.status == http.StatusOK {
			return nil, false
		}
		if found != nil || (want.status == http.StatusOK) != (got.status == http.StatusOK) {
			return found, false
		}
	}
	return nil, true
}

// compareRead returns the differences of one read. Both programs pick at random among the host names of a service, so
// two CNAME records get a number of further draws that does not depend on the speed of the machine.
func (p *pair) compareRead(h *history, r read) (found []difference) {
	for range aliasDraws {
		want, got := p.want.read(r), p.got.read(r)
		found = h.differences(r.route, r.String(), want, got)
		if found == nil || !strings.Contains(toJSON(want.body), "CNAME") || !strings.Contains(toJSON(got.body), "CNAME") {
			break
		}
	}
	return found
}

// awaitAgreement repeats each read until it has agreed once.
func (p *pair) awaitAgreement(h *history, reads []read, patience time.Duration) (found []difference) {
	reads = slices.DeleteFunc(slices.Clone(reads), func(r read) bool { return !p.only.MatchString(r.route) })
	await(patience, func() bool {
		found = nil
		reads = slices.DeleteFunc(reads, func(r read) bool {
			more := p.compareRead(h, r)
			found = append(found, more...)
			return more == nil
		})
		return found == nil
	})
	return found
}

// shrink drops calls, and then fields of their bodies, for as long as the same kind of difference remains.
func (p *pair) shrink(f *finding) (err error) {
	reads := slices.DeleteFunc(readsAfter(f.calls), func(r read) bool { return r.String() != f.request })
	shrunk := *f
	try := func(calls []call, patience time.Duration) bool {
		if err != nil {
			return false
		}
		var found []difference
		found, err = p.run(calls, reads, patience)
		nth := slices.IndexFunc(found, func(d difference) bool { return d.kind() == f.kind() })
		if nth >= 0 {
			shrunk.calls, shrunk.difference = calls, found[nth]
		}
		return nth >= 0
	}
	for nth := len(shrunk.calls) - 1; nth >= 0; nth-- {
		try(slices.Delete(slices.Clone(shrunk.calls), nth, nth+1), shrinkPatience)
	}
	for nth := range shrunk.calls {
		for _, key := range slices.Sorted(maps.Keys(shrunk.calls[nth].body)) {
			calls := slices.Clone(shrunk.calls)
			calls[nth].body = maps.Clone(calls[nth].body)
			delete(calls[nth].body, key)
			try(calls, shrinkPatience)
		}
	}
	if try(shrunk.calls, p.patience) {
		*f = shrunk
	} else {
		f.explanation = strings.TrimSpace(f.explanation + " (not shrunk: it depends on timing)")
	}
	return err
}
