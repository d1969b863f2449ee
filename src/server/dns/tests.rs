//! Tests of the DNS port's limits, and of its queries to recursors, whose replies the tests write.

use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name, ParsedName};
use domain::rdata::{A, AllRecordData, Cname};

use super::*;
use crate::base::health::Severity;
use crate::base::time::WallTime;
use crate::server::Server;
use crate::server::context::context;
use crate::server::io::{Input, Listener, ProcessStats};
use crate::server::tests::rig::Rig;
use crate::wire::body::catalog::{Endpoint, Target};

const SECOND: Duration = Duration::from_secs(1);
const LOCAL: &str = "127.0.0.1:4000";
const FIRST: &str = "192.0.2.1:53";
const SECOND_RECURSOR: &str = "192.0.2.2:53";

/// A query that the server has sent, without the length that precedes it over TCP.
#[derive(Clone)]
struct Sent {
    ticket: u64,
    to: String,
    is_tcp: bool,
    bytes: Vec<u8>,
}

struct Port {
    server: Server,
    now: Instant,
    /// The queries whose sockets are open, and the number of all queries so far.
    open: Vec<Sent>,
    queries: usize,
    responses: Vec<Message<Vec<u8>>>,
    lines: Vec<String>,
}

fn name(text: &str) -> Name<Vec<u8>> {
    Name::vec_from_str(text).unwrap()
}

fn question(text: &str, kind: Rtype) -> Vec<u8> {
    let mut questions = MessageBuilder::new_vec().question();
    questions.header_mut().set_id(7);
    questions.push((name(text), kind)).unwrap();
    questions.finish()
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u16).to_be_bytes(), message].concat()
}

/// Returns the reply to a query. Each record is an owner, and an address or an alias.
fn reply(query: &Sent, code: Rcode, records: &[(&str, &str)]) -> Vec<u8> {
    let mut answers = MessageBuilder::new_vec().start_answer(Message::from_slice(&query.bytes).unwrap(), code).unwrap();
    for (owner, data) in records {
        match data.parse() {
            Ok(address) => answers.push((name(owner), 60, A::new(address))).unwrap(),
            Err(_) => answers.push((name(owner), 3, Cname::new(name(data)))).unwrap(),
        }
    }
    answers.finish()
}

/// Returns the code and the answers of a response.
fn shown(response: &Message<Vec<u8>>) -> String {
    let records = response.answer().unwrap().into_records::<AllRecordData<_, ParsedName<_>>>().map(Result::unwrap);
    let records = records.map(|it| format!(", {} {} {}", it.owner(), it.ttl().as_secs(), it.data()));
    format!("{}{}", response.header().rcode(), records.collect::<String>())
}

impl Port {
    fn new(recursors: &[&str]) -> Port {
        let mut settings = Settings::for_tests();
        settings.recursion.recursors = recursors.iter().map(|address| address.parse().unwrap()).collect();
        settings.dns_ttl = Duration::from_secs(5);
        let server = Server::new(settings, Arc::default(), Instant::ZERO, WallTime::from_unix_nanos(0));
        Port { server, now: Instant::ZERO, open: Vec::new(), queries: 0, responses: Vec::new(), lines: Vec::new() }
    }

    fn feed(&mut self, input: Input<'_>) {
        self.server.handle_input(self.now, WallTime::from_unix_nanos(0), input);
        while let Some(output) = self.server.poll_output() {
            match output {
                Output::AskRecursor { ticket, to, is_tcp, mut bytes } => {
                    if is_tcp {
                        let message = bytes.split_off(2);
                        assert_eq!(bytes, framed(&message)[..2]);
                        bytes = message;
                    }
                    self.open.retain(|sent| sent.ticket != ticket);
                    self.open.push(Sent { ticket, to: to.to_string(), is_tcp, bytes });
                    self.queries += 1;
                }
                Output::CloseRecursor { ticket } => self.open.retain(|sent| sent.ticket != ticket),
                Output::Datagram { bytes, .. } => self.responses.push(Message::from_octets(bytes).unwrap()),
                Output::Log { text, .. } => self.lines.push(text),
                _ => {}
            }
        }
    }

