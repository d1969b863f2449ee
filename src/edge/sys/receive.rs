//! Receives from a channel without spinning.
//!
//! `recv` of crossbeam-channel spins and yields before it sleeps. If the next message is a whole sync or call away,
//! that only takes CPU time from other threads.

use std::time::Duration;

use crossbeam_channel::{Receiver, Select};

/// Blocks until the next message. Returns `None` once all senders are dropped.
pub(in crate::edge) fn next_message<T>(from: &Receiver<T>) -> Option<T> {
    let mut select = Select::new();
    select.recv(from);
    select.select().recv(from).ok()
}

/// Like [`next_message`], and also returns `None` after `limit`.
pub(in crate::edge) fn next_message_within<T>(from: &Receiver<T>, limit: Duration) -> Option<T> {
    let mut select = Select::new();
    select.recv(from);
    select.select_timeout(limit).ok()?.recv(from).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_messages_come_in_order_and_then_the_end() {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        let thread = std::thread::spawn(move || (0..100).for_each(|nth| sender.send(nth).unwrap()));
        assert!(std::iter::from_fn(|| next_message(&receiver)).eq(0..100));
        thread.join().unwrap();
    }
}
