//! Builds DNS responses. By default a negative one has TTL 0, so that no cache hides a service that has just appeared.
//!
//! Each answer is a new random sample in a random order, as in Consul. A resolver asks for all of its clients, so a sample
//! that depended on the asker or on this process would leave the other instances without traffic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use domain::base::iana::{Class, OptRcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, PushError};
use domain::base::rdata::ComposeRecordData;
use domain::base::record::ComposeRecord;
use domain::base::wire::{Compose, Composer};
use domain::base::{Header, MessageBuilder, Name, Serial, ToName, Ttl};
use domain::rdata::{A, Aaaa, Cname, Ns, Soa, Srv};

use crate::base::rng::Rng;
use crate::base::service::is_host_name;
use crate::base::service::zone::is_label;
use crate::wire::body::catalog::{Endpoint, FollowedHost, Target};

use super::{Addresses, Question, UDP_BYTES_MAX, UDP_BYTES_MIN, Zone};

/// Sizes of the header, and of the fixed fields of a question, a record, SRV data and an OPT record.
pub(super) const HEADER_BYTES: usize = 12;
pub(super) const QUESTION_BYTES: usize = 4;
pub(super) const RECORD_BYTES: usize = 10;
const SRV_BYTES: usize = 6;
const OPT_BYTES: usize = 11;
/// The largest offset that a compressed name can point to, and the pointer to the question's name.
const POINTER_MAX: usize = 0x3fff;
pub(super) const ASKED: &[u8] = &pointer(HEADER_BYTES);
/// Maximum length of a host name without its final dot, in bytes, and of a chain of CNAME records.
const HOST_BYTES_MAX: usize = 253;
const ALIASES_MAX: usize = 8;
/// Maximum number of additional records for the host name in an SRV record. A name with more addresses gets none,
/// because a client would take some for all.
const GLUE_MAX: usize = 4;

const fn pointer(offset: usize) -> [u8; 2] {
    (0xc000 | offset as u16).to_be_bytes()
}

/// The zone's answer to a question about a service or a node.
pub(crate) enum Answer {
    Response(Vec<u8>),
    /// The question is for addresses, and the aliases lead out of the zone. It needs [`Question::with_target`].
    Outside(Aliases),
}

/// The encoded targets of a chain of CNAME records, which has at least one.
pub(crate) struct Aliases(Vec<Vec<u8>>);

impl Aliases {
    /// Returns the name at the end of the chain.
    pub(super) fn target(&self) -> &Name<[u8]> {
        name(self.0.last().expect("a chain has a record"))
    }
}

/// A record with its TTL. Its owner is already encoded, which saves the search for a name to point to.
pub(super) struct Record<'a, D>(pub(super) &'a [u8], pub(super) D, pub(super) u32);

impl<D: ComposeRecordData> ComposeRecord for Record<'_, D> {
    fn compose_record<T: Composer + ?Sized>(&self, target: &mut T) -> Result<(), T::AppendError> {
        target.append_slice(self.0)?;
        self.1.rtype().compose(target)?;
        Class::IN.compose(target)?;
        self.2.compose(target)?;
        self.1.compose_len_rdata(target)
    }
}

/// An A or AAAA record with its encoded owner and its TTL.
pub(super) struct AddressRecord<'a>(pub(super) &'a [u8], pub(super) IpAddr, pub(super) u32);

impl ComposeRecord for AddressRecord<'_> {
    fn compose_record<T: Composer + ?Sized>(&self, target: &mut T) -> Result<(), T::AppendError> {
        match self.1 {
            IpAddr::V4(address) => Record(self.0, A::new(address), self.2).compose_record(target),
            IpAddr::V6(address) => Record(self.0, Aaaa::new(address), self.2).compose_record(target),
        }
    }
}

pub(super) fn name(encoded: &[u8]) -> &Name<[u8]> {
    Name::from_slice(encoded).expect("the zone's own names and checked host names have short labels")
}

pub(super) fn is_host(host: &str) -> bool {
    host.len() <= HOST_BYTES_MAX && host.split('.').all(|label| is_label(label.as_bytes())) && is_host_name(host)
}

