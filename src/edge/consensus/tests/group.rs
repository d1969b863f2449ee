//! Tests of the consensus thread in a cluster: a stalled disk, a flood of writes, and proposals that waited too long.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crossbeam_channel::unbounded;

use super::{StubLog, limits, proposal};
use crate::base::id::{ReplicaId, Term};
use crate::base::time::{Instant, WallTime};
use crate::consensus::driver::intake::{MAX_GATHERED, PROPOSAL_AGE_MAX};
use crate::consensus::raft::{self, RaftReplica};
use crate::consensus::{Leadership, Proposal, Recovered, Resolution};
use crate::edge::consensus::*;
use crate::wire::entry::Command;
use crate::wire::msgpack::Raw;
use crate::wire::raft::RaftMessage;

/// A clock that only the test advances.
#[derive(Clone, Default)]
pub(super) struct HandClock(Arc<AtomicU64>);

impl HandClock {
    fn pass(&self, time: Duration) {
        self.0.fetch_add(u64::try_from(time.as_nanos()).unwrap(), Ordering::SeqCst);
    }
}

impl Clock for HandClock {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.0.load(Ordering::SeqCst))
    }

    fn wall(&self) -> WallTime {
        WallTime::from_unix_nanos(1)
    }
}

/// A log that the test can stall, and that records the thread that wrote last.
#[derive(Clone, Default)]
struct HangingLog(Arc<(Mutex<bool>, Condvar)>, Arc<Mutex<String>>);

impl HangingLog {
    fn writer(&self) -> String {
        self.1.lock().unwrap().clone()
    }

    fn hangs(&self) -> bool {
        *self.0.0.lock().unwrap()
    }

    fn hang(&self, hangs: bool) {
        *self.0.0.lock().unwrap() = hangs;
        self.0.1.notify_all();
    }

    fn boxed(self) -> Box<dyn Log + Send> {
        Box::new(StubLog(move || {
            *self.1.lock().unwrap() = std::thread::current().name().unwrap().to_owned();
            let hangs = self.0.0.lock().unwrap();
            drop(self.0.1.wait_while(hangs, |hangs| *hangs).unwrap());
            Ok(())
        }))
    }
}

/// A replica that shows whether it waits for a write to its log.
struct WatchedReplica {
    replica: RaftReplica,
    is_writing: Arc<AtomicBool>,
}

impl Replica for WatchedReplica {
    fn handle_input(&mut self, now: Instant, wall: WallTime, input: Input) {
        if matches!(input, Input::Persisted { .. }) {
            self.is_writing.store(false, Ordering::SeqCst);
        }
        self.replica.handle_input(now, wall, input);
    }

    fn poll_output(&mut self) -> Option<Output> {
        let output = self.replica.poll_output();
        if matches!(output, Some(Output::Raft(raft::Output::Persist(_)))) {
            self.is_writing.store(true, Ordering::SeqCst);
        }
        output
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.replica.poll_timeout()
    }

    fn state(&self) -> Arc<State> {
        self.replica.state()
    }

    fn leadership(&self) -> &Leadership {
        self.replica.leadership()
    }
}

struct Running {
    commands: Sender<ConsensusCommand>,
    inputs: Sender<Vec<Input>>,
    notices: Receiver<Vec<Notice>>,
    clock: HandClock,
    thread: JoinHandle<()>,
}

/// Starts the thread with an input channel of capacity `capacity`. With capacity 0, a send returns once the thread has
/// taken it.
fn start(replica: Box<dyn Replica + Send>, log: Box<dyn Log + Send>, capacity: usize) -> Running {
    let (commands, inbox) = bounded(64);
    let (inputs, channel) = bounded(capacity);
    let (sender, notices) = unbounded();
    let clock = HandClock::default();
    let parts = ConsensusParts {
        local: None,
        lease: None,
        replica,
        log,
        write_snapshot: Arc::new(|_, _| Ok(())),
        commands: inbox,
        inputs: channel,
        state: Arc::new(ArcSwap::from_pointee(State::new())),
        notices: sender,
        wake: Box::new(|| ()),
        clock: Box::new(clock.clone()),
    };
    Running { commands, inputs, notices, clock, thread: spawn(parts).unwrap() }
}

