//! The identity of a log's history, and the rules by which a database is compared with it.
//!
//! A database that loses the end of its log issues the same indexes and epochs again. An entry is therefore identified
//! by its contents too: a command has a timestamp in nanoseconds, and the replica's own entries have a random number.

use crate::base::crc32c::crc32c;
use crate::base::id::{Index, ReplicaId, Term};
use crate::base::words::words;
use crate::wire::entry::{CommandTag, ENTRY_VERSION};
use crate::wire::msgpack::owned;
use crate::wire::raft::Timeline;

/// Number of leading bytes of an entry that its checksum covers.
pub(crate) const HEAD_BYTES: usize = 256;
/// The start of 2020, in microseconds since the Unix epoch. A restore of a snapshot counts from the same time.
const EPOCH_MICROS: u64 = 1_577_836_800_000_000;
/// Highest floor that a clock can lead to.
const MAX_CLOCK_FLOOR: u64 = 1 << 52;
/// Distance of the floor above a lost index, for the entries that the reporting server had not read yet.
const LOST_GAP: u64 = 1 << 24;

/// The identity of one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// Index of the entry; 0 before the first.
    pub index: Index,
    /// Epoch of the entry.
    pub(crate) epoch: Term,
    /// Checksum of the entry's first bytes. `None` for the last entry of a snapshot.
    pub sum: Option<u32>,
}

impl Position {
    /// Returns the identity of an entry. `data` may be cut to [`HEAD_BYTES`].
    pub(crate) fn of(index: Index, epoch: Term, data: &[u8]) -> Position {
        Position { index, epoch, sum: Some(crc32c(data.get(..HEAD_BYTES).unwrap_or(data))) }
    }

    /// Whether a log has lost this entry. `next` is the log's first entry at this index or later. A log that begins
    /// later has been pruned, and its last entry never is.
    pub(crate) fn is_lost(self, next: Option<Position>) -> bool {
        let differs = |next: Position| next.epoch != self.epoch || self.sum.is_some() && next.sum != self.sum;
        self.index.0 > 0 && next.is_none_or(|next| next.index == self.index && differs(next))
    }
}

/// Returns the floor of the API index after a database may have lost entries. `lost` is an index that a server has
/// seen, or 0.
///
/// The time in microseconds exceeds every index issued so far, even if no server remembers it, because no cluster
/// writes that fast. `lost` covers a clock that is behind.
pub(crate) fn floor_after_loss(unix_micros: u64, lost: u64) -> u64 {
    unix_micros.saturating_sub(EPOCH_MICROS).min(MAX_CLOCK_FLOOR).max(lost.saturating_add(LOST_GAP))
}

/// Encodes a no-op with `nonce` as an additional field, which every version skips.
pub(super) fn barrier(time_unix_nanos: i64, nonce: u64) -> Vec<u8> {
    owned(|e| {
        e.array(5);
        e.u64(ENTRY_VERSION);
        e.i64(time_unix_nanos);
        e.nil();
        e.u64(CommandTag::Noop as u64);
        e.u64(nonce);
    })
}

/// Encodes [`Voters`](crate::wire::entry::server::Voters) with `nonce` under an additional key, which every version
/// skips.
pub(super) fn members(voters: &[ReplicaId], nonce: u64) -> Vec<u8> {
    owned(|e| {
        e.map(2);
        e.str("n");
        e.u64(nonce);
        e.str("v");
        e.array(voters.len());
        voters.iter().for_each(|voter| e.u64(voter.0));
    })
}

words! {
    /// The reason why a database must not be used.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Fault {
        /// The database is empty, is partly restored, or holds another cluster.
        OtherCluster = "the database does not hold this server's cluster",
        /// A standby of this database server has been promoted.
        OldTimeline = "the database is a former primary: a standby has been promoted since",
    }
    /// Returns the cause, for health and the log.
    pub(crate) fn cause;
}

impl Fault {
    /// Returns the remedy, for health and the log.
    pub(crate) fn remedy(self) -> &'static str {
        match self {
            Fault::OtherCluster => {
                "correct cluster.postgres.url and cluster.postgres.schema, or restore the database; to leave the \
                 cluster, start with an empty data directory"
            }
            Fault::OldTimeline => {
                "stop the former primary, or point cluster.postgres.url at the new one; to go back to it on purpose, \
                 see \"When the database fails\" in holdfast-setups(7)"
            }
        }
    }
}

/// A replica's view of its database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseStatus {
    /// Whether the state may be shown to callers: the log has been read to its end, and its history is not in doubt.
    pub(crate) is_readable: bool,
    /// The newest timeline that this server knows.
    pub(crate) timeline: Option<Timeline>,
    /// The reason why the database is refused, if it is.
    pub(crate) fault: Option<Fault>,
    /// Whether this server has given up the lease because it cannot write.
    pub(crate) cannot_write: bool,
}

/// The contents of the data directory that concern the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    /// The highest API index that an earlier process has seen.
    pub index: u64,
    /// The newest timeline that an earlier process has known.
    pub timeline: Option<Timeline>,
    /// IDs of the keys in the key ring.
    pub key_ids: Vec<String>,
    /// Whether a cluster secret is stored or configured.
    pub has_secret: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::entry::server::Voters;
    use crate::wire::entry::{Command, Entry};
    use crate::wire::msgpack::Msg;

    #[test]
    fn an_entry_is_lost_if_another_has_its_index_and_epoch() {
        let at = |index, epoch, data: &[u8]| Position::of(Index(index), Term(epoch), data);
        let mine = at(5, 2, b"mine");
        for (next, is_lost) in [
            (Some(mine), false),
            (Some(at(9, 3, b"after pruning")), false),
            (Some(at(5, 2, b"another")), true),
            (Some(at(5, 3, b"mine")), true),
            (None, true),
        ] {
            assert_eq!(mine.is_lost(next), is_lost, "{next:?}");
        }
        assert!(!Position { sum: None, ..mine }.is_lost(Some(at(5, 2, b"unknown"))));
        assert!(!Position::default().is_lost(None));
    }

    #[test]
    fn the_floor_exceeds_a_lost_index_whatever_the_clock_shows() {
        assert!(floor_after_loss(0, 1 << 48) > 1 << 48);
        assert_eq!(floor_after_loss(EPOCH_MICROS + (1 << 40), 39), 1 << 40);
        assert_eq!(floor_after_loss(u64::MAX, 39), MAX_CLOCK_FLOOR);
    }

    #[test]
    fn readers_skip_the_random_numbers() {
        let noop = Entry { time_unix_nanos: 7, session: None, command: Command::Noop };
        assert_eq!(Entry::decode(&barrier(7, u64::MAX)), Ok(noop));
        assert_eq!(Voters::from_bytes(&members(&[ReplicaId(3)], 9)).unwrap().voters, [3]);
    }
}
