// Callers is the load generator of tests/bench/enrolled. Its requests are those of Consul's Go client. It prints the
// number of answered calls, their rate and the 99th percentile of their latency, and fails at the first wrong answer.
package main

import (
	"bytes"
	"context"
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
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	timeout = 30 * time.Second
	// The most addresses that Consul puts into a DNS answer without EDNS.
	addressesMin = 3
)

var (
	kind      = flag.String("kind", "read", "read, write, health, cached, dns, lock or watch")
	address   = flag.String("address", "", "HOST:PORT of the agent")
	callers   = flag.Int("callers", 1, "number of calls at a time")
	names     = flag.Int("names", 1, "number of keys or services")
	instances = flag.Int("instances", 1, "number of instances of a service")
	duration  = flag.Duration("duration", time.Second, "length of the load")
	sweep     = flag.Bool("sweep", false, "call each name once with each token, whatever the duration")
	tokens    = strings.Fields(os.Getenv("TOKENS"))
	client    = http.Client{Timeout: timeout, Transport: &http.Transport{
		MaxIdleConnsPerHost: 1024,
		DisableCompression:  os.Getenv("NO_GZIP") != "",
	}}
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// request is a call of Consul's API. Its answer must contain `part` from `least` to `most` times.
type request struct {
	method, path string
	body         []byte
	part         string
	least, most  int
}

// send returns the answer and its index. The answer is nil if `ctx` ends first.
func (r request) send(ctx context.Context, token string) (answer []byte, index string) {
	message := must(http.NewRequestWithContext(ctx, r.method, "http://"+*address+"/v1/"+r.path, bytes.NewReader(r.body)))
	message.Header.Set("X-Consul-Token", token)
	response, err := client.Do(message)
	if err == nil {
		defer response.Body.Close()
		answer, err = io.ReadAll(response.Body)
	}
	if ctx.Err() != nil {
		return nil, ""
	}
	must(0, err)
	if count := bytes.Count(answer, []byte(r.part)); response.StatusCode != http.StatusOK || count < r.least || count > r.most {
		log.Fatalf("%s %s: %s with %d times %s: %.200s", r.method, r.path, response.Status, count, r.part, answer)
	}
	return answer, response.Header.Get("X-Consul-Index")
}

func put(token, path string, body []byte, part string) []byte {
	answer, _ := request{"PUT", path, body, part, 1, 1}.send(context.Background(), token)
	return answer
}

func get(token, path, part string, least, most int) {
	request{"GET", path, nil, part, least, most}.send(context.Background(), token)
}

// resolve asks for the A records of a service. The addresses of service N are in 127.1.N.0/24.
func resolve(conn net.Conn, service int) {
	name, id := fmt.Sprint("s", service), uint16(rand.Uint32())
	question := append(binary.BigEndian.AppendUint16(nil, id), "\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00"...)
	must(0, conn.SetDeadline(time.Now().Add(timeout)))
	must(conn.Write(fmt.Appendf(question, "%c%s\x07service\x06consul\x00\x00\x01\x00\x01", len(name), name)))
	var buffer [512]byte
	answer := buffer[:must(conn.Read(buffer[:]))]
	records, own := int(binary.BigEndian.Uint16(buffer[6:])), bytes.Count(answer, []byte{0, 4, 127, 1, byte(service)})
	if binary.BigEndian.Uint16(buffer[:]) != id || records < addressesMin || own != records {
		log.Fatalf("wrong DNS answer for %s: %x", name, answer)
	}
}

// newCall returns the function that one caller repeats. Only a watcher's call is cut short by the end of `load`.
func newCall(load context.Context, caller int) func(token string, name int) {
	switch *kind {
	case "read":
		return func(token string, key int) {
			get(token, fmt.Sprint("kv/bench/", key), fmt.Sprintf(`"Key":"bench/%d"`, key), 1, 1)
		}
	case "write":
		return func(token string, key int) {
			put(token, fmt.Sprint("kv/bench/", key), fmt.Appendf(nil, "%0100d", rand.Int63()), "true")
		}
	case "health", "cached":
		query := map[string]string{"health": "passing", "cached": "passing&cached"}[*kind]
		return func(token string, service int) {
			path, part := fmt.Sprintf("health/service/s%d?%s", service, query), fmt.Sprintf(`"Service":"s%d"`, service)
			// The churn fails at most one instance of a service.
			get(token, path, part, *instances-1, *instances)
		}
	case "dns":
		conn := must(net.Dial("udp", *address))
		return func(_ string, service int) { resolve(conn, service) }
	case "lock":
		// A session belongs to the token that has created it.
		token := tokens[caller%len(tokens)]
		var session struct{ ID string }
		must(0, json.Unmarshal(put(token, "session/create", []byte(`{"TTL": "1h"}`), `"ID"`), &session))
		return func(string, int) {
			for _, verb := range []string{"acquire", "release"} {
				put(token, fmt.Sprintf("kv/bench/lock%d?%s=%s", caller, verb, session.ID), nil, "true")
			}
		}
	case "watch":
		index := "0"
		return func(token string, _ int) {
			path, previous := "health/service/large?index="+index, index
			_, index = request{"GET", path, nil, `"Service":"large"`, *instances, *instances}.send(load, token)
			if index == previous {
				log.Fatalf("%s was answered without a change", path)
			}
		}
	}
	log.Fatalf("unknown kind %q", *kind)
	return nil
}

// run makes the calls of one caller, and returns their latencies. With fewer callers than tokens, each uses several.
func run(load context.Context, caller int) (latencies []time.Duration) {
	call := newCall(load, caller)
	if *sweep {
		for pair := caller; pair < len(tokens)**names; pair += *callers {
			call(tokens[pair%len(tokens)], pair/len(tokens))
		}
		return nil
	}
	for nth := caller; ; nth += *callers {
		began := time.Now()
		call(tokens[nth%len(tokens)], rand.Intn(*names))
		isLast := load.Err() != nil
		if !isLast || *kind != "watch" {
			latencies = append(latencies, time.Since(began))
		}
		if isLast {
			return latencies
		}
	}
}

func main() {
	flag.Parse()
	load, cancel := context.WithTimeout(context.Background(), *duration)
	defer cancel()
	began, ofCallers := time.Now(), make([][]time.Duration, *callers)
	var group sync.WaitGroup
	for caller := range *callers {
		group.Add(1)
		go func() {
			defer group.Done()
			ofCallers[caller] = run(load, caller)
		}()
	}
	group.Wait()
	if *sweep {
		return
	}
	seconds, latencies := time.Since(began).Seconds(), slices.Concat(ofCallers...)
	calls := len(latencies)
	if calls == 0 {
		log.Fatal("no call was answered")
	}
	slices.Sort(latencies)
	fmt.Println(calls, float64(calls)/seconds, latencies[calls*99/100].Seconds())
}
