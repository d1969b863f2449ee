//! Encodes a state as chunks for a server that is far behind. A separate thread produces one chunk per request, so at
//! most two are in memory.
//!
//! The same state always yields the same chunks. An interrupted transfer therefore resumes after the last chunk that
//! arrived; the skipped chunks are encoded again but not sent.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::thread;

use crossbeam_channel::{Receiver, Sender};

use crate::state::{State, snapshot};

use super::inbox::{InboxMessage, InboxSender};

/// Chunks of the snapshot's own format in one that is sent.
const PARTS_PER_CHUNK: usize = 2;
/// States that are encoded at once; a group has at most six that are behind.
const READERS_MAX: usize = 4;
/// States that wait for their turn.
const WAITING_MAX: usize = 16;

/// Maximum number of chunk requests queued for one encoder. The server asks for one at a time.
const REQUESTS_MAX: usize = 64;

/// A snapshot that is waiting for an encoder thread.
#[derive(Debug)]
struct Waiting {
    ticket: u64,
    state: Arc<State>,
    from: u32,
    /// The channel of chunk requests, which collects them until the thread starts.
    requests: Sender<()>,
    receiver: Receiver<()>,
}

/// All states that are being sent.
#[derive(Debug)]
pub(in crate::edge) struct SnapshotReaders {
    inbox: InboxSender,
    readers: BTreeMap<u64, Sender<()>>,
    waiting: VecDeque<Waiting>,
}

impl SnapshotReaders {
    pub(in crate::edge) fn new(inbox: &InboxSender) -> SnapshotReaders {
        SnapshotReaders { inbox: inbox.clone(), readers: BTreeMap::new(), waiting: VecDeque::new() }
    }

    /// Starts encoding `state` at chunk `from`, replacing any snapshot with the same ticket.
    pub(in crate::edge) fn begin(&mut self, ticket: u64, state: Arc<State>, from: u32) {
        self.end(ticket);
        if self.waiting.len() >= WAITING_MAX {
            log::error!("too many snapshots wait to be sent: ticket={ticket}");
            return;
        }
        let (requests, receiver) = crossbeam_channel::bounded(REQUESTS_MAX);
        self.waiting.push_back(Waiting { ticket, state, from, requests, receiver });
        self.start_waiting();
    }

    /// Requests the next chunk, which is sent to the event loop as [`InboxMessage::SnapshotChunk`].
    pub(in crate::edge) fn next(&mut self, ticket: u64) {
        let waiting = || self.waiting.iter().find(|waiting| waiting.ticket == ticket).map(|waiting| &waiting.requests);
        if let Some(requests) = self.readers.get(&ticket).or_else(waiting) {
            // A full channel means that as many chunks are on their way already.
            let _ = requests.try_send(());
        }
    }

    /// Stops encoding a snapshot.
    pub(in crate::edge) fn end(&mut self, ticket: u64) {
        self.readers.remove(&ticket);
        self.waiting.retain(|waiting| waiting.ticket != ticket);
        self.start_waiting();
    }

    fn start_waiting(&mut self) {
        while self.readers.len() < READERS_MAX {
            let Some(Waiting { ticket, state, from, requests, receiver }) = self.waiting.pop_front() else { return };
            let inbox = self.inbox.clone();
            let job = move || give_chunks(ticket, &state, from, &receiver, &inbox);
            match thread::Builder::new().name("snapshot-out".to_owned()).spawn(job) {
                Ok(_) => drop(self.readers.insert(ticket, requests)),
                // The requester times out and asks again.
                Err(error) => log::error!("cannot send a snapshot: error=\"{error}\""),
            }
        }
    }
}

/// Sends one chunk per request, until the last chunk or until the requests end.
fn give_chunks(ticket: u64, state: &State, from: u32, requests: &Receiver<()>, inbox: &InboxSender) {
    let mut parts = snapshot::write(state);
    let mut chunks = std::iter::from_fn(|| join(&mut parts)).skip(from as usize).peekable();
    for (number, ()) in (from..).zip(requests) {
        // An empty chunk follows the end, so that every request is answered.
        let bytes = chunks.next().unwrap_or_default();
        let last = chunks.peek().is_none();
        if !inbox.tell(InboxMessage::SnapshotChunk { ticket, number, bytes, last }) || last {
            return;
        }
    }
}