    fn wait(&mut self, time: Duration) {
        for _ in 0..time.as_millis() / 100 {
            self.now += Duration::from_millis(100);
            if self.server.poll_timeout().is_some_and(|at| at <= self.now) {
                self.feed(Input::Timeout);
            }
        }
    }

    fn receive(&mut self, peer: &str, bytes: &[u8]) {
        self.feed(Input::Datagram { socket: 0, peer: peer.parse().unwrap(), asked: None, bytes });
    }

    fn ask(&mut self, text: &str) {
        self.receive(LOCAL, &question(text, Rtype::A));
    }

    /// Answers a question from a public address for a service whose instance has this host name.
    fn ask_for_service_at(&mut self, host: &str, kind: Rtype) {
        let cx = context!(self.server, self.now);
        let plan = zone(cx.settings)
            .plan(&question("db.service.consul", kind), Transport::Udp { peer: [198, 51, 100, 1].into() });
        let Plan::Lookup(_, question) = plan else { panic!("the name is of no service") };
        let instances = vec![Endpoint { target: Target::Host(host), port: 1, weight: 1 }];
        let answer = question.answer(zone(cx.settings), instances, &[], cx.rng);
        let client = Client::Udp { socket: 0, peer: "198.51.100.1:4000".parse().unwrap(), asked: None };
        self.server.dns.complete(cx, client, &question, answer, "current");
        self.feed(Input::Timeout);
    }

    fn only_query(&self) -> Sent {
        assert_eq!(self.open.len(), 1);
        self.open[0].clone()
    }

    fn fail(&mut self, fault: RecursorFault) {
        self.feed(Input::FromRecursor { ticket: self.only_query().ticket, result: Err(fault) });
    }

    fn deliver(&mut self, query: &Sent, bytes: &[u8]) {
        self.feed(Input::FromRecursor { ticket: query.ticket, result: Ok(bytes) });
    }

    /// Replies to the last query, and returns its recursor.
    fn reply(&mut self, code: Rcode, records: &[(&str, &str)]) -> String {
        let query = self.open.last().unwrap().clone();
        let bytes = reply(&query, code, records);
        self.deliver(&query, &if query.is_tcp { framed(&bytes) } else { bytes });
        query.to
    }

    fn take(&mut self) -> Vec<String> {
        self.responses.drain(..).map(|response| shown(&response)).collect()
    }

    fn severity(&self) -> Option<Severity> {
        let mut conditions = self.server.dns.conditions(self.now, &self.server.settings);
        conditions.find(|it| it.name == "dns_recursors_failing").map(|it| it.severity)
    }

    fn logged(&self, part: &str) -> usize {
        self.lines.iter().filter(|line| line.contains(part)).count()
    }
}

#[test]
fn equal_questions_share_a_query_and_only_its_own_reply_answers_them() {
    let mut port = Port::new(&[FIRST]);
    port.ask("WWW.example.org");
    port.ask("www.Example.org");
    let query = port.only_query();
    let right = reply(&query, Rcode::NOERROR, &[("www.example.org", "192.0.2.80")]);
    let end = query.bytes.len();
    // The ID, the flag of a response, the opcode, the number of questions, the name, the type and the class.
    for (at, bits) in [(0, 1), (1, 1), (2, 0x80), (2, 8), (5, 3), (13, 1), (end - 3, 0x20), (end - 1, 2)] {
        let mut wrong = right.clone();
        wrong[at] ^= bits;
        port.deliver(&query, &wrong);
    }
    (0..end).for_each(|length| port.deliver(&query, &right[..length]));
    port.deliver(&Sent { ticket: query.ticket + 1, ..query.clone() }, &right);
    assert!(port.responses.is_empty());
    port.deliver(&query, &right);
    port.deliver(&query, &right);
    for (response, asked) in port.responses.iter().zip(["WWW.example.org", "www.Example.org"]) {
        assert!(response.as_slice()[12..].starts_with(&question(asked, Rtype::A)[12..]));
        assert!(response.header().id() == 7 && response.header().ra() && !response.header().rd());
    }
    assert_eq!(port.take(), ["NOERROR, www.example.org 60 192.0.2.80"; 2]);
    assert!(port.open.is_empty() && port.server.dns.is_idle());
}

