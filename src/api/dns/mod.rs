//! The zone of services and nodes: decides what a DNS message asks for. `answer` and `machines` build the responses,
//! and `recursion` the messages for names outside the zone.

mod answer;
mod machines;
mod recursion;

use std::net::IpAddr;

use domain::base::iana::{Class, Opcode, OptRcode, Rtype};
use domain::base::{Header, Message, Name, ToName};
use smallvec::SmallVec;

use crate::api::site::names::{Named, SiteNames};
use crate::base::rng::Rng;
use crate::base::service::zone::is_label;

pub(crate) use self::answer::{Aliases, Answer};
pub(crate) use self::recursion::{Addresses, Query, Reply, offer_recursion};

/// Bounds of the size of a response over UDP: for any caller, and for one at a public address, in a private network and
/// on loopback. HAProxy drops the servers that an answer lacks, so only the risk of a forged address justifies a low one.
const UDP_BYTES_MIN: u16 = 512;
const UDP_BYTES_MAX: u16 = 1232;
const PRIVATE_BYTES_MAX: u16 = 8192;
const LOOPBACK_BYTES_MAX: u16 = 65_467;

/// The way in which a question has arrived, which limits the size of its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp { peer: IpAddr },
    Tcp,
}

/// The settings of the zone in one process.
#[derive(Clone, Copy, Default)]
pub(crate) struct Zone<'a> {
    /// The zone's name, in lower case and without a final dot.
    pub(crate) domain: &'a str,
    pub(crate) datacenter: &'a str,
    pub(crate) region: &'a str,
    /// The names of the sites. Without them, `datacenter` is the only one.
    pub(crate) sites: Option<&'a SiteNames>,
    /// The address of the zone's name server, which is this process.
    pub(crate) address: Option<IpAddr>,
    pub(crate) ttl_seconds: u32,
    /// The most addresses in any answer, and the most records over UDP without EDNS; 0 for no limit.
    pub(crate) a_record_limit: usize,
    pub(crate) udp_answer_limit: usize,
    /// The times of the SOA record, in its order.
    pub(crate) soa_seconds: [u32; 4],
    /// Whether a response over UDP that lacks answers has the truncation flag.
    pub(crate) truncates: bool,
}

/// A well-formed question.
#[derive(Clone)]
pub(crate) struct Question {
    header: Header,
    name: Name<Vec<u8>>,
    kind: Rtype,
    class: Class,
    /// The DO bit, if the caller uses EDNS.
    edns: Option<bool>,
    response_bytes_max: usize,
    is_over_udp: bool,
    /// The tag that the instances must have.
    pub(crate) tag: Option<Vec<u8>>,
    /// The other site that the name is in, if any.
    pub(crate) site: Option<String>,
    /// Whether the name is that of a node, which has no SRV record.
    is_of_node: bool,
}

/// The action that serves a message.
pub(crate) enum Plan {
    Ignore,
    Reply(Vec<u8>),
    Lookup(Lookup, Question),
    /// The name is outside the zone, so the question is to be forwarded or refused.
    Outside(Question),
}

/// The data that a question needs, by its name in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lookup {
    Service(String),
    /// The address of a node, and with `true` its metadata.
    Node(String, bool),
    /// The node or service that has an address. Without one, the question is outside the zone.
    Owner(IpAddr),
    /// The results of a prepared query.
    Query(String),
    /// One of these at the site with this name.
    Abroad(String, Box<Lookup>),
}

impl Lookup {
    /// Whether the answer may have to come from another site.
    pub(crate) fn may_cross(&self) -> bool {
        matches!(self, Lookup::Query(_) | Lookup::Abroad(..))
    }
}

/// The meaning of a name in the zone.
pub(super) enum Subject {
    Apex,
    /// A name that has no records, but names below it.
    Branch,
    Address(IpAddr),
    Service(String, Option<Vec<u8>>),
    Node(String),
    Query(String),
}

/// Returns whether a name is `parent` after a dot, in any letter case.
pub(crate) fn is_below(name: &[u8], parent: &[u8]) -> bool {
    let parts = name.len().checked_sub(parent.len()).map(|at| name.split_at(at));
    parts.is_some_and(|(start, end)| start.ends_with(b".") && end.eq_ignore_ascii_case(parent))
}

