package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// clientModule is Consul's Go client, in the version that came with Consul 1.7.
	clientModule  = "github.com/hashicorp/consul/api"
	clientVersion = "v1.4.0"
	// clientTestLimit is the time for one of its tests.
	clientTestLimit = 2 * time.Minute
)

// clients runs tests of Consul's Go client against holdfast. A file has their names, one on each line.
func clients(arguments []string) error {
	flags := flag.NewFlagSet("clients", flag.ExitOnError)
	verbose := flags.Bool("v", false, "print the output of each test that fails")
	parallel := flags.Int("parallel", 6, "tests at a time")
	allowed := flags.Int("allow", 0, "tests that may fail")
	_ = flags.Parse(arguments)
	if flags.NArg() != 1 || *parallel < 1 {
		return errors.New(usage)
	}
	list, err := os.ReadFile(flags.Arg(0))
	if err != nil {
		return err
	}
	names := regexp.MustCompile(`(?m)^Test\w+`).FindAllString(string(list), -1)
	if len(names) == 0 {
		return fmt.Errorf("%s names no test", flags.Arg(0))
	}
	if !isIsolated() {
		return prepareClients()
	}

	outputs := make([]string, len(names))
	turns := make(chan struct{}, *parallel)
	var running sync.WaitGroup
	for nth, name := range names {
		turns <- struct{}{}
		running.Go(func() {
			outputs[nth] = runClientTest(name)
			<-turns
		})
	}
	running.Wait()
	failed := 0
	for nth, output := range outputs {
		if strings.Contains(output, "--- PASS: "+names[nth]+" (") {
			continue
		}
		failed++
		fmt.Println("FAIL", names[nth])
		if *verbose {
			fmt.Println(output)
		}
	}
	fmt.Printf("%d passed, %d failed\n", len(names)-failed, failed)
	if failed > *allowed {
		return fmt.Errorf("more than %d tests failed", *allowed)
	}
	return nil
}

// prepareClients compiles the tests while there is a network, and gives them this program under the name consul.
func prepareClients() error {
	if _, err := program("HOLDFASTD"); err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	scratch, err := os.MkdirTemp("", "clients")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	for _, step := range [][]string{
		{"mod", "init", "clients"},
		{"mod", "edit", "-require", clientModule + "@" + clientVersion},
		{"test", "-mod=mod", "-vet=off", "-c", "-o", "client-tests", clientModule},
	} {
		command := exec.Command("go", step...)
		command.Dir = scratch
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("go %s: %w\n%s", strings.Join(step, " "), err, output)
		}
	}
	if err := os.Symlink(self, filepath.Join(scratch, "consul")); err != nil {
		return err
	}
	return isolate(scratch, "PATH="+scratch+":"+os.Getenv("PATH"))
}

// runClientTest returns the output of a test. Each has a process of its own, since some fail with a panic.
func runClientTest(name string) string {
	limit, cancel := context.WithTimeout(context.Background(), clientTestLimit)
	defer cancel()
	command := exec.CommandContext(limit, "client-tests", "-test.v", "-test.run", "^"+name+"$")
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.WaitDelay = time.Second
	output, err := command.CombinedOutput()
	if command.Process != nil {
		// A test that panics leaves its server running.
		_ = syscall.Kill(-command.Process.Pid, syscall.SIGKILL)
	}
	if err != nil {
		return fmt.Sprintf("%s%v", output, err)
	}
	return string(output)
}

// standIn takes the place of `consul agent -config-file FILE`, and becomes a server with an agent.
func standIn(arguments []string) error {
	flags := flag.NewFlagSet("agent", flag.ExitOnError)
	file := flags.String("config-file", "", "Consul's configuration, as JSON")
	_ = flags.Parse(arguments)
	text, err := os.ReadFile(*file)
	if err != nil {
		return err
	}
	var config struct {
		Name  string            `json:"node_name"`
		Meta  map[string]string `json:"node_meta"`
		Ports struct{ HTTP, DNS int }
	}
	if err := json.Unmarshal(text, &config); err != nil {
		return err
	}
	path, err := program("HOLDFASTD")
	if err != nil {
		return err
	}
	options := holdfastArguments(config.Name, config.Ports.HTTP, config.Ports.DNS, config.Meta)
	return syscall.Exec(path, append([]string{path}, options...), os.Environ())
}
