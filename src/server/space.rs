//! Room on the disks of the data folders: whose is short, who leads in its place, and when writes are refused.
//!
//! A write that finds no room ends the process. So users' writes are refused while there is still some, and taken again
//! once there is a tenth more than the least (R8.17). Servers tell each other of their disks with each beat: a leader
//! without room hands over to a server that has some, and only where there is none does it refuse. So it does when so
//! many voters are without room that no majority of the others is left: they would end one after the other.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::api::{ServerEntry, ServerStatus};
use crate::base::id::ReplicaId;
use crate::base::time::Instant;
use crate::consensus::raft::Disks;
use crate::wire::raft::DiskRoom;

/// Between two tries to hand leadership over for lack of room.
const RETRY: Duration = Duration::from_secs(5);
/// A server that lacks more entries is not handed leadership: all writes would wait for it.
const LAG_MAX: u64 = 1000;

/// What is known of the room on the servers' disks.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// Of this server; `None` before it was read, and where it cannot be told.
    pub(super) own: Option<DiskRoom>,
    /// What the consensus thread was told.
    told: Disks,
    /// No snapshot of a leader is taken in: it might need more than there is.
    no_snapshots: bool,
    /// Why users' writes are refused here.
    refusal: Option<String>,
    /// Which servers refuse writes, and why; empty for none.
    warning: Arc<str>,
    /// Leadership is on its way to a server with room.
    handing_over: bool,
    /// It is not tried again before.
    again_at: Option<Instant>,
    acts: VecDeque<Act>,
}

/// Whether a disk is short of room: below the least, and then until there is a tenth more than that.
pub fn is_short(was_short: bool, free_bytes: u64, floor_bytes: u64) -> bool {
    free_bytes < if was_short { floor_bytes.saturating_add(floor_bytes / 10) } else { floor_bytes }
}

fn lacks_room(server: &ServerEntry) -> bool {
    server.disk.is_some_and(|disk| disk.is_short)
}

/// Who is to lead in place of this server, which is short of room or accepts more than others: the voter that is fit
/// for it and farthest along.
fn next_leader(servers: &[ServerEntry], own: u64) -> Option<&ServerEntry> {
    let itself = servers.iter().find(|server| server.replica == own);
    let end = itself.map_or(0, |server| server.matched);
    let is_lax = itself.is_some_and(|server| server.lax.is_some());
    let able = servers.iter().filter(|server| {
        let is_there = server.voter && server.status == ServerStatus::Alive && server.replica != own;
        let is_fit = server.lax.is_none() && (is_lax || !lacks_room(server));
        is_there && is_fit && server.matched > 0 && server.matched.saturating_add(LAG_MAX) >= end
    });
    able.max_by_key(|server| server.matched)
}

/// Whether so many voters are without room that the others are no majority. One that is down counts by what it said
/// last.
fn too_many_are_short(servers: &[ServerEntry]) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let short = voters().filter(|server| lacks_room(server)).count();
    short > 0 && short * 2 >= voters().count()
}

/// Whether a write might never be agreed on, since servers on full disks take no entries and others are down.
fn too_few_take_entries(servers: &[ServerEntry]) -> bool {
    let voters = || servers.iter().filter(|server| server.voter);
    let is_full = |server: &ServerEntry| server.disk.is_some_and(|disk| disk.is_full());
    let idle = voters().filter(|server| is_full(server) || server.status != ServerStatus::Alive).count();
    voters().any(is_full) && idle * 2 >= voters().count()
}

/// Why users' writes are refused here, if they are.
fn refusal(servers: &[ServerEntry], own: u64, leads: bool) -> Option<String> {
    let itself = servers.iter().find(|server| server.replica == own)?;
    if let Some(DiskRoom { free_bytes, floor_bytes, is_short: true }) = itself.disk {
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

/// What is true of the servers while their room is looked at.
pub(super) struct Servers<'a> {
    pub(super) all: &'a [ServerEntry],
    /// This one.
    pub(super) own: ReplicaId,
    pub(super) is_alone: bool,
    pub(super) leads: bool,
    /// It leads, and may hand that over.
    pub(super) may_hand_over: bool,
    /// It accepts more than others, and is not to lead.
    pub(super) is_lax: bool,
}

/// What the owner is to do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Act {
    /// Users' writes are refused from now on, or taken again: for the log, and for the unit's status.
    Refuses(bool, String),
    /// For the consensus thread.
    Tell(Disks),
    /// Hand leadership over to this server, with a line that says why.
    LeadElsewhere(ReplicaId, String),
}

impl Space {
    /// The next thing to do.
    pub(super) fn poll_act(&mut self) -> Option<Act> {
        self.acts.pop_front()
    }

    /// This server's disk was looked at. True when it is short now and was not, or the other way round.
    pub(super) fn read(&mut self, free_bytes: u64, floor_bytes: u64) -> bool {
        let was_short = self.own.is_some_and(|disk| disk.is_short);
        let is_short = is_short(was_short, free_bytes, floor_bytes);
        self.own = Some(DiskRoom { free_bytes, floor_bytes, is_short });
        is_short != was_short
    }

