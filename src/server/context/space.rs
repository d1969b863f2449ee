//! Monitors free space on the servers' data disks, to transfer leadership or refuse writes before a disk fills up.
//!
//! A write that finds the disk full ends the process. Users' writes are therefore refused below a floor of free space,
//! and accepted again at a tenth above it (R8.17). Servers report their disks to each other with each heartbeat. A
//! leader that is short of space hands over to a server that is not, and refuses writes only if there is none. It also
//! refuses them if so many voters are short that the others are no majority, since those voters would fail one by one.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api::{ServerEntry, ServerStatus};
use crate::base::health::Condition;
use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::raft::Disks;
use crate::wire::raft::DiskStatus;

/// Minimum interval between attempts to transfer leadership for lack of space.
const RETRY: Duration = Duration::from_secs(5);
/// Maximum number of entries that a new leader may lag behind, since all writes wait for it to catch up.
const LAG_MAX: u64 = 1000;

/// The free space on this server's disk, and the conclusions drawn from that of all servers.
#[derive(Debug, Default)]
pub(in crate::server) struct SpaceMonitor {
    /// This server's disk; `None` before the first reading, or if it cannot be measured.
    pub(in crate::server) own: Option<DiskStatus>,
    /// The disk status last sent to the consensus thread.
    told: Disks,
    /// Whether snapshots from the leader are declined, because they might not fit.
    no_snapshots: bool,
    /// The reason why this server refuses users' writes, if it does.
    refusal: Option<String>,
    /// A warning that lists the servers that refuse writes, with reasons; empty if there are none.
    warning: Arc<str>,
    /// Whether leadership is being transferred to a server with free space.
    handing_over: bool,
    /// Earliest time of the next transfer attempt.
    again_at: Option<Instant>,
    actions: VecDeque<SpaceAction>,
}

/// Returns whether a disk is short of space: from when it falls below the floor until it is a tenth above it again.
pub fn is_short(was_short: bool, free_bytes: u64, floor_bytes: u64) -> bool {
    free_bytes < if was_short { floor_bytes.saturating_add(floor_bytes / 10) } else { floor_bytes }
}

fn is_short_of_space(server: &ServerEntry) -> bool {
    server.disk.is_some_and(|disk| disk.is_short)
}

/// Picks the successor for a leader that is short of space or has laxer rules than the others: the eligible voter with
/// the longest log.
fn next_leader(servers: &[ServerEntry], own: u64) -> Option<&ServerEntry> {
    let itself = servers.iter().find(|server| server.replica == own);
    let end = itself.map_or(0, |server| server.matched);
    let is_lax = itself.is_some_and(|server| server.lax.is_some());
    let able = servers.iter().filter(|server| {
        let is_there = server.voter && server.status == ServerStatus::Alive && server.replica != own;
        let is_fit = server.lax.is_none() && (is_lax || !is_short_of_space(server));
        is_there && is_fit && server.matched > 0 && server.matched.saturating_add(LAG_MAX) >= end
    });
    able.max_by_key(|server| server.matched)
}

/// Returns whether so many voters are short of space that the others are no majority. A voter that is down counts by
/// its last report.
fn too_many_are_short(servers: &[ServerEntry]) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let short = voters().filter(|server| is_short_of_space(server)).count();
    short > 0 && short * 2 >= voters().count()
}

/// Returns whether a write might never commit, because servers with full disks accept no entries and others are down.
fn too_few_take_entries(servers: &[ServerEntry]) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let is_full = |server: &ServerEntry| server.disk.is_some_and(|disk| disk.is_full());
    let idle = voters().filter(|server| is_full(server) || server.status != ServerStatus::Alive).count();
    voters().any(is_full) && idle * 2 >= voters().count()
}

