//! Distributes the key ring's keys between servers. A new key is on a majority's disks before the log names it, and a
//! server that lacks a key requests it.
//!
//! With raft, every majority includes a server with the key, so any leader can obtain it. If a database chooses the
//! leader, or files were lost, no reachable server may have it. The leader then creates another key after a timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::VariableCipher;
use crate::base::backoff::Backoff;
use crate::base::id::{ConnId, ReplicaId};
use crate::base::time::Instant;
use crate::state::State;
use crate::wire::entry::Command;
use crate::wire::raft::{KeyFile, RaftFrame};

use super::link_sender::LinkSender;
use crate::server::context::consensus_queue::OwnProposal;
use crate::server::io::ClusterOutput;

/// Longest interval between requests for missing keys, and the interval for resending a new key.
const RETRY_MAX: Duration = Duration::from_secs(1);
/// First retry interval for missing keys; it doubles each time. It is short because the other server may simply not
/// know the membership yet.
const RETRY_MIN: Duration = Duration::from_millis(25);
/// Time after which a leader that cannot obtain the newest key creates another. No request is served without a key.
const REPLACE_KEY_AFTER: Duration = Duration::from_secs(15);
/// Maximum size of a key file. A real one has about 100 bytes.
const FILE_BYTES_MAX: usize = 4096;
/// Maximum number of keys requested in one frame, and of keys being written to disk.
const KEYS_MAX: usize = 256;
/// Maximum number of queued reads of key files.
const READS_MAX: usize = 64;

/// The state of key distribution between servers.
#[derive(Default)]
pub(in crate::server) struct KeyExchange {
    /// Index of the signing keys at the last check of which keys are on the local disk.
    checked: Option<u64>,
    /// IDs of the keys that the log names and the local disk lacks.
    wanted: BTreeSet<String>,
    ask_at: Option<Instant>,
    backoff: Backoff,
    another: ReplacementKey,
    reads: VecDeque<(Read, Vec<String>)>,
    /// Whether the first of `reads` is in progress.
    reading: bool,
    /// Keys being written to disk, each with the link on which to acknowledge it.
    keeping: BTreeMap<String, ConnId>,
    spread: Option<Spread>,
    import: Option<Import>,
    actions: VecDeque<KeyAction>,
}

/// Whether this leader creates a replacement for a key that it cannot obtain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplacementKey {
    #[default]
    No,
    /// Create one at this time, unless a key has arrived by then.
    At(Instant),
    /// A key was requested, which happens once per leadership. The disk worker retries until it has created one.
    Requested,
}

/// Purpose of a read of key files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Read {
    /// Find out which keys are present, as of this index of the signing keys.
    Check(u64),
    /// Send the keys to the server that requested them on this link.
    Give(ConnId),
    /// Distribute a new key.
    Spread,
    /// Find the keys of a snapshot, for the restore with this ID.
    Restore(u64),
}

/// A key that was made on this server.
pub(in crate::server) struct FreshKey {
    /// ID of the key.
    pub(in crate::server) key_id: String,
    /// Command to propose once the key is on enough disks.
    pub(in crate::server) command: Command,
    /// Purpose of that proposal.
    pub(in crate::server) internal: OwnProposal,
    /// Keys to start using at the same time.
    pub(in crate::server) keys: Option<(Arc<Signer>, Arc<VariableCipher>)>,
}

/// The keys of a snapshot that are being written to disk, one at a time.
struct Import {
    /// ID of the restore.
    id: u64,
    /// The last one is being written.
    carried: Vec<(String, KeyFile)>,
    /// The keys to read afterwards.
    needed: Vec<String>,
}

/// A new key that is being distributed to a majority.
struct Spread {
    key: FreshKey,
    file: Option<KeyFile>,
    /// Replicas that have it on disk.
    kept: BTreeSet<u64>,
    again_at: Instant,
}

impl KeyExchange {
    /// Returns the next deadline.
    pub(in crate::server) fn next(&self) -> Option<Instant> {
        let spread = self.spread.as_ref().map(|spread| spread.again_at);
        let another = if let ReplacementKey::At(at) = self.another { Some(at) } else { None };
        [self.ask_at, another, spread].into_iter().flatten().min()
    }

