//! The nodes' heartbeat timers, one per node, kept only on the leader.
//!
//! Source: Nomad `nomad/heartbeat.go`.

use std::sync::Arc;
use std::time::Duration;

use crate::base::rng::Rng;
use crate::base::slab::{Key, Slab};
use crate::base::time::Instant;
use crate::base::timers::Timers;
use crate::base::unordered_map::UnorderedMap;

/// Time after which the node of an agent that has stopped is down. A restart takes less.
const LEAVING_TTL: Duration = Duration::from_secs(10);

/// The heartbeat timing settings.
#[derive(Clone, Debug)]
pub(crate) struct HeartbeatSettings {
    /// The minimum TTL.
    pub min_ttl: Duration,
    /// Added to the TTL before the node is down.
    pub grace: Duration,
    /// Target limit of heartbeats per second, for all nodes together.
    pub max_per_second: f64,
    /// The TTL that a new leader gives every node.
    pub failover_ttl: Duration,
}

struct Timer {
    node_id: Arc<str>,
    at: Instant,
    /// The latest deadline that the node was given, including the grace period.
    promised: Instant,
    /// Whether the last heartbeat was forwarded by another server.
    passed_on: bool,
    /// Time of the last heartbeat; `None` while a new leader waits for the first.
    heard: Option<Instant>,
}

/// A node that missed its heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissedHeartbeat {
    /// ID of the node that missed its heartbeat.
    pub node_id: Arc<str>,
    /// Whether the node's last heartbeat was forwarded by another server.
    pub passed_on: bool,
}

/// The timers of all nodes that are not down.
pub(crate) struct Heartbeats {
    times: HeartbeatSettings,
    slots: Slab<Timer>,
    by_node: UnorderedMap<Arc<str>, Key>,
    timers: Timers<Key>,
}

impl Heartbeats {
    /// Creates a table without timers.
    pub(crate) fn new(times: HeartbeatSettings) -> Heartbeats {
        Heartbeats { times, slots: Slab::default(), by_node: UnorderedMap::default(), timers: Timers::default() }
    }

    /// Returns a TTL to give to a node: at least the minimum, longer if there are many nodes, and randomly up to twice
    /// that, so that heartbeats are spread out.
    pub(crate) fn draw_ttl(&self, rng: &mut Rng) -> Duration {
        let ttl = self.least_ttl(self.by_node.len());
        ttl + rng.jitter(ttl)
    }

    /// Returns the shortest TTL in a fleet of this size.
    fn least_ttl(&self, fleet: usize) -> Duration {
        const ONE_A_DAY: f64 = 1.0 / 86_400.0;
        let rate = Some(self.times.max_per_second).filter(|rate| *rate > ONE_A_DAY);
        let spread = rate.and_then(|rate| Duration::try_from_secs_f64(fleet as f64 / rate).ok());
        self.times.min_ttl.max(spread.unwrap_or_default())
    }

    /// Records a heartbeat that was answered with `ttl`. `passed_on` is true if another server forwarded it.
    ///
    /// This never shortens a deadline that the node was given earlier: an old heartbeat may arrive late, over a slow
    /// path, when the node already follows the reply to a newer one.
    pub(crate) fn reset(&mut self, now: Instant, node_id: &Arc<str>, ttl: Duration, passed_on: bool) {
        let at = now + ttl + self.times.grace;
        let key = self.key_of(node_id, at);
        let Some(timer) = self.slots.get_mut(key) else { return };
        (timer.promised, timer.heard, timer.passed_on) = (timer.promised.max(at), Some(now), passed_on);
        if timer.at != timer.promised {
            self.timers.cancel(timer.at, key);
            timer.at = timer.promised;
            self.timers.set(timer.at, key);
        }
    }

    /// Gives a node whose agent is stopping no more than [`LEAVING_TTL`] for its next heartbeat.
    pub(crate) fn shorten(&mut self, now: Instant, node_id: &str) {
        let Some(key) = self.by_node.get(node_id).copied() else { return };
        let Some(timer) = self.slots.get_mut(key) else { return };
        self.timers.cancel(timer.at, key);
        timer.at = timer.at.min(now + LEAVING_TTL);
        (timer.promised, timer.passed_on) = (timer.at, false);
        self.timers.set(timer.at, key);
    }

    /// Returns the time of a tracked node's last heartbeat, if one has arrived during this leadership.
    pub(crate) fn heard(&self, node_id: &str) -> Option<Instant> {
        self.by_node.get(node_id).and_then(|key| self.slots.get(*key))?.heard
    }