    /// Draws the conclusions from what is known of the disks.
    pub(super) fn look(&mut self, now: Instant, servers: &Servers<'_>) {
        let refusal = refusal(servers.all, servers.own.0, servers.leads);
        let was_refused = std::mem::replace(&mut self.refusal, refusal).is_some();
        if self.refusal.is_some() != was_refused {
            let free = self.own.unwrap_or_default().free_bytes;
            let text = self.refusal.clone().unwrap_or_else(|| format!("writes are accepted again: free_bytes={free}"));
            self.acts.push_back(Act::Refuses(!was_refused, text));
        }
        let short: Vec<String> = servers.all.iter().filter_map(ServerEntry::refuses_writes).collect();
        if !short.is_empty() || !self.warning.is_empty() {
            self.warning = short.join("; ").into();
        }
        if servers.is_alone {
            return;
        }
        let unfit = servers.all.iter().filter(|server| lacks_room(server) || server.lax.is_some());
        let short: BTreeSet<ReplicaId> = unfit.map(|server| ReplicaId(server.replica)).collect();
        // Where no majority can do without this one it takes what there is: users' writes are refused, and a leader needs
        // to agree on little to serve reads.
        let is_spared = !too_many_are_short(servers.all);
        let is_full = self.own.is_some_and(|disk| disk.is_full()) && is_spared;
        self.no_snapshots = self.own.is_some_and(|disk| disk.is_short) && is_spared;
        let disks = Disks { short, is_full };
        if disks != self.told {
            self.told = disks.clone();
            self.acts.push_back(Act::Tell(disks));
        }
        self.lead_elsewhere(now, servers);
    }

    /// Hands leadership over to a server with room, when this one has none, and to a stricter one.
    fn lead_elsewhere(&mut self, now: Instant, servers: &Servers<'_>) {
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
        self.acts.push_back(Act::LeadElsewhere(ReplicaId(next.replica), what));
    }

    /// It came to its end, well or not.
    pub(super) fn on_led_elsewhere(&mut self) {
        self.handing_over = false;
    }

    /// Why users' writes are refused for lack of space, if they are. While leadership is on its way to a server with
    /// room they are not: the consensus thread gives them back, and they wait for the next leader.
    pub(super) fn refusal(&self) -> Option<String> {
        if self.handing_over { None } else { self.refusal.clone() }
    }

    /// Whether the disk has room for a snapshot of a leader, as far as can be told.
    pub(super) fn takes_snapshots(&self) -> bool {
        !self.no_snapshots
    }

    /// Which servers refuse writes, and why; empty for none.
    pub(super) fn warning(&self) -> Arc<str> {
        Arc::clone(&self.warning)
    }

    /// What the init system is told of it.
    pub(super) fn status(&self) -> Option<String> {
        self.refusal.as_ref()?;
        Some(match self.own {
            Some(DiskRoom { free_bytes, floor_bytes, is_short: true }) => {
                format!("writes refused: {} MiB free, at least {} MiB needed", free_bytes >> 20, floor_bytes >> 20)
            }
            _ => "writes refused: the disks of other servers are short of room".to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: u64 = 1000;

    /// Replica, bytes free, last entry.
    fn voter(replica: u64, free_bytes: u64, matched: u64) -> ServerEntry {
        let disk = DiskRoom { free_bytes, floor_bytes: LEAST, is_short: free_bytes < LEAST };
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
        let mut space = Space::default();
        let look = |space: &mut Space, now: u64, all: &[ServerEntry]| {
            let (own, now) = (ReplicaId(1), Instant::ZERO + Duration::from_secs(now));
            let servers = Servers { all, own, is_alone: false, leads: true, may_hand_over: true, is_lax: false };
            space.look(now, &servers);
            std::iter::from_fn(|| space.poll_act()).collect::<Vec<_>>()
        };
        assert!(space.read(900, LEAST) && !space.read(800, LEAST));
        let full = [voter(1, 800, 9), voter(2, 900, 9), voter(3, 900, 9)];
        let acts = look(&mut space, 0, &full);
        assert!(matches!(&acts[..], [Act::Refuses(true, _), Act::Tell(disks)] if disks.short.len() == 3), "{acts:?}");
        assert!(space.refusal().is_some() && look(&mut space, 1, &full).is_empty());
        let one = [voter(1, 800, 9), voter(2, 9000, 9), voter(3, 900, 9)];
        let acts = look(&mut space, 2, &one);
        assert!(matches!(&acts[..], [Act::Tell(_), Act::LeadElsewhere(ReplicaId(2), _)]), "{acts:?}");
        // On its way there nothing is refused; when that fails it is tried again, after a while.
        assert_eq!(space.refusal(), None);
        space.on_led_elsewhere();
        assert!(space.refusal().is_some() && look(&mut space, 3, &one).is_empty());
        assert!(matches!(look(&mut space, 8, &one)[..], [Act::LeadElsewhere(..)]));
    }
}