#[test]
fn ids_differ_between_queries_and_follow_from_the_secret_entropy() {
    let ids = |entropy: u8| {
        let mut port = Port::new(&[FIRST]);
        port.server.settings.entropy.0 = [entropy; 32];
        (0..20).for_each(|nth| port.ask(&format!("n{nth}.example.org")));
        port.open.iter().map(|sent| [sent.bytes[0], sent.bytes[1]]).collect::<std::collections::BTreeSet<_>>()
    };
    assert!(ids(1).len() == 20 && ids(1).is_disjoint(&ids(2)));
}

#[test]
fn outsiders_gateways_and_transfers_are_refused_and_the_zone_is_never_forwarded() {
    let mut port = Port::new(&[FIRST]);
    let gateways = Some(vec![[172, 17, 0, 1].into()]);
    port.feed(Input::Process(ProcessStats { gateways, ..ProcessStats::default() }));
    for peer in ["172.17.0.1:4000", "198.51.100.1:4000"] {
        port.receive(peer, &question("example.org", Rtype::A));
    }
    assert!(port.responses.iter().all(|response| !response.header().ra()));
    port.receive(LOCAL, &question("example.org", Rtype::AXFR));
    port.ask("no.such.consul");
    assert_eq!((port.take().join(" "), port.queries), ("REFUSED REFUSED REFUSED NXDOMAIN".to_owned(), 0));
    assert_eq!([port.logged("dns.forward_for"), port.logged("remote_addr=172.17.0.1")], [1, 1]);
    port.receive("172.17.0.2:4000", &question("example.org", Rtype::A));
    assert_eq!(port.queries, 1);
}

#[test]
fn a_reply_that_is_too_large_for_udp_is_fetched_over_tcp() {
    let (mut port, records) = (Port::new(&[FIRST]), [("example.org", "192.0.2.80"); 30]);
    port.ask("example.org");
    port.reply(Rcode::NOERROR, &records);
    assert!(port.responses[0].header().tc() && port.take() == ["NOERROR"]);

    let conn = ConnId(1);
    port.feed(Input::Accepted { conn, listener: Listener::Dns, peer: LOCAL.parse().unwrap() });
    port.feed(Input::Received { conn, bytes: &framed(&question("example.org", Rtype::A)) });
    let query = port.only_query();
    framed(&reply(&query, Rcode::NOERROR, &records)).chunks(1).for_each(|byte| port.deliver(&query, byte));
    let response = Message::from_slice(&port.server.to_send(conn)[2..]).unwrap();
    assert!(query.is_tcp && !response.header().tc() && response.header_counts().ancount() == 30);

    port.feed(Input::Received { conn, bytes: &framed(&question("example.com", Rtype::A)) });
    port.deliver(&port.only_query(), &framed(&reply(&query, Rcode::NOERROR, &[])));
    assert!(port.open.is_empty() && port.server.dns.is_idle());
}

