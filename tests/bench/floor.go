// Floor makes only the system calls that no cluster of tests/bench/enrolled can avoid. It parses, encrypts and looks up
// nothing, and each process has one thread, which also syncs the log.
//
//	floor follower PORT FOLDER
//	floor leader PORT FOLDER FOLLOWER_PORT FOLLOWER_PORT
//	floor agent PORT FOLDER LEADER_PORT
//	floor single PORT FOLDER
//
// The files read, health and write in FOLDER have the HTTP responses. Calls that arrive together travel together.
// The role single stands for the one server of tests/bench/http, and needs only the file read.
package main

import (
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"
	"unsafe"
)

const (
	// The size of a forwarded call, of a log entry and of an audit line.
	recordBytes = 256
	logBytes    = 16 << 20
	// The offset at which "GET /v1/health" differs from "GET /v1/kv".
	pathOffset = 8
	// The interval between the batches for the follower that no commit needs.
	spareInterval = 10 * time.Millisecond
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

type process struct {
	poll, listener, log, logEnd, audit int
	// The sockets that this process has connected.
	peers     []int
	responses map[string][]byte
}

func (p *process) watch(fd int) int {
	must(0, syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_NODELAY, 1))
	must(0, syscall.EpollCtl(p.poll, syscall.EPOLL_CTL_ADD, fd, &syscall.EpollEvent{Events: syscall.EPOLLIN, Fd: int32(fd)}))
	return fd
}

// serve passes all input to `received`, and calls `flush` after each poll.
func (p *process) serve(received func(fd int, data []byte), flush func()) {
	events, buffer := make([]syscall.EpollEvent, 256), make([]byte, 1<<20)
	for {
		for _, event := range events[:raw(syscall.SYS_EPOLL_PWAIT, p.poll, unsafe.Pointer(&events[0]), len(events), -1)] {
			if fd := int(event.Fd); fd == p.listener {
				p.watch(raw(syscall.SYS_ACCEPT4, fd, nil, 0, 0))
			} else if count := raw(syscall.SYS_READ, fd, unsafe.Pointer(&buffer[0]), len(buffer), 0); count > 0 {
				received(fd, buffer[:count])
			} else {
				must(0, syscall.Close(fd))
			}
		}
		flush()
	}
}

func (p *process) persist(entries []byte) {
	p.logEnd = (p.logEnd + raw(syscall.SYS_PWRITE64, p.log, unsafe.Pointer(&entries[0]), len(entries), p.logEnd)) % logBytes
	raw(syscall.SYS_FDATASYNC, p.log, nil, 0, 0)
}

func (p *process) response(request []byte) []byte {
	if request[0] == 'P' {
		return p.responses["write"]
	} else if request[pathOffset] == 'h' {
		return p.responses["health"]
	}
	return p.responses["read"]
}

// reply returns what the leader sends for a response. It need only confirm a large one that the agent has cached.
func reply(response []byte) []byte {
	return response[:min(len(response), recordBytes)]
}

// follow acknowledges each entry with one byte.
func (p *process) follow() {
	stored := 0
	p.serve(func(fd int, entries []byte) {
		p.persist(entries)
		stored += len(entries)
		send(fd, entries[:stored/recordBytes])
		stored %= recordBytes
	}, func() {})
}

// lead replicates one batch at a time, and answers it when one follower has it.
func (p *process) lead() {
	var waiting, batch, replies, held []byte
	var spareSentAt time.Time
	agent, proposed, acknowledged := 0, 0, map[int]int{p.peers[0]: 0, p.peers[1]: 0}
	answer := func() {
		for at := 0; at < len(batch); at += recordBytes {
			replies = append(replies, reply(p.response(batch[at:]))...)
		}
		send(agent, replies)
		batch, replies = batch[:0], replies[:0]
	}
	p.serve(func(fd int, data []byte) {
		if _, isFollower := acknowledged[fd]; isFollower {
			acknowledged[fd] += len(data)
		} else {
			agent, waiting = fd, append(waiting, data...)
		}
	}, func() {
		if max(acknowledged[p.peers[0]], acknowledged[p.peers[1]]) < proposed {
			return
		}
		send(p.audit, batch)
		answer()
		batch = append(batch, waiting[:len(waiting)/recordBytes*recordBytes]...)
		waiting = append(waiting[:0], waiting[len(batch):]...)
		if len(batch) == 0 || batch[0] != 'P' {
			answer()
			return
		}
		proposed += len(batch) / recordBytes
		send(p.peers[0], batch)
		if held = append(held, batch...); time.Since(spareSentAt) >= spareInterval {
			send(p.peers[1], held)
			held, spareSentAt = held[:0], time.Now()
		}
		p.persist(batch)
	})
}

// relay takes each read of a client's socket for one request. All requests in flight must be of one kind.
func (p *process) relay() {
	var requests, response []byte
	var callers []int
	arrived := 0
	p.serve(func(fd int, data []byte) {
		if fd != p.peers[0] {
			callers, requests, response = append(callers, fd), append(requests, data[:recordBytes]...), p.response(data)
			return
		}
		for arrived += len(data); arrived >= len(reply(response)); arrived -= len(reply(response)) {
			send(callers[0], response)
			callers = append(callers[:0], callers[1:]...)
		}
	}, func() {
		send(p.peers[0], requests)
		requests = requests[:0]
	})
}

// answer takes each read of a client's socket for one request.
func (p *process) answer() {
	response := p.responses["read"]
	p.serve(func(fd int, _ []byte) { send(fd, response) }, func() {})
}

func main() {
	role, port, folder := os.Args[1], os.Args[2], os.Args[3]
	socket := func() int { return must(syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)) }
	address := func(port string) syscall.Sockaddr {
		return &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: must(strconv.Atoi(port))}
	}
	create := func(name string) int {
		return must(syscall.Open(filepath.Join(folder, name+port), syscall.O_CREAT|syscall.O_WRONLY, 0o600))
	}
	p := process{poll: must(syscall.EpollCreate1(0)), log: create("log"), audit: create("audit"), responses: map[string][]byte{}}
	for _, name := range []string{"read", "health", "write"} {
		if role != "single" || name == "read" {
			p.responses[name] = must(os.ReadFile(filepath.Join(folder, name)))
		}
	}
	// A sync is cheapest in small pages that have been written before.
	page := make([]byte, os.Getpagesize())
	for range logBytes / len(page) {
		send(p.log, page)
	}
	p.persist(page)
	for _, peer := range os.Args[4:] {
		fd := socket()
		must(0, syscall.Connect(fd, address(peer)))
		p.peers = append(p.peers, p.watch(fd))
	}
	p.listener = socket()
	must(0, syscall.SetsockoptInt(p.listener, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	must(0, syscall.Bind(p.listener, address(port)))
	must(0, syscall.Listen(p.listener, syscall.SOMAXCONN))
	p.watch(p.listener)
	fmt.Println("listening")
	map[string]func(){"follower": p.follow, "leader": p.lead, "agent": p.relay, "single": p.answer}[role]()
}
