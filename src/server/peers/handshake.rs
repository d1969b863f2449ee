//! The handshake of a raft link: both sides identify themselves, then prove that they belong to the cluster.
//!
//! A handshake takes four frames: the dialler's hello, the acceptor's hello, the dialler's proof, the acceptor's proof.
//! A link is used only once the other side is admitted.

use std::collections::BTreeMap;

use log::Level;

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::conn::Security;
use crate::forward::servers::MAX_REGIONS;
use crate::wire::body::session::SessionKey;
use crate::wire::class::server::{DUPLICATE, LinkRefusal, NO_PROOF};
use crate::wire::entry::NEWEST_COMMAND;
use crate::wire::raft::{Hello, KeyFile, RaftFrame, ServerHello};

use super::floor;
use super::forks::contradicting;
use super::identity::Verdict;
use super::links::LinkKind;
use super::machine::{FrameOutcome, PeerAction, PeerMachine};

/// Version of the protocol between servers.
const VERSION: u64 = 1;
/// Maximum characters logged of another server's reason for refusing this one.
const REASON_MAX: usize = 400;
/// The log's text for [`NO_PROOF`] where a key admits servers, so that the cluster's secret is no remedy.
const NO_KEY: &str = "it does not show the key that admits servers: give all servers the same key in Consul's encrypt, \
                      or in cluster.secret_file";

/// Cuts another server's reason for a refusal to the length that is logged.
pub(super) fn shortened(reason: &str) -> String {
    reason.chars().take(REASON_MAX).collect()
}

/// Removes from the answer to `theirs` what is disclosed only to a peer that has proved its membership.
fn bare(hello: Hello, theirs: &Hello) -> Hello {
    let met = contradicting(hello.met, theirs);
    Hello { known: Vec::new(), regions: Vec::new(), acknowledged: Vec::new(), addresses: Vec::new(), met, ..hello }
}

impl PeerMachine {
    /// Builds this server's hello for a link.
    pub(super) fn hello(&mut self, conn: ConnId) -> Hello {
        let cluster_id = self.bootstrap.cluster_id().to_owned();
        let is_dialled = self.links.address_of(conn).is_some();
        let challenge = self.proofs.begin_handshake(conn, is_dialled, &cluster_id);
        Hello {
            version: VERSION,
            cluster_id,
            server: self.peer_table.own().clone(),
            bootstrap_expect: self.bootstrap.expect(),
            founders: self.bootstrap.founders().to_vec(),
            known: self.peer_table.known(),
            // No receiver keeps more regions than this, and a hello has a size limit.
            regions: self.regions.iter().take(MAX_REGIONS).map(|(name, at)| (name.clone(), at.clone())).collect(),
            removed: self.removed,
            challenge: KeyFile(challenge),
            rules: Some(self.rules.clone()),
            newest_command: NEWEST_COMMAND,
            acknowledged: self.peer_table.acknowledged(),
            met: self.met(),
            takes_fragments: true,
            takes_lock_waiters: true,
            is_guessing: self.links.is_guess(conn),
            memory_bytes: self.memory_bytes,
            addresses: self.addresses.clone(),
        }
    }

    pub(super) fn send_hello(&mut self, conn: ConnId) {
        let hello = self.hello(conn);
        self.send(conn, RaftFrame::Hello(Box::new(hello)));
    }

    fn send_proof(&mut self, conn: ConnId) {
        if let Some(macs) = self.proofs.own_proof(conn) {
            self.send(conn, RaftFrame::Proof { macs });
        }
    }

    /// Sends a new proof on every established link, after the secret has changed.
    pub(super) fn prove_again(&mut self) {
        for conn in self.links.with_hello_sent() {
            if matches!(self.links.kind(conn), Some(LinkKind::Outgoing(Some(_)) | LinkKind::Incoming(Some(_)))) {
                self.send_proof(conn);
            }
        }
    }

    pub(super) fn on_hello(
        &mut self,
        now: Instant,
        conn: ConnId,
        kind: &LinkKind,
        hello: &Hello,
    ) -> Option<FrameOutcome> {
        let (LinkKind::Outgoing(known) | LinkKind::Incoming(known)) = kind;
        let is_incoming = matches!(kind, LinkKind::Incoming(_));
        if hello.server.id == self.peer_table.own().id {
            self.on_own_hello(now, conn, is_incoming, hello);
            return None;
        }
        if !is_incoming {
            self.note_answer(now, conn, hello);
        }
        let other = known.as_ref().is_some_and(|id| *id != hello.server.id);
        let objection = if other { Some("it was another server before".to_owned()) } else { self.objection(hello) };
        if let Some(why) = objection {
            self.refuse(now, conn, is_incoming, hello, why);
            return None;
        }
        if known.is_some() {
            return self.on_admitted_hello(now, conn, kind, hello);
        }
        // Create our challenge before recording theirs: the proofs sign both sides' first hellos.
        let answer = if is_incoming { Some(self.hello(conn)) } else { None };
        let is_first = self.proofs.hear(conn, hello);
        match answer {
            _ if !is_first => {}
            Some(own) => self.send(conn, RaftFrame::Hello(Box::new(bare(own, hello)))),
            None => self.send_proof(conn),
        }
        None
    }