#[test]
fn a_failing_recursor_is_reported_and_asked_last_for_a_while() {
    let mut port = Port::new(&[FIRST, SECOND_RECURSOR]);
    port.ask("a.example.org");
    assert_eq!(port.reply(Rcode::SERVFAIL, &[]), FIRST);
    assert_eq!(port.reply(Rcode::SERVFAIL, &[]), SECOND_RECURSOR);
    assert_eq!((port.take(), port.severity()), (vec!["SERVFAIL".to_owned()], None));

    port.ask("a.example.org");
    port.wait(2 * SECOND);
    assert_eq!(port.reply(Rcode::NXDOMAIN, &[]), SECOND_RECURSOR);
    assert_eq!((port.take(), port.severity()), (vec!["NXDOMAIN".to_owned()], None));

    for (name, severity) in [("b.example.org", Severity::Notice), ("c.example.org", Severity::Degraded)] {
        port.ask(name);
        for _ in 0..2 {
            match port.only_query().to.as_str() {
                FIRST => port.fail(RecursorFault::Unreachable("refused".to_owned())),
                _ => drop(port.reply(Rcode::REFUSED, &[])),
            }
        }
        assert_eq!((port.take(), port.severity()), (vec!["SERVFAIL".to_owned()], Some(severity)));
    }
    assert_eq!([FIRST, SECOND_RECURSOR].map(|address| port.logged(&format!("recursor={address}"))), [1, 1]);

    port.wait(REPORT_FOR);
    port.ask("b.example.org");
    assert_eq!((port.reply(Rcode::NOERROR, &[]), port.severity()), (FIRST.to_owned(), None));
}

#[test]
fn a_slow_name_does_not_count_against_a_recursor_that_answers_others() {
    let mut port = Port::new(&[FIRST]);
    port.ask("slow.example.org");
    port.wait(SECOND);
    port.ask("example.org");
    let quick = port.open[1].clone();
    port.deliver(&quick, &reply(&quick, Rcode::NOERROR, &[]));
    port.wait(SECOND);
    assert_eq!((port.queries, port.severity()), (3, None));
}

#[test]
fn neither_one_bad_name_nor_a_lack_of_sockets_counts_against_a_recursor() {
    let mut port = Port::new(&[FIRST]);
    for kind in [Rtype::A, Rtype::AAAA] {
        port.receive(LOCAL, &question("slow.example.org", kind));
    }
    port.wait(5 * SECOND);
    port.ask("example.org");
    port.fail(RecursorFault::NoSocket);
    assert_eq!((port.take().len(), port.severity(), port.logged("does not answer")), (3, None, 0));
    assert_eq!(port.logged("fails repeatedly for one name"), 1);
    port.ask("other.example.org");
    port.wait(5 * SECOND);
    assert_eq!(port.severity(), Some(Severity::Degraded));
}

#[test]
fn a_late_reply_counts_for_as_long_as_the_timeout_says() {
    for (recursors, timeout, delay) in
        [(&[FIRST][..], 2000, 1700), (&[FIRST, SECOND_RECURSOR], 2000, 1700), (&[FIRST], 9000, 8900)]
    {
        let mut port = Port::new(recursors);
        port.server.settings.recursion.timeout = Duration::from_millis(timeout);
        port.ask("example.org");
        let first = port.only_query();
        port.wait(Duration::from_millis(delay));
        port.deliver(&first, &reply(&first, Rcode::NOERROR, &[]));
        assert_eq!((port.take(), port.open.len(), port.severity()), (vec!["NOERROR".to_owned()], 0, None), "{delay}");
    }
    let mut port = Port::new(&[FIRST, SECOND_RECURSOR]);
    port.server.settings.recursion.timeout = Duration::from_millis(200);
    port.ask("example.org");
    port.wait(Duration::from_millis(200));
    assert_eq!(port.open[1].to, SECOND_RECURSOR);
    port.wait(Duration::from_millis(400));
    assert_eq!((port.queries, port.take()), (3, vec!["SERVFAIL".to_owned()]));
}