fn join(parts: &mut impl Iterator<Item = Vec<u8>>) -> Option<Vec<u8>> {
    let mut chunk = parts.next()?;
    for part in parts.take(PARTS_PER_CHUNK - 1) {
        chunk.extend_from_slice(&part);
    }
    Some(chunk)
}

#[cfg(test)]
pub(in crate::edge) mod tests {
    use super::super::inbox::LoopWaker;
    use super::*;
    use crate::base::id::{Index, Term};
    use crate::wire::entry::server::ServerRecord;
    use crate::wire::entry::{Command, Entry};
    use crate::wire::raft::CHUNK_BYTES_MAX;
    use std::time::Duration;

    /// A state of several chunks.
    pub(in crate::edge) fn large_state() -> State {
        let mut state = State::new();
        for at in 1..=4000u64 {
            let id = format!("server-{at}");
            let command = Command::ServerUpsert(ServerRecord { id, name: "n".repeat(500), ..ServerRecord::default() });
            state.apply(Index(at), Term(2), &Entry { time_unix_nanos: 5, session: None, command });
        }
        state
    }

    fn new_inbox() -> (InboxSender, Receiver<InboxMessage>, mio::Poll) {
        let poll = mio::Poll::new().unwrap();
        let waker = Arc::new(LoopWaker::new(poll.registry(), mio::Token(0)).unwrap());
        let (inbox, messages) = InboxSender::new(waker);
        (inbox, messages, poll)
    }

    fn take(messages: &Receiver<InboxMessage>, wanted: u64) -> (u32, Vec<u8>, bool) {
        match messages.recv_timeout(Duration::from_secs(60)).unwrap() {
            InboxMessage::SnapshotChunk { ticket, number, bytes, last } if ticket == wanted => (number, bytes, last),
            other => panic!("{other:?}"),
        }
    }

    fn all_from(from: u32) -> Vec<Vec<u8>> {
        let (inbox, messages, _poll) = new_inbox();
        let mut readers = SnapshotReaders::new(&inbox);
        readers.begin(3, Arc::new(large_state()), from);
        let mut chunks = Vec::new();
        loop {
            assert!(messages.is_empty(), "a chunk comes only when it is asked for");
            readers.next(3);
            let (number, bytes, last) = take(&messages, 3);
            assert_eq!(number as usize, from as usize + chunks.len());
            chunks.push(bytes);
            if last {
                return chunks;
            }
        }
    }

    #[test]
    fn chunks_rebuild_the_state_and_resume_from_any_chunk() {
        let whole = all_from(0);
        assert!(whole.len() > 3 && whole.iter().all(|chunk| chunk.len() <= CHUNK_BYTES_MAX));
        let state = snapshot::read(&whole.concat()).unwrap();
        assert_eq!(state.digest(), large_state().digest());
        for from in 1..whole.len() {
            assert_eq!(all_from(from as u32), whole[from..], "from {from}");
        }
        assert_eq!(all_from(whole.len() as u32 + 5), [Vec::<u8>::new()]);
    }

    #[test]
    fn concurrent_snapshot_encoders_are_capped_and_the_rest_queue() {
        let (inbox, messages, _poll) = new_inbox();
        let mut readers = SnapshotReaders::new(&inbox);
        let state = Arc::new(large_state());
        let count = READERS_MAX as u64 + 2;
        for ticket in 0..count {
            readers.begin(ticket, Arc::clone(&state), 0);
            readers.next(ticket);
        }
        assert_eq!((readers.readers.len(), readers.waiting.len()), (READERS_MAX, 2));
        let mut first: Vec<u64> = (0..READERS_MAX).map(|_| ticket_of(&messages)).collect();
        first.sort_unstable();
        assert_eq!(first, [0, 1, 2, 3]);
        readers.end(2);
        assert_eq!(ticket_of(&messages), 4);
        readers.end(5);
        (0..count).for_each(|ticket| readers.end(ticket));
        assert!(readers.readers.is_empty() && readers.waiting.is_empty());
        assert!(messages.is_empty());
    }

    fn ticket_of(messages: &Receiver<InboxMessage>) -> u64 {
        match messages.recv_timeout(Duration::from_secs(60)).unwrap() {
            InboxMessage::SnapshotChunk { ticket, number: 0, last: false, .. } => ticket,
            other => panic!("{other:?}"),
        }
    }
}