const STRIDE: Duration = Duration::from_millis(50);

/// Two replicas beside the thread's, on disks that never wait.
struct Others {
    replicas: Vec<RaftReplica>,
    notices: Vec<Notice>,
    to_first: VecDeque<RaftMessage>,
    /// Passes with each step.
    stride: Duration,
    /// The log of the thread's replica, and whether that replica waits for it.
    log: HangingLog,
    is_writing: Arc<AtomicBool>,
}

impl Others {
    fn settle(&mut self, now: Instant) {
        for replica in &mut self.replicas {
            while let Some(output) = replica.poll_output() {
                match output {
                    Output::Raft(raft::Output::Persist(persist)) => {
                        let input = Input::Persisted { ticket: persist.ticket };
                        replica.handle_input(now, WallTime::from_unix_nanos(1), input);
                    }
                    Output::Publish { notices, .. } => {
                        for notice in notices {
                            if let Notice::Raft(raft::Notice::Send(message)) = notice {
                                self.to_first.extend((message.to == 1).then_some(*message));
                            }
                        }
                    }
                    _ => {}
                }
            }
        }
    }

    /// Time passes; what was said is heard. Only the thread's replica counts time, so that it leads.
    fn step(&mut self, running: &Running) {
        // A write takes no time unless it hangs, however long its thread waits for the processor.
        if self.log.hangs() || !self.is_writing.load(Ordering::SeqCst) {
            running.clock.pass(self.stride);
        }
        let now = running.clock.now();
        for _ in 0..2 {
            // The second one is taken when all of the first is done.
            let messages: Vec<RaftMessage> = self.to_first.drain(..).collect();
            // A thread that has ended keeps its end of the channel, and takes nothing.
            let _ =
                running.inputs.send_timeout(vec![Input::Raft(raft::Input::Messages(messages))], Duration::from_secs(2));
        }
        for notice in running.notices.try_iter().flatten() {
            if let Notice::Raft(raft::Notice::Send(message)) = &notice
                && let Some(replica) = self.replicas.get_mut(usize::try_from(message.to - 2).unwrap())
            {
                let input = Input::Raft(raft::Input::Messages(vec![(**message).clone()]));
                replica.handle_input(now, WallTime::from_unix_nanos(1), input);
            } else {
                self.notices.push(notice);
            }
        }
        self.settle(now);
    }

    /// Proposes a write, and waits until it is both committed and in the leader's own log.
    fn write(&mut self, running: &Running, nth: u64) {
        running.commands.send(ConsensusCommand::Propose(running.clock.now(), vec![proposal(nth)])).unwrap();
        self.until(running, |notice| matches!(notice, Notice::Resolved { id, .. } if id.0 == nth));
        self.until_synced(running);
    }

    fn until_synced(&mut self, running: &Running) {
        // The end of one write may start the next, so the flag counts only if a whole step has left it clear.
        let mut was_clear = false;
        self.step_until(running, |others| {
            let is_clear = !others.is_writing.load(Ordering::SeqCst);
            (std::mem::replace(&mut was_clear, is_clear) && is_clear).then_some(())
        });
    }

    fn until(&mut self, running: &Running, what: impl Fn(&Notice) -> bool) -> Notice {
        self.step_until(running, |others| {
            let at = others.notices.iter().position(&what)?;
            others.notices.drain(..=at).next_back()
        })
    }

    fn step_until<T>(&mut self, running: &Running, mut found: impl FnMut(&mut Others) -> Option<T>) -> T {
        let began = std::time::Instant::now();
        while began.elapsed() < Duration::from_secs(60) {
            if let Some(found) = found(self) {
                return found;
            }
            self.step(running);
        }
        panic!("it was never told: {:?}", self.notices);
    }
}