#[test]
fn an_error_leads_to_the_next_recursor_at_once_and_formerr_to_a_query_without_edns() {
    for code in [Rcode::NOTIMP, Rcode::FORMERR, Rcode::REFUSED, Rcode::SERVFAIL] {
        for has_question in [true, false] {
            let mut port = Port::new(&[FIRST, SECOND_RECURSOR]);
            port.ask("example.org");
            let query = port.only_query();
            let mut error = reply(&query, code, &[]);
            if !has_question {
                error.splice(4.., [0; 8]);
            }
            port.deliver(&query, &error);
            assert_eq!((&*port.reply(Rcode::NXDOMAIN, &[]), port.take()), (SECOND_RECURSOR, vec!["NXDOMAIN".into()]));
        }
    }
    let mut port = Port::new(&[FIRST]);
    port.ask_for_service_at("db.example.org", Rtype::A);
    let has_edns = |port: &Port| Message::from_octets(port.only_query().bytes).unwrap().opt().is_some();
    assert!(has_edns(&port));
    port.reply(Rcode::FORMERR, &[]);
    assert!(!has_edns(&port));
    port.reply(Rcode::NOERROR, &[("db.example.org", "192.0.2.9")]);
    assert!(port.take()[0].ends_with("192.0.2.9"));
}

#[test]
fn a_kind_of_query_that_a_recursor_does_not_take_is_no_fault() {
    let mut port = Port::new(&[FIRST]);
    for name in ["a.example.org", "b.example.org"] {
        port.ask(name);
        port.reply(Rcode::NOTIMP, &[]);
    }
    assert_eq!(port.severity(), None);
}

#[test]
fn a_long_timeout_holds_up_neither_a_retry_nor_an_alias() {
    let mut port = Port::new(&[FIRST]);
    port.server.settings.recursion.timeout = Duration::from_secs(10);
    port.ask("example.org");
    port.wait(Duration::from_secs(5));
    (0..3).for_each(|_| port.ask("example.org"));
    assert_eq!(port.queries, 4);
    port.wait(Duration::from_secs(5));
    assert_eq!(port.take(), ["SERVFAIL"; 4]);

    port.ask_for_service_at("db.example.org", Rtype::A);
    port.wait(Duration::from_secs(4));
    assert_eq!(port.take().len(), 1);
}

#[test]
fn the_log_names_the_machines_own_address_as_such() {
    let mut port = Port::new(&[FIRST]);
    let own_addresses = vec![[127, 0, 0, 1].into(), [10, 0, 0, 5].into()];
    port.feed(Input::Process(ProcessStats { gateways: Some(Vec::new()), own_addresses, ..ProcessStats::default() }));
    port.receive("10.0.0.5:4000", &question("example.org", Rtype::A));
    port.ask("example.org");
    assert_eq!((port.take(), port.queries), (vec!["REFUSED".to_owned()], 1));
    assert_eq!([port.logged("own address only if dns.forward_for"), port.logged("gateway")], [1, 0]);
}

#[test]
fn a_loop_ends_however_late_the_question_returns() {
    for delay in [0, 1, 2, 4] {
        let (mut port, mut returning) = (Port::new(&[FIRST]), Vec::new());
        port.ask("example.org");
        for second in 0..20 {
            let new = port.open.last().filter(|_| port.queries > returning.len());
            returning.extend(new.map(|sent| (second + delay, sent.bytes.clone())));
            returning.iter().filter(|(at, _)| *at == second).for_each(|(_, bytes)| port.receive(LOCAL, bytes));
            port.wait(SECOND);
            assert!(second < 4 || !port.responses.is_empty(), "{delay}");
        }
        assert_eq!((port.queries, port.take()), (3, vec!["SERVFAIL".to_owned(); 4]), "{delay}");
        port.ask("example.org");
        assert_eq!(port.queries, 4);
    }
}

#[test]
fn forwarding_has_caps_that_spare_the_targets_of_aliases() {
    let mut port = Port::new(&[FIRST]);
    (0..300).for_each(|nth| port.ask(&format!("n{nth}.example.org")));
    assert_eq!((port.open.len(), port.take().len()), (256, 44));
    (0..1000).for_each(|_| port.ask("n0.example.org"));
    assert_eq!((port.open.len(), port.take().len()), (256, 1000 + 256 - WAITING_MAX));
    (0..70).for_each(|nth| port.ask_for_service_at(&format!("n{nth}.example.org"), Rtype::A));
    assert_eq!((port.open.len(), port.take().len()), (256 + 64, 6));
    port.wait(5 * SECOND);
    assert_eq!((port.open.len(), port.take().len()), (0, WAITING_MAX + 64));
}

