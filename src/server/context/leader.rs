//! Tracks which server leads, and whether this one is ready to serve as leader.

use crate::base::time::{Instant, WallTime};
use crate::consensus::Leadership;
use crate::consensus::lease::history::DatabaseStatus;
use crate::forward::route::LeaderView;

/// This server's view of the leadership.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Leader {
    pub(in crate::server) known: Leadership,
    /// Time at which a leader was last heard from; `None` for never.
    pub(in crate::server) heard: Option<Instant>,
    /// Time since which the current leader has been known.
    pub(in crate::server) since: Option<WallTime>,
    /// End of this server's lease, before which no other server can lead.
    pub(in crate::server) lease: Instant,
    /// Whether the parked queries have been rerouted since the lease ended.
    pub(in crate::server) has_lapsed: bool,
    /// Whether the encryption and signing keys for this leadership are loaded.
    has_keys: bool,
    /// The keys of a restored snapshot that this leader has yet to load, and the time at which it serves without them.
    awaited_keys: Option<(Vec<String>, Instant)>,
    /// The progress of this leadership with `acl.initial_token_file`.
    pub(in crate::server) initial_token: InitialToken,
    /// Whether this server's state differs from that of the others, so that it no longer serves anything.
    pub(in crate::server) diverged: bool,
    /// Description of how this server's rules are laxer than the others', if they are. Such a server must not lead.
    pub(in crate::server) lax: Option<String>,
    /// Whether others require ACL tokens and this server does not. It then serves nothing and forwards everything.
    pub(in crate::server) is_barred: bool,
    /// This process's standing in its cluster.
    pub(in crate::server) standing: Standing,
    /// Whether this server has fallen behind the leader for lack of disk space, so that it forwards all reads.
    pub(in crate::server) is_stuck: bool,
    /// Whether this server has been unable to learn of new entries for the hold timeout. It then serves only the event
    /// streams that accept stale data.
    pub(in crate::server) lacks_news: bool,
    /// Whether this server lacks news or lags, so that relays should prefer another.
    pub(in crate::server) is_behind: bool,
    /// Whether this server has neither led nor been linked to a leader since it started with a database. That database
    /// may be a copy, which names the original's servers, so this server sends no call and no client to any of them.
    pub(in crate::server) awaits_admission: bool,
    /// Whether this server has started with an empty log, and has not applied the entry that makes it a member. Until
    /// then its state may lack anything that the cluster had stored before.
    pub(in crate::server) awaits_membership: bool,
    /// The replica's view of the database, with the postgres engine.
    pub(in crate::server) database: DatabaseStatus,
}

/// The progress of a new leader in creating the token of `acl.initial_token_file`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server) enum InitialToken {
    #[default]
    Unchecked,
    Proposed,
    Settled,
}

/// Whether a server may serve its state. Only that of a member learns of deleted tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::server) enum Standing {
    /// The process is a member, or a relay that is not refused.
    #[default]
    Member,
    /// The server has not been added yet, or has been removed. It forwards every call that needs the state.
    Outside,
    /// The cluster has refused the key of the server or agent. It serves only health and metrics.
    Revoked,
}

/// The changes that a leadership update brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) struct LeaderChange {
    /// Whether the leader is a different server than before, or there is none any more.
    pub(in crate::server) is_another: bool,
    /// Whether this server was elected or deposed.
    pub(in crate::server) is_about_self: bool,
    /// Whether this server leads and has just caught up.
    pub(in crate::server) begins: bool,
}

impl Leader {
    /// Returns the view of a server that has just started.
    pub(in crate::server) fn new(shares_log: bool) -> Leader {
        Leader { awaits_admission: shares_log, ..Leader::default() }
    }

    /// Applies a leadership update from the consensus thread, and returns the changes.
    pub(in crate::server) fn on_leadership(&mut self, now: Instant, wall: WallTime, known: Leadership) -> LeaderChange {
        let known = if self.diverged { Leadership { term: known.term, ..Leadership::default() } } else { known };
        let news = LeaderChange {
            is_another: known.leader != self.known.leader,
            is_about_self: known.is_self != self.known.is_self,
            begins: known.is_self && known.ready && !self.known.ready,
        };
        if news.begins {
            self.prepare_to_serve();
        }
        if news.is_another {
            self.since = Some(wall);
        }
        if known.is_self {
            (self.heard, self.awaits_admission) = (Some(now), false);
        }
        self.known = known;
        news
    }

    /// Keeps this leader from serving until its keys and the initial token have been checked.
    pub(in crate::server) fn prepare_to_serve(&mut self) {
        (self.has_keys, self.initial_token) = (false, InitialToken::Unchecked);
    }

    /// Keeps this leader from serving until it has these keys, or until that time.
    pub(in crate::server) fn await_keys(&mut self, key_ids: Vec<String>, until: Instant) {
        self.prepare_to_serve();
        self.awaited_keys = Some((key_ids, until));
    }

    /// Returns whether that wait goes on. `has` says whether a key is loaded.
    pub(in crate::server) fn awaits_keys(&mut self, now: Instant, has: impl Fn(&str) -> bool) -> bool {
        self.awaited_keys.take_if(|(key_ids, until)| *until <= now || key_ids.iter().all(|key_id| has(key_id)));
        self.awaited_keys.is_some()
    }

    /// Ends that wait if its time is up, and returns whether it has.
    pub(in crate::server) fn gives_up_keys(&mut self, now: Instant) -> bool {
        self.awaited_keys.take_if(|(_, until)| *until <= now).is_some() && self.lacks_keys()
    }

    /// Notes that the keys are loaded. Returns whether this leadership was waiting for them.
    pub(in crate::server) fn on_keys(&mut self) -> bool {
        self.known.ready && !std::mem::replace(&mut self.has_keys, true)
    }

    /// Sets the end of the lease. Returns whether that lets this server serve again after its lease had expired.
    pub(in crate::server) fn on_lease(&mut self, now: Instant, until: Instant) -> bool {
        let was_over = now >= std::mem::replace(&mut self.lease, until);
        self.has_lapsed &= now >= until;
        was_over && now < until && self.known.is_self
    }

    /// Returns whether this server leads and is ready to serve.
    pub(in crate::server) fn serves(&self) -> bool {
        self.known.is_self && self.view().ready
    }

    /// Returns whether this server leads, is ready and holds the lease, so that no other server can lead.
    pub(in crate::server) fn leads_with_lease(&self, now: Instant) -> bool {
        self.serves() && now < self.lease
    }

    /// Whether another server leads.
    pub(in crate::server) fn is_another(&self) -> bool {
        !self.known.is_self && self.known.leader.is_some()
    }

    pub(in crate::server) fn view(&self) -> LeaderView {
        LeaderView { is_self: self.known.is_self, ready: self.known.ready && self.has_keys && !self.is_barred }
    }

    /// Returns whether this server leads but still lacks the keys that it needs to serve.
    pub(in crate::server) fn lacks_keys(&self) -> bool {
        self.known.is_self && self.known.ready && !self.has_keys
    }
}
