// Worker follows its settings and a secret, and works only while it holds a lock. Start it on several
// machines.
//
//	holdfast var put app/settings greeting=hello
//	holdfast var put app/secret password=swordfish
//	HOLDFAST_TOKEN=... go run worker.go app
//
// The token must read and write the variables below app/. HOLDFAST_HTTP_ADDR names the agent of this machine, if that
// is not at http://127.0.0.1:4646. The agent hides the loss of a server.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

// Once the lock has expired, nobody gets it for the delay. A step of your work must take less time than that. Only the
// fence protects against a longer pause of this machine.
const ttl, delay = 15 * time.Second, 15 * time.Second

type variable struct {
	Items map[string]string `json:",omitempty"`
	Lock  *lock             `json:",omitempty"`
	Fence uint64            `json:",omitempty"`
	index string
}

type lock struct{ ID, TTL, LockDelay string }

// The newest versions of the variables that are followed, or nil while they do not exist.
var settings, secret atomic.Pointer[variable]

// call returns the status and the variable of a response. The status is 0 if there was none.
func call(ctx context.Context, limit time.Duration, method, path string, body variable) (status int, got variable) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	api := os.Getenv("HOLDFAST_HTTP_ADDR")
	if api == "" {
		api = "http://127.0.0.1:4646"
	}
	var data []byte
	if method == "PUT" {
		data, _ = json.Marshal(body)
	}
	request, err := http.NewRequestWithContext(ctx, method, api+"/v1/var/"+os.Args[1]+"/"+path, bytes.NewReader(data))
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("X-Nomad-Token", strings.TrimSpace(os.Getenv("HOLDFAST_TOKEN")))
	response, err := http.DefaultClient.Do(request)
	if err == nil {
		defer response.Body.Close()
		status, got.index = response.StatusCode, response.Header.Get("X-Nomad-Index")
	}
	if status == 200 {
		err = json.NewDecoder(response.Body).Decode(&got)
	}
	if err != nil {
		log.Print(err)
		return 0, variable{}
	}
	if status != 200 && status != 409 {
		reason, _ := io.ReadAll(io.LimitReader(response.Body, 200))
		log.Printf("%s %s: %d %s", method, path, status, reason)
	}
	return status, got
}

// sleep reports whether the context is still alive after the pause.
func sleep(ctx context.Context, pause time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(pause):
	}
	return ctx.Err() == nil
}

// follow keeps a variable current. After a failure, the last version stays in use.
func follow(ctx context.Context, name string, into *atomic.Pointer[variable]) {
	for index := "0"; ctx.Err() == nil; {
		if status, got := call(ctx, 75*time.Second, "GET", name+"?wait=1m&index="+index, variable{}); status == 200 {
			into.Store(&got)
			index = got.index
		} else if status == 404 && got.index != "" {
			into.Store(nil)
			index = got.index
		} else {
			index = "0"
			sleep(ctx, time.Second)
		}
	}
}

// renew renews a lock until the context ends. It calls stop once the lock is lost, or may have expired.
func renew(ctx context.Context, held variable, deadline time.Time, stop func()) {
	defer stop()
	expiry := time.AfterFunc(time.Until(deadline), stop)
	defer expiry.Stop()
	for pause := ttl / 3; sleep(ctx, pause); {
		// The TTL counts from the request, since the response may have been slow.
		sent := time.Now()
		switch status, _ := call(ctx, ttl/3, "PUT", "lock?lock-renew", held); status {
		case 200:
			expiry.Reset(time.Until(sent.Add(ttl)))
			pause = ttl / 3
		case 404, 409:
			return
		default:
			pause = time.Second
		}
	}
}

// work stands for your work. The fence makes the servers refuse its result once a later holder has written one.
func work(ctx context.Context, fence uint64) {
	for {
		settings, secret := settings.Load(), secret.Load()
		if settings == nil || secret == nil {
			return
		}
		result := variable{Items: map[string]string{
			"greeting":        settings.Items["greeting"],
			"password_length": fmt.Sprint(len(secret.Items["password"])),
			"fence":           fmt.Sprint(fence),
		}}
		status, _ := call(ctx, ttl/3, "PUT", fmt.Sprint("result?fence=", fence), result)
		if status == 403 || status == 409 || !sleep(ctx, time.Second) {
			return
		}
	}
}

// lead waits for the lock, and works until it is lost or a variable is deleted.
func lead(ctx context.Context) {
	host, _ := os.Hostname()
	path := "lock?lock-acquire&keep-items&wait=1m&owner=" + host
	// With an ID of its own, a caller keeps its place in the queue, and can repeat a request whose response was lost.
	held := variable{Lock: &lock{rand.Text(), ttl.String(), delay.String()}}
	defer call(context.Background(), ttl/3, "PUT", "lock?lock-release", held)
	fmt.Println("waiting for the lock")
	status, got := call(ctx, 75*time.Second, "PUT", path, held)
	for ; status != 200; status, got = call(ctx, 75*time.Second, "PUT", path, held) {
		if !sleep(ctx, time.Second) {
			return
		}
	}
	// Nothing says when during the wait the lock was granted, so a renewal starts the clock.
	sent := time.Now()
	if status, _ := call(ctx, ttl/3, "PUT", "lock?lock-renew", held); status != 200 {
		return
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	go renew(ctx, held, sent.Add(ttl), stop)
	fmt.Println("working with fence", got.Fence)
	work(ctx, got.Fence)
	fmt.Println("stopped working")
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: worker PREFIX")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	go follow(ctx, "settings", &settings)
	go follow(ctx, "secret", &secret)
	for sleep(ctx, time.Second) {
		if settings.Load() != nil && secret.Load() != nil {
			lead(ctx)
		}
	}
}