/// Returns the reason why this server must refuse users' writes, if it must.
fn refusal(servers: &[ServerEntry], own: u64, leads: bool) -> Option<String> {
    let itself = servers.iter().find(|server| server.replica == own)?;
    if let Some(DiskStatus { free_bytes, floor_bytes, is_short: true }) = itself.disk {
        let name = &itself.name;
        return Some(format!(
            "writes are refused: the disk of the data folder of {name} has {free_bytes} bytes free and needs \
             {floor_bytes}"
        ));
    }
    if !leads || !(too_many_are_short(servers) || too_few_take_entries(servers)) {
        return None;
    }
    let short: Vec<String> = servers.iter().filter_map(ServerEntry::refuses_writes).collect();
    Some(format!("writes are refused: the disks of other servers are nearly full: {}", short.join("; ")))
}

/// The cluster status that free space is evaluated against.
pub(in crate::server) struct SpaceContext<'a> {
    pub(in crate::server) all: &'a [ServerEntry],
    /// This server's replica ID.
    pub(in crate::server) own: ReplicaId,
    pub(in crate::server) is_alone: bool,
    pub(in crate::server) leads: bool,
    /// Whether this server leads and may transfer leadership.
    pub(in crate::server) may_hand_over: bool,
    /// Whether this server's rules are laxer than the others', so that it must not lead.
    pub(in crate::server) is_lax: bool,
}

/// An action that the space monitor asks the server to perform.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::server) enum SpaceAction {
    /// Report, in the log and the unit's status, that users' writes are refused (`true`) or accepted again.
    Refuses(bool, String),
    /// Send this disk status to the consensus thread.
    Tell(Disks),
    /// Transfer leadership to this server, and log the reason.
    LeadElsewhere(ReplicaId, String),
}

impl SpaceMonitor {
    /// Returns the next action.
    pub(in crate::server) fn poll_action(&mut self) -> Option<SpaceAction> {
        self.actions.pop_front()
    }

    /// Records a reading of this server's disk. Returns whether it became short of space or ceased to be.
    pub(in crate::server) fn read(&mut self, free_bytes: u64, floor_bytes: u64) -> bool {
        let was_short = self.own.is_some_and(|disk| disk.is_short);
        let is_short = is_short(was_short, free_bytes, floor_bytes);
        self.own = Some(DiskStatus { free_bytes, floor_bytes, is_short });
        is_short != was_short
    }

    /// Evaluates all servers' disks: updates the refusal and the warning, informs consensus, and may transfer
    /// leadership.
    pub(in crate::server) fn evaluate(&mut self, now: Instant, servers: &SpaceContext<'_>) {
        let refusal = refusal(servers.all, servers.own.0, servers.leads);
        let was_refused = std::mem::replace(&mut self.refusal, refusal).is_some();
        if self.refusal.is_some() != was_refused {
            let free = self.own.unwrap_or_default().free_bytes;
            let text = self.refusal.clone().unwrap_or_else(|| format!("writes are accepted again: free_bytes={free}"));
            self.actions.push_back(SpaceAction::Refuses(!was_refused, text));
        }
        let short: Vec<String> = servers.all.iter().filter_map(ServerEntry::refuses_writes).collect();
        if !short.is_empty() || !self.warning.is_empty() {
            self.warning = short.join("; ").into();
        }
        if servers.is_alone {
            return;
        }
        let unfit = servers.all.iter().filter(|server| is_short_of_space(server) || server.lax.is_some());
        let short: BTreeSet<ReplicaId> = unfit.map(|server| ReplicaId(server.replica)).collect();
        // If there is no majority without this server, it keeps accepting entries: users' writes are refused, and a
        // leader needs to commit little in order to serve reads.
        let is_spared = !too_many_are_short(servers.all);
        let is_full = self.own.is_some_and(|disk| disk.is_full()) && is_spared;
        self.no_snapshots = self.own.is_some_and(|disk| disk.is_short) && is_spared;
        let disks = Disks { short, is_full };
        if disks != self.told {
            self.told = disks.clone();
            self.actions.push_back(SpaceAction::Tell(disks));
        }
        self.lead_elsewhere(now, servers);
    }

