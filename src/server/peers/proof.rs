//! Authenticates servers by the cluster's secret. Holds this server's copy of the secret and the proof received on each
//! link.
//!
//! Each side of a link sends a challenge in its hello. A server that knows the secret uses it to sign (HMAC-SHA256) the
//! contents of both first hellos: server IDs, cluster IDs, challenges, and which side dialled. A proof therefore cannot
//! be replayed on another link or reflected to its sender. It never contains the secret itself.
//!
//! **Invariant:** once every member has had a secret, a server is admitted only on the strength of its proof, unless
//! `cluster.admit` is `all`. A server that is no member must prove what a new one must, whatever it was before.

use std::collections::{BTreeMap, BTreeSet};

use ring::hmac;

use crate::base::id::ConnId;
use crate::config::Admit;
use crate::conn::Security;
use crate::server::io::{ClusterSecrets, Settings};
use crate::wire::raft::{Hello, KeyFile, SecretFile};

/// Bytes of a secret, of a challenge and of a signature.
const BYTES: usize = 32;
/// Bytes at the end of a secret that mark the key under which it was made.
const MARK_BYTES: usize = 8;
/// Maximum signatures kept from one proof: for the current secret, the previous one, and an operator-supplied one.
const MACS_MAX: usize = 3;

/// The secret that a link's peer has proved it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProvedSecret {
    Nothing,
    /// A secret that is accepted only from members: the previous one, or the present one where a key admits servers.
    OfMembers,
    /// The secret or the key that admits new servers.
    Admitting,
}

/// The signed fields of one side's first hello on a link.
struct SignedHello {
    id: String,
    cluster_id: String,
    challenge: Vec<u8>,
}

/// The handshake state of a link.
struct Handshake {
    is_dialled: bool,
    own: SignedHello,
    other: Option<SignedHello>,
    /// The other side's hello, held until its proof arrives.
    waits: Option<Box<Hello>>,
    /// The other side's latest proof.
    macs: Vec<u8>,
}

impl Handshake {
    /// Returns the bytes that the dialler, or else the acceptor, signs on this link.
    fn text(&self, by_dialler: bool) -> Option<Vec<u8>> {
        let other = self.other.as_ref()?;
        let (dialler, acceptor) = if self.is_dialled { (&self.own, other) } else { (other, &self.own) };
        let mut text = b"holdfast: a server of the cluster, ".to_vec();
        text.push(if by_dialler { b'd' } else { b'a' });
        for side in [dialler, acceptor] {
            for part in [side.id.as_bytes(), side.cluster_id.as_bytes(), &side.challenge] {
                text.extend((part.len() as u64).to_be_bytes());
                text.extend(part);
            }
        }
        Some(text)
    }
}

/// This server's copy of the cluster's secret, and the handshake state of each link.
pub(super) struct Proofs {
    own_id: String,
    entropy: hmac::Key,
    drawn: u64,
    kept: SecretFile,
    /// The secret file being written, if any.
    keeping: Option<SecretFile>,
    given: KeyFile,
    admit: Admit,
    /// Whether the cluster is bootstrapped by several servers.
    names_others: bool,
    /// Whether a server's certificate counts as proof, where the links demand one.
    takes_certificate: bool,
    by_certificate: bool,
    /// Whether the first secret is required of every server at once. With a shared log, a leader that has a configured
    /// secret and no stored one has succeeded lost members, who would never confirm it.
    pub(super) starts_strict: bool,
    /// Whether a cluster was known when the process began.
    has_cluster: bool,
    /// Replica IDs of the members, including this server; `None` until consensus reports them.
    members: Option<BTreeSet<u64>>,
    handshakes: BTreeMap<ConnId, Handshake>,
}

impl std::fmt::Debug for Proofs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Proofs(version {} of the secret, {} links)", self.kept.number, self.handshakes.len())
    }
}

impl Proofs {
    pub(super) fn new(settings: &Settings) -> Proofs {
        let ClusterSecrets { kept, given } = settings.cluster_secrets.clone();
        let names_others = settings.bootstrap_expect != 1 || settings.enrolment.is_some();
        let mut proofs = Proofs {
            own_id: settings.server_id.clone(),
            entropy: hmac::Key::new(hmac::HMAC_SHA256, &settings.entropy.0),
            drawn: 0,
            starts_strict: settings.shares_log && !given.0.is_empty(),
            kept,
            keeping: None,
            given,
            admit: settings.admit,
            names_others,
            takes_certificate: match settings.like_consul.has_consul_membership {
                true => settings.admit != Admit::File,
                false => names_others,
            },
            by_certificate: false,
            has_cluster: !settings.cluster.cluster_id.is_empty(),
            members: None,
            handshakes: BTreeMap::new(),
        };
        proofs.on_security(&settings.rpc_security);
        proofs
    }

