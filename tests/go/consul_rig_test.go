package interop

import (
	"fmt"
	"io"
	"net/http"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	consul "github.com/hashicorp/consul/api"
)

const (
	consulListener = "[listen]\nconsul = \"127.0.0.1:0\"\n"
	// consulShortTTL allows sessions with a TTL of 2s, which last 4s.
	consulShortTTL = "[locks]\nmin_ttl = \"2s\"\n"
	// consulPatience limits each wait for something that must happen.
	consulPatience = 60 * time.Second
	consulMaxValue = 524_288
	consulNoSuchID = "cccccccc-0000-4000-8000-00000000000c"
)

var consulListening = regexp.MustCompile(`listening.* consul=(\S+)`)

// consulPort is Consul's own client, connected to a server or relay. Its methods fail the test on an error.
type consulPort struct {
	*consul.Client
	t       *testing.T
	daemon  *daemon
	address string
}

// startConsul runs one server with further tables of configuration, beside the other tests that do so.
func startConsul(t *testing.T, tables string) *consulPort {
	t.Helper()
	t.Parallel()
	return consulOf(t, start(t, consulListener+tables), "").ready()
}

func consulOf(t *testing.T, d *daemon, token string) *consulPort {
	t.Helper()
	found := consulListening.FindAllStringSubmatch(d.text(), -1)
	if found == nil {
		t.Fatalf("no Consul listener:\n%s", d.text())
	}
	address := found[len(found)-1][1]
	client, err := consul.NewClient(&consul.Config{
		Address: address, Scheme: "http", Token: token,
		HttpClient: &http.Client{Transport: &http.Transport{}, Timeout: 2 * consulPatience},
	})
	if err != nil {
		t.Fatal(err)
	}
	return &consulPort{client, t, d, address}
}

// ready waits until a value can be written, which needs a leader with a key ring.
func (c *consulPort) ready() *consulPort {
	c.t.Helper()
	eventually(c.t, consulPatience, "a first write", func() bool {
		_, err := c.KV().Put(consulPair("rig", "x"), nil)
		return err == nil
	})
	c.done(c.KV().Delete("rig", nil))
	return c
}

func consulPair(key, value string) *consul.KVPair {
	return &consul.KVPair{Key: key, Value: []byte(value)}
}

func consulHeld(key, value, session string) *consul.KVPair {
	return &consul.KVPair{Key: key, Value: []byte(value), Session: session}
}

func (c *consulPort) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *consulPort) done(_ *consul.WriteMeta, err error) {
	c.t.Helper()
	c.check(err)
}

// yes and no take the result of a conditional write.
func (c *consulPort) yes(applied bool, _ *consul.WriteMeta, err error) {
	c.t.Helper()
	c.check(err)
	c.equal("applied", applied, true)
}

func (c *consulPort) no(applied bool, _ *consul.WriteMeta, err error) {
	c.t.Helper()
	c.check(err)
	c.equal("applied", applied, false)
}

func (c *consulPort) equal(what string, got, want any) {
	c.t.Helper()
	if !reflect.DeepEqual(got, want) {
		c.t.Fatalf("%s: got %+v, want %+v", what, got, want)
	}
}

// refused checks the status of an error, and that its text contains `text`.
func (c *consulPort) refused(err error, status int, text string) {
	c.t.Helper()
	// Not all of the client's methods return a StatusError, but all name the status in this way.
	got := fmt.Sprint(err)
	if !strings.Contains(got, fmt.Sprint("response code: ", status)) || !strings.Contains(got, text) {
		c.t.Fatalf("got %v, want status %d with %q", err, status, text)
	}
}

// put writes a key and returns its entry.
func (c *consulPort) put(key, value string) *consul.KVPair {
	c.t.Helper()
	c.done(c.KV().Put(consulPair(key, value), nil))
	return c.get(key)
}

// get returns an entry, or nil if the key is missing.
func (c *consulPort) get(key string) *consul.KVPair {
	c.t.Helper()
	pair, meta, err := c.KV().Get(key, nil)
	c.check(err)
	if meta.LastIndex == 0 || !meta.KnownLeader {
		c.t.Fatalf("%s: the headers say %+v", key, meta)
	}
	return pair
}

func (c *consulPort) missing(key string) {
	c.t.Helper()
	c.equal(key, c.get(key), (*consul.KVPair)(nil))
}

func (c *consulPort) keys(prefix, separator string) string {
	c.t.Helper()
	keys, _, err := c.KV().Keys(prefix, separator, nil)
	c.check(err)
	return strings.Join(keys, " ")
}

// session creates a session, by default with a TTL that outlasts the test.
func (c *consulPort) session(entry consul.SessionEntry) string {
	c.t.Helper()
	if entry.TTL == "" {
		entry.TTL = "1h"
	}
	id, _, err := c.Session().Create(&entry, nil)
	c.check(err)
	return id
}

func (c *consulPort) sessionInfo(id string) *consul.SessionEntry {
	c.t.Helper()
	entry, _, err := c.Session().Info(id, nil)
	c.check(err)
	return entry
}

// plain sends a request that Consul's client cannot make, and returns the status and the body.
func (c *consulPort) plain(method, address, path, token, body string) (int, string) {
	c.t.Helper()
	request, err := http.NewRequest(method, "http://"+address+path, strings.NewReader(body))
	c.check(err)
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := (&http.Client{Timeout: consulPatience}).Do(request)
	c.check(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	c.check(err)
	return response.StatusCode, string(text)
}

// consulAwait returns the next value of a channel.
func consulAwait[T any](t *testing.T, what string, values <-chan T) T {
	t.Helper()
	select {
	case value := <-values:
		return value
	case <-time.After(consulPatience):
		t.Fatalf("%s: not in %v", what, consulPatience)
		panic("unreachable")
	}
}

// consulPending fails the test if a channel has a value or is closed.
func consulPending[T any](t *testing.T, what string, values <-chan T) {
	t.Helper()
	select {
	case value := <-values:
		t.Fatalf("%s: %+v", what, value)
	default:
	}
}
