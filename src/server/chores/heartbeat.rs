//! Which nodes are heard from: a timer each, on the leader only.
//!
//! Source: Nomad `nomad/heartbeat.go`.

use std::sync::Arc;
use std::time::Duration;

use crate::base::lookup::Lookup;
use crate::base::rng::Rng;
use crate::base::slab::{Key, Slab};
use crate::base::time::Instant;
use crate::base::timers::Timers;

/// Times of heartbeats.
#[derive(Clone, Debug)]
pub struct Times {
    /// The least TTL.
    pub min_ttl: Duration,
    /// Added to the TTL before the node is down.
    pub grace: Duration,
    /// Of all nodes together.
    pub max_per_second: f64,
    /// What each node gets from a new leader.
    pub failover_ttl: Duration,
}

struct Timer {
    node_id: Arc<str>,
    at: Instant,
    /// What the node was told to have, with the grace.
    told: Instant,
    /// Its last word came by way of another server.
    passed_on: bool,
    /// When that was; none while a new leader waits for the first.
    heard: Option<Instant>,
}

/// A node that was not heard in time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missed {
    /// Which.
    pub node_id: Arc<str>,
    /// Its last word came by way of another server.
    pub passed_on: bool,
}

/// The timers of all nodes that are not down.
pub struct Heartbeats {
    times: Times,
    slots: Slab<Timer>,
    by_node: Lookup<Arc<str>, Key>,
    timers: Timers<Key>,
}

impl Heartbeats {
    /// No timers.
    pub fn new(times: Times) -> Heartbeats {
        Heartbeats { times, slots: Slab::default(), by_node: Lookup::default(), timers: Timers::default() }
    }

    /// A TTL for a node to be told: at least the minimum, more when there are many nodes, and up to twice that by
    /// chance so that they do not come all at once.
    pub fn draw_ttl(&self, rng: &mut Rng) -> Duration {
        const ONE_A_DAY: f64 = 1.0 / 86_400.0;
        let mut ttl = self.times.min_ttl;
        if self.times.max_per_second > ONE_A_DAY {
            let spread = self.by_node.len() as f64 / self.times.max_per_second;
            ttl = ttl.max(Duration::try_from_secs_f64(spread).unwrap_or(ttl));
        }
        ttl + rng.jitter(ttl)
    }

    /// The node was told this TTL just now; `passed_on` by way of another server.
    ///
    /// That takes nothing of what it was told before: an old heartbeat may arrive late, over a slow way, when the node has
    /// the answer to a later one and goes by that.
    pub fn reset(&mut self, now: Instant, node_id: &Arc<str>, ttl: Duration, passed_on: bool) {
        let at = now + ttl + self.times.grace;
        let key = self.key_of(node_id, at);
        let Some(timer) = self.slots.get_mut(key) else { return };
        (timer.told, timer.heard, timer.passed_on) = (timer.told.max(at), Some(now), passed_on);
        if timer.at != timer.told {
            self.timers.cancel(timer.at, key);
            timer.at = timer.told;
            self.timers.set(timer.at, key);
        }
    }

    /// When a node that is awaited was last heard, if that was since this server leads.
    pub fn heard(&self, node_id: &str) -> Option<Instant> {
        self.by_node.get(node_id).and_then(|key| self.slots.get(*key))?.heard
    }

    /// The node is missed at this time unless it is heard before, or was heard meanwhile and has a timer already.
    pub fn retry(&mut self, at: Instant, node_id: &Arc<str>) {
        self.key_of(node_id, at);
    }

    /// This server leads from now on: every node that is not down has the failover TTL to be heard.
    pub fn lead<'a>(&mut self, now: Instant, nodes: impl Iterator<Item = &'a Arc<str>>) {
        for node_id in nodes {
            self.key_of(node_id, now + self.times.failover_ttl);
        }
    }

    /// This server stood still for so long: nobody could be heard meanwhile, so that it counts for nobody's silence.
    /// Whoever tried in vain may take as long again to come back, but not longer than after a change of leader.
    pub fn stood_still(&mut self, now: Instant, time: Duration) {
        let least = now + time.min(self.times.failover_ttl);
        self.timers.clear();
        for key in self.slots.keys() {
            if let Some(timer) = self.slots.get_mut(key) {
                timer.at = (timer.at + time).max(least);
                self.timers.set(timer.at, key);
            }
        }
    }

    /// The timer of a node. One that it gets now runs until `at`.
    fn key_of(&mut self, node_id: &Arc<str>, at: Instant) -> Key {
        *self.by_node.entry(Arc::clone(node_id)).or_insert_with(|| {
            let timer = Timer { node_id: Arc::clone(node_id), at, told: Instant::ZERO, passed_on: false, heard: None };
            let key = self.slots.insert(timer);
            self.timers.set(at, key);
            key
        })
    }

    /// The node is gone or down: nothing is awaited of it.
    pub fn clear(&mut self, node_id: &str) {
        if let Some(key) = self.by_node.remove(node_id)
            && let Some(timer) = self.slots.remove(key)
        {
            self.timers.cancel(timer.at, key);
        }
    }

    /// This server does not lead any more.
    pub fn clear_all(&mut self) {
        self.slots = Slab::default();
        self.by_node = Lookup::default();
        self.timers.clear();
    }

    /// A node that was not heard in time; its timer is gone.
    pub fn pop_missed(&mut self, now: Instant) -> Option<Missed> {
        let (_, key) = self.timers.pop_due(now)?;
        let timer = self.slots.remove(key)?;
        self.by_node.remove(&timer.node_id);
        Some(Missed { node_id: timer.node_id, passed_on: timer.passed_on })
    }

    /// What each node gets from a new leader.
    pub fn failover_ttl(&self) -> Duration {
        self.times.failover_ttl
    }

    /// When the next one is missed.
    pub fn next(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// How many nodes are awaited.
    pub fn len(&self) -> usize {
        self.by_node.len()
    }

    /// True when none is.
    pub fn is_empty(&self) -> bool {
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
        Heartbeats::new(Times {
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
    fn an_old_heartbeat_that_comes_late_takes_nothing_of_what_was_told() {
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
    fn looking_again_never_shortens_what_a_heartbeat_gave() {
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
    fn a_standstill_of_the_server_is_nobodys_silence() {
        let at = |s| Instant::ZERO + Duration::from_secs(s);
        let (a, b): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        let mut all = heartbeats();
        all.reset(at(0), &a, Duration::from_secs(12), false);
        all.reset(at(9), &b, Duration::from_secs(20), false);
        // From 10 s to 40 s.
        all.stood_still(at(40), Duration::from_secs(30));
        assert_eq!(missed(&mut all, at(69)), None, "each has as long to come back");
        assert_eq!((missed(&mut all, at(70)), missed(&mut all, at(70))), (Some(a), Some(b.clone())));
        all.reset(at(0), &b, Duration::from_secs(12), false);
        all.stood_still(at(9000), Duration::from_secs(8999));
        assert_eq!(all.next(), Some(at(9300)), "as after a change of leader");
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