/// Encodes a host name that [`is_host`] accepts.
pub(super) fn encode_host(host: &str) -> Vec<u8> {
    host.split('.').chain([""]).flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes())).collect()
}

/// Returns the meaning of a host name in the zone itself. `followed` is sorted.
fn meaning_of<'a>(host: &str, followed: &'a [FollowedHost]) -> Option<&'a FollowedHost> {
    followed.binary_search_by(|it| it.host.as_str().cmp(host)).ok().map(|nth| &followed[nth])
}

fn addresses_of(host: Option<&FollowedHost>) -> impl Iterator<Item = IpAddr> {
    host.into_iter().flat_map(|it| &it.addresses).filter_map(|address| address.parse().ok())
}

/// Returns the addresses that go with an SRV record. They are few, so that the record fits into any response.
fn glue(target: Target<'_>, followed: &[FollowedHost]) -> impl Iterator<Item = IpAddr> {
    let (own, host) = match target {
        Target::Address(address) => (Some(address), None),
        Target::Host(host) => (None, meaning_of(host, followed).filter(|it| it.addresses.len() <= GLUE_MAX)),
    };
    own.into_iter().chain(addresses_of(host))
}

pub(super) fn address_bytes(address: IpAddr) -> usize {
    if address.is_ipv4() { 4 } else { 16 }
}

/// Returns the most items that a configured limit allows.
fn allowed_by(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

fn begin(asked: Header, code: OptRcode) -> MessageBuilder<Vec<u8>> {
    let Ok(mut message) = MessageBuilder::from_target(Vec::with_capacity(UDP_BYTES_MIN.into()));
    let header = message.header_mut();
    header.set_id(asked.id());
    header.set_qr(true);
    header.set_opcode(asked.opcode());
    header.set_rd(asked.rd());
    header.set_cd(asked.cd());
    header.set_aa([OptRcode::NOERROR, OptRcode::NXDOMAIN].contains(&code));
    header.set_rcode(code.rcode());
    message
}

/// Returns the response to a message whose question cannot be repeated.
pub(super) fn header_only(asked: Header, code: OptRcode) -> Vec<u8> {
    begin(asked, code).finish()
}

impl Zone<'_> {
    /// Returns `.DC.DOMAIN`, without the datacenter if its name cannot stand there.
    pub(super) fn suffix(self) -> String {
        let label = self.datacenter.to_ascii_lowercase();
        let has_label = is_label(label.as_bytes()) && !["service", "addr", "node", "query"].contains(&&*label);
        if has_label { [".", &label, ".", self.domain].concat() } else { [".", self.domain].concat() }
    }

    /// Returns the encoded name of a label in the zone.
    fn child(self, label: &str) -> Vec<u8> {
        encode_host(&[label, self.domain].join("."))
    }

    fn soa(self, owner: &[u8]) -> impl ComposeRecord {
        let [refresh, retry, expire, minimum] = self.soa_seconds.map(Ttl::from_secs);
        let [server, mailbox] = ["ns", "hostmaster"].map(|label| name(&self.child(label)).to_vec());
        Record(owner, Soa::new(server, mailbox, Serial(1), refresh, retry, expire, minimum), minimum.as_secs())
    }
}