    /// Applies the links' TLS settings. If each peer must present a server certificate of the region, that counts as
    /// proof, except on a server configured to run alone. Under `holdfastd agent`, the exception is a server that has a
    /// gossip key, which demands both.
    pub(super) fn on_security(&mut self, security: &Security) {
        self.by_certificate = self.takes_certificate && security.raft_name.is_some();
    }

    /// Returns unpredictable bytes, derived from the process's entropy and the label `what`.
    fn draw(&mut self, what: &str) -> Vec<u8> {
        self.drawn += 1;
        let mut context = hmac::Context::with_key(&self.entropy);
        context.update(what.as_bytes());
        context.update(self.own_id.as_bytes());
        context.update(&self.drawn.to_be_bytes());
        context.sign().as_ref().to_vec()
    }

    // The secret.

    /// Returns the secret file as it is on disk.
    pub(super) fn kept(&self) -> &SecretFile {
        &self.kept
    }

    /// Whether a secret file is being written.
    pub(super) fn is_keeping(&self) -> bool {
        self.keeping.is_some()
    }

    /// Records that `file` is being written.
    pub(super) fn keep(&mut self, file: SecretFile) {
        self.keeping = Some(file);
    }

    /// Records that the pending file is on disk.
    pub(super) fn on_kept(&mut self) {
        if let Some(file) = self.keeping.take() {
            self.kept = file;
        }
    }

    /// Returns a cluster's first secret: the operator's, or else a new one. A secret that admits servers for as long as
    /// it is configured must not outlast that as the cluster's own.
    pub(super) fn first_secret(&mut self) -> KeyFile {
        if self.given.0.is_empty() || self.admits_by_key() { self.fresh_secret() } else { self.given.clone() }
    }

    pub(super) fn admits_only_by_secret(&self) -> bool {
        self.admit == Admit::Secret
    }

    /// Whether a configured key admits servers, in place of the cluster's secret.
    pub(super) fn admits_by_key(&self) -> bool {
        self.admit == Admit::File
    }

    /// Returns a new secret. Where a key admits servers, the secret carries the mark of that key, so that every later
    /// leader can tell whether the key has changed.
    pub(super) fn fresh_secret(&mut self) -> KeyFile {
        let secret = KeyFile(self.draw("secret"));
        if self.admits_by_key() { marked(&secret, &self.given) } else { secret }
    }

    /// Whether a key admits servers, and this server has one.
    pub(super) fn has_key(&self) -> bool {
        self.admits_by_key() && !self.given.0.is_empty()
    }

    /// Whether the secret was made before the key that admits servers was set.
    pub(super) fn predates_key(&self) -> bool {
        self.has_key() && !is_made_under(&self.kept.secret, &self.given)
    }

    // Members.

    pub(super) fn on_members(&mut self, members: BTreeSet<u64>) {
        self.members = Some(members);
    }

    pub(super) fn members(&self) -> impl Iterator<Item = u64> {
        self.members.iter().flatten().copied()
    }

    pub(super) fn is_member(&self, replica: u64) -> bool {
        self.members.as_ref().is_some_and(|members| members.contains(&replica))
    }

    // Links.

    /// Returns this server's challenge for a link, creating it on first use. Every hello on the link carries the same
    /// one.
    pub(super) fn begin_handshake(&mut self, conn: ConnId, is_dialled: bool, cluster_id: &str) -> Vec<u8> {
        if let Some(handshake) = self.handshakes.get(&conn) {
            return handshake.own.challenge.clone();
        }
        let challenge = self.draw("challenge");
        let own =
            SignedHello { id: self.own_id.clone(), cluster_id: cluster_id.to_owned(), challenge: challenge.clone() };
        self.handshakes.insert(conn, Handshake { is_dialled, own, other: None, waits: None, macs: Vec::new() });
        challenge
    }

    /// Records the other side's hello. Returns whether it is the first on this link, which must be answered.
    pub(super) fn hear(&mut self, conn: ConnId, hello: &Hello) -> bool {
        let Some(handshake) = self.handshakes.get_mut(&conn) else { return false };
        let is_first = handshake.other.is_none();
        if is_first {
            handshake.other = Some(SignedHello {
                id: hello.server.id.clone(),
                cluster_id: hello.cluster_id.clone(),
                challenge: hello.challenge.0.clone(),
            });
        }
        if is_first || handshake.waits.is_some() {
            handshake.waits = Some(Box::new(hello.clone()));
        }
        is_first
    }

