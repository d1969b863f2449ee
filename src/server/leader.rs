//! What is known of who leads.

use crate::base::time::{Instant, WallTime};
use crate::consensus::Leadership;
use crate::forward::route::LeaderView;

/// Who leads, as this server knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Leader {
    pub(super) known: Leadership,
    /// When a leader was last heard; `None` for never.
    pub(super) heard: Option<Instant>,
    /// Since when the same server is known to lead.
    pub(super) since: Option<WallTime>,
    /// Nobody else leads before then.
    pub(super) lease: Instant,
    /// The keys are there that this leadership seals and signs with.
    has_keys: bool,
    /// The state differs from that of the other servers: nothing is served any more.
    pub(super) diverged: bool,
    /// In what this server accepts more than others: it does not lead.
    pub(super) lax: Option<String>,
    /// It asks for no tokens where others do: it answers nobody, and passes everything on.
    pub(super) is_barred: bool,
}

/// What is new about who leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderNews {
    /// Another server is named than before, or none.
    pub(super) is_another: bool,
    /// This server was elected, or deposed.
    pub(super) is_about_self: bool,
    /// This server leads, and has caught up just now.
    pub(super) begins: bool,
}

impl Leader {
    /// Takes what the consensus thread says.
    pub(super) fn on_leadership(&mut self, now: Instant, wall: WallTime, known: Leadership) -> LeaderNews {
        let known = if self.diverged { Leadership { term: known.term, ..Leadership::default() } } else { known };
        let news = LeaderNews {
            is_another: known.leader != self.known.leader,
            is_about_self: known.is_self != self.known.is_self,
            begins: known.is_self && known.ready && !self.known.ready,
        };
        self.has_keys &= !news.begins;
        if news.is_another {
            self.since = Some(wall);
        }
        if known.is_self {
            self.heard = Some(now);
        }
        self.known = known;
        news
    }

    /// There are keys to seal and sign with. True when this leadership has waited for them.
    pub(super) fn on_keys(&mut self) -> bool {
        self.known.ready && !std::mem::replace(&mut self.has_keys, true)
    }

    /// Nobody else leads before then. True when this server can serve again by that.
    pub(super) fn on_lease(&mut self, now: Instant, until: Instant) -> bool {
        let was_over = now >= std::mem::replace(&mut self.lease, until);
        was_over && now < until && self.known.is_self
    }

    /// Whether this server leads, and is ready to.
    pub(super) fn serves(&self) -> bool {
        self.known.is_self && self.view().ready
    }

    /// Whether it does, and nobody else can.
    pub(super) fn leads_alone(&self, now: Instant) -> bool {
        self.serves() && now < self.lease
    }

    /// Whether another server leads.
    pub(super) fn is_another(&self) -> bool {
        !self.known.is_self && self.known.leader.is_some()
    }

    pub(super) fn view(&self) -> LeaderView {
        LeaderView { is_self: self.known.is_self, ready: self.known.ready && self.has_keys && !self.is_barred }
    }

    /// This server leads, and has no key to serve with.
    pub(super) fn lacks_keys(&self) -> bool {
        self.known.is_self && self.known.ready && !self.has_keys
    }
}
