//! Distribution and rotation of the cluster's secret. The leader creates it, sends it to all members, and replaces it
//! on request, or when the key that admits servers has changed.
//!
//! The secret file is versioned, and the newer version wins whichever member sends it. The leader takes the next step
//! only when all members have the current version: it requires proofs only once all have a secret, and retires the old
//! secret only once all have the new one. A member that was away is therefore never locked out.

use std::time::Duration;

use log::Level;

use crate::api::outcome::Reply;
use crate::base::id::{CallId, ConnId};
use crate::base::time::Instant;
use crate::server::context::{Next, ServerContext};
use crate::wire::raft::disk::Shortage;
use crate::wire::raft::{KeyFile, RaftFrame, SecretFile};

use super::Peers;
use super::machine::{PeerAction, PeerMachine};

/// Time that a linked server has to prove a secret that it was sent.
pub(super) const PROOF_GRACE: Duration = Duration::from_secs(3);

/// Version numbers reserved per term. A leader's first version derives from its term, so two leaders never create the
/// same one.
const VERSIONS_A_TERM: u64 = 1 << 16;

impl PeerMachine {
    /// Advances the creation or distribution of the secret, as the leader of `term`. A rotation begins only if the
    /// servers' disks have space.
    pub(super) fn look_at_secret(&mut self, term: u64, has_space: bool) {
        if self.proofs.is_keeping() {
            return;
        }
        let kept = self.proofs.kept().clone();
        if kept.number == 0 {
            let secret = self.proofs.first_secret();
            self.log_secret("the cluster has a secret now: new servers need it to join");
            let is_strict = self.others().is_empty() || self.proofs.starts_strict;
            return self.next_secret(term, SecretFile { secret, is_strict, ..kept });
        }
        let others = self.others();
        let lacking = others.iter().filter(|replica| self.secret_versions.get(replica) != Some(&kept.number));
        let lacking: Vec<u64> = lacking.copied().collect();
        if lacking.is_empty() && self.expects_founders() {
            return;
        }
        if lacking.is_empty() && !(kept.is_strict && kept.before.0.is_empty()) {
            self.log_secret("all members have the cluster's secret: servers without it are refused");
            if self.proofs.admits_by_key() && !kept.before.0.is_empty() {
                self.log(Level::Info, "all members have the new secret: the former one is refused".to_owned());
            }
            return self.next_secret(term, SecretFile { before: KeyFile::default(), is_strict: true, ..kept });
        }
        // A server that the former key admitted knows the secret, and could use it under a member's ID.
        if lacking.is_empty() && has_space && self.proofs.predates_key() {
            self.replace_secret(term, "it is older than the key that admits servers");
        } else if lacking.is_empty() && self.proofs.has_key() && !self.proofs.predates_key() {
            self.log_members_without_key();
        }
        for replica in lacking {
            if let Some(conn) = self.links.to_replica(replica) {
                self.give_secret(conn);
            }
        }
    }

    /// Logs whether a change of the key has reached all members. One that was left out works as before, so nothing else
    /// shows that it still admits a removed server.
    fn log_members_without_key(&mut self) {
        let mut without = Vec::new();
        for replica in self.others() {
            let Some(conn) = self.links.to_replica(replica) else { return };
            without.extend((!self.proofs.shows_admitting(conn)).then_some(replica));
        }
        if self.logged_without_key.as_ref() == Some(&without) {
            return;
        }
        if without.is_empty() {
            self.log(Level::Info, "all members have the same key for admitting servers".to_owned());
        } else {
            let text = "members lack this server's key for admitting servers, and still admit whoever has theirs; restart \
                        all servers with the present key in Consul's encrypt, or in cluster.secret_file";
            self.log(Level::Warn, format!("{text}: names={}", self.names_of(without.iter().copied())));
        }
        self.logged_without_key = Some(without);
    }

    fn names_of(&self, replicas: impl Iterator<Item = u64>) -> String {
        let name = |replica| match self.peer_table.by_replica(replica) {
            Some(peer) => peer.server.name.clone(),
            None => format!("{replica:016x}"),
        };
        replicas.map(name).collect::<Vec<_>>().join(",")
    }

    /// Replaces the current secret with a new one, as the leader of `term`. Returns the new version.
    ///
    /// # Errors
    /// Fails if the previous change has not reached all members.
    pub(super) fn rotate_secret(&mut self, term: u64) -> Result<u64, String> {
        let kept = self.proofs.kept().clone();
        if self.proofs.is_keeping() || kept.number == 0 || !kept.is_strict || !kept.before.0.is_empty() {
            let lacks = |replica: &u64| self.secret_versions.get(replica) != Some(&kept.number);
            let names = self.names_of(self.others().into_iter().filter(lacks));
            return Err(format!("the secret in force is not on all members yet, which are to have it first: {names}"));
        }
        self.replace_secret(term, "an operator has asked for that");
        Ok(version(term, kept.number))
    }

