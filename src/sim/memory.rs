//! A cluster whose data has filled its memory: the client that fills it, and the checks that only growth is refused.
//!
//! The checker of services covers the instances, since a refused one is missing from its list. Programs go on
//! deregistering and registering after the last fault, while the memory stays full.

use std::time::Duration;

use crate::wire::entry::var::VarOpKind;

use super::agents::registrants::Mode;
use super::clients::keepers::write;
use super::clients::kv::KvRequest;
use super::clients::variables::{FIRST_LOCK, VarReply, VarRequest, VarWrite};
use super::clients::workload::ChannelAction;
use super::context::SimContext;
use super::history::{Operation, Outcome, Reply, Request};
use super::host::machine::HostNumber;
use super::options::Options;
use super::world::World;

/// `limits.memory` of the initial servers, and of those that join later.
const SMALL_BYTES: usize = 8 << 20;
const LARGE_BYTES: usize = 64 << 20;
/// Size of a variable that fills a little more than a quarter of the room for data.
const QUARTER_BYTES: usize = 800_000;
/// Bytes by which each write is smaller than the one before. They cover the growing digits of the nonce.
const STEP_BYTES: usize = 32;

/// Fills the memory with the variables that have no lock. Then it tries to enlarge one, and rewrites it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hoarder {
    filled: usize,
    attempts: usize,
}

impl Hoarder {
    pub(super) fn next(&mut self, cx: &mut SimContext) -> ChannelAction {
        self.attempts += 1;
        let enlarges = self.filled >= FIRST_LOCK && cx.rng.chance(1, 2);
        let padding_bytes = if enlarges { QUARTER_BYTES / 8 * 9 } else { QUARTER_BYTES - self.attempts * STEP_BYTES };
        let set = write(cx, VarOpKind::Set, self.filled.min(FIRST_LOCK - 1));
        ChannelAction::Ask(Request::Var(VarRequest::Apply(VarWrite { padding_bytes, ..set })))
    }

    /// Handles an outcome. Returns the delay before the next action.
    pub(super) fn learn(&mut self, cx: &mut SimContext, outcome: &Outcome) -> Duration {
        self.filled += usize::from(matches!(outcome, Outcome::Done(_)));
        cx.rng.jitter(Duration::from_millis(if self.filled < FIRST_LOCK { 200 } else { 12_000 }))
    }
}

impl Options {
    /// Derives the options of a cluster of either engine whose memory is full, with locks, sessions and services. With
    /// Raft, a larger server joins.
    pub fn with_full_memory(seed: u64) -> Options {
        let usual = match seed % 3 {
            0 => Options::with_database(seed),
            _ => Options { spares: 1, ..Options::cluster(seed) },
        };
        Options {
            has_full_memory: true,
            agents: 2,
            nodes: 1,
            others: 2,
            keepers: 0,
            lockers: 2,
            sessions: 0,
            consul_clients: 2,
            // Each snapshot has all the data.
            snapshot_entries: usual.snapshot_entries.max(100),
            chunk_bytes: 256 * 1024,
            // The buffers of so small a server must hold a window of a large request.
            window_bytes: 32 * 1024,
            ..usual
        }
    }

    /// Returns `limits.memory` of a host, if it is limited.
    pub(super) fn memory_bytes(&self, host: HostNumber) -> Option<usize> {
        self.has_full_memory.then_some(if host < self.servers { SMALL_BYTES } else { LARGE_BYTES })
    }
}

/// Returns the write of an operation that has exactly one.
fn only_write(operation: &Operation) -> Option<&VarWrite> {
    if let Request::Var(VarRequest::Apply(write)) = &operation.request { Some(write) } else { None }
}

/// Whether an operation writes keys without a session, which may add data and has no reserve.
fn is_plain_key_write(operation: &Operation) -> bool {
    matches!(&operation.request, Request::Kv(KvRequest::Write(ops)) if ops.iter().all(|op| !op.verb.takes_session()))
}

impl World {
    /// Checks that large growth was refused and nothing else, and that the larger server has joined.
    pub(super) fn check_memory(&mut self, violations: &mut Vec<String>) {
        if !self.cx.options.has_full_memory {
            return;
        }
        let (mut refusals, mut locks, mut full_at) = (0, 0, None);
        for operation in &self.cx.history.operations {
            let enlarges = only_write(operation).is_some_and(|write| write.padding_bytes > QUARTER_BYTES);
            match &operation.outcome {
                Outcome::Refused(text) if text.contains("writes are refused") && enlarges => {
                    refusals += 1;
                    full_at.get_or_insert(operation.returned);
                }
                Outcome::Refused(text) if text.contains("writes are refused") && !is_plain_key_write(operation) => {
                    violations.push(format!("a full memory refused a write that adds little: {operation:?}"));
                }
                Outcome::Done(_) if enlarges => violations.push(format!("a full memory took more: {operation:?}")),
                Outcome::Done(Reply::Var(VarReply::Written { ok: true, .. })) if refusals > 0 => {
                    locks += u64::from(only_write(operation).is_some_and(|it| it.kind == VarOpKind::LockAcquire));
                }
                _ => {}
            }
        }
        let options = &self.cx.options;
        let spare = (options.spares > 0).then_some(options.servers).filter(|host| !self.cx.hosts[*host].gone);
        let members = self.cx.watch.leader().and_then(|leader| self.cx.watch.members(leader));
        let has_joined = spare.map(|host| members.is_some_and(|it| it.voters.contains(&options.replica_id(host))));
        if has_joined == Some(false) {
            violations.push(format!("the larger server has not joined: {members:?}"));
        }
        let registrants = self.cx.history.machines.all.iter().flat_map(|machine| &machine.registrants);
        let changes = registrants.flat_map(|one| one.phases.iter().zip(one.phases.iter().skip(1)));
        let returns =
            changes.filter(|((_, old), (at, _))| *old == Mode::Left && full_at.is_some_and(|full| full < *at));
        let counts = [
            ("programs that registered again with a full memory", returns.count() as u64),
            ("writes refused for memory", refusals),
            ("locks taken with a full memory", locks),
            ("larger servers that joined", u64::from(has_joined == Some(true))),
        ];
        self.cx.injected.extend(counts);
    }
}
