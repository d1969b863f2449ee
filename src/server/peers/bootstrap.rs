//! Cluster bootstrap: `bootstrap_expect` servers with empty disks agree on a set of founders.
//!
//! Each server promises to bootstrap with one set, and persists the promise before announcing it. A group is
//! bootstrapped only when all its founders have promised exactly that set, so of two overlapping sets at most one
//! succeeds. The configuration rules out disjoint sets: [`is_majority`].
//!
//! Servers that cannot all reach each other may promise overlapping sets and would then wait forever. A promise may
//! therefore be replaced, but only by a smaller set in ID order, and only after one of its own founders has announced a
//! smaller set. That founder can never announce the old set again, so nobody can bootstrap it any more.
//!
//! With `cluster.count_any`, nothing rules out disjoint sets, as in Consul. A server that expects nothing then proposes no
//! set, but promises one that names it.
//!
//! No server promises anything before it has asked the servers that it names (`asking.rs`).
//!
//! **Invariants:** everything announced in a hello is on disk; a server's promised set only ever gets smaller.

pub(super) mod asking;

use crate::base::id::ReplicaId;
use crate::server::io::{ClusterFile, cluster_id_of};

use super::table::{HelloInfo, PeerTable};

/// Whether `bootstrap_expect` is more than half of the `servers` that the configuration names.
pub(super) fn is_majority(bootstrap_expect: u64, servers: usize) -> bool {
    bootstrap_expect * 2 > servers as u64
}

/// The contents of the replica's disk at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disk {
    /// Not reported yet.
    Unread,
    /// The replica belongs to no group.
    Empty,
    /// The replica belongs to a group.
    Group,
}

/// The state of cluster bootstrap.
#[derive(Debug)]
pub(super) struct Bootstrap {
    expect: u64,
    own_id: String,
    /// The cluster file as it is on disk. Only this version may be announced.
    kept: ClusterFile,
    /// The cluster file being written, if any.
    keeping: Option<ClusterFile>,
    disk: Disk,
    /// Whether this process has bootstrapped the group.
    founded: bool,
    /// Whether the configuration allows this server to bootstrap.
    allowed: bool,
    /// `cluster.count_any`
    counts_any: bool,
}

/// The next step of bootstrap.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BootstrapStep {
    /// Log the line and persist the file, then call [`Bootstrap::kept`].
    Keep(ClusterFile, String),
    /// Bootstrap the group with these voters.
    BootstrapGroup(Vec<ReplicaId>),
}

impl Bootstrap {
    pub(super) fn new(expect: u64, own_id: &str, kept: ClusterFile, allowed: bool) -> Bootstrap {
        let own_id = own_id.to_owned();
        Bootstrap {
            expect,
            own_id,
            kept,
            keeping: None,
            disk: Disk::Unread,
            founded: false,
            allowed,
            counts_any: false,
        }
    }

    /// Like [`Bootstrap::new`], with `cluster.count_any`. `expect` may be 0.
    pub(super) fn counting_any(expect: u64, own_id: &str, kept: ClusterFile) -> Bootstrap {
        Bootstrap { counts_any: true, ..Bootstrap::new(expect, own_id, kept, true) }
    }

    /// Makes this server a cluster of its own, unless it has one. It needs no promise, and the ID derives from its own.
    pub(super) fn found_at_once(&mut self) {
        if self.kept.cluster_id.is_empty() {
            self.kept.cluster_id = cluster_id_of(std::slice::from_ref(&self.own_id));
        }
    }

    /// Whether this server has begun to join or found the cluster with this ID.
    pub(super) fn is_bound_for(&self, cluster_id: &str) -> bool {
        self.keeping.as_ref().is_some_and(|file| file.cluster_id == cluster_id)
            || (!self.kept.founders.is_empty() && cluster_id_of(&self.kept.founders) == cluster_id)
    }

    /// Whether this server may wait for others although it names none.
    pub(super) fn counts_any(&self) -> bool {
        self.counts_any
    }

