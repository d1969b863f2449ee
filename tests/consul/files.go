package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// requests has the last request of each probe, by its path.
var requests sync.Map

// answerProbe notes the request, and answers with the status that its path ends with.
func answerProbe(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	requests.Store(r.URL.Path, fmt.Sprintf("%s ?%s %q %q %q", r.Method, r.URL.RawQuery, r.Host, r.Header["X-Test"], body))
	status := http.StatusOK
	_, _ = fmt.Sscanf(r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:], "%d", &status)
	w.WriteHeader(status)
}

// load makes a file the only one of the program, and reports whether the program has taken it.
func (p *peer) load(f file) (bool, error) {
	folder := filepath.Join(p.folder, "files")
	for _, name := range []string{"a.json", "a.hcl"} {
		if err := os.Remove(filepath.Join(folder, name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return false, err
		}
	}
	text := strings.ReplaceAll(f.text, peerInPath, fmt.Sprint(p.port))
	if err := os.WriteFile(filepath.Join(folder, f.name), []byte(text), 0o600); err != nil {
		return false, err
	}
	return p.request("PUT", "agent/reload", "").status == http.StatusOK, nil
}

// losses returns what "holdfast consul check" reports as lost.
func (p *peer) losses() (lost []string, err error) {
	daemon, err := program("HOLDFASTD")
	if err != nil {
		return nil, err
	}
	// The status is 1 if anything is lost.
	text, _ := exec.Command(filepath.Join(filepath.Dir(daemon), "holdfast"), "consul", "check", "--json", filepath.Join(p.folder, "files")).Output()
	var report struct {
		Items []struct{ Subject, Verdict, Detail string }
	}
	if err := json.Unmarshal(text, &report); err != nil {
		return nil, fmt.Errorf("the report of consul check: %w", err)
	}
	for _, item := range report.Items {
		if item.Verdict == "lost" {
			lost = append(lost, item.Subject+": "+item.Detail)
		}
	}
	return lost, nil
}

// compareFile returns how the agents differ once they run a file, apart from what "holdfast consul check" reports.
func (p *pair) compareFile(f file) (faults []string, err error) {
	if _, err := p.got.load(f); err != nil {
		return nil, err
	}
	lost, err := p.got.losses()
	if err != nil {
		return nil, err
	}
	for _, text := range lost {
		if f.lossy == "" || !strings.Contains(strings.ToLower(strings.ReplaceAll(text, "_", "")), strings.ReplaceAll(f.lossy, "_", "")) {
			faults = append(faults, "needlessly lost: "+text)
		}
	}
	if lost != nil {
		return faults, nil
	}
	var differing []string
	await(p.patience, func() bool {
		differing = nil
		for _, path := range f.probes {
			want, _ := requests.Load(strings.ReplaceAll(path, peerInPath, fmt.Sprint(p.want.port)))
			got, _ := requests.Load(strings.ReplaceAll(path, peerInPath, fmt.Sprint(p.got.port)))
			if want == nil || want != got {
				differing = append(differing, fmt.Sprintf("the request for %s: want %v, got %v", path, want, got))
			}
		}
		return differing == nil
	})
	reads := slices.Concat(
		get([]string{""}, "agent/services", "agent/checks", "catalog/services"),
		get(f.services, "health/service/*", "health/service/*?passing"),
		ask(f.services, "A *.service.consul", "AAAA *.service.consul", "SRV *.service.consul"),
	)
	for _, d := range p.awaitAgreement(newHistory(&p.got), reads, p.patience) {
		differing = append(differing, d.String())
	}
	return differing, nil
}

// searchFiles compares files until Consul has accepted so many.
func (p *pair) searchFiles(first, count uint64, lists bool) error {
	var passed, failed, refused uint64
	start := time.Now()
	for seed := first; passed+failed < count && refused <= count && (lists || failed == 0); seed++ {
		f := fileOf(seed)
		if isAccepted, err := p.want.load(f); err != nil {
			return err
		} else if !isAccepted {
			refused++
			continue
		}
		faults, err := p.compareFile(f)
		if err != nil {
			return fmt.Errorf("seed %d: %w", seed, err)
		}
		if faults == nil {
			if passed++; passed%500 == 0 {
				fmt.Fprintf(os.Stderr, "%d files in %v\n", passed, time.Since(start).Round(time.Second))
			}
			continue
		}
		failed++
		fmt.Printf("%s (-files -seed %d -n 1)\n%s\n    => %s\n", f.name, seed, f.text, faults[0])
	}
	fmt.Printf("%d passed, %d failed, %d refused by Consul\n", passed, failed, refused)
	if passed < count {
		return errors.New("not all files have passed")
	}
	return nil
}

// peerInPath stands for the program in the URL of a probe.
const peerInPath = "PEER"

// notesOfProbe marks a probe, since Consul shows no type for a check outside of a service.
const notesOfProbe = "a probe"

// A file has definitions of services and checks. Its names are its own, so that no result of another file carries over.
type file struct {
	name, text string
	// services has the names of its services, and probes the paths that its checks request.
	services, probes []string
	// lossy is a field that holdfast may report as lost, if the file has one.
	lossy string
}

type fileGenerator struct {
	generator
	file
	seed, count uint64
}

// A block is an object whose keys are Consul's, and not the user's.
type block object

func fileOf(seed uint64) file {
	g := fileGenerator{generator: generator{Rand: rand.New(rand.NewPCG(seed, 1))}, seed: seed}
	var services, checks []block
	for range 1 + g.IntN(3) {
		service := g.fileService()
		services = append(services, service)
		if g.chance(25) {
			check := g.fileCheck()
			check["name"], check["service_id"] = g.unique("lone"), service["id"]
			if service["id"] == nil {
				check["service_id"] = service["name"]
			}
			checks = append(checks, check)
		}
	}
	if g.chance(15) {
		checks = append(checks, block{"name": g.unique("node"), "ttl": "1h", "status": g.pick(statuses...)})
	}
	top := block{}
	g.spread(top, "service", services)
	g.spread(top, "check", checks)
	if g.chance(50) {
		g.name, g.text = "a.json", g.write(top, true)
	} else {
		text := g.write(top, false)
		g.name, g.text = "a.hcl", g.pick("", "# note\n", "// note\n", "/* note */")+text[1:len(text)-1]+"\n"
	}
	if g.chance(10) && !strings.Contains(g.text, "<<") {
		g.text = strings.ReplaceAll(g.text, "\n", "\r\n")
	}
	return g.file
}

func (g *fileGenerator) unique(word string) string {
	g.count++
	return fmt.Sprintf("%s-%d-%d", word, g.seed, g.count)
}

// spread puts definitions under a key in the singular and the plural.
func (g *fileGenerator) spread(into block, key string, all []block) {
	if len(all) > 0 && g.chance(50) {
		into[key], all = all[0], all[1:]
	}
	if len(all) > 0 || g.chance(10) {
		into[key+"s"] = all
	}
}

// lose rarely adds a field that holdfast does not serve.
func (g *fileGenerator) lose(into block, fields block) {
	if g.lossy == "" && g.chance(3) {
		g.lossy = g.pick(slices.Sorted(maps.Keys(fields))...)
		into[g.lossy] = fields[g.lossy]
	}
}

func (g *fileGenerator) fileService() block {
	service := block{"name": g.unique(g.pick("web", "Web", "my_db"))}
	g.file.services = append(g.file.services, service["name"].(string))
	g.maybe(50, service, "id", g.unique(g.pick("web", "db:5432", "a b")))
	g.maybe(85, service, "port", g.IntN(3)*8000)
	g.maybe(45, service, "address", g.pick("", "127.0.1.1", "2001:db8::1", "db.example.test"))
	g.maybe(50, service, "tags", []any{g.pick(tags...), []any{"v1", "", nil, "a=${b}"}[g.IntN(4)]}[:g.IntN(3)])
	g.maybe(30, service, "meta", object{g.pick("version", "Zone_a", "port"): []any{g.pick(texts...), "", "7", "true", nil}[g.IntN(5)]})
	g.maybe(15, service, "weights", []block{{"passing": 5, "warning": 0}, {"passing": 2}, {"warning": 3}, {}}[g.IntN(4)])
	g.maybe(10, service, "tagged_addresses", object{g.pick("wan", "lan", "wan_ipv4"): block{"address": "127.0.3.1", "port": 9000}})
	g.maybe(10, service, "enable_tag_override", false)
	g.maybe(5, service, "kind", "")
	g.maybe(5, service, "token", "")
	g.maybe(3, service, "connect", block{})
	g.lose(service, block{
		"token": "secret", "enable_tag_override": true, "connect": block{"native": true},
		"tagged_addresses": object{"lan_ipv6": block{"address": "2001:db8::2", "port": 1}},
	})
	checks := make([]block, []int{0, 0, 1, 1, 1, 2, 3}[g.IntN(7)])
	for nth := range checks {
		checks[nth] = g.fileCheck()
		g.maybe(5, checks[nth], "service_id", "other")
	}
	g.spread(service, "check", checks)
	return service
}

// fileCheck returns a check. Probes are rare, since Consul's first one comes after up to a second.
func (g *fileGenerator) fileCheck() block {
	check := block{}
	g.maybe(30, check, "id", g.unique("check"))
	g.maybe(35, check, "name", g.pick("first", "second check"))
	g.maybe(25, check, "notes", g.pick("fine", "é & ü", "two\nlines\n", `a "b" \c`))
	g.maybe(3, check, "shell", "/bin/bash")
	g.lose(check, block{
		"token": "secret", "deregister_critical_service_after": "90m", "output_max_size": 10, "notes": strings.Repeat("n", 600),
	})
	if g.chance(95) {
		check["ttl"] = g.pick("30m", "1h30m", "1.5h", "720h")
		g.maybe(60, check, "status", g.pick(statuses...))
		return check
	}
	check["notes"], check["interval"] = notesOfProbe, g.pick("1s", "1000ms", "500ms")
	g.maybe(40, check, "timeout", g.pick("1s", "5m", "0s"))
	g.maybe(20, check, "success_before_passing", g.IntN(2))
	g.maybe(20, check, "failures_before_critical", g.IntN(2))
	switch g.IntN(5) {
	case 0:
		check["tcp"] = g.pick(openTarget, closedTarget, ":7001", "localhost:7001")
	case 1:
		check["args"] = []any{"/bin/sh", "-c", "exit $0", g.pick("0", "1", "2")}
	default:
		path := fmt.Sprintf("/%s/%s/%s", peerInPath, g.unique("probe"), g.pick("200", "204", "429", "404", "503"))
		g.probes, check["http"] = append(g.probes, path), "http://"+openTarget+path+g.pick("", "?a=b")
		g.maybe(40, check, "method", g.pick("GET", "HEAD", "POST"))
		g.maybe(30, check, "body", `{"a": 1}`)
		g.maybe(40, check, "header", object{g.pick("X-Test", "x-test", "Host"): []any{"a", "b"}[:1+g.IntN(2)]})
		g.maybe(20, check, "tls_skip_verify", g.chance(50))
	}
	return check
}

// spell returns one of the spellings that Consul has for a key.
func (g *fileGenerator) spell(key string) string {
	joined := []string{"service_id", "tls_skip_verify", "enable_tag_override", "deregister_critical_service_after"}
	switch {
	case slices.Contains(joined, key) && g.chance(30):
		return strings.ReplaceAll(key, "_", "")
	case key == "args" && g.chance(30):
		return "ScriptArgs"
	case !strings.Contains(key, "_") && g.chance(8):
		return strings.ToUpper(key[:1]) + key[1:]
	}
	return key
}

// write returns a value in JSON or HCL, in one of the shapes that Consul takes for it.
func (g *fileGenerator) write(value any, isJSON bool) string {
	var items []string
	switch value := value.(type) {
	case block:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			items = append(items, g.field(g.spell(key), value[key], isJSON))
		}
	case object:
		for key, one := range value {
			items = append(items, g.field(key, one, isJSON))
		}
	case []block:
		for _, one := range value {
			items = append(items, g.write(one, isJSON))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case []any:
		for _, one := range value {
			items = append(items, g.write(one, isJSON))
		}
		return "[" + strings.Join(items, ", ") + "]"
	case nil:
		return map[bool]string{true: "null", false: `""`}[isJSON]
	default:
		return toJSON(value)
	}
	g.Shuffle(len(items), func(one, other int) { items[one], items[other] = items[other], items[one] })
	if isJSON {
		return "{" + strings.Join(items, ",\n") + "}"
	}
	return "{" + strings.Join(items, "\n") + "\n}"
}

func (g *fileGenerator) field(key string, value any, isJSON bool) string {
	assign := key + " = "
	if isJSON {
		assign = toJSON(key) + ": "
	} else if g.chance(10) {
		assign = toJSON(key) + " = "
	}
	switch value := value.(type) {
	case block, object:
		if !isJSON && g.chance(60) {
			return key + " " + g.write(value, false)
		} else if g.chance(10) {
			return assign + "[" + g.write(value, isJSON) + "]"
		}
	case []block:
		if !isJSON && len(value) > 0 && g.chance(50) {
			var repeated []string
			for _, one := range value {
				repeated = append(repeated, key+" "+g.write(one, false))
			}
			return strings.Join(repeated, "\n")
		}
	case string:
		if !isJSON && strings.HasSuffix(value, "\n") && g.chance(50) {
			return assign + "<<END\n" + value + "END"
		}
	}
	return assign + g.write(value, isJSON)
}
