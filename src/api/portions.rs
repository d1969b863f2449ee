//! The table that divides `limits.memory`.
//!
//! A [`Cap`] is a fixed part of the limit. A [`Share`] is a part of the *free* memory: the limit less what the data and
//! the connections take now, and less all other caps.

/// Estimated memory of an idle connection with TLS, in bytes.
pub(crate) const CONNECTION_BYTES: usize = 12 * 1024;

const CAP_UNITS: usize = 128;
const SHARE_UNITS: usize = 96;
/// The units of the caps whose memory is never free.
const RESERVED_UNITS: usize = EVENTS.0 + LOOKUPS.0 + DNS.0 + PROPOSALS.0 + PROCESS.0;

/// The state with its stored results. It must fit twice: a snapshot is installed beside it, and a slow save can become a
/// whole copy.
pub(crate) const DATA: Cap = Cap(48);
/// The stored results of sessions, which are part of [`DATA`]. Beyond this cap, each session has an equal share of it.
pub(crate) const RESULTS: Cap = Cap(8);
/// The history of variables, which uses a part of [`DATA`] while the data does not need it.
pub(crate) const HISTORY: Cap = Cap(16);
/// The history in an operator's snapshot, which must also fit into a restore beside other data.
pub(crate) const SMALL_HISTORY: Cap = Cap(3);
/// The tokens of logins, which are part of [`DATA`].
pub(crate) const LOGINS: Cap = Cap(12);
pub(crate) const CONNECTIONS: Cap = Cap(32);
/// The buffer of past events.
pub(crate) const EVENTS: Cap = Cap(4);
/// The last results of lookups.
pub(crate) const LOOKUPS: Cap = Cap(2);
/// Unread DNS responses.
pub(crate) const DNS: Cap = Cap(1);
/// Writes that wait for consensus, beside the largest request.
pub(crate) const PROPOSALS: Cap = Cap(2);
/// The program and replication. Nothing enforces this cap.
const PROCESS: Cap = Cap(4);

// The pools of `server/budget`. The bodies of queued jobs count there.
pub(crate) const REQUESTS: Share = Share(2);
pub(crate) const CALLS: Share = Share(5);
pub(crate) const REPLIES: Share = Share(3);
pub(crate) const ANSWERS: Share = Share(2);
pub(crate) const BUFFERS: Share = Share(4);
pub(crate) const STREAMS: Share = Share(2);
pub(crate) const VITAL: Share = Share(1);
/// The bytes that connections buffer before they count towards [`BUFFERS`].
pub(crate) const FIRST_BYTES: Share = Share(4);
/// The working memory of handlers.
pub(crate) const SMALL_JOBS: Share = Share(2);
pub(crate) const LARGE_JOBS: Share = Share(3 * LIST.0);
/// The largest list, which also bounds the overdrafts of replies and answers.
pub(crate) const LIST: Share = Share(8);
/// The three copies of the largest request.
pub(crate) const LARGEST_REQUEST: Share = Share(10);
/// The overdrafts: a list with its rendering, a list that arrives, and a request.
#[cfg(test)]
const OVERDRAFTS: [Share; 3] = [Share(LIST.0 * 5 / 2), Share(2 * LIST.0), LARGEST_REQUEST];

/// A part of `limits.memory`.
#[derive(Clone, Copy)]
pub(crate) struct Cap(usize);

impl Cap {
    pub(crate) fn of(self, memory_bytes: usize) -> usize {
        memory_bytes / CAP_UNITS * self.0
    }

    /// Returns the least limit of which this cap is `bytes` or more.
    pub(crate) fn limit_for(self, bytes: u64) -> u64 {
        bytes.div_ceil(self.0 as u64).saturating_mul(CAP_UNITS as u64)
    }
}

/// A part of the free memory.
#[derive(Clone, Copy)]
pub(crate) struct Share(usize);

impl Share {
    /// Returns the share's size while data and connections take `taken_bytes`. Data beyond its cap does not shrink it to
    /// nothing, so that deletions are still served.
    pub(crate) fn of(self, memory_bytes: usize, taken_bytes: usize) -> usize {
        let taken_bytes = taken_bytes.min(Cap(2 * DATA.0).of(memory_bytes));
        (Cap(CAP_UNITS - RESERVED_UNITS).of(memory_bytes) - taken_bytes) / SHARE_UNITS * self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_parts_together_stay_below_the_limit() {
        let shares = [REQUESTS, CALLS, REPLIES, ANSWERS, BUFFERS, STREAMS, VITAL, FIRST_BYTES, SMALL_JOBS, LARGE_JOBS];
        for limit in [64 << 20, 512 << 20, 2 << 30, usize::MAX] {
            for taken in [0, DATA.of(limit), DATA.of(limit) + CONNECTIONS.of(limit), 2 * DATA.of(limit)] {
                let shared: usize = shares.iter().chain(&OVERDRAFTS).map(|share| share.of(limit, taken)).sum();
                assert!(taken + Cap(RESERVED_UNITS).of(limit) + shared < limit, "{taken} of {limit}");
            }
            assert!(CALLS.of(limit, usize::MAX) > 0);
        }
    }

    #[test]
    fn large_lists_fit_beside_their_data() {
        // A list of 113,000 variables, and the names of 1,000,000 keys.
        assert!(LIST.of(512 << 20, 80_000_000) > 31_000_000);
        assert!(LIST.of(2 << 30, 560_000_000) > 110_000_000);
    }
}
