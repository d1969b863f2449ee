//! Waits for a message from another thread without using the processor meanwhile.
//!
//! `recv` of crossbeam-channel looks for a message again and again, and yields in between, before it sleeps. A thread
//! whose next message is a sync or a call away finds nothing in that time, and takes it from the others.

use crossbeam_channel::{Receiver, Select};

/// The next message; `None` when nobody is left to send one.
pub(super) fn next_message<T>(from: &Receiver<T>) -> Option<T> {
    let mut select = Select::new();
    select.recv(from);
    select.select().recv(from).ok()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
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
