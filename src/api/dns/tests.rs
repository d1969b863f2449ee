//! Tests of the zone, whose responses are read back with the crate's own parser.

use std::collections::BTreeSet;

use domain::base::{MessageBuilder, ParsedName};
use domain::rdata::{AllRecordData, Soa, Srv};

use super::*;
use crate::base::service::zone::SOA_SECONDS;
use crate::wire::body::catalog::{Endpoint, FollowedHost, Target};

const ZONE: Zone<'_> = Zone {
    domain: "consul",
    datacenter: "dc1",
    sites: None,
    region: "global",
    address: Some(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST)),
    ttl_seconds: 0,
    a_record_limit: 0,
    udp_answer_limit: 0,
    soa_seconds: SOA_SECONDS,
    truncates: false,
};
const LOCAL: Transport = Transport::Udp { peer: IpAddr::V4(std::net::Ipv4Addr::LOCALHOST) };

fn question(name: &str, kind: Rtype, size: Option<u16>) -> Vec<u8> {
    let mut questions = MessageBuilder::new_vec().question();
    questions.push((Name::vec_from_str(name).unwrap(), kind)).unwrap();
    let mut additional = questions.additional();
    if let Some(size) = size {
        let added = additional.opt(|options| {
            options.set_udp_payload_size(size);
            Ok(())
        });
        added.unwrap();
    }
    additional.finish()
}

/// Returns the response of a process without recursors.
fn bare_answer(
    zone: Zone<'_>,
    asked: &Question,
    all: Vec<Endpoint<'_>>,
    followed: &[FollowedHost],
    seed: u64,
) -> Vec<u8> {
    match asked.answer(zone, all, followed, &mut Rng::from_seed(seed)) {
        Answer::Response(response) => response,
        Answer::Outside(aliases) => asked.with_target(zone, &aliases, &Addresses::default()),
    }
}

/// Returns the response if every service has `count` instances, two on each address.
fn respond(bytes: &[u8], transport: Transport, count: u16, seed: u64) -> Option<Message<Vec<u8>>> {
    respond_in(ZONE, bytes, transport, count, seed)
}

fn respond_in(zone: Zone<'_>, bytes: &[u8], transport: Transport, count: u16, seed: u64) -> Option<Message<Vec<u8>>> {
    let target = |nth: u16| Target::Address([10, 0, (nth >> 9) as u8, (nth >> 1) as u8].into());
    let instances = (0..count).map(|nth| Endpoint { target: target(nth), port: 1 + nth, weight: 1 });
    let response = match zone.plan(bytes, transport) {
        Plan::Ignore => return None,
        Plan::Reply(response) => response,
        Plan::Lookup(_, question) => bare_answer(zone, &question, instances.collect(), &[], seed),
        Plan::Outside(question) => question.refusal(),
    };
    let message = Message::from_octets(response).unwrap();
    assert!(message.iter().all(|record| record.is_ok()) && message.header().qr() && !message.header().ra());
    Some(message)
}

#[test]
fn names_select_a_service_and_a_tag() {
    for (name, tag) in [
        ("Main_DB.Service.Consul", None),
        ("v1.2.main_db.service.DC1.consul", Some("v1.2")),
        ("_main_db._tcp.service.global.consul", None),
        ("_main_db._tcp.consul", None),
        ("_main_db._v1.dc1.consul", Some("v1")),
        ("main_db.service.dc1.dc.consul", None),
        ("v1.main_db.service.default.ns.default.ap.dc1.dc.consul", Some("v1")),
        ("main_db.service.default.ns.dc1.consul", None),
        ("_main_db._Primary.service.consul", Some("primary")),
    ] {
        let Plan::Lookup(service, found) = ZONE.plan(&question(name, Rtype::A, None), LOCAL) else { panic!("{name}") };
        assert_eq!((service, found.tag.as_deref()), (Lookup::Service("main_db".to_owned()), tag.map(str::as_bytes)));
    }
}