#[test]
fn a_shutdown_waits_only_for_the_present_attempt() {
    let mut port = Port::new(&[FIRST]);
    port.ask("example.org");
    port.feed(Input::Stop);
    assert!(!port.server.dns.is_idle());
    port.wait(2 * SECOND);
    assert_eq!((port.queries, port.take()), (1, vec!["SERVFAIL".to_owned()]));
}

#[test]
fn an_alias_gets_the_addresses_of_its_target_or_stays_bare() {
    const BARE: &str = "NOERROR, db.service.consul 5 db.example.org.";
    let mut port = Port::new(&[FIRST]);
    port.server.settings.recursion.forward_for = Some(Vec::new());
    port.ask_for_service_at("db.example.org", Rtype::A);
    let query = port.only_query();
    let mut truncated = reply(&query, Rcode::NOERROR, &[]);
    truncated[2] |= 2;
    port.deliver(&query, &truncated);
    assert!(!query.is_tcp && port.only_query().is_tcp);
    let records = [("DB.example.org", "lb.example.net"), ("other.net", "192.0.2.6"), ("lb.example.net", "192.0.2.9")];
    port.reply(Rcode::NOERROR, &records);
    assert_eq!(port.take(), [format!("{BARE}, db.example.org 3 192.0.2.9")]);

    port.ask_for_service_at("db.example.org", Rtype::AAAA);
    let asked = Message::from_octets(port.only_query().bytes).unwrap();
    assert_eq!(asked.sole_question().unwrap().qtype(), Rtype::AAAA);
    port.reply(Rcode::NOERROR, &[("db.example.org", "192.0.2.9")]);
    port.ask_for_service_at("db.example.org", Rtype::A);
    port.reply(Rcode::NXDOMAIN, &[]);
    port.ask_for_service_at("db.example.org", Rtype::A);
    port.wait(3 * SECOND);
    assert_eq!(port.take(), [BARE; 3]);

    let before = port.queries;
    port.ask_for_service_at("db.example.org", Rtype::CNAME);
    port.ask_for_service_at("no.such.consul", Rtype::A);
    port.ask("db.example.org");
    assert_eq!(port.take(), [BARE, "NOERROR, db.service.consul 5 no.such.consul.", "REFUSED"]);
    assert_eq!(port.queries, before);
}

#[test]
fn a_burst_for_a_large_service_is_cut_and_spares_small_ones() {
    let (mut dns, now) = (Dns::default(), Instant::ZERO);
    assert_eq!((0..WAITING_MAX).filter(|_| dns.has_time_for(now, 1 << 20)).count(), 8);
    assert!(dns.has_time_for(now, SMALL_RESULT_BYTES));
    assert!(dns.has_time_for(now + PERIOD, 2 * PERIOD_BYTES_MAX));
}

#[test]
fn a_leader_answers_more_pipelined_questions_than_may_wait() {
    const NAME_ERROR: u8 = 3;
    let question = b"\0\x24\0\0\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
    let mut rig = Rig::new();
    let conn = rig.accept(Listener::Dns, "127.0.0.1:1");
    rig.say(conn, &question.repeat(1100));
    let responses = rig.received(conn);
    let length = 2 + usize::from(responses[1]);
    assert_eq!(responses.chunks(length).filter(|response| response[5] & 15 == NAME_ERROR).count(), 1100);
}

#[test]
fn a_reverse_question_goes_to_the_recursors_soon_if_no_server_answers() {
    let mut port = Port::new(&[FIRST]);
    port.receive(LOCAL, &question("9.2.0.192.in-addr.arpa", Rtype::PTR));
    port.wait(SECOND / 2);
    assert_eq!(port.only_query().to, FIRST);
    assert!(port.server.dns.unconfirmed_at.is_none() && port.server.dns.waiting == 0);
}
