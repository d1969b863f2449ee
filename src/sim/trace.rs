//! A hash of all events of a run, in order: the same seed always gives the same hash.
//!
//! Modelled on FNV-1a (Fowler, Noll, Vo), but consumes eight bytes at a time where it can. Not cryptographic.

/// The running hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trace {
    hash: u64,
    steps: u64,
}

impl Default for Trace {
    fn default() -> Trace {
        Trace { hash: 0xcbf2_9ce4_8422_2325, steps: 0 }
    }
}

impl Trace {
    /// Adds an event: a label for its kind, then its numeric arguments.
    pub(crate) fn step(&mut self, mark: &str, numbers: &[u64]) {
        self.steps += 1;
        self.bytes(mark.as_bytes());
        for number in numbers {
            self.bytes(&number.to_le_bytes());
        }
    }

    /// Adds bytes.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        let (eights, rest) = bytes.as_chunks();
        eights.iter().for_each(|eight| self.add(u64::from_le_bytes(*eight)));
        rest.iter().for_each(|byte| self.add(u64::from(*byte)));
    }

    fn add(&mut self, value: u64) {
        // The rotation brings the high bits back down, so that every input bit affects all of the hash.
        self.hash = (self.hash ^ value).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
    }

    /// The hash so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the number of events added.
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }
}
