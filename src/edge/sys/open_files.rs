//! Raises the limit on open files (`RLIMIT_NOFILE`), and divides it among the consumers of descriptors.
//!
//! A server that cannot create the next file of its log exits. Every consumer that clients can drive therefore has a
//! cap, and the caps leave a part to files.

use std::process::Command;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{os, procfs};

/// The least number of descriptors that is kept for files, listeners, polls and the database.
const FILES_MIN: usize = 64;
/// The most that checks and queries to recursors can use within their own limits.
const CHECKS_MAX: usize = 8192;
const RECURSORS_MAX: usize = 384;
/// The least number of sockets of an event loop, however low the limit is.
const SOCKETS_MIN: usize = 32;

/// The limit and the number of open descriptors with which this process has started.
static INHERITED: OnceLock<(Rlimit, usize)> = OnceLock::new();

/// Raises the soft limit to the hard one.
pub(in crate::edge) fn raise_limit() {
    let (inherited, _) = INHERITED.get_or_init(|| (getrlimit(Resource::Nofile), procfs::descriptors() as usize));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: inherited.maximum, ..*inherited }) {
        log::warn!("cannot raise the limit on open files: error=\"{error}\"");
    }
}

/// Gives a command the soft limit that this process has started with. A program that uses `select` fails with a higher
/// one, and a program that closes every possible descriptor takes minutes.
pub(in crate::edge) fn restore_limit_for(command: &mut Command) {
    let present = getrlimit(Resource::Nofile);
    if let Some((inherited, _)) = INHERITED.get().filter(|(inherited, _)| inherited.current < present.current) {
        os::limit_open_files(command, Rlimit { current: inherited.current, ..present });
    }
}

/// Returns the number of descriptors that this process may open itself. An operator can change it at any time.
pub(in crate::edge) fn limit() -> usize {
    let all = getrlimit(Resource::Nofile).current.and_then(|all| usize::try_from(all).ok()).unwrap_or(usize::MAX);
    all.saturating_sub(INHERITED.get().map_or(0, |(_, open)| *open))
}

/// Returns how many probes of checks may run at once. Each has one socket.
pub(in crate::edge) fn probes_max(limit: usize) -> usize {
    limit / 6
}

/// Returns how many commands of checks may run at once. Each has two pipes.
pub(in crate::edge) fn commands_max(limit: usize) -> usize {
    limit / 24
}

/// The sockets that one event loop may have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) struct SocketCaps {
    /// Connections, including those that are being dialled or closed.
    pub(in crate::edge) sockets: usize,
    /// Queries to recursors.
    pub(in crate::edge) recursors: usize,
}

impl SocketCaps {
    /// Divides `limit`. `is_half` says that a server and an agent share the process.
    pub(in crate::edge) fn of(limit: usize, has_checks: bool, is_half: bool) -> SocketCaps {
        let checks = if has_checks || is_half { CHECKS_MAX.min(limit / 4) } else { 0 };
        let recursors = RECURSORS_MAX.min(limit / 16);
        let sockets = limit.saturating_sub(FILES_MIN.max(limit / 8) + checks + recursors);
        SocketCaps { sockets: SOCKETS_MIN.max(if is_half { sockets / 2 } else { sockets }), recursors }
    }

    /// Returns the number of connections that the state machine may keep open. The rest is for dials and closes.
    pub(in crate::edge) fn connections(self) -> usize {
        self.sockets - self.sockets / 16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_consumers_together_leave_an_eighth_to_files() {
        for limit in [256, 1024, 4096, 20_000] {
            let SocketCaps { sockets, recursors } = SocketCaps::of(limit, false, true);
            let taken = 2 * sockets + recursors + probes_max(limit) + 2 * commands_max(limit);
            assert!(taken <= limit - limit / 8, "{taken} of {limit}");
        }
        assert_eq!(SocketCaps::of(1024, false, false).connections(), 780);
        assert!(SocketCaps::of(262_144, true, false).connections() > 200_000);
    }
}
