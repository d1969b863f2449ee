//! The messages between the DNS port and recursors: builds queries, matches replies to them, and turns a reply into a
//! client's response.
//!
//! A query is built anew from the question and its flags, so none of a client's EDNS options reaches a recursor.

use std::net::IpAddr;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::{Header, HeaderCounts, Message, MessageBuilder, Name, ParsedName, ToName};
use domain::rdata::AllRecordData;

use super::answer::{Aliases, HEADER_BYTES, QUESTION_BYTES};
use super::{Question, UDP_BYTES_MAX};

/// Maximum number of addresses that are taken from a reply.
const ADDRESSES_MAX: usize = 64;

/// A query for a recursor, without its ID. Equal queries can share a reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Query {
    message: Vec<u8>,
    /// The offset at which the name in the question ends.
    name_end: usize,
}

/// A recursor's reply that has the ID and the question of its query. Only an error may lack the question.
pub(crate) struct Reply<'a>(&'a Message<[u8]>);

/// The addresses of a host name, and the shortest TTL of the records that lead to them.
#[derive(Default)]
pub(crate) struct Addresses {
    pub(super) all: Vec<IpAddr>,
    pub(super) ttl_seconds: u32,
}

/// Sets the flag of a response that says that its sender forwards questions.
pub(crate) fn offer_recursion(response: &mut [u8]) {
    Header::for_message_slice_mut(response).set_ra(true);
}

impl Query {
    /// `edns` is the DO bit, if the query is to use EDNS. `flags` gives the bits CD and AD.
    fn new(name: &impl ToName, kind: Rtype, edns: Option<bool>, flags: Header) -> Query {
        let (name, mut message) = (name.to_canonical_name::<Vec<u8>>(), MessageBuilder::new_vec());
        let header = message.header_mut();
        header.set_rd(true);
        header.set_cd(flags.cd());
        header.set_ad(flags.ad());
        let mut questions = message.question();
        questions.push((&name, kind)).expect("a vector has room for a question");
        let mut additional = questions.additional();
        if let Some(dnssec_ok) = edns {
            let added = additional.opt(|options| {
                options.set_udp_payload_size(UDP_BYTES_MAX);
                options.set_dnssec_ok(dnssec_ok);
                Ok(())
            });
            added.expect("a vector has room for an OPT record");
        }
        Query { message: additional.finish(), name_end: HEADER_BYTES + name.as_slice().len() }
    }

    pub(crate) fn with_id(&self, id: u16) -> Vec<u8> {
        let mut message = self.message.clone();
        Header::for_message_slice_mut(&mut message).set_id(id);
        message
    }

    /// Returns the same query without its OPT record, if it has one.
    pub(crate) fn without_edns(&self) -> Option<Query> {
        let mut message = self.message[..self.name_end + QUESTION_BYTES].to_vec();
        HeaderCounts::for_message_slice_mut(&mut message).set_arcount(0);
        (message.len() < self.message.len()).then_some(Query { message, name_end: self.name_end })
    }

    pub(crate) fn has_name_of(&self, other: &Query) -> bool {
        self.message[HEADER_BYTES..self.name_end] == other.message[HEADER_BYTES..other.name_end]
    }

    /// Returns the reply, if these bytes are one to this query with this ID.
    pub(crate) fn match_reply<'a>(&self, id: u16, bytes: &'a [u8]) -> Option<Reply<'a>> {
        let message = Message::from_slice(bytes).ok()?;
        let (header, name, rest) =
            (message.header(), HEADER_BYTES..self.name_end, self.name_end..self.name_end + QUESTION_BYTES);
        let is_reply = header.id() == id && header.qr() && header.opcode() == Opcode::QUERY;
        let reply = Reply(message);
        // Servers leave the question out if they have not read it.
        if message.header_counts().qdcount() == 0 {
            return (is_reply && (reply.refusal().is_some() || reply.is_failure())).then_some(reply);
        }
        // No length of a label is the code of a letter.
        let has_question = message.header_counts().qdcount() == 1
            && bytes.get(name.clone())?.eq_ignore_ascii_case(&self.message[name])
            && *bytes.get(rest.clone())? == self.message[rest];
        (is_reply && has_question).then_some(reply)
    }
}