    /// Starts a timer that expires at `at`, unless a heartbeat has given the node a timer in the meantime.
    pub(crate) fn retry(&mut self, at: Instant, node_id: &Arc<str>) {
        self.key_of(node_id, at);
    }

    /// Starts the timers of a new leader: each node gets the failover TTL, and never less than the previous leader may
    /// have granted in a fleet of this size.
    pub(crate) fn take_over<'a>(&mut self, now: Instant, fleet: usize, nodes: impl Iterator<Item = &'a Arc<str>>) {
        let granted = now + 2 * self.least_ttl(fleet) + self.times.grace;
        for node_id in nodes {
            let key = self.key_of(node_id, granted.max(now + self.times.failover_ttl));
            if let Some(timer) = self.slots.get_mut(key) {
                timer.promised = timer.promised.max(granted);
            }
        }
    }

    /// Gives the failover TTL to each of the nodes that has no timer.
    pub(crate) fn lead<'a>(&mut self, now: Instant, nodes: impl Iterator<Item = &'a Arc<str>>) {
        for node_id in nodes {
            self.key_of(node_id, now + self.times.failover_ttl);
        }
    }

    /// Extends all timers by the duration of a stall of this server, during which no heartbeat could be read.
    ///
    /// A node that tried in vain gets at least as long again to come back, up to the failover TTL.
    pub(crate) fn stalled(&mut self, now: Instant, time: Duration) {
        self.postpone(time, now + time.min(self.times.failover_ttl));
    }

    /// Gives each node time to repeat a registration that a full disk has refused, up to the failover TTL.
    pub(crate) fn on_shortage_ended(&mut self, now: Instant) {
        let retry = *crate::agent::step::REFUSED.end() + self.times.grace;
        self.postpone(Duration::ZERO, now + retry.min(self.times.failover_ttl));
    }

    /// Extends all timers by `time`, and to at least `least`.
    fn postpone(&mut self, time: Duration, least: Instant) {
        self.timers.clear();
        for key in self.slots.keys() {
            if let Some(timer) = self.slots.get_mut(key) {
                timer.at = (timer.at + time).max(least);
                self.timers.set(timer.at, key);
            }
        }
    }

    /// Returns the key of a node's timer, creating one that expires at `at` if there is none.
    fn key_of(&mut self, node_id: &Arc<str>, at: Instant) -> Key {
        *self.by_node.entry(Arc::clone(node_id)).or_insert_with(|| {
            let timer =
                Timer { node_id: Arc::clone(node_id), at, promised: Instant::ZERO, passed_on: false, heard: None };
            let key = self.slots.insert(timer);
            self.timers.set(at, key);
            key
        })
    }

    /// Removes the timer of a node that is down or gone.
    pub(crate) fn clear(&mut self, node_id: &str) {
        if let Some(key) = self.by_node.remove(node_id)
            && let Some(timer) = self.slots.remove(key)
        {
            self.timers.cancel(timer.at, key);
        }
    }

    /// Removes all timers, as when this server loses leadership.
    pub(crate) fn clear_all(&mut self) {
        self.slots = Slab::default();
        self.by_node = UnorderedMap::default();
        self.timers.clear();
    }

    /// Removes an expired timer and returns its node.
    pub(crate) fn pop_missed(&mut self, now: Instant) -> Option<MissedHeartbeat> {
        let (_, key) = self.timers.pop_due(now)?;
        let timer = self.slots.remove(key)?;
        self.by_node.remove(&timer.node_id);
        Some(MissedHeartbeat { node_id: timer.node_id, passed_on: timer.passed_on })
    }

    /// Returns the TTL that a new leader gives every node.
    pub(crate) fn failover_ttl(&self) -> Duration {
        self.times.failover_ttl
    }

    /// Returns the time at which the next timer expires.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// Returns the number of nodes that have a timer.
    pub(crate) fn len(&self) -> usize {
        self.by_node.len()
    }

    /// Returns whether no node has a timer.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missed(all: &mut Heartbeats, now: Instant) -> Option<Arc<str>> {
        all.pop_missed(now).map(|missed| missed.node_id)
    }

    fn heartbeats() -> Heartbeats {
        Heartbeats::new(HeartbeatSettings {
            min_ttl: Duration::from_secs(10),
            grace: Duration::from_secs(10),
            max_per_second: 50.0,
            failover_ttl: Duration::from_secs(300),
        })
    }

    #[test]
    fn a_node_is_missed_after_its_ttl_and_grace_and_once() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut all = heartbeats();
        all.reset(at(0), &a, Duration::from_secs(12), false);
        all.reset(at(0), &b, Duration::from_secs(12), false);
        all.reset(at(10), &b, Duration::from_secs(12), false);
        assert_eq!(missed(&mut all, at(21)), None);
        assert_eq!(missed(&mut all, at(22)), Some(a.clone()));
        assert_eq!(missed(&mut all, at(31)), None);
        all.clear("b");
        assert_eq!((missed(&mut all, at(100)), all.next()), (None, None));
    }

    #[test]
    fn late_heartbeat_does_not_shorten_a_granted_ttl() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let a: Arc<str> = "a".into();
        let mut all = heartbeats();
        all.lead(at(0), [&a].into_iter());
        assert_eq!(all.heard("a"), None);
        all.reset(at(1), &a, Duration::from_secs(18), false);
        assert_eq!(all.heard("a"), Some(at(1)));
        assert_eq!(all.next(), Some(at(29)), "a new leader's patience ends with the first heartbeat");
        all.reset(at(2), &a, Duration::from_secs(10), true);
        assert_eq!(all.next(), Some(at(29)));
        all.reset(at(15), &a, Duration::from_secs(10), true);
        assert_eq!(all.next(), Some(at(35)));
        all.clear("a");
        all.reset(at(16), &a, Duration::from_secs(2), true);
        assert_eq!(all.next(), Some(at(28)), "it came back");
    }

    #[test]
    fn the_node_of_a_stopped_agent_is_missed_soon_unless_it_restarts() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let a: Arc<str> = "a".into();
        let mut all = heartbeats();
        all.reset(at(0), &a, Duration::from_secs(200), false);
        all.shorten(at(1), "a");
        all.shorten(at(5), "a");
        all.shorten(at(5), "unknown");
        assert_eq!((all.next(), all.len()), (Some(at(11)), 1));
        all.reset(at(6), &a, Duration::from_secs(200), false);
        assert_eq!(all.next(), Some(at(216)));
    }

    #[test]
    fn expiry_retry_never_shortens_a_heartbeat_deadline() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let a: Arc<str> = "a".into();
        let mut all = heartbeats();
        all.reset(at(0), &a, Duration::from_secs(12), false);
        assert_eq!(missed(&mut all, at(22)), Some(a.clone()));
        all.retry(at(23), &a);
        assert_eq!(all.next(), Some(at(23)));
        all.reset(at(22), &a, Duration::from_secs(12), false);
        all.retry(at(23), &a);
        assert_eq!(all.next(), Some(at(44)));
    }

    #[test]
    fn server_stall_extends_heartbeat_deadlines() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut all = heartbeats();
        all.reset(at(0), &a, Duration::from_secs(12), false);
        all.reset(at(9), &b, Duration::from_secs(20), false);
        // From 10 s to 40 s.
        all.stalled(at(40), Duration::from_secs(30));
        assert_eq!(missed(&mut all, at(69)), None, "each has as long to come back");
        assert_eq!((missed(&mut all, at(70)), missed(&mut all, at(70))), (Some(a), Some(b.clone())));
        all.reset(at(0), &b, Duration::from_secs(12), false);
        all.stalled(at(9000), Duration::from_secs(8999));
        assert_eq!(all.next(), Some(at(9300)), "as after a change of leader");
    }

    #[test]
    fn a_new_leader_honours_the_ttls_of_its_predecessor() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let a: Arc<str> = "a".into();
        let mut all = heartbeats();
        all.take_over(at(0), 10_000, [&a].into_iter());
        assert_eq!(all.next(), Some(at(410)));
        all.reset(at(1), &a, Duration::from_secs(200), true);
        assert_eq!(all.next(), Some(at(410)), "the agent may have given that heartbeat up long ago");
    }

    #[test]
    fn the_ttl_grows_with_the_fleet() {
        let mut rng = Rng::from_seed(1);
        let mut all = heartbeats();
        let within = |ttl: Duration, low: u64| ttl >= Duration::from_secs(low) && ttl < Duration::from_secs(2 * low);
        assert!((0..100).all(|_| within(all.draw_ttl(&mut rng), 10)));
        let ids: Vec<Arc<str>> = (0..5000).map(|n| Arc::from(n.to_string())).collect();
        all.lead(Instant::ZERO, ids.iter());
        assert!((0..100).all(|_| within(all.draw_ttl(&mut rng), 100)));
        assert_eq!(all.next(), Some(Instant::ZERO + Duration::from_secs(300)));
    }
}