    /// Handles the other side's proof of the cluster's secret.
    pub(super) fn on_proof(
        &mut self,
        now: Instant,
        conn: ConnId,
        kind: &LinkKind,
        macs: Vec<u8>,
    ) -> Option<FrameOutcome> {
        let hello = self.proofs.on_proof(conn, macs)?;
        // Either server may have joined another cluster since that hello.
        if let Some(why) = self.objection(&hello) {
            self.refuse(now, conn, matches!(kind, LinkKind::Incoming(_)), &hello, why);
            return None;
        }
        self.admit_or_refuse(now, conn, kind, &hello)
    }

    /// Admits or refuses the other side of a link.
    fn admit_or_refuse(&mut self, now: Instant, conn: ConnId, kind: &LinkKind, hello: &Hello) -> Option<FrameOutcome> {
        let is_incoming = matches!(kind, LinkKind::Incoming(_));
        let is_proved = self.admits(conn, &hello.server);
        let objection = if is_proved { self.fork_objection(hello) } else { Some(NO_PROOF.to_owned()) };
        if let Some(why) = objection {
            self.refuse(now, conn, is_incoming, hello, why);
            return None;
        }
        // The other server dials again, and this one may have found its cluster by then.
        let verdict = if self.is_meant(conn, is_incoming, hello) {
            self.verdict(now, conn, &hello.server)
        } else {
            Verdict::Undecided
        };
        if verdict == Verdict::Undecided {
            self.close(conn);
            return None;
        }
        // A duplicate gets the proof too, since it believes only a member.
        if is_incoming {
            self.send_proof(conn);
        }
        let Verdict::Duplicate(reason) = verdict else { return self.on_admitted_hello(now, conn, kind, hello) };
        self.log_refusal(now, hello, &reason);
        self.send(conn, RaftFrame::Refused { reason });
        self.links.refuse(now, conn);
        self.links.on_refused(conn);
        None
    }

    /// Handles a hello from an admitted server: records its contents and establishes the link.
    fn on_admitted_hello(
        &mut self,
        now: Instant,
        conn: ConnId,
        kind: &LinkKind,
        hello: &Hello,
    ) -> Option<FrameOutcome> {
        let (LinkKind::Outgoing(known) | LinkKind::Incoming(known)) = kind;
        let is_incoming = matches!(kind, LinkKind::Incoming(_));
        self.hello_is_old |= self.peer_table.hear(now, hello);
        if !hello.regions.is_empty() {
            self.actions.push_back(PeerAction::Regions(hello.regions.clone()));
        }
        let own = self.peer_table.own().replica;
        let acknowledged = hello.acknowledged.iter().find(|known| known.replica == own);
        self.actions.extend(acknowledged.map(|known| PeerAction::Acknowledged(known.index)));
        let (id, replica) = (&hello.server.id, hello.server.replica);
        if is_incoming {
            if let Some(older) = self.links.settle_incoming(now, conn, id, replica) {
                self.close(older);
            }
            if known.is_none() {
                self.links.retry_refused(now, &hello.server.rpc_addr);
            }
            self.send_hello(conn);
        } else if !self.links.settle_outgoing(now, conn, id, replica) {
            self.close(conn);
            self.step(now);
            return None;
        }
        self.step(now);
        let is_new = !is_incoming && known.is_none();
        if is_new {
            let address = self.links.address_of(conn).map(|address| address.to_string()).unwrap_or_default();
            self.log(Level::Info, format!("linked to a server: name={} id={id} address={address}", hello.server.name));
        }
        Some(if is_new { FrameOutcome::Up(replica) } else { FrameOutcome::Changed })
    }

    fn admits(&self, conn: ConnId, server: &ServerHello) -> bool {
        self.proofs.admits(conn, server.replica, self.links.is_named(conn, &server.id))
    }

    /// Whether this server, which is linked, may become a member.
    pub(super) fn may_join(&self, id: &str) -> bool {
        let conn = self.links.to_server(id);
        conn.is_some_and(|conn| self.proofs.may_join(conn, self.links.is_named(conn, id)))
    }

    fn objection(&self, hello: &Hello) -> Option<String> {
        self.peer_table
            .refusal_reason(hello, VERSION, self.bootstrap.cluster_id())
            .or_else(|| floor::objection(hello))
            .or_else(|| self.datacenter_objection(hello))
    }

    fn refuse(&mut self, now: Instant, conn: ConnId, is_incoming: bool, hello: &Hello, why: String) {
        if self.is_taken_for_a_member(hello) {
            self.identity.mistaken_at = Some(now);
        }
        self.log_refusal(now, hello, &why);
        self.turn_away(now, conn, is_incoming, why);
    }