    /// Records the other side's proof. Returns its hello, if that was waiting for the proof.
    pub(super) fn on_proof(&mut self, conn: ConnId, macs: Vec<u8>) -> Option<Box<Hello>> {
        let handshake = self.handshakes.get_mut(&conn)?;
        handshake.macs = macs;
        handshake.macs.truncate(MACS_MAX * BYTES);
        handshake.waits.take()
    }

    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.handshakes.remove(&conn);
    }

    /// Returns this server's proof for a link, or `None` before the other side's hello.
    pub(super) fn own_proof(&self, conn: ConnId) -> Option<Vec<u8>> {
        let handshake = self.handshakes.get(&conn)?;
        let text = handshake.text(handshake.is_dialled)?;
        let mut secrets = vec![&self.kept.secret, &self.kept.before, &self.given];
        secrets.retain(|secret| !secret.0.is_empty());
        Some(secrets.into_iter().flat_map(|secret| hmac::sign(&key(secret), &text).as_ref().to_vec()).collect())
    }

    /// Returns the challenge that the other side of a link sent.
    pub(super) fn challenge_of_other(&self, conn: ConnId) -> Option<Vec<u8>> {
        Some(self.handshakes.get(&conn)?.other.as_ref()?.challenge.clone())
    }

    /// Returns the challenge that this server sent on a link.
    pub(super) fn own_challenge(&self, conn: ConnId) -> Vec<u8> {
        self.handshakes.get(&conn).map(|handshake| handshake.own.challenge.clone()).unwrap_or_default()
    }

    fn shown(&self, conn: ConnId) -> ProvedSecret {
        let Some(handshake) = self.handshakes.get(&conn) else { return ProvedSecret::Nothing };
        let Some(text) = handshake.text(!handshake.is_dialled) else { return ProvedSecret::Nothing };
        let shows = |secret: &KeyFile| {
            let key = key(secret);
            let mut macs = handshake.macs.chunks(BYTES);
            !secret.0.is_empty() && macs.any(|mac| hmac::verify(&key, &text, mac).is_ok())
        };
        // A secret from the members supersedes the operator's, which may have been rotated because it leaked.
        let admitting = if self.kept.number == 0 || self.admits_by_key() { &self.given } else { &self.kept.secret };
        if self.admit == Admit::All || shows(admitting) {
            ProvedSecret::Admitting
        } else if shows(&self.kept.secret) || shows(&self.kept.before) {
            ProvedSecret::OfMembers
        } else {
            ProvedSecret::Nothing
        }
    }

    /// Whether the link's peer has the secret or the key with which this server admits others.
    pub(super) fn shows_admitting(&self, conn: ConnId) -> bool {
        self.shown(conn) == ProvedSecret::Admitting
    }

    /// Whether the link's peer may become a member. `is_named` says that the configuration lists its address.
    pub(super) fn may_join(&self, conn: ConnId, is_named: bool) -> bool {
        self.by_certificate || self.shows_admitting(conn) || is_named && self.is_bootstrapping()
    }

    /// Whether servers that list each other in their configuration need no further proof. This holds until all members
    /// have the cluster's first secret, and only if the operator supplied none.
    pub(super) fn is_bootstrapping(&self) -> bool {
        !self.kept.is_strict && self.given.0.is_empty() && self.names_others
    }

    /// Whether `replica` is admitted, or may stay, given the proof on its link. `is_named` says that the configuration
    /// lists its address.
    pub(super) fn admits(&self, conn: ConnId, replica: u64, is_named: bool) -> bool {
        let has_group = match &self.members {
            Some(members) => !members.is_empty(),
            None => self.has_cluster || self.kept.number > 0,
        };
        // A server without a cluster has nothing to protect and is looking for peers.
        if self.by_certificate || !has_group && self.given.0.is_empty() {
            return true;
        }
        match self.shown(conn) {
            ProvedSecret::Admitting => true,
            ProvedSecret::OfMembers => self.is_member(replica),
            ProvedSecret::Nothing if self.admits_by_key() => false,
            ProvedSecret::Nothing => {
                !self.kept.is_strict && self.is_member(replica) || is_named && self.is_bootstrapping()
            }
        }
    }
}

fn key(secret: &KeyFile) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &secret.0)
}

/// Returns `secret` with its end replaced by a signature of the rest.
fn marked(secret: &KeyFile, under: &KeyFile) -> KeyFile {
    let random = &secret.0[..secret.0.len().saturating_sub(MARK_BYTES)];
    let mark = hmac::sign(&key(under), &[&b"holdfast: a secret under this key, "[..], random].concat());
    KeyFile([random, &mark.as_ref()[..MARK_BYTES]].concat())
}

/// Whether a cluster's secret was made while this key admitted servers.
pub(crate) fn is_made_under(secret: &KeyFile, key: &KeyFile) -> bool {
    marked(secret, key) == *secret
}