    /// Abandons the distribution of a new key when leadership is lost. The next leader creates its own if needed.
    pub(in crate::server) fn stop_spreading(&mut self) {
        self.spread = None;
        self.another = ReplacementKey::No;
    }
}

/// The view of the cluster that key distribution needs.
pub(in crate::server) struct KeyContext<'a> {
    pub(in crate::server) now: Instant,
    /// Current state, which lists the keys.
    pub(in crate::server) state: &'a State,
    /// Replica ID of this server.
    pub(in crate::server) replica: u64,
    /// The voting members.
    pub(in crate::server) voters: &'a [ReplicaId],
    /// Whether there are other members, which must store the keys too.
    pub(in crate::server) is_shared: bool,
    /// Whether the servers share a log, so that a leader needs no majority.
    pub(in crate::server) shares_log: bool,
    /// Whether this server is the leader and has no key to serve with.
    pub(in crate::server) waits: bool,
}

/// An action for the owner of the key exchange to perform.
pub(in crate::server) enum KeyAction {
    /// Perform a file operation.
    File(ClusterOutput),
    /// Load the keys that are on this disk, this one as the newest; another is made when it is not there.
    Load(String),
    /// Propose this command, because the key is on enough disks.
    Propose(Command, OwnProposal),
    /// Start using these keys.
    Use(Arc<Signer>, Arc<VariableCipher>),
    /// Pass these key files to the restore with this ID.
    Found(u64, Vec<(String, KeyFile)>),
    /// Write a log line.
    Log(Level, String),
}

impl KeyExchange {
    /// Returns the next action for the owner.
    pub(in crate::server) fn poll_action(&mut self) -> Option<KeyAction> {
        self.actions.pop_front()
    }

    /// Checks that every key named in the log is on the local disk and that the newest is in use.
    pub(in crate::server) fn look(&mut self, ring: &KeyContext<'_>) {
        let index = ring.state.signing_keys_index().0;
        let is_checked = self.checked == Some(index);
        let is_requested = self.reads.iter().any(|(what, _)| matches!(what, Read::Check(_)));
        if ring.is_shared && !is_checked && !is_requested {
            self.reload(ring);
        }
    }

    /// Loads the keys on the local disk again, including any that an operator has copied there.
    pub(in crate::server) fn reload(&mut self, ring: &KeyContext<'_>) {
        let listed = ring.state.signing_keys().iter().map(|key| key.key_id.as_str());
        let unlisted = ring.state.key_uses().map(|(key_id, _)| key_id).filter(|id| !ring.state.is_key_listed(id));
        // The newest key comes last.
        let key_ids: Vec<String> = unlisted.chain(listed).map(str::to_owned).collect();
        if !ring.state.signing_keys().is_empty() {
            self.read(Read::Check(ring.state.signing_keys_index().0), key_ids);
        }
    }

    /// Stores the keys that a snapshot has `carried`, and then reads the `needed` ones for the restore with this ID. One
    /// restore runs at a time, so the queue's limit does not apply.
    pub(in crate::server) fn find(&mut self, id: u64, carried: Vec<(String, KeyFile)>, needed: Vec<String>) {
        if let Some((key_id, secret)) = carried.last().cloned() {
            self.import = Some(Import { id, carried, needed });
            return self.actions.push_back(KeyAction::File(ClusterOutput::KeepKey { key_id, secret }));
        }
        self.reads.push_back((Read::Restore(id), needed));
        self.read_next();
    }

    /// Like [`KeyExchange::look`], but ignores the previous result. Also starts the timer for a replacement key if this
    /// leader has none.
    pub(in crate::server) fn look_anew(&mut self, ring: &KeyContext<'_>) {
        self.checked = None;
        if ring.waits && self.another == ReplacementKey::No {
            self.another = ReplacementKey::At(ring.now + REPLACE_KEY_AFTER);
        }
        self.look(ring);
    }

    fn read(&mut self, what: Read, key_ids: Vec<String>) {
        if self.reads.len() < READS_MAX {
            self.reads.push_back((what, key_ids));
            self.read_next();
        }
    }

    fn read_next(&mut self) {
        if !self.reading
            && let Some((_, key_ids)) = self.reads.front()
        {
            self.reading = true;
            self.actions.push_back(KeyAction::File(ClusterOutput::ReadKeys(key_ids.clone())));
        }
    }