impl Question {
    /// Returns the answer for these instances, which are sorted. `followed`, sorted too, explains their host names.
    ///
    /// A CNAME cannot stand beside other records, so as in Consul it is the answer only if no instance has an
    /// address.
    pub(crate) fn answer<'e>(
        &self,
        zone: Zone<'_>,
        mut instances: Vec<Endpoint<'e>>,
        followed: &[FollowedHost],
        rng: &mut Rng,
    ) -> Answer {
        instances.dedup();
        instances.retain(|it| !matches!(it.target, Target::Host(host) if !is_host(host)));
        Answer::Response(match instances.first().map(|it| it.target) {
            None => self.negative(zone, OptRcode::NXDOMAIN),
            Some(_) if self.kind == Rtype::SRV && !self.is_of_node => self.services(zone, instances, followed, rng),
            Some(Target::Address(_)) => {
                let address = |it: &Endpoint<'_>| if let Target::Address(ip) = it.target { Some(ip) } else { None };
                self.addresses(zone, instances.iter().filter_map(address).collect(), rng)
            }
            Some(Target::Host(first)) => {
                let host = |it: &Endpoint<'e>| if let Target::Host(host) = it.target { Some(host) } else { None };
                // A reply follows only some names, and no client could follow the others in this zone.
                let is_useful =
                    |host: &&str| zone.subject_of_host(host).is_none() || meaning_of(host, followed).is_some();
                let hosts: Vec<&str> = instances.iter().filter_map(host).filter(is_useful).collect();
                let drawn = hosts.get(rng.below(hosts.len().max(1) as u64) as usize);
                return self.aliases(zone, drawn.unwrap_or(&first), followed, rng);
            }
        })
    }

    /// Returns a chain of CNAME records that begins with `host`, and the addresses at its end if that is in the zone.
    fn aliases(&self, zone: Zone<'_>, host: &str, followed: &[FollowedHost], rng: &mut Rng) -> Answer {
        let (mut chain, mut last) = (vec![encode_host(host)], host);
        while self.kind != Rtype::CNAME
            && chain.len() < ALIASES_MAX
            && let Some(next) = meaning_of(last, followed).filter(|it| is_host(&it.alias))
            && !chain.contains(&encode_host(&next.alias))
        {
            last = &next.alias;
            chain.push(encode_host(last));
        }
        if !zone.contains(last) && [Rtype::A, Rtype::AAAA, Rtype::ANY].contains(&self.kind) {
            return Answer::Outside(Aliases(chain));
        }
        let mut all: Vec<_> = addresses_of(meaning_of(last, followed)).filter(|it| self.asks_for(*it)).collect();
        rng.draw(&mut all, allowed_by(zone.a_record_limit));
        Answer::Response(self.with_target(zone, &Aliases(chain), &Addresses { all, ttl_seconds: zone.ttl_seconds }))
    }

    /// Returns the response with a chain of CNAME records and the addresses of its target, if it has any.
    pub(crate) fn with_target(&self, zone: Zone<'_>, aliases: &Aliases, found: &Addresses) -> Vec<u8> {
        let (chain, end, ttl_seconds) =
            (&aliases.0, aliases.target().as_slice(), found.ttl_seconds.min(zone.ttl_seconds));
        let addresses: Vec<_> = found.all.iter().copied().filter(|it| self.asks_for(*it)).collect();
        let owners = || [ASKED].into_iter().chain(chain.iter().map(Vec::as_slice));
        let of_aliases = owners().zip(chain).map(|(owner, alias)| owner.len() + RECORD_BYTES + alias.len());
        let allowed = addresses.iter().take(self.records_max(zone));
        let count = self.fitting(of_aliases.chain(allowed.map(|it| end.len() + RECORD_BYTES + address_bytes(*it))));
        self.records(zone, count < chain.len() + addresses.len(), |mut answers| {
            for (owner, alias) in owners().zip(chain).take(count) {
                answers.push(Record(owner, Cname::new(name(alias)), zone.ttl_seconds))?;
            }
            for address in addresses.iter().take(count.saturating_sub(chain.len())) {
                answers.push(AddressRecord(end, *address, ttl_seconds))?;
            }
            Ok(answers.additional())
        })
    }

    fn asks_for(&self, address: IpAddr) -> bool {
        [Rtype::ANY, if address.is_ipv4() { Rtype::A } else { Rtype::AAAA }].contains(&self.kind)
    }

    /// Returns a bound on the number of addresses or SRV records in the response.
    fn records_max(&self, zone: Zone<'_>) -> usize {
        let limit = if self.is_over_udp && self.edns.is_none() { zone.udp_answer_limit } else { 0 };
        allowed_by(limit).min(self.response_bytes_max / (ASKED.len() + RECORD_BYTES + size_of::<Ipv4Addr>()))
    }

    /// Returns SERVFAIL.
    pub(crate) fn failure(&self) -> Vec<u8> {
        self.error(OptRcode::SERVFAIL)
    }

    /// Returns REFUSED.
    pub(crate) fn refusal(&self) -> Vec<u8> {
        self.error(OptRcode::REFUSED)
    }

    pub(super) fn error(&self, code: OptRcode) -> Vec<u8> {
        self.respond(code, |answers| Ok(answers.additional()))
    }

    /// Returns NXDOMAIN or NODATA. The SOA record is left out if a long name leaves no room for it.
    pub(super) fn negative(&self, zone: Zone<'_>, code: OptRcode) -> Vec<u8> {
        self.respond(code, |answers| {
            let mut authority = answers.authority();
            authority.set_push_limit(self.response_bytes_max - OPT_BYTES);
            let _ = authority.push(zone.soa(&encode_host(zone.domain)));
            authority.clear_push_limit();
            Ok(authority.additional())
        })
    }

    /// Returns the response for a name that does not exist.
    pub(crate) fn no_name(&self, zone: Zone<'_>) -> Vec<u8> {
        self.negative(zone, OptRcode::NXDOMAIN)
    }

    /// Returns the response for a name that exists, but has no record of the type that was asked for.
    pub(crate) fn no_data(&self, zone: Zone<'_>) -> Vec<u8> {
        self.negative(zone, OptRcode::NOERROR)
    }

    /// Returns the zone's SOA record, with which Consul answers such a question for any name in the zone.
    pub(super) fn start_of_authority(&self, zone: Zone<'_>) -> Vec<u8> {
        let owner = encode_host(zone.domain);
        let owner = if owner.eq_ignore_ascii_case(self.name.as_slice()) { ASKED } else { &owner };
        let response =
            self.records(zone, false, |mut answers| answers.push(zone.soa(owner)).map(|()| answers.additional()));
        if response.len() <= self.response_bytes_max { response } else { self.no_data(zone) }
    }

    pub(super) fn apex(&self, zone: Zone<'_>) -> Vec<u8> {
        match self.kind {
            Rtype::ANY => self.start_of_authority(zone),
            Rtype::NS => self.records(zone, false, |mut answers| {
                // A resolver that kept this record would ask port 53 of the address, instead of the port that it was given.
                let server = zone.child("ns");
                answers.push(Record(ASKED, Ns::new(name(&server)), 0))?;
                let mut additional = answers.additional();
                zone.address.iter().try_for_each(|address| additional.push(AddressRecord(&server, *address, 0)))?;
                Ok(additional)
            }),
            _ => self.no_data(zone),
        }
    }

    pub(super) fn addresses(&self, zone: Zone<'_>, mut all: Vec<IpAddr>, rng: &mut Rng) -> Vec<u8> {
        all.retain(|address| self.asks_for(*address));
        all.dedup();
        if all.is_empty() {
            return self.no_data(zone);
        }
        let wanted = all.len().min(allowed_by(zone.a_record_limit));
        rng.draw(&mut all, wanted.min(self.records_max(zone)));
        all.truncate(self.fitting(all.iter().map(|it| ASKED.len() + RECORD_BYTES + address_bytes(*it))));
        self.records(zone, all.len() < wanted, |mut answers| {
            all.iter().try_for_each(|address| answers.push(AddressRecord(ASKED, *address, zone.ttl_seconds)))?;
            Ok(answers.additional())
        })
    }

    /// Returns SRV records, and the addresses of their targets as far as there is room (RFC 2181, section 9). Only a
    /// subset over UDP, which is partial in any case, keeps room for the address of each.
    fn services(
        &self,
        zone: Zone<'_>,
        mut all: Vec<Endpoint<'_>>,
        followed: &[FollowedHost],
        rng: &mut Rng,
    ) -> Vec<u8> {
        let suffix = encode_host(&["addr", &zone.suffix()].concat());
        let fitting = |all: &[Endpoint<'_>], has_glue: bool| {
            let mut seen = BTreeSet::new();
            self.fitting(all.iter().map(|instance| {
                let target = match instance.target {
                    Target::Address(address) => 1 + 2 * address_bytes(address) + suffix.len(),
                    Target::Host(host) => host.len() + 2,
                };
                let record = |address| ASKED.len() + RECORD_BYTES + address_bytes(address);
                let is_new = has_glue && seen.insert(instance.target);
                let additional: usize = glue(instance.target, followed).filter(|_| is_new).map(record).sum();
                ASKED.len() + RECORD_BYTES + SRV_BYTES + target + additional
            }))
        };
        let wanted = all.len();
        rng.draw(&mut all, self.records_max(zone));
        let has_glue = self.is_over_udp && fitting(&all, false) < wanted;
        all.truncate(fitting(&all, has_glue));
        self.records(zone, all.len() < wanted, |mut answers| {
            let mut targets = BTreeMap::new();
            for instance in &all {
                let of_digits = |digits: String| [&[digits.len() as u8][..], digits.as_bytes(), &suffix].concat();
                let target = match instance.target {
                    Target::Address(IpAddr::V4(address)) => of_digits(hex::encode(address.octets())),
                    Target::Address(IpAddr::V6(address)) => of_digits(hex::encode(address.octets())),
                    Target::Host(host) => encode_host(host),
                };
                let data = Srv::new(1, instance.weight, instance.port, name(&target));
                answers.push(Record(ASKED, data, zone.ttl_seconds))?;
                let offset = answers.as_slice().len() - target.len();
                let owner = || if offset <= POINTER_MAX { pointer(offset).to_vec() } else { target };
                targets.entry(instance.target).or_insert_with(owner);
            }
            let mut room = self.response_bytes_max - answers.as_slice().len() - self.edns.map_or(0, |_| OPT_BYTES);
            let mut additional = answers.additional();
            for (target, owner) in &targets {
                let bytes = glue(*target, followed).map(|it| owner.len() + RECORD_BYTES + address_bytes(it)).sum();
                let Some(left) = room.checked_sub(bytes) else { continue };
                room = left;
                glue(*target, followed)
                    .try_for_each(|it| additional.push(AddressRecord(owner, it, zone.ttl_seconds)))?;
            }
            Ok(additional)
        })
    }

    /// Returns a response with answers. A partial one is flagged only if `dns.truncate` asks for that, because some
    /// clients and resolvers then discard it. Over TCP, the flag would leave them no way to get any.
    pub(super) fn records(
        &self,
        zone: Zone<'_>,
        is_partial: bool,
        fill: impl FnOnce(AnswerBuilder<Vec<u8>>) -> Result<AdditionalBuilder<Vec<u8>>, PushError>,
    ) -> Vec<u8> {
        self.respond(OptRcode::NOERROR, |mut answers| {
            answers.header_mut().set_tc(is_partial && zone.truncates && self.is_over_udp);
            fill(answers)
        })
    }

    /// Returns how many of the first items with these sizes fit into the response.
    pub(super) fn fitting(&self, sizes: impl Iterator<Item = usize>) -> usize {
        let mut used = HEADER_BYTES + self.name.as_slice().len() + QUESTION_BYTES + self.edns.map_or(0, |_| OPT_BYTES);
        let fits = |size: &usize| {
            used += size;
            used <= self.response_bytes_max
        };
        sizes.take_while(fits).count()
    }

    fn respond(
        &self,
        code: OptRcode,
        fill: impl FnOnce(AnswerBuilder<Vec<u8>>) -> Result<AdditionalBuilder<Vec<u8>>, PushError>,
    ) -> Vec<u8> {
        let build = || {
            let mut questions = begin(self.header, code).question();
            questions.push((&self.name, self.kind, self.class))?;
            let mut additional = fill(questions.answer())?;
            if let Some(dnssec_ok) = self.edns {
                additional.opt(|options| {
                    options.set_udp_payload_size(UDP_BYTES_MAX);
                    options.set_dnssec_ok(dnssec_ok);
                    options.set_rcode(code);
                    Ok(())
                })?;
            }
            Ok(additional.finish())
        };
        build().unwrap_or_else(|_: PushError| header_only(self.header, OptRcode::SERVFAIL))
    }
}
