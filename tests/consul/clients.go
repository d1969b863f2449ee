package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

const (
	// clientModule is Consul's Go client, in the version that came with the Consul of peerVersion.
	clientModule  = "github.com/hashicorp/consul/api"
	clientVersion = "v1.25.1"
	peerVersion   = "1.16.4"
	serverOfTests = "vendor/github.com/hashicorp/consul/sdk/testutil/server.go"
	// failingPath lists the tests that need what holdfast lacks.
	failingPath = "cases/failing-clients"
	// clientTestLimit is the time for one of its tests.
	clientTestLimit = 2 * time.Minute
)

// edits change how the tests wait for their server.
var edits = []struct{ file, old, new string }{
	// Every test would first wait for the certificate authority of the service mesh.
	{"api_test.go", "server.WaitForActiveCARoot(t)", ""},
	// A start would always take two seconds, and fail after that on a busy machine.
	{serverOfTests, "retry.TwoSeconds()", "&retry.Timer{Timeout: time.Minute, Wait: 25 * time.Millisecond}"},
	{serverOfTests, "failed = false", "return nil"},
}

var testName = re(`(?m)^Test\w+`)

// clients runs the tests of Consul's Go client against holdfast.
func clients(arguments []string) error {
	flags := flag.NewFlagSet("clients", flag.ExitOnError)
	verbose := flags.Bool("v", false, "print the output of each test that fails")
	parallel := flags.Int("parallel", 6, "tests at a time")
	only := flags.String("only", "", "run only the tests that match")
	runsAll := flags.Bool("all", false, "also run the tests in "+failingPath)
	_ = flags.Parse(arguments)
	failing, err := os.ReadFile(failingPath)
	if err != nil || flags.NArg() > 0 || *parallel < 1 {
		return errors.Join(err, errors.New(usage))
	}
	if !isIsolated() {
		return prepareClients()
	}
	list, err := exec.Command("client-tests", "-test.list", cmp.Or(*only, ".")).Output()
	names := testName.FindAllString(string(list), -1)
	if !*runsAll {
		names = without(names, testName.FindAllString(string(failing), -1))
	}
	if len(names) == 0 {
		return errors.Join(err, errors.New("there is no test to run"))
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
	if failed > 0 {
		return errors.New("not all tests have passed")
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
	if err := compileClientTests(filepath.Join(scratch, "api")); err != nil {
		return err
	}
	if err := os.Symlink(self, filepath.Join(scratch, "consul")); err != nil {
		return err
	}
	return isolate(scratch, "PATH="+scratch+":"+os.Getenv("PATH"))
}

// compileClientTests builds the tests from a copy in a folder, as the program client-tests beside that folder.
func compileClientTests(folder string) error {
	run := func(in string, arguments ...string) (string, error) {
		command := exec.Command("go", arguments...)
		command.Dir, command.Stderr = in, os.Stderr
		output, err := command.Output()
		if err != nil {
			err = fmt.Errorf("go %s: %w", strings.Join(arguments, " "), err)
		}
		return string(output), err
	}
	module, err := run(filepath.Dir(folder), "mod", "download", "-json", clientModule+"@"+clientVersion)
	if err != nil {
		return err
	}
	if err := os.CopyFS(folder, os.DirFS(fmt.Sprint(pointed(decode(module), "/Dir")))); err != nil {
		return err
	}
	if _, err := run(folder, "mod", "vendor"); err != nil {
		return err
	}
	for _, edit := range edits {
		path := filepath.Join(folder, edit.file)
		text, err := os.ReadFile(path)
		if err != nil || !bytes.Contains(text, []byte(edit.old)) {
			return errors.Join(err, fmt.Errorf("%s lacks %q", edit.file, edit.old))
		}
		if err := os.WriteFile(path, bytes.ReplaceAll(text, []byte(edit.old), []byte(edit.new)), 0o600); err != nil {
			return err
		}
	}
	_, err = run(folder, "test", "-trimpath", "-vet=off", "-c", "-o", "../client-tests")
	return err
}

// runClientTest returns the output of a test. Each has a process and a network of its own, since some fail with a
// panic, and all choose their ports in the same way.
func runClientTest(name string) string {
	limit, cancel := context.WithTimeout(context.Background(), clientTestLimit)
	defer cancel()
	command := exec.CommandContext(limit, "sh", "-c", withLoopback, "sh", "client-tests", "-test.v", "-test.run", "^"+name+"$")
	command.Dir = filepath.Join(os.TempDir(), "api")
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Cloneflags: syscall.CLONE_NEWNET}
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

// standIn takes the place of `consul agent`.
func standIn(arguments []string) error {
	path, err := program("HOLDFASTD")
	if err != nil {
		return err
	}
	return syscall.Exec(path, append([]string{path, "agent"}, arguments...), os.Environ())
}

// standInVersion takes the place of `consul version -format=json`, by which the tests choose their settings.
func standInVersion([]string) error {
	_, err := fmt.Println(toJSON(object{"Version": peerVersion}))
	return err
}