    /// Transfers leadership if this server is short of space or has laxer rules, and another is eligible.
    fn lead_elsewhere(&mut self, now: Instant, servers: &SpaceContext<'_>) {
        let is_short = self.own.is_some_and(|disk| disk.is_short);
        let is_soon = self.again_at.is_some_and(|at| now < at);
        if !(is_short || servers.is_lax) || !servers.may_hand_over || self.handing_over || is_soon {
            return;
        }
        let Some(next) = next_leader(servers.all, servers.own.0) else { return };
        let (name, id) = (&next.name, &next.id);
        let why = if servers.is_lax { "others accept less than this server" } else { "the disk here is short of room" };
        let what = format!("handing leadership over, {why}: to={name} id={id}");
        self.handing_over = true;
        self.again_at = Some(now + RETRY);
        self.actions.push_back(SpaceAction::LeadElsewhere(ReplicaId(next.replica), what));
    }

    /// Notes that the leadership transfer has ended, successfully or not.
    pub(in crate::server) fn on_led_elsewhere(&mut self) {
        self.handing_over = false;
    }

    /// Returns the reason why users' writes are refused for lack of space, if they are.
    ///
    /// During a leadership transfer they are not refused: the consensus thread returns them, and they wait for the next
    /// leader.
    pub(in crate::server) fn refusal(&self) -> Option<String> {
        if self.handing_over { None } else { self.refusal.clone() }
    }

    /// Returns whether the disk is likely to have space for a snapshot from the leader.
    pub(in crate::server) fn takes_snapshots(&self) -> bool {
        !self.no_snapshots
    }

    /// Returns a warning that lists the servers that refuse writes, with reasons; empty if there are none.
    pub(in crate::server) fn warning(&self) -> Arc<str> {
        Arc::clone(&self.warning)
    }