    /// Handles the result of reading key files.
    pub(in crate::server) fn on_files(
        &mut self,
        ring: &KeyContext<'_>,
        links: &mut impl LinkSender,
        files: Vec<(String, KeyFile)>,
    ) {
        self.reading = false;
        let Some((what, key_ids)) = self.reads.pop_front() else { return };
        match what {
            Read::Check(index) => self.on_checked(ring, links, index, &key_ids, &files),
            Read::Restore(id) => self.actions.push_back(KeyAction::Found(id, files)),
            Read::Give(conn) => {
                for (key_id, secret) in files {
                    links.send(conn, &RaftFrame::Key { key_id, secret });
                }
            }
            Read::Spread => {
                if let Some(spread) = &mut self.spread {
                    let file = files.into_iter().find(|(key_id, _)| *key_id == spread.key.key_id);
                    spread.file = file.map(|(_, file)| file);
                    spread.again_at = ring.now;
                    self.spread_on(ring, links);
                }
            }
        }
        self.read_next();
    }

    /// Handles the result of a check: loads the newest key if it is present, and requests the missing ones.
    fn on_checked(
        &mut self,
        ring: &KeyContext<'_>,
        links: &mut impl LinkSender,
        index: u64,
        key_ids: &[String],
        files: &[(String, KeyFile)],
    ) {
        let has = |id: &&String| files.iter().any(|(there, _)| there == *id);
        let missing: BTreeSet<String> = key_ids.iter().filter(|id| !has(id)).cloned().collect();
        let is_news = !missing.is_subset(&self.wanted) || self.ask_at.is_none();
        // A server that replays the log may be alone for a moment, and must check again once it can ask others.
        self.checked = ring.is_shared.then_some(index);
        self.wanted = missing;
        if let Some(newest) = key_ids.last()
            && !self.wanted.contains(newest)
        {
            // This loads the older keys too, for data that is still encrypted with them.
            self.actions.push_back(KeyAction::Load(newest.clone()));
        }
        if self.wanted.is_empty() || !ring.is_shared {
            self.ask_at = None;
        } else if is_news {
            let text = format!("asking other servers for missing keys: keys={}", self.wanted.len());
            self.actions.push_back(KeyAction::Log(Level::Info, text));
            (self.ask_at, self.backoff) = (Some(ring.now), Backoff::default());
            self.ask(ring.now, links);
        }
    }

    fn ask(&mut self, now: Instant, links: &mut impl LinkSender) {
        if self.ask_at.is_none_or(|at| now < at) {
            return;
        }
        self.ask_at = Some(self.backoff.next_attempt(now, RETRY_MIN..=RETRY_MAX));
        let key_ids: Vec<String> = self.wanted.iter().take(KEYS_MAX).cloned().collect();
        for conn in links.usable() {
            links.send(conn, &RaftFrame::KeysWanted { key_ids: key_ids.clone() });
        }
    }

    /// Handles a key frame from a member. Replies go to `conn`.
    pub(in crate::server) fn on_frame(
        &mut self,
        ring: &KeyContext<'_>,
        links: &mut impl LinkSender,
        conn: ConnId,
        replica: u64,
        frame: RaftFrame,
    ) {
        match frame {
            RaftFrame::KeysWanted { key_ids } => {
                // Only what the log names is given away.
                let named = |id: &String| ring.state.is_key_listed(id) || ring.state.is_key_used(id);
                let key_ids: Vec<String> = key_ids.into_iter().take(KEYS_MAX).filter(named).collect();
                if !key_ids.is_empty() {
                    self.read(Read::Give(conn), key_ids);
                }
            }
            RaftFrame::Key { key_id, secret } => {
                let fits = secret.0.len() <= FILE_BYTES_MAX && key_id.len() == 36 && self.keeping.len() < KEYS_MAX;
                // The sender may be behind, or may answer a request from before the removal.
                let is_removed = ring.state.is_key_removed(&key_id) && !ring.state.is_key_used(&key_id);
                if fits && !is_removed && !self.keeping.contains_key(&key_id) {
                    self.keeping.insert(key_id.clone(), conn);
                    self.actions.push_back(KeyAction::File(ClusterOutput::KeepKey { key_id, secret }));
                }
            }
            RaftFrame::KeyKept { key_id } => {
                if let Some(spread) = &mut self.spread
                    && spread.key.key_id == key_id
                {
                    spread.kept.insert(replica);
                    self.spread_on(ring, links);
                }
            }
            _ => {}
        }
    }