    fn replace_secret(&mut self, term: u64, why: &str) {
        let (secret, kept) = (self.proofs.fresh_secret(), self.proofs.kept().clone());
        self.log(Level::Info, format!("the cluster's secret is changed for another, because {why}"));
        self.next_secret(term, SecretFile { secret, before: kept.secret.clone(), ..kept });
    }

    /// Whether most members have this version or a newer one on disk.
    pub(super) fn most_have_secret(&self, number: u64) -> bool {
        let others = self.others();
        let have = others
            .iter()
            .filter(|replica| self.secret_versions.get(replica).is_some_and(|stored| *stored >= number))
            .count();
        self.proofs.kept().number >= number && (have + 1) * 2 > others.len() + 1
    }

    /// Whether configured servers are linked but not yet members. The configuration may list more servers than
    /// bootstrap the cluster.
    fn expects_founders(&self) -> bool {
        let mut others = self.peer_table.peers().filter(|(_, peer)| !self.proofs.is_member(peer.server.replica));
        self.proofs.is_bootstrapping()
            && others
                .any(|(id, peer)| peer.belongs_to(self.cluster_id()) && peer.beat.last_index == 0 && self.may_join(id))
    }

    /// Logs a line about the secret, unless `cluster.admit` makes it untrue.
    fn log_secret(&mut self, text: &str) {
        if self.proofs.admits_only_by_secret() {
            self.log(Level::Info, text.to_owned());
        }
    }

    fn others(&self) -> Vec<u64> {
        let own = self.peer_table.own().replica;
        self.proofs.members().filter(|replica| *replica != own).collect()
    }

    fn next_secret(&mut self, term: u64, file: SecretFile) {
        let number = version(term, file.number);
        self.keep_secret(SecretFile { number, ..file });
    }

    fn keep_secret(&mut self, file: SecretFile) {
        self.proofs.keep(file.clone());
        self.actions.push_back(PeerAction::KeepSecret(file));
    }

    fn give_secret(&mut self, conn: ConnId) {
        let file = self.proofs.kept().clone();
        self.send(conn, RaftFrame::Secret(Box::new(file)));
    }

    /// Handles a secret file from a member: stores a newer one, acknowledges an equal one, and answers an older one
    /// with ours.
    pub(super) fn on_secret(&mut self, conn: ConnId, id: &str, file: SecretFile) {
        let is_member = self.peer_table.peer(id).is_some_and(|peer| self.proofs.is_member(peer.server.replica));
        if !is_member || self.proofs.is_keeping() || file.secret.0.is_empty() {
            return;
        }
        let number = self.proofs.kept().number;
        if file.number > number {
            // The file is acknowledged when it is sent again.
            self.keep_secret(file);
        } else if file.number == number {
            self.send(conn, RaftFrame::SecretKept { number });
        } else {
            self.give_secret(conn);
        }
    }

    /// Handles the completion of an [`PeerAction::KeepSecret`].
    pub(super) fn on_secret_kept(&mut self, now: Instant) {
        self.proofs.on_kept();
        let number = self.proofs.kept().number;
        self.prove_again();
        for conn in self.links.usable() {
            self.send(conn, RaftFrame::SecretKept { number });
        }
        self.check_soon(now);
    }
}

/// An operator's call that waits for a new secret to reach a majority of members.
#[derive(Debug)]
pub(super) struct Rotation {
    number: u64,
    call: CallId,
    reply: Box<Reply>,
}

impl Peers {
    /// Advances the secret's distribution on the leader and answers completed rotations. On another server, holds the
    /// waiting calls for the next leader.
    pub(in crate::server) fn look_at_secret(&mut self, cx: &mut ServerContext<'_>) {
        if !cx.leader.serves() {
            // The calls are retried at the next leader.
            return self.rotations.drain(..).for_each(|rotation| cx.calls.resume(rotation.call, Next::Hold));
        }
        self.machine.look_at_secret(cx.leader.known.term.0, cx.space.refusal_from(Shortage::Exhausted).is_none());
        self.perform(cx);
        let machine = &self.machine;
        let done = self.rotations.extract_if(.., |rotation| machine.most_have_secret(rotation.number));
        done.for_each(|rotation| cx.calls.resume(rotation.call, Next::Answer(*rotation.reply)));
    }

    pub(in crate::server) fn on_secret_kept(&mut self, cx: &mut ServerContext<'_>) {
        self.machine.on_secret_kept(cx.now);
        self.perform(cx);
        self.look_at_secret(cx);
    }

    /// Starts a rotation that an operator requested from this leader.
    pub(super) fn rotate_secret(&mut self, cx: &mut ServerContext<'_>, call: CallId, reply: Reply) -> Next {
        match self.machine.rotate_secret(cx.leader.known.term.0) {
            Ok(number) => {
                self.rotations.push(Rotation { number, call, reply: Box::new(reply) });
                self.perform(cx);
                Next::Wait
            }
            Err(why) => Next::fail(why),
        }
    }
}

/// The next version that a leader makes.
fn version(term: u64, last: u64) -> u64 {
    last.saturating_add(1).max(term.saturating_mul(VERSIONS_A_TERM))
}
