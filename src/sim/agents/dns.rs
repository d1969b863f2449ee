//! A resolver on each machine, which asks its agent's DNS port for the SRV records of services.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::base::time::Instant;
use crate::server::io::Input;
use crate::sim::context::SimContext;
use crate::sim::host::machine::HostNumber;
use crate::sim::host::process::Process;
use crate::sim::mutants::fault::Mutant;

use super::SERVICES;

/// Maximum time between two questions of a resolver, before and after the lists have converged.
const BUSY_PAUSE_MAX: Duration = Duration::from_secs(1);
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(6);
/// The type SRV and the class IN, and the response codes (RFC 1035, section 4.1.1; RFC 2782).
const SRV_IN: [u8; 4] = [0, 33, 0, 1];
const NOERROR: u8 = 0;
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

/// A question with its answer. Its number in the history is the ID of its messages.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Lookup {
    pub(in crate::sim) host: HostNumber,
    /// Number of the process that was asked.
    pub(in crate::sim) incarnation: usize,
    pub(in crate::sim) service: &'static str,
    pub(in crate::sim) tag: Option<&'static str>,
    pub(in crate::sim) requested_at: Instant,
    /// The highest API index that a server is known to have had by then.
    pub(in crate::sim) newest_index: u64,
    /// `None` after SERVFAIL, and without a response.
    pub(in crate::sim) answer: Option<Answer>,
}

/// The response to a [`Lookup`].
#[derive(Clone, Debug)]
pub(in crate::sim) struct Answer {
    pub(in crate::sim) at: Instant,
    /// Position among the answers of all agents, which may give several at one time.
    pub(in crate::sim) order: u64,
    /// Empty for NXDOMAIN.
    pub(in crate::sim) instances: BTreeSet<SocketAddr>,
}

impl Lookup {
    /// Returns the question section of both messages.
    fn question(&self) -> Vec<u8> {
        let labels = self.tag.into_iter().chain([self.service, "service", "consul", ""]);
        labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes())).chain(SRV_IN).collect()
    }

    /// Returns the code and the instances of a response, or `None` if it is malformed or for another question.
    fn decode(&self, message: &[u8]) -> Option<(u8, BTreeSet<SocketAddr>)> {
        let (header, rest) = message.split_first_chunk::<12>()?;
        let mut rest = rest.strip_prefix(&*self.question())?;
        let mut instances = BTreeSet::new();
        for _ in 0..u16::from_be_bytes([header[6], header[7]]) {
            // The owner is a pointer to the question.
            let (fixed, after) = rest.split_first_chunk::<12>()?;
            let (data, after) = after.split_at_checked(u16::from_be_bytes([fixed[10], fixed[11]]).into())?;
            // Priority, weight and port precede the target, whose first label is the address in hexadecimal.
            let ([.., high, low, 8], target) = data.split_first_chunk::<7>()? else { return None };
            let address = u32::from_str_radix(str::from_utf8(target.get(..8)?).ok()?, 16).ok()?;
            instances.insert((Ipv4Addr::from(address), u16::from_be_bytes([*high, *low])).into());
            rest = after;
        }
        Some((header[3] & 0x0f, instances))
    }
}

/// Returns the time until a resolver's next question.
pub(super) fn pause(cx: &mut SimContext) -> Duration {
    cx.rng.jitter(if cx.now < cx.history.machines.converged_at { BUSY_PAUSE_MAX } else { IDLE_PAUSE_MAX })
}

impl Process {
    /// Asks this agent for a service. `newest_index` is the highest API index of the running servers.
    pub(super) fn ask_dns(&mut self, cx: &mut SimContext, newest_index: u64) {
        // One service is asked for seldom, so that the agent's last result of it grows old.
        let rank = [0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 1, 2][cx.rng.below(12) as usize];
        let (host, incarnation) = (self.host, self.incarnation);
        let (service, tag) = (SERVICES[(host + rank) % SERVICES.len()], cx.rng.chance(1, 5).then_some("registered"));
        let lookups = &mut cx.history.machines.lookups;
        let Ok(id) = u16::try_from(lookups.len()) else { return };
        let newest_index = lookups.last().map_or(0, |last| last.newest_index).max(newest_index);
        let lookup = Lookup { host, incarnation, service, tag, requested_at: cx.now, newest_index, answer: None };
        let message = [&id.to_be_bytes()[..], &[0, 0, 0, 1, 0, 0, 0, 0, 0, 0], &lookup.question()].concat();
        lookups.push(lookup);
        self.feed(
            cx,
            Input::Datagram { socket: 0, peer: ([127, 0, 0, 1], 50_000).into(), asked: None, bytes: &message },
        );
    }

    /// Records a response of this agent's DNS port.
    pub(in crate::sim) fn on_dns_response(&self, cx: &mut SimContext, message: &[u8]) {
        cx.trace.bytes(message);
        let id = message.first_chunk().map_or(usize::MAX, |id| u16::from_be_bytes(*id).into());
        let lookup = cx
            .history
            .machines
            .lookups
            .get(id)
            .filter(|one| one.incarnation == self.incarnation && one.answer.is_none());
        let instances = match lookup.and_then(|lookup| lookup.decode(message)) {
            Some((SERVFAIL, _)) => return cx.inject("DNS failures"),
            Some((NOERROR, instances)) if !instances.is_empty() => instances,
            Some((NXDOMAIN, instances)) if instances.is_empty() => instances,
            _ => return cx.violation(format!("server {} sends a wrong DNS response: {message:02x?}", self.host)),
        };
        cx.inject("DNS answers");
        let answer = Answer { at: cx.now, order: cx.nonce(), instances: mutated(cx, id, instances) };
        if let Some(lookup) = cx.history.machines.lookups.get_mut(id) {
            lookup.answer = Some(answer);
        }
    }
}

/// Returns the instances that reach the resolver in place of those that the agent has sent for the lookup `id`.
fn mutated(cx: &mut SimContext, id: usize, mut instances: BTreeSet<SocketAddr>) -> BTreeSet<SocketAddr> {
    if cx.fault(Mutant::DnsLoseRecord, 10) {
        instances.pop_last();
    }
    let age = if cx.fault(Mutant::DnsOldAnswer, 10) {
        10
    } else if cx.fault(Mutant::DnsCachedAnswer, 90) {
        0
    } else {
        return instances;
    };
    let Some((lookup, before)) = cx.history.machines.lookups.get(..=id).and_then(<[_]>::split_last) else {
        return instances;
    };
    let is_same =
        |one: &&Lookup| (one.incarnation, one.service, one.tag) == (lookup.incarnation, lookup.service, lookup.tag);
    let earlier = before.iter().rev().filter(is_same).filter_map(|one| one.answer.as_ref()).nth(age);
    earlier.map_or(instances, |answer| answer.instances.clone())
}