#[test]
fn each_question_gets_its_code_and_records() {
    let (nodata, missing) = ((OptRcode::NOERROR, 0, 1), (OptRcode::NXDOMAIN, 0, 1));
    let (found, refused) = (|count| (OptRcode::NOERROR, count, 0), (OptRcode::REFUSED, 0, 0));
    for (name, kind, expected) in [
        ("wEb.service.consul", Rtype::A, found(2)),
        ("web.service.consul", Rtype::ANY, found(2)),
        ("web.service.consul", Rtype::SRV, found(4)),
        ("web.service.consul", Rtype::AAAA, nodata),
        ("web.service.consul", Rtype::TXT, nodata),
        ("0a000001.addr.dc1.consul", Rtype::A, found(1)),
        ("0a000001.addr.dc1.consul", Rtype::AAAA, nodata),
        ("fd000000000000000000000000000001.addr.consul", Rtype::AAAA, found(1)),
        ("0a00.addr.consul", Rtype::A, missing),
        ("consul", Rtype::SOA, found(1)),
        ("web.service.consul", Rtype::SOA, found(1)),
        ("consul", Rtype::A, nodata),
        ("consul", Rtype::NS, found(1)),
        ("ns.consul", Rtype::A, found(1)),
        ("dc1.consul", Rtype::A, nodata),
        ("dc.consul", Rtype::A, nodata),
        ("dc1.dc.consul", Rtype::A, nodata),
        ("ns.dc1.dc.consul", Rtype::A, nodata),
        ("default.ap.consul", Rtype::A, nodata),
        ("_tcp.dc1.consul", Rtype::A, nodata),
        ("n1.node.dc1.dc.consul", Rtype::A, found(2)),
        ("web.service.dc2.dc.consul", Rtype::A, missing),
        ("web.service.shop.ns.consul", Rtype::A, missing),
        ("service.dc1.consul", Rtype::A, nodata),
        ("_tcp.service.consul", Rtype::A, nodata),
        ("web.service.dc2.consul", Rtype::A, missing),
        ("n1.node.consul", Rtype::A, found(2)),
        ("n1.example.org.node.dc1.consul", Rtype::SRV, nodata),
        ("node.consul", Rtype::A, nodata),
        ("web_.service.consul", Rtype::A, found(2)),
        ("go\\.micro.service.consul", Rtype::A, missing),
        ("consul", Rtype::AXFR, refused),
        ("example.org", Rtype::A, refused),
    ] {
        let asked = question(name, kind, None);
        let got = respond(&asked, LOCAL, 4, 1).unwrap();
        assert_eq!((got.opt_rcode(), got.header_counts().ancount(), got.header_counts().nscount()), expected, "{name}");
        assert!(got.as_slice()[12..].starts_with(&asked[12..]) && got.header().aa() == (expected != refused));
    }
    let asked = question("web.service.consul", Rtype::A, Some(1232));
    for (at, byte, code) in [
        (0, 0, Some(OptRcode::NXDOMAIN)),
        (2, 0x80, None),
        (2, 0x28, Some(OptRcode::NOTIMP)),
        (5, 2, Some(OptRcode::FORMERR)),
        (asked.len() - 12, 3, Some(OptRcode::REFUSED)),
        (asked.len() - 5, 1, Some(OptRcode::BADVERS)),
    ] {
        let mut changed = asked.clone();
        changed[at] = byte;
        assert_eq!(respond(&changed, LOCAL, 0, 1).map(|got| got.opt_rcode()), code, "{at}");
    }
}

