//! The transitions of a lease replica: claiming, renewing, losing and releasing the lease.

use crate::base::id::{CallId, Index, ReplicaId, Term};
use crate::base::time::Instant;
use crate::consensus::tail::Tail;
use crate::consensus::{Leadership, Notice, Output, Resolution};
use crate::state::ApplyResult;
use crate::wire::class::ErrorKind;

use super::io::{self, Claim};
use super::{ANSWER_TIME, Handover, LeaseReplica, Role};

impl LeaseReplica {
    /// Whether this replica may take or renew the lease.
    fn may_claim(&self, now: Instant) -> bool {
        match self.role {
            Role::Winning | Role::Leading | Role::Lapsed => true,
            Role::Yielding(_) | Role::Overtaken(_) => false,
            Role::Standby => {
                let is_eligible = self.members.is_empty() || self.members.contains(&self.id) || self.may_succeed(now);
                is_eligible && self.reads.works() && !self.failures.cannot_write()
            }
        }
    }

    pub(super) fn claim(&mut self, now: Instant) {
        if self.claiming || now < self.claim_at || self.stopping || matches!(self.role, Role::Overtaken(_)) {
            return;
        }
        let (takes, last, lost) = (self.may_claim(now), self.last, self.lost_index());
        // No server is left that knows the highest fence, so a successor assumes that the log has lost entries.
        let succeeds =
            takes && self.role == Role::Standby && !self.members.is_empty() && !self.members.contains(&self.id);
        let lost = if succeeds { lost.max(self.api_index() + 1) } else { lost };
        self.claiming = true;
        self.outputs.push_back(Output::Lease(io::Output::Claim { takes, last, lost }));
        // A holder renews on time; others do not all come at once.
        let refresh = self.times.refresh;
        let wait = match self.role {
            Role::Standby => refresh - refresh / 10 + self.rng.jitter(refresh / 5),
            // A transfer or a stop waits for the next holder.
            Role::Yielding(Handover { call: Some(_), released: true, .. }) => self.times.successor_gap(),
            _ => refresh,
        };
        self.claim_at = now + wait;
    }

    pub(super) fn on_claimed(&mut self, now: Instant, began: Instant, claim: Claim) {
        self.claiming = false;
        if !matches!(claim, Claim::Failed) && self.silent_at.replace(now + self.times.refresh + ANSWER_TIME).is_none() {
            self.applier.notify(Notice::Database { answers: true });
        }
        self.succession.on_claim(now, &claim);
        match claim {
            Claim::Unusable(fault) => self.on_fault(now, fault),
            Claim::Replaced => self.on_replaced(now),
            Claim::Failed => self.failures.restart(),
            // The answer comes from a database that this replica has turned away from since it asked.
            _ if self.continuity.is_faulty() => {}
            Claim::Held(epoch) => self.on_held(now, began, epoch),
            Claim::Others { epoch, replica, address, is_valid, expiry } => match self.role {
                Role::Winning | Role::Leading | Role::Lapsed => self.overtaken(now),
                Role::Overtaken(_) => {}
                Role::Standby | Role::Yielding(_) => {
                    self.note_expiry(now, is_valid.then_some(expiry));
                    let leader = (is_valid && replica != self.id).then_some(replica);
                    self.until = began + self.times.duration;
                    let leadership = Leadership { term: epoch, leader, address, ..Leadership::default() };
                    if self.reads.has_ended() { self.follow(leadership) } else { self.unreported = Some(leadership) }
                }
            },
            Claim::Nobody => {}
        }
    }

    fn on_held(&mut self, now: Instant, began: Instant, epoch: Term) {
        let until = began + self.times.duration.saturating_sub(self.times.refresh);
        if matches!(self.role, Role::Yielding(_) | Role::Overtaken(_)) {
            return;
        }
        if until <= now {
            // The lease was granted too late to be of use.
            self.claim_at = now;
            return;
        }
        self.until = until;
        match self.role {
            Role::Winning if epoch == self.epoch => {}
            Role::Leading if epoch == self.epoch => {
                if self.leadership.ready {
                    self.applier.notify_lease(until);
                }
            }
            _ => {
                // Earlier holders are fenced off, so a read that starts now sees all their entries.
                self.give_up_unsent();
                self.role = Role::Winning;
                self.epoch = epoch;
                self.follow(Leadership { term: epoch, leader: Some(self.id), is_self: true, ..Leadership::default() });
                self.reads.want_anew(now);
            }
        }
    }

    /// Appends the first entries of the new epoch, once the whole log has been read since the lease was won.
    pub(super) fn begin_epoch(&mut self, now: Instant) {
        if self.role != Role::Winning || !self.reads.is_up_to_date() || !self.tail.is_idle() {
            return;
        }
        if now >= self.until {
            return self.lapse(now);
        }
        let end = self.applier.index();
        self.applier.withdraw(Index(end.0 + 1), &Resolution::NotLeader);
        self.applier.begin_term(now, None);
        self.tail = Tail::new(end);
        self.role = Role::Leading;
        if !self.members.contains(&self.id) {
            self.join_members();
        }
        self.continue_indexes();
        self.push_barrier();
    }