    /// Returns the reason for a refusal with the remedy that fits this server's settings.
    fn explained<'a>(&self, reason: &'a str) -> &'a str {
        let needs_key = self.proofs.admits_by_key() || self.asking.has_consul_membership;
        if needs_key && LinkRefusal::of(reason) == LinkRefusal::NoProof { NO_KEY } else { reason }
    }

    fn log_refusal(&mut self, now: Instant, Hello { server, .. }: &Hello, why: &str) {
        let why = self.explained(why);
        let text = format!("refused a server: name={} address={} error={why:?}", server.name, server.rpc_addr);
        self.log_seldom(now, Level::Error, text);
    }

    fn turn_away(&mut self, now: Instant, conn: ConnId, is_incoming: bool, reason: String) {
        if is_incoming {
            self.send(conn, RaftFrame::Refused { reason });
            self.links.refuse(now, conn);
        } else {
            self.links.on_refused(conn);
            self.close(conn);
        }
    }

    /// Handles a hello with this server's own ID. The link leads to this server or to a copy of it.
    fn on_own_hello(&mut self, now: Instant, conn: ConnId, is_incoming: bool, hello: &Hello) {
        let is_itself = hello.server == *self.peer_table.own();
        let text = format!(
            "{DUPLICATE}: another server has this server's id, a copied data directory? address={:?}",
            shortened(&hello.server.rpc_addr)
        );
        if is_incoming {
            // Anybody may send such a hello, so it is logged and no more, and the answer lists no other server.
            if !is_itself {
                self.log_seldom(now, Level::Error, text);
            }
            let bare = bare(self.hello(conn), hello);
            self.send(conn, RaftFrame::Hello(Box::new(bare)));
            self.links.refuse(now, conn);
            return;
        }
        if is_itself {
            self.links.mark_own_address(now, conn);
        } else {
            self.on_duplicate_dialled(now, conn, text);
            self.links.on_refused(conn);
        }
        self.close(conn);
    }

    /// Logs another server's refusal of this one and closes the link.
    pub(super) fn on_refused(&mut self, now: Instant, conn: ConnId, reason: &str) {
        let address = self.links.address_of(conn).map(|address| address.to_string()).unwrap_or_default();
        self.last_refusal = Some((now, LinkRefusal::of(reason) == LinkRefusal::NoProof));
        let why = shortened(self.explained(reason));
        let text = format!("another server refused this one: address={address} error={why:?}");
        self.log_seldom(now, Level::Error, text);
        self.links.on_refused(conn);
        self.close(conn);
    }

    /// Returns the credential that this server presents when it calls `replica`: the challenge that the replica sent on
    /// our outbound link to it.
    pub(in crate::server) fn own_pass(&self, replica: u64) -> SessionKey {
        let conn = self.links.to_replica(replica);
        SessionKey(conn.and_then(|conn| self.proofs.challenge_of_other(conn)).unwrap_or_default())
    }

    /// Returns the credentials that other servers present to this one, by server ID: the challenges that this server
    /// sent on their inbound links.
    pub(in crate::server) fn passes(&self) -> BTreeMap<String, SessionKey> {
        let linked = self.links.with_hello_sent().into_iter().filter_map(|conn| match self.links.kind(conn)? {
            LinkKind::Incoming(Some(id)) => Some((id, SessionKey(self.proofs.own_challenge(conn)))),
            _ => None,
        });
        linked.collect()
    }

    // Rechecking established links when the requirements change.

    /// Applies new TLS settings and schedules a recheck of the links.
    pub(in crate::server) fn on_security(&mut self, now: Instant, security: &Security) {
        self.proofs.on_security(security);
        self.check_soon(now);
    }

    /// Schedules a recheck of the links, leaving the other servers time to prove a new secret.
    pub(super) fn check_soon(&mut self, now: Instant) {
        if !self.links.is_empty() {
            self.check_at = Some(now + super::secret::PROOF_GRACE);
        }
    }

    /// Closes the links whose peers would no longer be admitted, if a recheck is due.
    pub(super) fn check_links(&mut self, now: Instant) {
        if self.check_at.is_none_or(|at| now < at) {
            return;
        }
        self.check_at = None;
        for conn in self.links.with_hello_sent() {
            let (id, is_incoming) = match self.links.kind(conn) {
                Some(LinkKind::Outgoing(Some(id))) => (id, false),
                Some(LinkKind::Incoming(Some(id))) => (id, true),
                _ => continue,
            };
            let Some(server) = self.peer_table.peer(&id).map(|peer| peer.server.clone()) else { continue };
            if !self.admits(conn, &server) {
                let text = format!(
                    "a server is not a member of this cluster: name={} address={}",
                    server.name, server.rpc_addr
                );
                self.log_seldom(now, Level::Warn, format!("{text} error={:?}", self.explained(NO_PROOF)));
                self.turn_away(now, conn, is_incoming, NO_PROOF.to_owned());
            }
        }
    }
}
