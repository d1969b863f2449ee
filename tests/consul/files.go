package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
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
