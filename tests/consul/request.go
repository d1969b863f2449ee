package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
)

// A request is a call of Consul's HTTP API, or a DNS question. tests/README.md describes its text.
type request struct {
	// path is all that follows /v1/. With the method DNS it is a record type, a slash and a name.
	method, path, body string
	headers            map[string]string
	// part is a JSON pointer to the part of the answer that is compared.
	part string
	// kept has the variables that the answer sets, each with a JSON pointer to its value.
	kept map[string]string
}

// An answer has an HTTP status or a DNS response code. Its body is decoded if it is JSON.
type answer struct {
	status  int
	body    any
	headers object
}

// comparedHeaders has the headers of an answer that clients read, and whether their values are the same everywhere.
var comparedHeaders = map[string]bool{
	"Location": true, "X-Consul-Results-Filtered-By-ACLs": true,
	"X-Consul-Index": false, "X-Consul-KnownLeader": false, "X-Consul-LastContact": false, "X-Consul-ContentHash": false,
}

// anything stands for a value that each program chooses.
const anything = "*"

var (
	client = http.Client{
		Timeout:       requestLimit,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	variable = re(`\$\w+`)
)

// parseRequest reads METHOD PATH[#POINTER] [^HEADER:VALUE ...] [@VARIABLE=POINTER ...] [BODY].
func parseRequest(text string) (r request) {
	r.method, text, _ = strings.Cut(text, " ")
	r.path, text, _ = strings.Cut(text, " ")
	r.path, r.part, _ = strings.Cut(r.path, "#")
	r.headers, r.kept = map[string]string{}, map[string]string{}
	r.body = r.takeOptions(text)
	return r
}

// takeOptions adds the headers and variables at the start of a text, and returns the rest.
func (r *request) takeOptions(text string) string {
	for {
		word, rest, _ := strings.Cut(text, " ")
		if header, ok := strings.CutPrefix(word, "^"); ok {
			name, value, _ := strings.Cut(header, ":")
			r.headers[name] = strings.ReplaceAll(value, "%20", " ")
		} else if kept, ok := strings.CutPrefix(word, "@"); ok {
			name, pointer, _ := strings.Cut(kept, "=")
			r.kept[name] = pointer
		} else {
			return text
		}
		text = rest
	}
}

func (r request) String() string {
	words := []string{r.method, r.path + when(r.part != "", "#"+r.part)}
	for _, name := range slices.Sorted(maps.Keys(r.headers)) {
		words = append(words, "^"+name+":"+r.headers[name])
	}
	return strings.TrimSpace(strings.Join(append(words, r.body), " "))
}

// expand replaces the variables in a text. A number stands for so many letters x.
func (p *peer) expand(text string) string {
	return variable.ReplaceAllStringFunc(text, func(name string) string {
		if count, err := strconv.Atoi(name[1:]); err == nil {
			return strings.Repeat("x", count)
		} else if value, ok := p.variables[name[1:]]; ok {
			return value
		}
		return name
	})
}

// do sends a request, with the management token unless it has that header itself. The status is -1 if there is no
// answer, so that a crash or a hang is a difference like any other.
func (p *peer) do(r request) answer {
	got, err := p.exchange(r)
	if err != nil {
		return answer{status: -1, body: err.Error()}
	}
	for name, pointer := range r.kept {
		delete(p.variables, name)
		if value := pointed(got.body, pointer); value != nil {
			p.variables[name] = fmt.Sprint(value)
		}
	}
	if _, isText := got.body.(string); !isText || got.status == http.StatusOK {
		got.body = pointed(got.body, r.part)
	}
	return got
}

func (p *peer) exchange(r request) (answer, error) {
	if r.method == "DNS" {
		recordType, name, _ := strings.Cut(p.expand(r.path), "/")
		return lookUp(fmt.Sprintf("127.0.0.1:%d", p.port+1), recordType, name)
	}
	sent, err := http.NewRequest(r.method, "", strings.NewReader(p.expand(r.body)))
	if err != nil {
		return answer{}, err
	}
	// An opaque path is sent as it is spelt.
	path, query, _ := strings.Cut(p.expand(r.path), "?")
	sent.URL = &url.URL{Scheme: "http", Host: fmt.Sprintf("127.0.0.1:%d", p.port), Opaque: "/v1/" + path, RawQuery: query}
	if p.defaultPolicy != "" {
		sent.Header.Set(tokenHeader, managementToken)
	}
	for name, value := range r.headers {
		if sent.Header.Set(name, p.expand(value)); value == "" {
			sent.Header.Del(name)
		}
	}
	sent.Host = sent.Header.Get("Host")
	response, err := client.Do(sent)
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	got := answer{response.StatusCode, decode(string(text)), object{}}
	if _, isError := got.errorText(); isError && len(text) > 0 && got.status >= http.StatusBadRequest {
		return got, err
	}
	for name, isConstant := range comparedHeaders {
		if value := response.Header.Get(name); value != "" && isConstant {
			got.headers[name] = value
		} else if value != "" {
			got.headers[name] = anything
		}
	}
	if got.status == http.StatusOK && len(text) > 0 {
		got.headers["Content-Type"], _, _ = strings.Cut(response.Header.Get("Content-Type"), ";")
	}
	return got, err
}

// decode returns the value of a text in JSON, with exact numbers, or else the text.
func decode(text string) (value any) {
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	if !json.Valid([]byte(text)) || decoder.Decode(&value) != nil {
		return strings.TrimSpace(text)
	}
	return value
}

// pointed returns the part of a value that a JSON pointer names, or nil.
func pointed(value any, pointer string) any {
	for _, step := range strings.Split(pointer, "/")[1:] {
		list, _ := value.([]any)
		if nth, err := strconv.Atoi(step); err == nil && nth < len(list) {
			value = list[nth]
		} else {
			fields, _ := value.(object)
			value = fields[step]
		}
	}
	return value
}

var (
	uuid      = re(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)
	longRun   = re(`x{32,}`)
	timestamp = re(`^\d{4}-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)$`)
)

// named returns a copy of a value that has variables in the place of their IDs and of long runs of x. Any other ID or
// time that the program has chosen becomes anything. The IDs that requests choose have -0000- in them.
func (p *peer) named(value any) any {
	switch value := value.(type) {
	case []any:
		copied := make([]any, len(value))
		for nth, item := range value {
			copied[nth] = p.named(item)
		}
		return copied
	case object:
		copied := object{}
		for key, item := range value {
			if text, ok := item.(string); ok && key == "What" {
				// The error of an operation in a transaction is compared like any other.
				item = anything + wordsOf(text)
			}
			copied[p.named(key).(string)] = p.named(item)
		}
		return copied
	case string:
		if len(value) == len(managementToken) && uuid.MatchString(value) && !strings.Contains(value, "-0000-") {
			for _, name := range slices.Sorted(maps.Keys(p.variables)) {
				if p.variables[name] == value {
					return "$" + name
				}
			}
			return anything
		} else if timestamp.MatchString(value) && !strings.HasPrefix(value, "0001") {
			return anything
		}
		return longRun.ReplaceAllStringFunc(value, func(run string) string { return fmt.Sprint("$", len(run)) })
	}
	return value
}
