//! Network partitions and slow paths. As with TCP, data sent across a partition is held back, not lost, until the
//! partition heals or the connection times out.

use std::time::Duration;

use super::context::{Event, NetEvent, SimContext};
use super::network::{LinkId, Network, Party, Side};

/// Minimum time for which TCP retransmits before it gives up.
const GIVE_UP: Duration = Duration::from_secs(15);

/// The largest packet that a narrow path carries.
const NARROW_BYTES: usize = 1_400;

/// A segment held back by a partition.
#[derive(Debug)]
pub(super) enum HeldSegment {
    Bytes(Vec<u8>),
    Fin,
    Reset,
}

/// The parameters of a slow path.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slow {
    /// Extra delay for each segment.
    pub latency: Duration,
    /// Bandwidth limit of each link on the path.
    pub bytes_per_second: Option<u64>,
}

impl Network {
    pub(super) fn is_cut(&self, from: Party, to: Party) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Returns whether the path between two parties is cut in either direction.
    pub(crate) fn is_apart(&self, one: Party, other: Party) -> bool {
        self.is_cut(one, other) || self.is_cut(other, one)
    }

    /// Returns whether a path drops a segment of this size.
    pub(super) fn drops(&self, from: Party, to: Party, bytes: usize) -> bool {
        self.is_cut(from, to) || (bytes > NARROW_BYTES && self.narrow.contains(&(from, to)))
    }

    /// Returns whether the paths between two parties have no fault.
    pub(super) fn is_sound(&self, one: Party, other: Party) -> bool {
        let is_faulty =
            |path| self.slow.contains_key(path) || self.closing.contains(path) || self.narrow.contains(path);
        !self.is_apart(one, other) && ![(one, other), (other, one)].iter().any(is_faulty)
    }

    /// Cuts the path from one party to another, in that direction only.
    pub(crate) fn cut(&mut self, from: Party, to: Party) {
        self.cuts.insert((from, to));
    }

    /// Slows a path down, or restores its normal speed if `slow` is `None`.
    pub(crate) fn slow(&mut self, from: Party, to: Party, slow: Option<Slow>) {
        match slow {
            Some(slow) => drop(self.slow.insert((from, to), slow)),
            None => drop(self.slow.remove(&(from, to))),
        }
    }

    /// Returns whether no segments are held back for one end of a link.
    pub(super) fn holds_nothing(&mut self, id: LinkId, to: Side) -> bool {
        self.links.get_mut(&id).is_none_or(|link| link.held(to).is_empty())
    }
}

impl SimContext {
    /// Holds a segment back if the path is cut or earlier segments are held. Returns whether it did.
    pub(super) fn held_back(&mut self, id: LinkId, to: Side, what: HeldSegment) -> bool {
        let Some(link) = self.network.links.get(&id) else { return false };
        let (near, far) = (link.place(to.other()), link.place(to));
        let held = self.network.is_cut(near, far) || !self.network.holds_nothing(id, to);
        if held {
            self.hold(id, to, what);
        }
        held
    }

    pub(super) fn hold(&mut self, id: LinkId, to: Side, what: HeldSegment) {
        let Some(link) = self.network.links.get_mut(&id) else { return };
        link.held(to).push_back(what);
        if link.held(to).len() > 1 {
            return;
        }
        link.holds += 1;
        let holds = link.holds;
        let wait = GIVE_UP + self.rng.jitter(2 * GIVE_UP);
        self.after(wait, Event::Net(NetEvent::GiveUp(id, holds)));
    }

    /// Returns whether a link times out: it still holds segments back, and no new hold has begun since number `holds`.
    pub(crate) fn gives_up(&mut self, id: LinkId, holds: u64) -> bool {
        let link = self.network.links.get(&id);
        link.is_some_and(|link| link.holds == holds && link.held.iter().any(|held| !held.is_empty()))
    }

    /// Heals the cuts that `which` selects and delivers the segments held back.
    pub(crate) fn mend(&mut self, which: impl Fn(Party, Party) -> bool) {
        self.network.cuts.retain(|(from, to)| !which(*from, *to));
        self.network.closing.retain(|(from, to)| !which(*from, *to));
        self.network.narrow.retain(|(from, to)| !which(*from, *to));
        self.network.was_mended = true;
        for id in self.network.ids() {
            for to in [Side::Client, Side::Server] {
                self.release(id, to);
            }
        }
    }