    /// Creates the state of a server that never bootstraps a cluster, and expects no founders.
    pub(super) fn joining(own_id: &str, kept: ClusterFile) -> Bootstrap {
        Bootstrap::new(0, own_id, kept, false)
    }

    /// Returns the ID of this server's cluster, or an empty string if it has none.
    pub(super) fn cluster_id(&self) -> &str {
        &self.kept.cluster_id
    }

    /// Returns the set of founders that this server has promised.
    pub(super) fn founders(&self) -> &[String] {
        &self.kept.founders
    }

    /// Whether it still waits to become part of a cluster.
    pub(super) fn is_waiting(&self) -> bool {
        self.kept.cluster_id.is_empty()
    }

    /// Returns the number of servers needed to bootstrap.
    pub(super) fn expect(&self) -> u64 {
        self.expect
    }

    /// Records the voters that the replica reports. The first report comes at startup.
    pub(super) fn on_members(&mut self, voters: &[ReplicaId], own: ReplicaId) {
        if voters.is_empty() {
            if self.disk == Disk::Unread {
                self.disk = Disk::Empty;
            }
            return;
        }
        self.disk = Disk::Group;
        if self.kept.cluster_id.is_empty() && self.keeping.is_none() {
            // The log was written but the cluster file was not, or the server bootstrapped alone.
            if !self.kept.founders.is_empty() {
                self.kept.cluster_id = cluster_id_of(&self.kept.founders);
            } else if voters == [own] {
                self.kept.cluster_id = cluster_id_of(std::slice::from_ref(&self.own_id));
            }
        }
    }

    /// Records that the pending cluster file is on disk.
    pub(super) fn kept(&mut self) {
        if let Some(kept) = self.keeping.take() {
            self.kept = kept;
        }
    }

    /// Returns the IDs and addresses of the servers in the cluster file.
    pub(super) fn known(&self) -> &[(String, String)] {
        &self.kept.known
    }

    /// Returns the address at which the cluster file has a server.
    pub(super) fn address_of(&self, id: &str) -> Option<&str> {
        self.kept.known.iter().find(|(known, _)| known == id).map(|(_, address)| address.as_str())
    }

    /// Returns the cluster file with `change` applied, to persist for the next start. Returns `None` if that changes
    /// nothing or a write is in progress.
    pub(super) fn remember(&mut self, change: impl FnOnce(&mut ClusterFile)) -> Option<ClusterFile> {
        let mut file = self.kept.clone();
        change(&mut file);
        if self.keeping.is_some() || self.kept == file {
            return None;
        }
        self.keeping = Some(file.clone());
        Some(file)
    }

    /// Returns the next step, if any. `is_linked` says whether a server is currently reachable, and
    /// `may_found` whether this one has asked the servers that it names.
    pub(super) fn step(
        &mut self,
        table: &PeerTable,
        is_linked: impl Fn(&str) -> bool,
        may_found: bool,
    ) -> Option<BootstrapStep> {
        if self.keeping.is_some() {
            return None;
        }
        if !self.kept.cluster_id.is_empty() {
            return self.bootstrap_group(table);
        }
        if self.disk == Disk::Unread {
            return None;
        }
        if let Some(step) = self.join_existing(table, &is_linked) {
            return Some(step);
        }
        if self.disk != Disk::Empty || !self.allowed {
            return None;
        }
        if self.kept.founders.is_empty() {
            return may_found.then(|| self.promise(table, is_linked))?;
        }
        self.conclude(table).or_else(|| self.replace_promise(table))
    }

    fn keep(&mut self, file: ClusterFile, line: String) -> Option<BootstrapStep> {
        self.keeping = Some(file.clone());
        Some(BootstrapStep::Keep(file, line))
    }

