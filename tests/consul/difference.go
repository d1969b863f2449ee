package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
)

// A difference is a value in which two answers disagree.
type difference struct {
	// route is that of the call or read, and request is its full text.
	route, request string
	// field leads to the value, as in [alpha/web].Service.Port. It is "status" for the status.
	field string
	// want is Consul's value. Either is nil if it is absent or null.
	want, got any
	// isWantAbsent and isGotAbsent tell these two apart.
	isWantAbsent, isGotAbsent bool
	// nodeAddress is Consul's address for the node that the value belongs to.
	nodeAddress any
	// explanation is the text that came with a status.
	explanation string
	// check is the check that has the value or is the value, if any.
	check   object
	history *history
	// blank puts anything in the place of the value in Consul's answer. It is nil unless that answer is recorded.
	blank func()
}

func (d difference) checkField(name string) string {
	text, _ := d.check[name].(string)
	return text
}

var identityInField = regexp.MustCompile(`\[[^]]*]`)

// kind is the same for differences that probably have one cause, whatever the route.
func (d difference) kind() string {
	family, _, _ := strings.Cut(strings.Replace(d.route, " ", "/", 1), "/")
	field := identityInField.ReplaceAllString(d.field, "[]")
	switch {
	case d.field == "error":
		return fmt.Sprintf("%s: the error lacks %q", d.route, d.want)
	case d.field == "status":
		route, _, _ := strings.Cut(d.route, "?")
		return fmt.Sprintf("%s: status %v, not %v", route, d.got, d.want)
	case d.isOnlyInForm():
		return fmt.Sprintf("%s: %s is %s, not %s", family, field, form(d.got, d.isGotAbsent), form(d.want, d.isWantAbsent))
	case isEmpty(d.got):
		return fmt.Sprintf("%s: %s is missing", family, field)
	case isEmpty(d.want):
		return fmt.Sprintf("%s: %s is extra", family, field)
	}
	return fmt.Sprintf("%s: %s differs", family, field)
}

func (d difference) String() string {
	return strings.TrimSpace(fmt.Sprintf("%.100s  %s: want %.200s, got %.200s  %.300s",
		d.request, d.field, form(d.want, d.isWantAbsent), form(d.got, d.isGotAbsent), d.explanation))
}

func form(value any, isAbsent bool) string {
	if isAbsent {
		return "absent"
	}
	return toJSON(value)
}

// isOnlyInForm reports whether both values are empty. Strict decoders still tell null, empty and absent apart.
func (d difference) isOnlyInForm() bool { return isEmpty(d.want) && isEmpty(d.got) }

// isEmpty reports whether a client in Go decodes this value like an absent one.
func isEmpty(value any) bool {
	switch value := value.(type) {
	case object:
		return !slices.ContainsFunc(slices.Collect(maps.Values(value)), func(one any) bool { return !isEmpty(one) })
	case []any:
		return len(value) == 0
	}
	return value == nil || value == "" || value == "0s" || value == false || value == json.Number("0")
}

// identity tells an entry of a list from the others: by its node, and its service or check.
func identity(entry any) string {
	fields, ok := entry.(object)
	if !ok {
		return fmt.Sprint(entry)
	}
	if fields["Behavior"] != nil || fields["Key"] != nil {
		return fmt.Sprint(fields["Name"], fields["Key"])
	}
	node, _ := fields["Node"].(object)
	service, _ := fields["Service"].(object)
	own := fields["CheckID"]
	if own == nil {
		own = fields["ServiceID"]
	}
	if fields["Node"] == nil {
		own = cmp.Or(fields["AccessorID"], fields["ID"], fields["Name"], fields["ServiceName"], fields["NodeName"])
	}
	var parts []string
	for _, part := range []any{fields["Node"], node["Node"], service["ID"], own} {
		if text, ok := part.(string); ok {
			parts = append(parts, text)
		}
	}
	return strings.Join(parts, "/")
}

// entries returns an object as it is, and a list by the identities of its entries, which makes their order irrelevant.
func entries(value any) object {
	list, ok := value.([]any)
	if !ok {
		fields, _ := value.(object)
		return fields
	}
	byIdentity := object{}
	for _, entry := range list {
		key := identity(entry)
		for byIdentity[key] != nil {
			key += " again"
		}
		byIdentity[key] = entry
	}
	return byIdentity
}

// inOrder is like entries, but tells the entries of a list apart by their places.
func inOrder(value any) object {
	list, ok := value.([]any)
	if !ok {
		return entries(value)
	}
	byPlace := object{}
	for nth, entry := range list {
		byPlace[fmt.Sprint(nth)] = entry
	}
	return byPlace
}

// isExcused reports whether a difference is allowed, and then blanks its value for a recording.
func (d difference) isExcused() bool {
	if !isAllowed(d) {
		return false
	}
	if d.blank != nil {
		d.blank()
	}
	return true
}

