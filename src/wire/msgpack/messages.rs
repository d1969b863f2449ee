//! Splits a byte stream, received in chunks of any size, into complete messages.

use super::{Result, Scan, Scanner};

/// A receive buffer that yields complete messages.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    held: Vec<u8>,
    /// Number of bytes at the start of `held` that were already returned.
    used: usize,
    scanner: Scanner,
}

impl Messages {
    /// Appends the next bytes of the stream.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.held.drain(..std::mem::take(&mut self.used));
        self.held.extend_from_slice(bytes);
    }

    /// Returns the next message, or `None` until it is complete.
    ///
    /// # Errors
    /// As [`Scanner::scan`]: the message is malformed or larger than `max_bytes`.
    pub(crate) fn next(&mut self, max_bytes: usize) -> Result<Option<&[u8]>> {
        let rest = self.held.get(self.used..).unwrap_or_default();
        if rest.is_empty() {
            // Free the buffer, because a stream may stay idle for a long time.
            self.clear();
            return Ok(None);
        }
        let Scan::Complete(len) = self.scanner.scan(rest, max_bytes)? else { return Ok(None) };
        self.scanner = Scanner::default();
        let start = self.used;
        self.used += len;
        Ok(self.held.get(start..self.used))
    }

    /// Takes the unconsumed bytes, for a stream that continues in another format.
    pub(crate) fn take_rest(&mut self) -> Vec<u8> {
        let mut rest = std::mem::take(&mut self.held);
        rest.drain(..std::mem::take(&mut self.used));
        rest
    }

    /// Returns the number of unconsumed bytes.
    pub(crate) fn len(&self) -> usize {
        self.held.len() - self.used
    }

    /// Discards all buffered bytes.
    pub(crate) fn clear(&mut self) {
        *self = Messages::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_out_whole_however_they_are_cut() {
        let stream = [&b"\xa3abc"[..], b"\x93\x01\xa1x\xc0", b"\x07", b"\x81\xa1k\xa1v", b"rest"].concat();
        for cut in 0..=stream.len() {
            let (mut messages, mut found) = (Messages::default(), Vec::new());
            for piece in [&stream[..cut], &stream[cut..]] {
                messages.push(piece);
                while found.len() < 4
                    && let Some(message) = messages.next(100).unwrap()
                {
                    found.push(message.to_vec());
                }
            }
            assert_eq!(found, [&b"\xa3abc"[..], b"\x93\x01\xa1x\xc0", b"\x07", b"\x81\xa1k\xa1v"], "cut at {cut}");
            assert_eq!((messages.len(), messages.take_rest()), (4, b"rest".to_vec()));
        }
    }

    #[test]
    fn oversized_message_is_refused_by_its_declared_length() {
        let mut messages = Messages::default();
        messages.push(&[0xdb, 0, 1, 0, 0]);
        assert!(messages.next(1000).is_err());
    }
}