    fn release(&mut self, id: LinkId, to: Side) {
        let Some(link) = self.network.links.get(&id) else { return };
        if self.network.drops(link.place(to.other()), link.place(to), usize::MAX) {
            return;
        }
        let now = self.now;
        let Some(link) = self.network.links.get_mut(&id) else { return };
        let at = (now + link.latency).max(link.end(to).last_arrival);
        link.end(to).last_arrival = at;
        for held in std::mem::take(link.held(to)) {
            let net = match held {
                HeldSegment::Bytes(bytes) => NetEvent::Arrive(id, to, bytes),
                HeldSegment::Fin => NetEvent::Fin(id, to),
                HeldSegment::Reset => NetEvent::Reset(id, to),
            };
            self.queue.push(at, Event::Net(net));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::network::{LinkFailure, ReadResult};
    use super::super::options::Options;
    use super::*;

    /// Runs the network events for a time. Returns the bytes that the server's end read, and whether the link was
    /// reset.
    fn run(cx: &mut SimContext, until: Duration) -> (Vec<u8>, bool) {
        let (mut got, mut reset) = (Vec::new(), false);
        let end = cx.now + until;
        while cx.queue.next_at().is_some_and(|at| at <= end) {
            let Some((at, event)) = cx.queue.pop() else { break };
            cx.now = cx.now.max(at);
            match event {
                Event::Net(NetEvent::Accept(id)) => cx.accepted(id),
                Event::Net(NetEvent::Arrive(id, side, bytes)) => cx.arrive(id, side, &bytes),
                Event::Net(NetEvent::Fin(id, side)) => cx.fin_arrives(id, side),
                Event::Net(NetEvent::Reset(id, side)) => reset |= cx.reset_arrives(id, side),
                Event::Net(NetEvent::GiveUp(id, holds)) => reset |= cx.gives_up(id, holds),
                Event::Net(NetEvent::Read(id, Side::Server)) => {
                    if let ReadResult::Bytes(bytes) = cx.read(id, Side::Server) {
                        got.extend(bytes);
                    }
                }
                _ => {}
            }
        }
        cx.now = end;
        (got, reset)
    }

    fn sent(cx: &mut SimContext, id: LinkId, bytes: &[u8]) {
        let mut rest = bytes;
        while let super::super::network::WriteResult::Took(count) = cx.write(id, Side::Client, rest) {
            rest = rest.get(count..).unwrap_or_default();
            if rest.is_empty() {
                return;
            }
        }
    }

    #[test]
    fn bytes_sent_during_a_partition_arrive_in_order_after_it_heals() {
        for seed in 0..20 {
            let mut cx = SimContext::new(Options { seed, ..Options::cluster(seed) });
            let (from, to) = (Party::Host(0), Party::Host(1));
            let id = cx.dial(from, 1, LinkFailure::default());
            run(&mut cx, Duration::from_secs(1));
            cx.network.cut(from, to);
            sent(&mut cx, id, b"one ");
            sent(&mut cx, id, b"two ");
            assert_eq!(run(&mut cx, Duration::from_secs(10)), (Vec::new(), false), "seed {seed}");
            cx.mend(|_, _| true);
            sent(&mut cx, id, b"three");
            assert_eq!(run(&mut cx, Duration::from_secs(1)), (b"one two three".to_vec(), false), "seed {seed}");
        }
    }

    #[test]
    fn one_way_partition_eventually_fails_the_connection() {
        let mut cx = SimContext::new(Options::cluster(1));
        let (from, to) = (Party::Host(0), Party::Host(1));
        let id = cx.dial(from, 1, LinkFailure::default());
        run(&mut cx, Duration::from_secs(1));
        cx.network.cut(to, from);
        sent(&mut cx, id, b"heard");
        assert_eq!(run(&mut cx, Duration::from_secs(1)), (b"heard".to_vec(), false));
        assert!(cx.network.is_apart(from, to));
        cx.network.cut(from, to);
        sent(&mut cx, id, b"lost");
        assert_eq!(run(&mut cx, 4 * GIVE_UP), (Vec::new(), true));
    }
}