/// Returns the records of the answer and of the additional section, sorted, if `db` has instances at these targets.
fn records(kind: Rtype, targets: &[Target<'_>]) -> Vec<String> {
    let followed = |host: &str, addresses: &[&str], alias: &str| FollowedHost {
        host: host.to_owned(),
        addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
        alias: alias.to_owned(),
    };
    let followed = [
        followed("a.service.consul", &[], "n.node.consul"),
        followed("db.service.consul", &[], "db.service.consul"),
        followed("n.node.consul", &["10.0.0.1", "fd00::1"], ""),
    ];
    let Plan::Lookup(_, asked) = ZONE.plan(&question("db.service.consul", kind, None), LOCAL) else { panic!() };
    let instances = targets.iter().map(|&target| Endpoint { target, port: 0, weight: 7 }).collect();
    let got = Message::from_octets(bare_answer(ZONE, &asked, instances, &followed, 1)).unwrap();
    let all = got.answer().unwrap().chain(got.additional().unwrap());
    let parsed = all.map(|it| it.unwrap().into_any_record::<AllRecordData<_, ParsedName<_>>>().unwrap());
    let shown = parsed.map(|it| format!("{} {}", it.owner(), it.data().to_string().trim_end_matches('.')));
    BTreeSet::from_iter(shown).into_iter().collect()
}

#[test]
fn a_host_name_is_an_alias_only_without_an_address_and_is_followed_in_the_zone() {
    let (far, address) = (Target::Host("db.example.org"), Target::Address([10, 0, 0, 9].into()));
    assert_eq!(records(Rtype::A, &[far]), ["db.service.consul db.example.org"]);
    assert_eq!(records(Rtype::A, &[address, far]), ["db.service.consul 10.0.0.9"]);
    assert_eq!(
        records(Rtype::A, &[Target::Host("a.service.consul")]),
        ["a.service.consul n.node.consul", "db.service.consul a.service.consul", "n.node.consul 10.0.0.1"]
    );
    assert_eq!(records(Rtype::A, &[Target::Host("db.service.consul")]), ["db.service.consul db.service.consul"]);
    assert_eq!(
        records(Rtype::SRV, &[far, Target::Host("n.node.consul")]),
        [
            "db.service.consul 1 7 0 db.example.org",
            "db.service.consul 1 7 0 n.node.consul",
            "n.node.consul 10.0.0.1",
            "n.node.consul fd00::1"
        ]
    );
    let unfollowed: Vec<String> = (0..40).map(|nth| format!("m{nth}.node.consul")).collect();
    let many: Vec<_> = unfollowed.iter().map(String::as_str).chain(["n.node.consul"]).map(Target::Host).collect();
    assert_eq!(records(Rtype::A, &many), ["db.service.consul n.node.consul", "n.node.consul 10.0.0.1"]);
    for malformed in ["", "a..b", &"a".repeat(64), &["a"; 128].join(".")] {
        assert_eq!([Rtype::A, Rtype::SRV].map(|kind| records(kind, &[Target::Host(malformed)]).len()), [0; 2]);
    }
}

#[test]
fn a_partial_answer_is_full_and_flagged_only_on_request_over_udp() {
    let [private, public] = [[10, 0, 0, 1], [192, 0, 2, 1]].map(|peer| Transport::Udp { peer: peer.into() });
    for (size, transport, limit) in [
        (None, LOCAL, 512),
        (Some(9000), LOCAL, 9000),
        (Some(9000), private, 8192),
        (Some(9000), public, 1232),
        (None, Transport::Tcp, 65_535),
    ] {
        for kind in [Rtype::A, Rtype::SRV] {
            let answers = |zone: Zone<'_>, seed| {
                let got = respond_in(zone, &question("web.service.consul", kind, size), transport, 9000, seed).unwrap();
                assert!((limit - 84..=limit).contains(&got.as_slice().len()), "{limit}");
                assert_eq!(got.header().tc(), zone.truncates && transport != Transport::Tcp);
                let owners: BTreeSet<_> = got.additional().unwrap().map(|it| it.unwrap().owner().to_string()).collect();
                let mut targets = got.answer().unwrap().limit_to::<Srv<ParsedName<_>>>().map(Result::unwrap);
                assert!(
                    transport == Transport::Tcp || targets.all(|it| owners.contains(&it.data().target().to_string()))
                );
                let all = got.answer().unwrap().into_records::<AllRecordData<_, ParsedName<_>>>();
                all.map(|it| it.unwrap().data().to_string()).collect::<Vec<_>>()
            };
            assert_ne!(answers(ZONE, 1), answers(Zone { truncates: true, ..ZONE }, 2));
        }
    }
}

/// Returns the data of the answers, in their order.
fn answers_of(response: &Message<Vec<u8>>) -> Vec<String> {
    let all = response.answer().unwrap().into_records::<AllRecordData<_, ParsedName<_>>>();
    all.map(|it| it.unwrap().data().to_string()).collect()
}

#[test]
fn repeated_questions_reach_every_instance_about_equally() {
    for (kind, count) in [(Rtype::A, 120), (Rtype::SRV, 60)] {
        let mut seen = std::collections::BTreeMap::<String, usize>::new();
        for seed in 0..600 {
            let got = respond(&question("web.service.consul", kind, None), LOCAL, count, seed).unwrap();
            answers_of(&got).into_iter().for_each(|data| *seen.entry(data).or_default() += 1);
        }
        let mean = seen.values().sum::<usize>() / 60;
        assert!(seen.len() == 60 && seen.values().all(|times| (mean / 2..2 * mean).contains(times)), "{seen:?}");
    }
}

#[test]
fn the_limits_apply_to_addresses_and_to_plain_udp_and_only_the_latter_truncates() {
    let zone = Zone { truncates: true, ..ZONE };
    let (few, plain) = (Zone { a_record_limit: 2, ..zone }, Zone { udp_answer_limit: 3, ..zone });
    for (zone, kind, size, transport, expected) in [
        (few, Rtype::A, None, LOCAL, (2, false)),
        (few, Rtype::ANY, None, Transport::Tcp, (2, false)),
        (few, Rtype::SRV, None, Transport::Tcp, (10, false)),
        (plain, Rtype::A, None, LOCAL, (3, true)),
        (plain, Rtype::SRV, None, LOCAL, (3, true)),
        (plain, Rtype::A, Some(512), LOCAL, (5, false)),
        (plain, Rtype::A, None, Transport::Tcp, (5, false)),
    ] {
        let got = respond_in(zone, &question("web.service.consul", kind, size), transport, 10, 1).unwrap();
        assert_eq!((got.header_counts().ancount(), got.header().tc()), expected, "{kind} {size:?} {transport:?}");
    }
}

