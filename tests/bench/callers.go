// Callers is the load generator of tests/bench/enrolled. It prints the number of answered calls, and fails at the first
// unexpected answer. Its requests are those of Consul's and etcd's Go clients.
package main

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"math/rand"
	"net"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const timeout = 30 * time.Second

var (
	kind     = flag.String("kind", "read", "read, health, dns, write, lock or etcd-write")
	address  = flag.String("address", "", "HOST:PORT of the agent, or of etcd")
	callers  = flag.Int("callers", 1, "number of calls at a time")
	names    = flag.Int("names", 1, "number of keys or services")
	duration = flag.Duration("duration", time.Second, "length of the load")
	token    = os.Getenv("CONSUL_HTTP_TOKEN")
	client   = http.Client{Timeout: timeout, Transport: &http.Transport{
		MaxIdleConnsPerHost: 1024,
		ForceAttemptHTTP2:   true,
		DisableCompression:  os.Getenv("NO_GZIP") != "",
		// The script has started etcd on loopback, with a self-signed certificate.
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
	}}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func send(request *http.Request) (*http.Response, []byte) {
	response := must(client.Do(request))
	defer response.Body.Close()
	return response, must(io.ReadAll(response.Body))
}

// consul calls Consul's API, and returns the answer, which must contain `part` so many times.
func consul(method, path string, body []byte, part string, times int) []byte {
	request := must(http.NewRequest(method, "http://"+*address+"/v1/"+path, bytes.NewReader(body)))
	if token != "" {
		request.Header.Set("X-Consul-Token", token)
	}
	response, answer := send(request)
	if response.StatusCode != http.StatusOK || bytes.Count(answer, []byte(part)) != times {
		log.Fatalf("%s %s: %s %.200s", method, path, response.Status, answer)
	}
	return answer
}

// etcdPut makes the gRPC call KV.Put. The key and the value must be shorter than 128 bytes.
func etcdPut(key string, value []byte) {
	message := fmt.Appendf(nil, "\x0a%c%s\x12%c%s", len(key), key, len(value), value)
	frame := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message))), message...)
	request := must(http.NewRequest("POST", "https://"+*address+"/etcdserverpb.KV/Put", bytes.NewReader(frame)))
	request.Header = http.Header{"Content-Type": {"application/grpc"}, "Te": {"trailers"}}
	if response, _ := send(request); response.Trailer.Get("Grpc-Status") != "0" {
		log.Fatalf("KV.Put: %s %v %v", response.Status, response.Header, response.Trailer)
	}
}

func resolve(conn net.Conn, service string) {
	const header = "\x00\x01\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00"
	must(0, conn.SetDeadline(time.Now().Add(timeout)))
	must(fmt.Fprintf(conn, "%s%c%s\x07service\x06consul\x00\x00\x01\x00\x01", header, len(service), service))
	var answer [512]byte
	if must(conn.Read(answer[:])); binary.BigEndian.Uint16(answer[6:]) == 0 {
		log.Fatalf("DNS has no address for %s", service)
	}
}

// newCall returns the function that one caller repeats.
func newCall(caller int) func() {
	key := func() string { return fmt.Sprint("bench/", rand.Intn(*names)) }
	service := func() string { return fmt.Sprint("s", rand.Intn(*names)) }
	value := func() []byte { return fmt.Appendf(nil, "%0100d", rand.Int63()) }
	switch *kind {
	case "read":
		return func() { consul("GET", "kv/"+key(), nil, `"Value"`, 1) }
	case "health":
		return func() { consul("GET", "health/service/"+service()+"?passing", nil, `"Checks"`, 10) }
	case "dns":
		conn := must(net.Dial("udp", *address))
		return func() { resolve(conn, service()) }
	case "write":
		return func() { consul("PUT", "kv/"+key(), value(), "true", 1) }
	case "etcd-write":
		return func() { etcdPut(key(), value()) }
	case "lock":
		var session struct{ ID string }
		must(0, json.Unmarshal(consul("PUT", "session/create", []byte(`{"TTL": "1h"}`), `"ID"`, 1), &session))
		return func() {
			for _, verb := range []string{"acquire", "release"} {
				consul("PUT", fmt.Sprintf("kv/bench/lock%d?%s=%s", caller, verb, session.ID), nil, "true", 1)
			}
		}
	}
	log.Fatalf("unknown kind %q", *kind)
	return nil
}

func main() {
	flag.Parse()
	// The first call opens the one connection that gRPC's callers share.
	newCall(0)()
	var answered atomic.Int64
	var group sync.WaitGroup
	end := time.Now().Add(*duration)
	for caller := range *callers {
		group.Add(1)
		go func() {
			defer group.Done()
			for call := newCall(caller); time.Now().Before(end); answered.Add(1) {
				call()
			}
		}()
	}
	group.Wait()
	fmt.Println(1 + answered.Load())
}