fn udp_bytes_max(peer: IpAddr) -> u16 {
    match peer.to_canonical() {
        peer if peer.is_loopback() => LOOPBACK_BYTES_MAX,
        // Overlay networks use the shared addresses of RFC 6598.
        IpAddr::V4(peer) if peer.is_private() || matches!(peer.octets(), [100, 64..128, ..]) => PRIVATE_BYTES_MAX,
        IpAddr::V6(peer) if peer.is_unique_local() => PRIVATE_BYTES_MAX,
        _ => UDP_BYTES_MAX,
    }
}

impl<'a> Zone<'a> {
    /// Decides how to serve a message.
    pub(crate) fn plan(self, bytes: &[u8], transport: Transport) -> Plan {
        let Some(message) = Message::from_slice(bytes).ok().filter(|it| !it.header().qr()) else { return Plan::Ignore };
        let is_query = message.header().opcode() == Opcode::QUERY;
        let Some((question, version)) = Question::parse(message, transport) else {
            let code = if is_query { OptRcode::FORMERR } else { OptRcode::NOTIMP };
            return Plan::Reply(answer::header_only(message.header(), code));
        };
        let lower = question.name.to_canonical_name::<Vec<u8>>();
        let labels: SmallVec<&[u8], 8> = lower.iter().map(|label| label.as_slice()).collect();
        let is_served = question.class == Class::IN && ![Rtype::AXFR, Rtype::IXFR].contains(&question.kind);
        let labels = labels.split_last().map_or(&[][..], |(_root, labels)| labels);
        Plan::Reply(match self.inside(labels).filter(|_| is_served) {
            _ if !is_query => question.error(OptRcode::NOTIMP),
            _ if version > 0 => question.error(OptRcode::BADVERS),
            Some(_) if question.kind == Rtype::SOA => question.start_of_authority(self),
            Some(inner) => {
                let (site, subject) = self.subject(inner).map_or((None, None), |(site, it)| (site, Some(it)));
                let look_up = |lookup, question| {
                    let lookup = site.iter().fold(lookup, |it, site| Lookup::Abroad(site.clone(), Box::new(it)));
                    Plan::Lookup(lookup, Question { site: site.clone(), ..question })
                };
                match subject {
                    Some(Subject::Service(name, tag)) => {
                        return look_up(Lookup::Service(name), Question { tag, ..question });
                    }
                    Some(Subject::Query(name)) => return look_up(Lookup::Query(name), question),
                    Some(Subject::Node(name)) => {
                        let has_meta = [Rtype::TXT, Rtype::ANY].contains(&question.kind);
                        return look_up(Lookup::Node(name, has_meta), Question { is_of_node: true, ..question });
                    }
                    Some(Subject::Address(address)) => question.addresses(self, vec![address], &mut Rng::from_seed(0)),
                    Some(Subject::Apex) => question.apex(self),
                    Some(Subject::Branch) => question.no_data(self),
                    None => question.negative(self, OptRcode::NXDOMAIN),
                }
            }
            None if is_served => {
                return match machines::reversed_address(labels).filter(|_| question.kind == Rtype::PTR) {
                    Some(address) => Plan::Lookup(Lookup::Owner(address), question),
                    None => Plan::Outside(question),
                };
            }
            None => question.refusal(),
        })
    }

    /// Returns the labels before the zone's name, unless they end with another.
    fn inside<'l>(self, labels: &'l [&'l [u8]]) -> Option<&'l [&'l [u8]]> {
        self.domain.rsplit('.').try_fold(labels, |labels, own| match labels {
            [rest @ .., last] if *last == own.as_bytes() => Some(rest),
            _ => None,
        })
    }

    /// Returns whether a host name in lower case without a final dot is the zone's name or below it.
    fn contains(self, host: &str) -> bool {
        host == self.domain || is_below(host.as_bytes(), self.domain.as_bytes())
    }

    /// Interprets a host name in lower case without a final dot. Returns `None` unless it can exist at this site.
    pub(super) fn subject_of_host(self, host: &str) -> Option<Subject> {
        let labels: SmallVec<&[u8], 8> = host.split('.').map(str::as_bytes).collect();
        match self.subject(self.inside(&labels)?)? {
            (None, subject) if !matches!(subject, Subject::Query(_)) => Some(subject),
            _ => None,
        }
    }

    /// Interprets a label that stands where a site's name may.
    fn site(self, label: &[u8]) -> Named<'a> {
        let is = |name: &str| label.eq_ignore_ascii_case(name.as_bytes());
        match self.sites.zip(str::from_utf8(label).ok()) {
            _ if is(self.region) => Named::Own,
            Some((sites, name)) => sites.find(name),
            None if is(self.datacenter) => Named::Own,
            None => Named::Nothing,
        }
    }

