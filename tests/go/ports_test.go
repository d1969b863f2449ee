package interop

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
)

// reservePort returns a loopback address that stays reserved until the test ends, also while its server restarts.
//
// A socket that is bound but does not listen keeps Linux from giving the port to another test. A program that sets
// SO_REUSEADDR can still listen on it.
func reservePort(t *testing.T) string {
	t.Helper()
	holder, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = syscall.Close(holder) })
	reuseErr := syscall.SetsockoptInt(holder, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	bindErr := syscall.Bind(holder, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}})
	bound, err := syscall.Getsockname(holder)
	if err = errors.Join(reuseErr, bindErr, err); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("127.0.0.1:%d", bound.(*syscall.SockaddrInet4).Port)
}