#[test]
fn a_negative_answer_has_the_times_of_the_soa_record() {
    let zone = Zone { soa_seconds: [1, 2, 3, 4], ..ZONE };
    let got = respond_in(zone, &question("web.service.consul", Rtype::A, None), LOCAL, 0, 1).unwrap();
    let record = got.authority().unwrap().limit_to::<Soa<ParsedName<_>>>().next().unwrap().unwrap();
    let soa = record.data();
    let times = [soa.refresh(), soa.retry(), soa.expire(), soa.minimum(), record.ttl()];
    assert_eq!(times.map(|time| time.as_secs()), [1, 2, 3, 4, 4]);
}

#[test]
fn a_machine_has_its_metadata_as_text_and_a_name_for_its_address() {
    let planned = |name: &str, kind| match ZONE.plan(&question(name, kind, None), LOCAL) {
        Plan::Lookup(lookup, asked) => Some((lookup, asked)),
        _ => None,
    };
    let (node, long) = (Target::Address([10, 0, 0, 1].into()), "v".repeat(512));
    let (lookup, asked) = planned("n1.node.consul", Rtype::ANY).unwrap();
    let response = asked.metadata(ZONE, node, &[(" a=", "`"), ("RFC1035-x", "bare"), ("long", &long)]).unwrap();
    let got = Message::from_octets(response).unwrap();
    assert_eq!((lookup, got.header().tc()), (Lookup::Node("n1".to_owned(), true), true));
    assert_eq!(answers_of(&got), ["10.0.0.1", "\"` a`==``\"", "\"bare\""]);

    let nibbles = format!("1.{}D.f.ip6.arpa", "0.".repeat(29));
    for (name, address) in [("1.0.0.10.In-Addr.arpa", "10.0.0.1"), (&*nibbles, "fd00::1")] {
        let (lookup, asked) = planned(name, Rtype::PTR).unwrap();
        assert_eq!(lookup, Lookup::Owner(address.parse().unwrap()));
        let got = Message::from_octets(asked.pointer(ZONE, "n1.node").unwrap()).unwrap();
        assert_eq!(answers_of(&got), ["n1.node.dc1.consul."]);
        assert!(asked.pointer(ZONE, "").is_none() && planned(name, Rtype::A).is_none());
    }
    assert!(["0.0.10.in-addr.arpa", "256.0.0.10.in-addr.arpa"].iter().all(|name| planned(name, Rtype::PTR).is_none()));
}

#[test]
fn additional_records_are_dropped_before_answers() {
    for (transport, count) in [(Transport::Tcp, 1400), (LOCAL, 10)] {
        let asked = question("web.service.consul", Rtype::SRV, None);
        let got = respond_in(Zone { truncates: true, ..ZONE }, &asked, transport, count, 1).unwrap();
        assert_eq!((got.header_counts().ancount(), got.header().tc()), (count, false));
        assert!((1..count / 2).contains(&got.header_counts().arcount()));
    }
}

#[test]
fn another_domain_replaces_the_default_and_only_records_have_the_ttl() {
    let domain = format!("{0}.{0}", "a".repeat(63));
    let zone = Zone { domain: &domain, ttl_seconds: 5, ..ZONE };
    let ask = |name: &str, kind| respond_in(zone, &question(name, kind, None), LOCAL, 1, 1).unwrap();
    assert_eq!(ask("web.service.consul", Rtype::A).opt_rcode(), OptRcode::REFUSED);
    let ttls = |name: &str, kind| {
        let got = ask(&format!("{name}{domain}"), kind);
        assert!(got.as_slice().len() <= 512);
        got.iter().map(|it| it.unwrap().0.ttl().as_secs()).collect::<Vec<_>>()
    };
    assert_eq!([ttls("web.service.", Rtype::SRV), ttls("", Rtype::NS)], [[5, 5], [0, 0]]);
    assert!(ttls("web.service.", Rtype::TXT).iter().all(|ttl| *ttl == 0));
}

#[test]
fn a_damaged_message_gets_a_well_formed_response_or_none() {
    let (asked, mut rng) = (question("_web._tcp.service.dc1.consul", Rtype::SRV, Some(512)), Rng::from_seed(1));
    for seed in 0..50_000 {
        let mut bytes = asked.clone();
        for _ in 0..=rng.below(3) {
            let (at, any) = (rng.below(asked.len() as u64 - 1) as usize, rng.next_u64() as u8);
            // Half of the changes are pointers into the message, which may form loops.
            let pair = if rng.chance(1, 2) { [0xc0, any % 64] } else { [any, bytes[at + 1]] };
            bytes[at..at + 2].copy_from_slice(&pair);
        }
        bytes.truncate(rng.below(4 * asked.len() as u64) as usize);
        assert!(respond(&bytes, LOCAL, 2, seed).is_none_or(|got| got.as_slice().len() <= 512));
    }
}