    /// Handles the result of writing a key received from another server.
    pub(in crate::server) fn on_kept(
        &mut self,
        ring: &KeyContext<'_>,
        links: &mut impl LinkSender,
        key_id: &str,
        error: Option<String>,
    ) {
        let conn = self.keeping.remove(key_id);
        // A key that could not be stored is reported as missing by the read.
        let is_imported = |import: &mut Import| import.carried.last().is_some_and(|(last, _)| last == key_id);
        if let Some(Import { id, mut carried, needed }) = self.import.take_if(is_imported) {
            carried.pop();
            self.find(id, carried, needed);
        }
        if let Some(error) = error {
            let text = format!("key not saved: key_id={key_id} error={error:?}");
            return self.actions.push_back(KeyAction::Log(Level::Error, text));
        }
        if let Some(conn) = conn {
            links.send(conn, &RaftFrame::KeyKept { key_id: key_id.to_owned() });
        }
        if self.wanted.remove(key_id) {
            if self.wanted.is_empty() {
                self.actions
                    .push_back(KeyAction::Log(Level::Info, "keys that were missing are on this server now".to_owned()));
                self.ask_at = None;
            }
            self.look_anew(ring);
        }
    }

    /// Distributes a new key, and proposes it once a majority has it on disk. A lone server proposes it immediately.
    pub(in crate::server) fn spread(&mut self, ring: &KeyContext<'_>, fresh: FreshKey) {
        if self.spread.as_ref().is_some_and(|spread| spread.key.key_id == fresh.key_id) {
            return;
        }
        if !ring.is_shared {
            return self.end(fresh);
        }
        let (key_id, again_at) = (fresh.key_id.clone(), ring.now + RETRY_MAX);
        self.spread = Some(Spread { key: fresh, file: None, kept: [ring.replica].into(), again_at });
        self.read(Read::Spread, vec![key_id]);
    }

    /// Sends the new key to the voters that lack it, or proposes it if a majority has it.
    fn spread_on(&mut self, ring: &KeyContext<'_>, links: &mut impl LinkSender) {
        let Some(spread) = &mut self.spread else { return };
        let (kept, mut lacking): (Vec<u64>, Vec<u64>) =
            ring.voters.iter().map(|replica| replica.0).partition(|replica| spread.kept.contains(replica));
        if ring.waits && ring.shares_log {
            // Nothing is served until there is a key, and those that are gone may stay away.
            lacking.retain(|replica| links.to_replica(*replica).is_some());
        }
        if kept.len() > lacking.len() {
            if let Some(spread) = self.spread.take() {
                self.end(spread.key);
            }
            return;
        }
        if ring.now < spread.again_at {
            return;
        }
        spread.again_at = ring.now + RETRY_MAX;
        let key_id = spread.key.key_id.clone();
        let Some(secret) = spread.file.clone() else { return self.read(Read::Spread, vec![key_id]) };
        for conn in lacking.into_iter().filter_map(|replica| links.to_replica(replica)).collect::<Vec<_>>() {
            links.send(conn, &RaftFrame::Key { key_id: key_id.clone(), secret: secret.clone() });
        }
    }

    fn end(&mut self, key: FreshKey) {
        self.actions.push_back(KeyAction::Propose(key.command, key.internal));
        self.actions.extend(key.keys.map(|(signer, cipher)| KeyAction::Use(signer, cipher)));
    }

    /// Handles any deadlines that have passed.
    pub(in crate::server) fn on_due(&mut self, ring: &KeyContext<'_>, links: &mut impl LinkSender) {
        self.ask(ring.now, links);
        if matches!(self.another, ReplacementKey::At(at) if at <= ring.now) {
            self.another = ReplacementKey::Requested;
            let newest = ring.state.signing_keys().last().filter(|_| ring.waits && self.spread.is_none());
            self.actions.extend(newest.map(|key| KeyAction::Load(key.key_id.clone())));
        }
        if self.spread.as_ref().is_some_and(|spread| spread.again_at <= ring.now) {
            self.spread_on(ring, links);
        }
    }
}
