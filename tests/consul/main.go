// Command consul holds the long runs that check holdfast against Consul's behaviour. tests/README.md describes them.
//
// $HOLDFASTD names the program under test, and $CONSUL a real Consul.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

const usage = `usage: go run -C tests/consul . clients [-v] [-parallel N] [-only REGEXP] [-all]
       go run -C tests/consul . compare [-files] [-n N] [-seed N] [-list] [-only REGEXP] [-patience TIME] [-twin]
       go run -C tests/consul . compare -routes [-record FILE] [-only REGEXP] [-patience TIME] [-twin]
       go run -C tests/consul . commands
       go run -C tests/consul . rights [-n N] [-seed N] [-twin]`

// isolatedVariable is set for the processes that are in the network namespace.
const isolatedVariable = "HOLDFAST_ISOLATED"

// withLoopback is a script that turns on the loopback of a new namespace, and then runs its arguments.
const withLoopback = `PATH=$PATH:/usr/sbin:/sbin ip link set lo up && exec "$@"`

func main() {
	all := map[string]func([]string) error{
		"clients": clients, "commands": commands, "compare": compare, "rights": rights, "agent": standIn,
		"version": standInVersion,
	}
	if len(os.Args) < 2 || all[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, usage)
		os.Exit(2)
	}
	// The signal for a parent's death is sent when the thread that started the child ends.
	runtime.LockOSThread()
	if err := all[os.Args[1]](os.Args[2:]); err != nil {
		if exit := (*exec.ExitError)(nil); !errors.As(err, &exit) || err != error(exit) {
			fmt.Fprintln(os.Stderr, "error:", err)
		}
		os.Exit(1)
	}
}

// isolate runs this command again in a network namespace that has only loopback, so that no address or host name in a
// registration leads anywhere. All processes that the command starts end with it.
func isolate(scratch string, variables ...string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	command := exec.Command("sh", append([]string{"-c", withLoopback, "sh", self}, os.Args[1:]...)...)
	command.Env = append(append(os.Environ(), isolatedVariable+"=1", "TMPDIR="+scratch), variables...)
	command.Stdout, command.Stderr = os.Stdout, os.Stderr
	command.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWPID,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
		Pdeathsig:   syscall.SIGKILL,
	}
	return command.Run()
}

func isIsolated() bool { return os.Getenv(isolatedVariable) != "" }

// program returns the path in a variable.
func program(variable string) (string, error) {
	path, err := exec.LookPath(os.Getenv(variable))
	if err != nil {
		return "", fmt.Errorf("%s must be the absolute path of a program: %w", variable, err)
	}
	return path, nil
}

// holdfastArguments returns the arguments for a server and an agent that share a name. The ports are the agent's.
func holdfastArguments(name string, httpPort, dnsPort int) []string {
	return []string{
		"--dev", "--agent", "--name", name, "--rpc", "127.0.0.1:0", "--http", "127.0.0.1:0", "--log", "warn",
		"--set", fmt.Sprintf("listen.consul=127.0.0.1:%d", httpPort),
		"--set", fmt.Sprintf("listen.dns=127.0.0.1:%d", dnsPort),
	}
}
