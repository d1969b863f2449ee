package main

import (
	"embed"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

//go:embed cases/*.txt
var caseFiles embed.FS

// routesPath is the file with the table of holdfast's routes, and routesTitle the title of those of Consul's port.
const routesPath, routesTitle = "../rights.txt", "== CONSUL"

// The key, which is escaped for JSON, has signed the JWT. That has the subject web and the audience ci, and ends in 2100.
const (
	loginKey = `-----BEGIN PUBLIC KEY-----\nMFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEXQsaPe8GLxpMiU/QgUA8py1lehRZ\nqDwO6rjFlD38ZP/O52BoqFZgllgRXoBItFfk304TvitXkRlMFnCp27Z+IQ==\n-----END PUBLIC KEY-----\n`
	loginJWT = "eyJhbGciOiJFUzI1NiJ9.eyJzdWIiOiJ3ZWIiLCJhdWQiOiJjaSIsImlhdCI6MSwiZXhwIjo0MTAyNDQ0ODAwfQ.aq0LbkRS1wq8Rbqt9J58osNAX3ZJpjuy7P37-v4t23f6DAcDo51mDwD1JloCX3ck86BIhyUGv5Us6PnJ82tubQ"
)

// A script has the requests around a call. The answers to those in undo are not compared.
type script struct{ before, after, undo []request }

// A variation changes the plain call of a section. Its script runs within the section's.
type variation struct {
	script
	text string
	// unserved is the name by which holdfast may refuse the call, if any.
	unserved string
	// isLenient lets holdfast answer as it likes if Consul refuses the call.
	isLenient, isRecorded, isCommon bool
}

// A section has a plain call of a route, and its variations.
type section struct {
	script
	title      string
	call       request
	variations []variation
}

var repetition = re(`<<(\d+) (.*?)>>`)

// repeated expands each <<COUNT TEXT>> to a list with commas, in which # counts from 1.
func repeated(line string) string {
	return repetition.ReplaceAllStringFunc(line, func(whole string) string {
		parts := repetition.FindStringSubmatch(whole)
		count, _ := strconv.Atoi(parts[1])
		items := make([]string, count)
		for nth := range items {
			items[nth] = strings.ReplaceAll(parts[2], "#", strconv.Itoa(nth+1))
		}
		return strings.Join(items, ",")
	})
}

// readCases returns the requests that make the data for all cases, and the sections, with those that only read first.
func readCases() (world []request, sections []*section, err error) {
	names, _ := fs.Glob(caseFiles, "cases/*.txt")
	for _, name := range names {
		text, _ := caseFiles.ReadFile(name)
		for nth, line := range strings.Split(strings.NewReplacer("$publicKey", loginKey, "$jwt", loginJWT).Replace(string(text)), "\n") {
			sign, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
			if sign == "==" || sign == "===" {
				sections = append(sections, &section{title: line, call: parseRequest(repeated(rest)), variations: []variation{{isRecorded: true}}})
			} else if sign != "" && sign != "#" && (sections == nil || !sections[len(sections)-1].add(sign, rest, line[0] == ' ')) {
				return nil, nil, fmt.Errorf("%s:%d: this line cannot begin with %q", name, nth+1, sign)
			}
		}
	}
	common := map[string][]variation{}
	sections = slices.DeleteFunc(sections, func(s *section) bool {
		if s.call.method == "every" {
			world, common[s.call.path] = append(world, s.before...), s.variations[1:]
		}
		return s.call.method == "every"
	})
	var reads, writes []*section
	for _, s := range sections {
		groups := []string{"route", "write", when(strings.HasPrefix(s.call.body, "{"), "body")}
		if s.call.isRead() && s.before == nil {
			reads, groups = append(reads, s), []string{"route", "read"}
		} else {
			writes = append(writes, s)
		}
		for _, group := range groups {
			for _, v := range common[group] {
				if v.isCommon = true; strings.HasPrefix(s.title, "== ") {
					s.variations = append(s.variations, v)
				}
			}
		}
	}
	return world, append(reads, writes...), nil
}

func (r request) isRead() bool { return r.method == "GET" || r.method == "DNS" }

// add takes a line, and reports whether it knows its sign. An indented line belongs to the last variation.
func (s *section) add(sign, text string, isIndented bool) bool {
	into := &s.script
	if isIndented {
		into = &s.variations[len(s.variations)-1].script
	}
	switch sign {
	case "<":
		into.before = append(into.before, parseRequest(repeated(text)))
	case ">":
		into.after = append(into.after, parseRequest(repeated(text)))
	case "-":
		into.undo = append(into.undo, parseRequest(repeated(text)))
	case "+", "!", "%":
		s.variations = append(s.variations, variation{text: text, isRecorded: sign == "!", isLenient: sign == "%"})
	case "~":
		name, text, _ := strings.Cut(text, " ")
		s.variations = append(s.variations, variation{text: text, unserved: name})
	default:
		return false
	}
	return true
}

// of returns the call that a variation makes of a plain one.
func (v variation) of(r request) request {
	r.headers, r.kept = maps.Clone(r.headers), maps.Clone(r.kept)
	text := r.takeOptions(repeated(v.text))
	switch {
	case text == "":
	case text[0] == '?':
		r.path += when(!strings.Contains(r.path, "?"), "?") + when(strings.Contains(r.path, "?"), "&") + text[1:]
	case text[0] == '{':
		r.body = toJSON(merged(decode(r.body), decode(text)))
	case text[0] == '=':
		r.body = text[1:]
	case !strings.Contains(text, " "):
		r.method = text
	default:
		return parseRequest(text)
	}
	return r
}

// merged puts the fields of one object into another, at any depth. Other values replace what is there.
func merged(into, from any) any {
	old, isOldObject := into.(object)
	fields, isObject := from.(object)
	if !isOldObject || !isObject {
		return from
	}
	for key, value := range fields {
		old[key] = merged(old[key], value)
	}
	return old
}

// uncovered returns the routes of Consul's port that no case calls.
func uncovered(sections []*section) (routes []string, err error) {
	text, err := os.ReadFile(routesPath)
	if err != nil {
		return nil, err
	}
	_, table, _ := strings.Cut(string(text), routesTitle)
	table, _, _ = strings.Cut(table, "\n==")
	rows := re(`(?m)^([A-Z]+) +/v1/(\S+)`).FindAllStringSubmatch(table, -1)
	if rows == nil {
		return nil, fmt.Errorf("%s has no routes under %q", routesPath, routesTitle)
	}
	var calls []string
	for _, s := range sections {
		for _, v := range s.variations {
			if call := v.of(s.call); !v.isCommon {
				calls = append(calls, call.method+" "+call.path)
			}
		}
	}
	for _, row := range rows {
		pattern := re("^" + row[1] + " " + strings.NewReplacer(`\*`, ".*", ":", "[^/]+").Replace(regexp.QuoteMeta(row[2])) + `(\?|$)`)
		if !slices.ContainsFunc(calls, pattern.MatchString) {
			routes = append(routes, row[0])
		}
	}
	return slices.Compact(routes), nil
}