/// A leader of three whose disk hangs in a write on the thread with this name.
fn hanging_in(writer: &str) -> (Running, Others, HangingLog) {
    let voters: Vec<ReplicaId> = (1..=3).map(ReplicaId).collect();
    let replica = |id| {
        let voters = Some(voters.clone());
        RaftReplica::new(ReplicaId(id), id, limits(), Recovered::default(), voters, Instant::ZERO).unwrap()
    };
    let log = HangingLog::default();
    let is_writing = Arc::<AtomicBool>::default();
    let leader = WatchedReplica { replica: replica(1), is_writing: Arc::clone(&is_writing) };
    let running = start(Box::new(leader), log.clone().boxed(), 0);
    let (replicas, notices, to_first) = (vec![replica(2), replica(3)], Vec::new(), VecDeque::new());
    let mut others = Others { replicas, notices, to_first, stride: STRIDE, log: log.clone(), is_writing };
    others.settle(Instant::ZERO);
    let ready = others.until(&running, |notice| matches!(notice, Notice::Leadership(known) if known.ready));
    assert!(matches!(ready, Notice::Leadership(known) if known.term > Term(0)));
    // While no time passes the disk is fast.
    others.stride = Duration::ZERO;
    others.until_synced(&running);
    for id in (100..5_000).take_while(|_| log.writer() != writer) {
        others.write(&running, id);
    }
    log.hang(true);
    log.1.lock().unwrap().clear();
    running.commands.send(ConsensusCommand::Propose(running.clock.now(), vec![proposal(1)])).unwrap();
    while log.writer().is_empty() {
        others.step(&running);
    }
    assert_eq!(log.writer(), writer);
    others.stride = STRIDE;
    (running, others, log)
}

// R8.4
#[test]
fn a_leader_goes_on_during_a_slow_write_of_its_own_and_after_it() {
    let (running, mut others, log) = hanging_in("consensus");
    let later = running.clock.now() + Duration::from_millis(1500);
    others.until(&running, |notice| matches!(notice, Notice::Lease(until) if *until > later));
    log.hang(false);
    others.stride = Duration::ZERO;
    others.write(&running, 2);
    assert_eq!(log.writer(), "log", "the disk is not fast any more");
}

// R8.4
#[test]
fn leader_with_a_stalled_disk_steps_down_and_exits() {
    let (running, log) = steps_down_and_gives_up("log");
    running.thread.join().unwrap();
    log.hang(false);

    let (running, log) = steps_down_and_gives_up("consensus");
    log.hang(false);
    running.thread.join().unwrap();
    assert!(running.notices.is_empty(), "the late end of the write counts for nothing");
}

fn steps_down_and_gives_up(writer: &str) -> (Running, HangingLog) {
    let (running, mut others, log) = hanging_in(writer);
    let since = running.clock.now();
    let lost = others.until(&running, |notice| {
        matches!(notice, Notice::Raft(raft::Notice::DiskStalled { .. }))
            || matches!(notice, Notice::Leadership(known) if !known.is_self)
            || matches!(notice, Notice::Lease(until) if *until == Instant::ZERO)
    });
    assert_eq!(lost, Notice::Lease(Instant::ZERO), "no read is answered here any more, first of all");
    assert!(running.clock.now().since(since) >= Duration::from_secs(1), "its own ticks went on until then");
    others.until(&running, |notice| matches!(notice, Notice::Leadership(known) if !known.is_self));
    others.until(&running, |notice| matches!(notice, Notice::Fatal(why) if why.contains("has not finished a sync")));
    assert!(running.clock.now().since(since) >= limits().stalled_sync * 3);
    (running, log)
}