impl Reply<'_> {
    /// Returns the error if the recursor does not serve this process or this query.
    pub(crate) fn refusal(&self) -> Option<&'static str> {
        match self.0.header().rcode() {
            Rcode::REFUSED => Some("it answers REFUSED"),
            Rcode::NOTIMP => Some("it answers NOTIMP"),
            Rcode::FORMERR => Some("it answers FORMERR"),
            _ => None,
        }
    }

    /// Whether the recursor does not take this kind of query.
    pub(crate) fn is_unsupported(&self) -> bool {
        self.0.header().rcode() == Rcode::NOTIMP || self.is_format_error()
    }

    pub(crate) fn is_format_error(&self) -> bool {
        self.0.header().rcode() == Rcode::FORMERR
    }

    /// Whether the recursor could not resolve the name.
    pub(crate) fn is_failure(&self) -> bool {
        self.0.header().rcode() == Rcode::SERVFAIL
    }

    pub(crate) fn is_truncated(&self) -> bool {
        self.0.header().tc()
    }

    /// Returns the addresses of the question's name. Follows CNAME records in their order, and ignores the records of
    /// other names.
    pub(crate) fn addresses(&self) -> Addresses {
        let mut found = Addresses { all: Vec::new(), ttl_seconds: u32::MAX };
        let Some((asked, answers)) = self.0.first_question().zip(self.0.answer().ok()) else { return found };
        let mut owner: Name<Vec<u8>> = asked.qname().to_name();
        for record in answers.map_while(Result::ok) {
            if record.class() != Class::IN || !record.owner().name_eq(&owner) {
                continue;
            }
            let Ok(record) = record.into_any_record::<AllRecordData<_, ParsedName<_>>>() else { break };
            match record.data() {
                AllRecordData::Cname(alias) if found.all.is_empty() => owner = alias.cname().to_name(),
                AllRecordData::A(data) => found.all.push(data.addr().into()),
                AllRecordData::Aaaa(data) => found.all.push(data.addr().into()),
                _ => continue,
            }
            found.ttl_seconds = found.ttl_seconds.min(record.ttl().as_secs());
            if found.all.len() == ADDRESSES_MAX {
                break;
            }
        }
        found
    }
}

impl Question {
    /// Returns the query that forwards this question.
    pub(crate) fn forwarded(&self) -> Query {
        Query::new(&self.name, self.kind, self.edns, self.header)
    }

    /// Returns the query for the addresses at the end of the aliases that answer this question.
    pub(crate) fn for_target(&self, aliases: &Aliases) -> Query {
        let kind = if self.kind == Rtype::AAAA { Rtype::AAAA } else { Rtype::A };
        Query::new(&aliases.target(), kind, Some(false), Header::new())
    }

    /// Returns the response that passes on a reply to [`Question::forwarded`]. If the reply is too large for the
    /// client, the response has only the truncation flag, which makes the client ask over TCP.
    pub(crate) fn relay(&self, reply: &Reply<'_>) -> Vec<u8> {
        let fits = reply.0.as_slice().len() <= self.response_bytes_max;
        let mut response = if fits { reply.0.as_slice().to_vec() } else { self.error(OptRcode::NOERROR) };
        // Some clients check that the name returns in their own letter case.
        response[HEADER_BYTES..][..self.name.as_slice().len()].copy_from_slice(self.name.as_slice());
        let header = Header::for_message_slice_mut(&mut response);
        header.set_id(self.header.id());
        header.set_rd(self.header.rd());
        header.set_aa(false);
        header.set_tc(!fits || reply.is_truncated());
        response
    }
}
