package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"
)

var recordTypes = map[string]uint16{"A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "PTR": 12, "MX": 15, "TXT": 16, "AAAA": 28, "SRV": 33, "ANY": 255}

var errMalformed = errors.New("malformed DNS answer")

// lookUp returns the response code and the sorted answers. It asks over TCP, since Consul sends only a sample over UDP.
//
// The target of an SRV record is replaced by that to which a client connects: its address from the additional section, or
// else the host name that it stands for.
func lookUp(server, recordType, name string) (answer, error) {
	conn, err := net.DialTimeout("tcp", server, requestLimit)
	if err != nil {
		return answer{}, err
	}
	defer conn.Close()
	// A reset leaves no socket in TIME_WAIT, of which a long run would have more than there are ports.
	_ = conn.(*net.TCPConn).SetLinger(0)
	_ = conn.SetDeadline(time.Now().Add(requestLimit))
	question := []byte{0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0}
	for label := range strings.SplitSeq(name+".", ".") {
		question = append(append(question, byte(len(label))), label...)
	}
	question = append(binary.BigEndian.AppendUint16(question, recordTypes[recordType]), 0, 1)
	if _, err := conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(question))), question...)); err != nil {
		return answer{}, err
	}
	var length uint16
	if err := binary.Read(conn, binary.BigEndian, &length); err != nil {
		return answer{}, err
	}
	m := message{bytes: make([]byte, length)}
	if _, err := io.ReadFull(conn, m.bytes); err != nil {
		return answer{}, err
	}
	return m.answer(server)
}

// A message is a DNS answer and a position in it. Past the end it yields zeros, and err is set.
type message struct {
	bytes []byte
	at    int
	err   error
}

// A record has a target if its type is SRV.
type record struct{ owner, data, target string }

func (m *message) take(count int) []byte {
	if m.at+count > len(m.bytes) {
		m.err = errMalformed
		return make([]byte, count)
	}
	m.at += count
	return m.bytes[m.at-count : m.at]
}

func (m *message) number() int { return int(binary.BigEndian.Uint16(m.take(2))) }

func (m *message) name() string {
	start := m.at
	length := int(m.take(1)[0])
	if length == 0 {
		return ""
	}
	if length < 0xc0 {
		return strings.ToLower(string(m.take(length))) + "." + m.name()
	}
	// Without the rest of the message, no pointer can lead back to this one.
	earlier := message{bytes: m.bytes[:start], at: (length&0x3f)<<8 | int(m.take(1)[0])}
	name := earlier.name()
	m.err = errors.Join(m.err, earlier.err)
	return name
}

func (m *message) records(count int) (records []record) {
	for range count {
		r := record{owner: m.name()}
		recordType := uint16(m.number())
		m.take(6)
		length := m.number()
		switch recordType {
		case recordTypes["A"], recordTypes["AAAA"]:
			r.data = net.IP(m.take(length)).String()
		case recordTypes["CNAME"]:
			r.data = "CNAME " + m.name()
		case recordTypes["SRV"]:
			r.data = fmt.Sprintf("SRV %d %d %d", m.number(), m.number(), m.number())
			r.target = m.name()
		case recordTypes["PTR"]:
			r.data = "PTR " + m.name()
		case recordTypes["TXT"]:
			r.data = fmt.Sprintf("TYPE%d %q", recordType, m.take(length))
		default:
			m.take(length)
			r.data = fmt.Sprintf("TYPE%d", recordType)
		}
		records = append(records, r)
	}
	return records
}

func (m *message) answer(server string) (answer, error) {
	m.take(2)
	code, questions, answerCount, authorities, additions := m.number()&15, m.number(), m.number(), m.number(), m.number()
	for range questions {
		m.name()
		m.take(4)
	}
	answers := m.records(answerCount)
	m.records(authorities)
	additional := map[string]string{}
	for _, r := range m.records(additions) {
		if !strings.HasPrefix(r.data, "TYPE") {
			additional[r.owner] = strings.TrimPrefix(r.data, "CNAME ")
		}
	}
	var lines []string
	for _, r := range answers {
		for range additional {
			if next, ok := additional[r.target]; ok {
				r.target = next
			}
		}
		if name, ok := strings.CutSuffix(r.target, ".consul."); ok {
			next, err := lookUp(server, "A", name+".consul")
			fields, _ := next.body.(object)
			if host, ok := strings.CutPrefix(fmt.Sprint(fields["Records"]), "CNAME "); ok {
				r.target = host
			}
			m.err = errors.Join(m.err, err)
		}
		lines = append(lines, strings.TrimSpace(r.data+" "+r.target))
	}
	slices.Sort(lines)
	return answer{status: code, headers: object{}, body: object{"Records": strings.Join(slices.Compact(lines), ", ")}}, m.err
}