// R8.23
#[test]
fn expired_proposal_is_rejected_and_not_written() {
    let bootstrap = Some(vec![ReplicaId(1)]);
    let replica = RaftReplica::new(ReplicaId(1), 1, limits(), Recovered::default(), bootstrap, Instant::ZERO);
    let running = start(Box::new(replica.unwrap()), HangingLog::default().boxed(), 0);
    running.clock.pass(PROPOSAL_AGE_MAX + Duration::from_millis(1));
    let now = running.clock.now();
    for (id, sent) in [(1, Instant::ZERO), (2, now), (3, Instant::ZERO)] {
        running.commands.send(ConsensusCommand::Propose(sent, vec![proposal(id)])).unwrap();
    }
    running.commands.send(ConsensusCommand::Stop).unwrap();
    running.thread.join().unwrap();
    let mut ended: Vec<(u64, bool)> = running
        .notices
        .try_iter()
        .flatten()
        .filter_map(|notice| match notice {
            Notice::Resolved { id, resolution: Resolution::Rejected(_, why) } => {
                assert_eq!(why, "the write waited longer than 30 s for the log");
                Some((id.0, false))
            }
            Notice::Resolved { id, .. } => Some((id.0, true)),
            _ => None,
        })
        .collect();
    ended.sort_unstable();
    assert_eq!(ended, [(1, false), (2, true), (3, false)]);
}

/// Writes down what it gets, and is sent a message whenever it gets proposals.
struct Recorder {
    seen: Arc<Mutex<Vec<usize>>>,
    channel: Sender<Vec<Input>>,
}

impl Replica for Recorder {
    fn handle_input(&mut self, _now: Instant, _wall: WallTime, input: Input) {
        match input {
            Input::ProposeSince(batches) => {
                self.seen.lock().unwrap().push(batches.iter().map(|(_, proposals)| proposals.len()).sum());
                let _ = self.channel.try_send(vec![Input::Raft(raft::Input::Messages(vec![RaftMessage::default()]))]);
            }
            Input::Raft(raft::Input::Messages(_)) => self.seen.lock().unwrap().push(0),
            _ => {}
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        None
    }

    fn poll_timeout(&self) -> Option<Instant> {
        None
    }

    fn state(&self) -> Arc<State> {
        Arc::default()
    }

    fn leadership(&self) -> &Leadership {
        unreachable!("the thread does not ask")
    }
}

// R8.23: a flood of writes holds up no message by more than one batch
#[test]
fn messages_are_handled_between_batches_of_a_write_flood() {
    flood(&proposal(0).command, 1500, MAX_GATHERED);
    flood(&Command::NodeRegister { node: Raw(vec![0; 1 << 20].into()) }, 1, 4);
}

/// Sends `together` of these writes sixty times. A batch is to be full with `most` of them.
fn flood(command: &Command, together: usize, most: usize) {
    let seen: Arc<Mutex<Vec<usize>>> = Arc::default();
    let (channel, inputs) = bounded(16);
    let (commands, inbox) = bounded(64);
    let (sender, _notices) = unbounded();
    for batch in 0..60 {
        let proposals = (0..together as u64)
            .map(|nth| Proposal { command: command.clone(), ..proposal(batch * 10_000 + nth) })
            .collect();
        commands.send(ConsensusCommand::Propose(Instant::ZERO, proposals)).unwrap();
    }
    commands.send(ConsensusCommand::Stop).unwrap();
    let parts = ConsensusParts {
        local: None,
        lease: None,
        replica: Box::new(Recorder { seen: Arc::clone(&seen), channel }),
        log: HangingLog::default().boxed(),
        write_snapshot: Arc::new(|_, _| Ok(())),
        commands: inbox,
        inputs,
        state: Arc::new(ArcSwap::from_pointee(State::new())),
        notices: sender,
        wake: Box::new(|| ()),
        clock: Box::new(HandClock::default()),
    };
    spawn(parts).unwrap().join().unwrap();
    let seen = seen.lock().unwrap();
    assert_eq!(seen.iter().sum::<usize>(), 60 * together);
    assert!(seen.iter().all(|count| *count < most + together), "{seen:?}");
    let batches: Vec<usize> = (0..seen.len()).filter(|at| seen[*at] > 0).collect();
    assert!(batches.len() > 10);
    for pair in batches.windows(2) {
        assert_eq!(pair[1] - pair[0], 2, "a message between each two: {seen:?}");
    }
}
