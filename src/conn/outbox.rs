//! The send buffer of a connection. It holds no allocation while empty.

/// Size in bytes up to which streaming calls may fill the outbox. Replies may exceed it, up to `max_unsent_bytes`.
pub(crate) const OUTBOX_BYTES: usize = 256 * 1024;

/// A queue of bytes waiting for the socket.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    bytes: Vec<u8>,
    sent: usize,
    /// Total bytes sent since the connection began.
    total_sent: u64,
}

impl Outbox {
    /// Returns the total bytes sent since the connection began.
    pub(crate) fn total_sent(&self) -> u64 {
        self.total_sent
    }

    /// Returns the number of queued bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// True when nothing waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the queued bytes.
    pub(crate) fn waiting(&self) -> &[u8] {
        self.bytes.get(self.sent..).unwrap_or_default()
    }

    /// Returns the buffer to append to. It is empty when nothing is queued, so a full vector can be swapped in.
    pub(crate) fn tail(&mut self) -> &mut Vec<u8> {
        // Moving what is left costs no more than sending what went before it did.
        if self.sent > self.bytes.len() / 2 {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
        &mut self.bytes
    }

    /// Removes the first `count` bytes, which the socket has accepted.
    pub(crate) fn sent(&mut self, count: usize) {
        let count = count.min(self.len());
        self.sent += count;
        self.total_sent = self.total_sent.saturating_add(count as u64);
        if self.is_empty() {
            self.clear();
        }
    }

    /// Drops the queued bytes.
    pub(crate) fn clear(&mut self) {
        *self = Outbox { total_sent: self.total_sent, ..Outbox::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_go_out_in_order_and_an_empty_outbox_holds_nothing() {
        let mut outbox = Outbox::default();
        outbox.tail().extend_from_slice(b"abcdef");
        outbox.sent(4);
        assert_eq!(outbox.waiting(), b"ef");
        outbox.tail().extend_from_slice(b"gh");
        assert_eq!((outbox.waiting(), outbox.len()), (&b"efgh"[..], 4));
        outbox.sent(9);
        assert!(outbox.is_empty());
        assert_eq!(outbox.tail().capacity(), 0);
        assert_eq!(outbox.total_sent(), 8);
    }
}
