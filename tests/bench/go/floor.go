// Floor makes only the system calls that no server of tests/bench/http can avoid. It has one thread, takes each read of
// a client's socket for one request, and answers with the HTTP response in FILE.
//
//	floor PORT FILE
package main

import (
	"fmt"
	"log"
	"os"
	"strconv"
	"syscall"
	"unsafe"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// raw makes a system call without Go's scheduler, whose wake-ups would count towards the floor.
func raw(number uintptr, fd int, data unsafe.Pointer, length, last int) int {
	result, _, failure := syscall.RawSyscall6(number, uintptr(fd), uintptr(data), uintptr(length), uintptr(last), 0, 0)
	if failure == syscall.EINTR {
		return raw(number, fd, data, length, last)
	} else if failure != 0 && failure != syscall.ECONNRESET {
		log.Fatalf("system call %d: %v", number, failure)
	}
	return max(int(result), 0)
}

func send(fd int, data []byte) {
	for len(data) > 0 {
		data = data[raw(syscall.SYS_WRITE, fd, unsafe.Pointer(&data[0]), len(data), 0):]
	}
}

func watch(poll, fd int) {
	must(0, syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1))
	must(0, syscall.EpollCtl(poll, syscall.EPOLL_CTL_ADD, fd, &syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(fd)}))
}

func main() {
	port, response := must(strconv.Atoi(os.Args[1])), must(os.ReadFile(os.Args[2]))
	poll, listener := must(syscall.EpollCreate1(0)), must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0))
	must(0, syscall.SetsockoptInt(listener, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	must(0, syscall.Bind(listener, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: port}))
	must(0, syscall.Listen(listener, syscall.SOMAXCONN))
	watch(poll, listener)
	fmt.Println("listening")
	events, buffer := make([]syscall.EpollEvent, 256), make([]byte, 1<<20)
	for {
		for _, event := range events[:raw(syscall.SYS_EPOLL_PWAIT, poll, unsafe.Pointer(&events[0]), len(events), -1)] {
			if fd := int(event.Fd); fd == listener {
				watch(poll, raw(syscall.SYS_ACCEPT4, fd, nil, 0, 0))
			} else if raw(syscall.SYS_READ, fd, unsafe.Pointer(&buffer[0]), len(buffer), 0) > 0 {
				send(fd, response)
			} else {
				must(0, syscall.Close(fd))
			}
		}
	}
}