    /// Interprets the labels before the zone's name, in lower case, and returns the other site that they name, if any.
    /// Returns `None` if the name cannot exist.
    fn subject(self, mut labels: &[&[u8]]) -> Option<(Option<String>, Subject)> {
        match labels {
            [] => return Some((None, Subject::Apex)),
            [b"ns"] => return Some((None, self.address.map_or(Subject::Branch, Subject::Address))),
            _ => {}
        }
        let mut site = None;
        // Consul's names may end with the datacenter, and with its only namespace and partition.
        loop {
            let (rest, name) = match labels {
                [] | [b"dc" | b"ns" | b"ap"] | [.., b"service" | b"addr" | b"node" | b"query"] => break,
                [rest @ .., b"default", b"ns" | b"ap"] => {
                    labels = rest;
                    continue;
                }
                [rest @ .., name, b"dc"] | [rest @ .., name] => (rest, name),
            };
            match self.site(name) {
                Named::Own if site.is_none() => {}
                Named::Linked(name) if site.is_none() => site = Some(name.to_owned()),
                Named::Undecided if site.is_none() && is_label(name) && !name.starts_with(b"_") => {
                    site = String::from_utf8(name.to_vec()).ok();
                }
                _ => break,
            }
            labels = rest;
        }
        Some((site, Zone::subject_in_site(labels)?))
    }

    fn subject_in_site(labels: &[&[u8]]) -> Option<Subject> {
        let service = |name: &[u8], tag| {
            let name = str::from_utf8(name).ok().filter(|name| is_label(name.as_bytes()))?;
            Some(Subject::Service(name.to_owned(), tag))
        };
        match labels {
            [] | [b"dc" | b"ns" | b"ap"] | [[b'_', ..], b"query"] => Some(Subject::Branch),
            [[b'_', first @ ..], rest @ .., [b'_', ..], b"query"] => {
                String::from_utf8([&[first], rest].concat().join(&b'.')).ok().map(Subject::Query)
            }
            [b"service" | b"addr" | b"node" | b"query"] | [[b'_', ..]] | [[b'_', ..], b"service"] => {
                Some(Subject::Branch)
            }
            [[b'_', name @ ..], [b'_', tag @ ..]] | [[b'_', name @ ..], [b'_', tag @ ..], b"service"] => {
                service(name, Some(tag.to_vec()).filter(|tag| tag != b"tcp"))
            }
            [tag @ .., name, b"service"] => service(name, (!tag.is_empty()).then(|| tag.join(&b'.'))),
            [name @ .., b"node"] => String::from_utf8(name.join(&b'.')).ok().map(Subject::Node),
            [name @ .., b"query"] => String::from_utf8(name.join(&b'.')).ok().map(Subject::Query),
            [digits, b"addr"] => {
                let bytes = hex::decode(digits).ok()?;
                let v4 = <[u8; 4]>::try_from(&*bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from)).ok().map(Subject::Address)
            }
            _ => None,
        }
    }
}

impl Question {
    /// Returns the only question of a message and its version of EDNS (RFC 6891), or `None` if it is malformed.
    fn parse(message: &Message<[u8]>, transport: Transport) -> Option<(Question, u8)> {
        let asked = message.sole_question().ok()?;
        let mut options = None;
        for record in message.additional().ok()? {
            let record = record.ok()?;
            let fields = (record.class().to_int(), record.ttl().as_secs().to_be_bytes());
            if record.rtype() == Rtype::OPT && options.replace(fields).is_some() {
                return None;
            }
        }
        let (size, [_, version, flags, _]) = options.unwrap_or_default();
        let limit = match transport {
            Transport::Udp { peer } => size.clamp(UDP_BYTES_MIN, udp_bytes_max(peer)),
            Transport::Tcp => u16::MAX,
        };
        let question = Question {
            header: message.header(),
            name: asked.qname().to_name(),
            kind: asked.qtype(),
            class: asked.qclass(),
            edns: options.map(|_| flags & 0x80 != 0),
            response_bytes_max: limit.into(),
            is_over_udp: transport != Transport::Tcp,
            tag: None,
            site: None,
            is_of_node: false,
        };
        Some((question, version))
    }
}

#[cfg(test)]
mod tests;