    /// Returns the step that bootstraps the group, once the founders have agreed and this replica is still empty.
    fn bootstrap_group(&mut self, table: &PeerTable) -> Option<BootstrapStep> {
        let founders = &self.kept.founders;
        let is_founder = founders.contains(&self.own_id) && self.kept.cluster_id == cluster_id_of(founders);
        // A founder that has lost its log must get the state from a leader.
        if self.founded || self.disk != Disk::Empty || !is_founder || self.kept.lost_entries > 0 {
            return None;
        }
        let own = table.own();
        let replica = |id: &String| match *id == own.id {
            true => Some(own.replica),
            false => table.peer(id).map(|peer| peer.server.replica),
        };
        let mut voters: Vec<ReplicaId> =
            founders.iter().map(replica).collect::<Option<Vec<u64>>>()?.into_iter().map(ReplicaId).collect();
        voters.sort_unstable();
        self.founded = true;
        Some(BootstrapStep::BootstrapGroup(voters))
    }

    /// Joins the cluster of another server, unless this server has promised a different group that may still form.
    ///
    /// Only a link that this server has dialled shows that the other has admitted it too.
    fn join_existing(&mut self, table: &PeerTable, is_linked: impl Fn(&str) -> bool) -> Option<BootstrapStep> {
        let hello =
            table.peers().filter(|(id, _)| is_linked(id)).filter_map(|(id, peer)| Some((id, peer.hello.as_ref()?)));
        let mut clusters = hello.filter(|(_, hello)| !hello.cluster_id.is_empty() && !hello.removed);
        let promised = !self.kept.founders.is_empty();
        let own_cluster = promised.then(|| cluster_id_of(&self.kept.founders));
        let is_void = self.is_void(table);
        let fits = |cluster: &str| own_cluster.as_deref().is_none_or(|own| own == cluster || is_void);
        let (from, hello) = clusters.find(|(_, hello)| fits(&hello.cluster_id))?;
        let cluster_id = hello.cluster_id.clone();
        let line = format!("joining the cluster of another server: cluster_id={cluster_id} server={from}");
        let founders = if own_cluster.as_ref() == Some(&cluster_id) { self.kept.founders.clone() } else { Vec::new() };
        let file = ClusterFile { cluster_id, founders, ..self.kept.clone() };
        self.keep(file, line)
    }

    /// Whether the promised group can never form, because one of its founders belongs to another cluster or has
    /// promised a smaller set.
    fn is_void(&self, table: &PeerTable) -> bool {
        let own = cluster_id_of(&self.kept.founders);
        self.kept.founders.iter().filter_map(|id| table.hello_of(id)).any(|hello| {
            let gave_way = !hello.founders.is_empty() && hello.founders < self.kept.founders;
            gave_way || !hello.cluster_id.is_empty() && hello.cluster_id != own
        })
    }

    /// Whether a server has no cluster yet, and its `bootstrap_expect` agrees with this one's.
    fn fits(&self, table: &PeerTable, id: &str) -> bool {
        let agrees = |expect: u64| expect == self.expect || (self.counts_any && expect.min(self.expect) == 0);
        table.hello_of(id).is_some_and(|hello| hello.cluster_id.is_empty() && agrees(hello.bootstrap_expect))
    }