    /// Returns the health conditions that concern disk space.
    pub(in crate::server) fn conditions(&self) -> Vec<Condition> {
        let remedy = "free space on the disk or enlarge it";
        self.refusal.iter().map(|cause| Condition::degraded("disk_space", cause, remedy)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: u64 = 1000;

    /// Returns a voter with this replica ID, free space and last log index.
    fn voter(replica: u64, free_bytes: u64, matched: u64) -> ServerEntry {
        let disk = DiskStatus { free_bytes, floor_bytes: LEAST, is_short: free_bytes < LEAST };
        ServerEntry {
            name: format!("s{replica}"),
            replica,
            matched,
            voter: true,
            is_member: true,
            disk: Some(disk),
            ..ServerEntry::default()
        }
    }

    fn dead(server: ServerEntry) -> ServerEntry {
        ServerEntry { status: ServerStatus::Failed, ..server }
    }

    // R8.17
    #[test]
    fn a_disk_is_short_until_there_is_a_tenth_more() {
        let mut short = false;
        for (free, expected) in [(5000, false), (999, true), (1050, true), (1100, false), (1000, false), (0, true)] {
            short = is_short(short, free, LEAST);
            assert_eq!(short, expected, "{free}");
        }
        assert!(!is_short(false, 0, 0) && !is_short(true, 0, 0), "no floor");
    }

    // R8.17
    #[test]
    fn the_one_with_room_that_is_farthest_along_leads_next() {
        let old = ServerEntry { disk: None, ..voter(3, 0, 8) };
        let learner = ServerEntry { voter: false, ..voter(4, 9000, 9) };
        type Case = (&'static str, Vec<ServerEntry>, Option<u64>);
        let cases: Vec<Case> = vec![
            ("both have room", vec![voter(2, 9000, 7), voter(3, 9000, 8)], Some(3)),
            ("one has room", vec![voter(2, 9000, 7), voter(3, 0, 8)], Some(2)),
            ("nobody has", vec![voter(2, 0, 7), voter(3, 0, 8)], None),
            ("the one that has is down", vec![dead(voter(2, 9000, 7)), voter(3, 0, 8)], None),
            ("a build that does not say", vec![voter(2, 0, 7), old], Some(3)),
            ("no vote", vec![voter(2, 0, 7), learner], None),
            ("alone", vec![], None),
        ];
        for (name, others, expected) in cases {
            let servers: Vec<ServerEntry> = others.into_iter().chain([voter(1, 0, 9)]).collect();
            assert_eq!(next_leader(&servers, 1).map(|server| server.replica), expected, "{name}");
        }
        let far = [voter(1, 0, 5000), voter(2, 9000, 3999)];
        assert!(next_leader(&far, 1).is_none(), "one that is far behind comes first to itself");
    }

    // R8.17
    #[test]
    fn writes_need_a_majority_with_room() {
        type Case = (&'static str, Vec<ServerEntry>, Option<&'static str>);
        let cases: Vec<Case> = vec![
            ("all have room", vec![voter(1, 9000, 1), voter(2, 9000, 1), voter(3, 9000, 1)], None),
            ("a follower has none", vec![voter(1, 9000, 1), voter(2, 0, 1), voter(3, 9000, 1)], None),
            ("it is down", vec![voter(1, 9000, 1), dead(voter(2, 0, 1)), voter(3, 9000, 1)], None),
            ("another is down", vec![voter(1, 9000, 1), voter(2, 900, 1), dead(voter(3, 9000, 1))], None),
            ("and the disk is full", vec![voter(1, 9000, 1), voter(2, 400, 1), dead(voter(3, 9000, 1))], Some("s2")),
            ("two have none", vec![voter(1, 9000, 1), voter(2, 900, 1), voter(3, 900, 1)], Some("s2")),
            ("two of five", (1..6).map(|n| voter(n, if n > 3 { 0 } else { 9000 }, 1)).collect(), None),
            ("one of two", vec![voter(1, 9000, 1), voter(2, 900, 1)], Some("s2")),
            ("the leader", vec![voter(1, 900, 1), voter(2, 9000, 1), voter(3, 9000, 1)], Some("s1")),
            ("one that is alone", vec![voter(1, 900, 0)], Some("s1")),
            ("without voters", vec![], None),
        ];
        for (name, servers, expected) in cases {
            let text = refusal(&servers, 1, true);
            assert_eq!(text.is_some(), expected.is_some(), "{name}: {text:?}");
            assert!(expected.is_none_or(|part| text.unwrap_or_default().contains(part)), "{name}");
        }
        let short = [voter(1, 9000, 1), voter(2, 0, 1), voter(3, 0, 1)];
        assert_eq!(refusal(&short, 1, false), None, "who does not lead passes writes on");
    }

    // R8.17
    #[test]
    fn a_leader_without_room_refuses_until_another_can_lead() {
        let mut space = SpaceMonitor::default();
        let look = |space: &mut SpaceMonitor, now: u64, all: &[ServerEntry]| {
            let (own, now) = (ReplicaId(1), Instant::ZERO + Duration::from_secs(now));
            let servers = SpaceContext { all, own, is_alone: false, leads: true, may_hand_over: true, is_lax: false };
            space.evaluate(now, &servers);
            std::iter::from_fn(|| space.poll_action()).collect::<Vec<_>>()
        };
        assert!(space.read(900, LEAST) && !space.read(800, LEAST));
        let full = [voter(1, 800, 9), voter(2, 900, 9), voter(3, 900, 9)];
        let actions = look(&mut space, 0, &full);
        assert!(
            matches!(&actions[..], [SpaceAction::Refuses(true, _), SpaceAction::Tell(disks)] if disks.short.len() == 3),
            "{actions:?}"
        );
        assert!(space.refusal().is_some() && look(&mut space, 1, &full).is_empty());
        let one = [voter(1, 800, 9), voter(2, 9000, 9), voter(3, 900, 9)];
        let actions = look(&mut space, 2, &one);
        assert!(
            matches!(&actions[..], [SpaceAction::Tell(_), SpaceAction::LeadElsewhere(ReplicaId(2), _)]),
            "{actions:?}"
        );
        // On its way there nothing is refused; when that fails it is tried again, after a while.
        assert_eq!(space.refusal(), None);
        space.on_led_elsewhere();
        assert!(space.refusal().is_some() && look(&mut space, 3, &one).is_empty());
        assert!(matches!(look(&mut space, 8, &one)[..], [SpaceAction::LeadElsewhere(..)]));
    }
}