    /// Stands down because the lease has expired by this host's clock, although no other replica may hold it yet.
    pub(super) fn lapse(&mut self, now: Instant) {
        self.role = Role::Lapsed;
        self.stand_down(now);
    }

    /// Stops serving as leader. Proposals in flight are resolved by the log, or else become unknown.
    pub(super) fn stand_down(&mut self, now: Instant) {
        self.applier.notify_lease(Instant::ZERO);
        self.give_up_unsent();
        self.applier.settle_until(now + self.times.duration);
        self.follow(Leadership { term: self.leadership.term, ..Leadership::default() });
    }

    pub(super) fn give_up_unsent(&mut self) {
        if let Some(first) = self.tail.drop_unsent() {
            self.applier.withdraw(first, &Resolution::NotLeader);
        }
    }

    pub(super) fn overtaken(&mut self, now: Instant) {
        if matches!(self.role, Role::Overtaken(_)) {
            return;
        }
        self.stand_down(now);
        self.role = Role::Overtaken(now + self.times.duration);
        self.reads.want_anew(now);
    }

    /// Ends an overtaken replica once its proposals in flight are resolved or the deadline has passed.
    pub(super) fn end_overtaken(&mut self, now: Instant) {
        let Role::Overtaken(until) = self.role else { return };
        let is_settled = self.reads.is_up_to_date() && self.tail.is_idle();
        if is_settled {
            let end = self.applier.index();
            self.applier.withdraw(Index(end.0 + 1), &Resolution::NotLeader);
        }
        if is_settled || now >= until {
            self.ended = true;
            self.applier.notify(Notice::Overtaken);
        }
    }

    pub(super) fn follow(&mut self, mut leadership: Leadership) {
        // The address goes too, because calls are forwarded even to the holder of an expired lease.
        if !leadership.is_self && !self.trusts_holder() {
            leadership = Leadership { term: leadership.term, ..Leadership::default() };
        }
        if leadership != self.leadership {
            self.leadership = leadership;
            self.applier.notify(Notice::Leadership(self.leadership.clone()));
        }
    }

    // Releasing the lease.

    pub(super) fn transfer(&mut self, now: Instant, call: CallId, to: Option<ReplicaId>) {
        let why = match to {
            _ if self.role != Role::Leading || self.stopping => {
                return self.applier.resolve(call, Resolution::NotLeader);
            }
            Some(to) if to == self.id => "it leads already".to_owned(),
            Some(to) if !self.members.contains(&to) => format!("replica {to} is not a member"),
            None if self.members.len() < 2 => "no other member can be reached".to_owned(),
            heir => return self.give_back(now, Some(call), heir),
        };
        self.applier.resolve(call, Resolution::Rejected(ErrorKind::Other, why));
    }

    pub(super) fn give_back(&mut self, now: Instant, call: Option<CallId>, heir: Option<ReplicaId>) {
        let until = now + self.times.duration;
        self.stand_down(now);
        // A server that has ended answers nothing.
        let stood_down = self.stopping;
        self.role = Role::Yielding(Handover { call, heir, stood_down, release_sent: false, released: false, until });
    }

    pub(super) fn go_on_yielding(&mut self, now: Instant) {
        let Role::Yielding(mut giving) = self.role else { return };
        // An append that cannot end holds nothing back: the next holder reads whatever became of it.
        let is_abandoned = self.continuity.is_abandoned();
        let is_settled = self.tail.is_idle() || self.failures.cannot_write() || is_abandoned;
        if giving.stood_down && !giving.release_sent && is_settled {
            giving.release_sent = true;
            let lost = if is_abandoned { self.continuity.seen() } else { 0 };
            self.outputs.push_back(Output::Lease(io::Output::Release { heir: giving.heir, lost }));
        }
        if is_abandoned {
            self.role = Role::Yielding(giving);
            if giving.released || now >= giving.until {
                self.end_abandoned();
            }
            return;
        }
        let is_done = self.leadership.leader.is_some() || (self.stopping && giving.released);
        self.role = if is_done || now >= giving.until { Role::Standby } else { Role::Yielding(giving) };
        if self.role == Role::Standby
            && let Some(call) = giving.call
        {
            let done = Resolution::Applied { index: self.applier.index(), result: ApplyResult::Done };
            let late = || Resolution::Rejected(ErrorKind::Other, "leadership was not handed over in time".to_owned());
            self.applier.resolve(call, if is_done { done } else { late() });
        }
    }

    pub(super) fn yielding(&mut self, change: impl FnOnce(&mut Handover)) {
        if let Role::Yielding(giving) = &mut self.role {
            change(giving);
        }
    }
}