    /// Returns the smallest set that includes this server and that another server has promised.
    fn proposed<'a>(&self, table: &'a PeerTable) -> Option<&'a Vec<String>> {
        let proposed = table.peers().filter(|(id, _)| self.fits(table, id)).filter_map(|(id, peer)| {
            let HelloInfo { founders, bootstrap_expect, .. } = peer.hello.as_ref()?;
            let whole =
                founders.len() as u64 == self.expect.max(*bootstrap_expect) && founders.is_sorted_by(|a, b| a < b);
            (whole && founders.contains(&self.own_id) && founders.contains(id)).then_some(founders)
        });
        proposed.min()
    }

    /// Replaces the promise with a smaller set, once the promised group can never form.
    fn replace_promise(&mut self, table: &PeerTable) -> Option<BootstrapStep> {
        let smaller = self.proposed(table).filter(|founders| **founders < self.kept.founders && self.is_void(table))?;
        let line = format!("founding a cluster together with others instead: servers={}", smaller.join(","));
        let file = ClusterFile { founders: smaller.clone(), ..self.kept.clone() };
        self.keep(file, line)
    }

    /// Makes the first promise: the set that another server proposed or, if enough servers are linked and this one has
    /// the lowest ID of those that expect any, itself and the others with the lowest IDs.
    fn promise(&mut self, table: &PeerTable, is_linked: impl Fn(&str) -> bool) -> Option<BootstrapStep> {
        let expect = usize::try_from(self.expect).ok()?;
        let founders = match self.proposed(table) {
            Some(founders) => founders.clone(),
            None => {
                let linked = |id: &&String| self.fits(table, id) && is_linked(id);
                let mut unfounded: Vec<String> = table.peers().map(|(id, _)| id).filter(linked).cloned().collect();
                let expects = |id: &String| table.hello_of(id).is_some_and(|hello| hello.bootstrap_expect > 0);
                let others = expect.checked_sub(1).filter(|others| unfounded.len() >= *others)?;
                if unfounded.iter().any(|id| *id < self.own_id && expects(id)) {
                    return None;
                }
                unfounded.truncate(others);
                unfounded.push(self.own_id.clone());
                unfounded.sort();
                unfounded
            }
        };
        let line = format!("founding a cluster together with: servers={}", founders.join(","));
        let file = ClusterFile { founders, ..self.kept.clone() };
        self.keep(file, line)
    }

    /// Whether a founder has promised the same set as this server.
    fn has_agreed(&self, table: &PeerTable, id: &str) -> bool {
        id == self.own_id || table.hello_of(id).is_some_and(|hello| hello.founders == self.kept.founders)
    }

    /// Assigns the cluster ID once all founders have promised the same set.
    fn conclude(&mut self, table: &PeerTable) -> Option<BootstrapStep> {
        if !self.kept.founders.iter().all(|id| self.has_agreed(table, id)) {
            return None;
        }
        let cluster_id = cluster_id_of(&self.kept.founders);
        let line = format!("all founders agree: cluster_id={cluster_id}");
        self.keep(ClusterFile { cluster_id, ..self.kept.clone() }, line)
    }

    /// Returns a message that tells operators what bootstrap is waiting for. `unanswered` are the addresses in
    /// `cluster.join` without a link.
    pub(super) fn missing(&self, table: &PeerTable, unanswered: &[&str]) -> String {
        if self.expect == 0 && !self.counts_any {
            return "this server has no data yet, and waits for another server of its cluster".to_owned();
        }
        if !self.allowed {
            return "bootstrap_expect is not more than half of the servers that join names: nothing is founded; set it to \
                    how many of them found the cluster, alike on all"
                .to_owned();
        }
        if self.kept.founders.is_empty() {
            let known: Vec<String> = table.known().into_iter().map(|server| server.name).collect();
            let names = if known.is_empty() { "only this one".to_owned() } else { known.join(",") };
            let awaited =
                if unanswered.is_empty() { String::new() } else { format!("; awaited: {}", unanswered.join(",")) };
            let wanted = match self.expect {
                0 => "a cluster, or for a server with bootstrap_expect to found one".to_owned(),
                expect => format!("{expect} servers"),
            };
            return format!("waiting for {wanted}, know {}: {names}{awaited}", known.len() + 1);
        }
        let silent = self.kept.founders.iter().filter(|id| !self.has_agreed(table, id));
        let silent: Vec<&str> = silent.map(|id| table.peer(id).map_or(id, |peer| &peer.server.name).as_str()).collect();
        format!(
            "waiting for founders that have not agreed: {}; one that is lost for good, or began anew with an empty data \
             directory, never will: then stop all of them, empty their data directories and start them together",
            silent.join(",")
        )
    }
}