// matchedWords has the parts of errors that clients look for.
var matchedWords = []string{
	"ACL not found", "Permission denied", "ACL support disabled", "ACL bootstrap no longer allowed", "already exists",
	"No path to datacenter", "invalid session", "Invalid Session TTL", "Session id", "is too large", "too large",
	"Unknown check", "Unknown service", "unknown service", "does not have associated TTL",
}

// wordsOf returns the words that clients look for in the text of an error, if it has any.
func wordsOf(text string) string {
	for _, words := range matchedWords {
		if strings.Contains(text, words) {
			return words
		}
	}
	return ""
}

// errorText returns the text of an answer that is an error.
func (a answer) errorText() (text string, isError bool) {
	text, isText := a.body.(string)
	return text, isText && a.status != http.StatusOK
}

// mask puts anything in the place of each value of Consul's answer that may differ, and returns the allowed statuses.
func (h *history) mask(route, request string, want *answer, got answer) []int {
	statuses := []int{want.status}
	if got.status != want.status && h.differences(route, request, *want, got) == nil {
		want.body, want.headers = anything, object{}
		return append(statuses, got.status)
	}
	maps.DeleteFunc(want.headers, func(name string, _ any) bool {
		return isNeverCompared(difference{route: route, field: "headers." + name})
	})
	if text, isError := want.errorText(); isError {
		want.body = when(text != "", anything+wordsOf(text))
		return statuses
	}
	// Against itself, the answer shows the values that are never compared, even if the other program refuses the call.
	for _, other := range []any{got.body, want.body} {
		at := difference{history: h, route: route, request: request, want: want.body, got: other}
		at.blank = func() { want.body = anything }
		at.descend()
	}
	return statuses
}

// differences compares two answers, and leaves out what is allowed.
func (h *history) differences(route, request string, want, got answer) []difference {
	at := difference{history: h, route: route, request: request, want: want.body, got: got.body}
	wantText, isWantText := want.errorText()
	gotText, isGotText := got.errorText()
	if want.status != got.status || want.status == -1 {
		at.field, at.want, at.got = "status", want.status, got.status
		if wantText+gotText != "" {
			at.explanation = fmt.Sprintf("(%.120q, %q)", wantText, gotText)
		}
		if isAllowed(at) {
			return nil
		}
		return []difference{at}
	}
	headers := at
	headers.field, headers.want, headers.got = "headers", want.headers, got.headers
	// A further header does no harm.
	found := slices.DeleteFunc(headers.descend(), func(d difference) bool { return d.isWantAbsent })
	if !isWantText || !isGotText {
		return append(found, at.descend()...)
	}
	at.field, at.want = "error", wordsOf(wantText)
	if !strings.Contains(gotText, wordsOf(wantText)) && !isAllowed(at) {
		found = append(found, at)
	}
	return found
}

// keyedByID matches a route and field whose object has IDs for keys.
var keyedByID = regexp.MustCompile(`^(agent/services|agent/checks|catalog/services\S*) $|\.Services$`)

func (d difference) descend() (found []difference) {
	_, isWantList := d.want.([]any)
	_, isGotList := d.got.([]any)
	want, got := entries(d.want), entries(d.got)
	for _, fields := range []object{got, want} {
		if fields["CheckID"] != nil {
			d.check = fields
		}
	}
	if strings.HasPrefix(d.route, "kv") || d.route == "txn" {
		want, got = inOrder(d.want), inOrder(d.got)
	}
	switch {
	case want == nil && got == nil && d.want == d.got && d.isWantAbsent == d.isGotAbsent:
		if d.blank != nil && isNeverCompared(d) {
			d.blank()
		}
		return nil
	case (want == nil || got == nil) && d.isExcused():
		return nil
	case want == nil || got == nil || isWantList != isGotList:
		return []difference{d}
	case strings.HasSuffix(d.field, "Tags") && isWantList:
		// The tags of an instance keep their order.
		if toJSON(d.want) == toJSON(d.got) || d.isExcused() {
			return nil
		}
		return []difference{d}
	}
	if node, ok := want["Node"].(object); ok {
		d.nodeAddress = node["Address"]
	} else if want["Node"] != nil && want["Address"] != nil {
		d.nodeAddress = want["Address"]
	}
	hasIDs := isWantList || keyedByID.MatchString(d.route+" "+d.field)
	keys := slices.AppendSeq(slices.Collect(maps.Keys(want)), maps.Keys(got))
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		inner := d
		inner.field, inner.want, inner.got = d.field+"."+key, want[key], got[key]
		_, hasWant := want[key]
		_, hasGot := got[key]
		inner.isWantAbsent, inner.isGotAbsent = !hasWant, !hasGot
		if hasIDs {
			inner.field = d.field + "[" + key + "]"
		}
		if d.blank != nil && !isWantList {
			inner.blank = func() { want[key] = anything }
		}
		found = append(found, inner.descend()...)
	}
	return found
}
