//! A pooled connection, which hides whether calls use plain RPC or yamux.

use std::time::Instant;

use crate::client::transport::call;
use crate::client::transport::call::CallResult;
use crate::client::transport::mux_link::MuxLink;
use crate::client::transport::socket::{Channel, IdleRead};
use crate::mux::liveness;
use crate::mux::liveness::{CheckResult, DeadReason, IdleBytes};

/// A connection for one call at a time.
#[derive(Debug)]
pub(crate) struct Link {
    way: Transport,
    /// The cached result of a failed liveness check. A dead connection stays dead.
    found: Option<DeadLink>,
}

/// The transport of a connection's calls.
#[derive(Debug)]
enum Transport {
    /// Calls are made directly on the connection.
    Plain(Channel),
    /// Calls on a stream of a yamux session.
    Mux(Box<MuxLink>),
}

/// The result of a failed liveness check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeadLink {
    pub(crate) dead: DeadReason,
    /// Whether the server closed the connection cleanly, as it does on shutdown or after an idle timeout (R2.4).
    pub(crate) orderly: bool,
}

impl Link {
    /// Creates a link that makes its calls directly on `channel`.
    pub(crate) fn plain(channel: Channel) -> Link {
        Link { way: Transport::Plain(channel), found: None }
    }

    /// Creates a link that makes its calls on a stream of a yamux session.
    pub(crate) fn mux(channel: Channel) -> Link {
        Link { way: Transport::Mux(Box::new(MuxLink::new(channel))), found: None }
    }

    /// Makes a call.
    pub(crate) fn call(&mut self, method: &str, body: &[u8], seq: u64, deadline: Instant) -> CallResult {
        let request = call::encode_request(seq, method, body);
        match &mut self.way {
            Transport::Plain(channel) => call::exchange(channel, &request, seq, deadline),
            Transport::Mux(link) => link.call(&request, seq, deadline),
        }
    }

    /// Checks, without blocking, whether the connection can be used for another call.
    ///
    /// # Errors
    /// Returns the reason why it must not be used.
    pub(crate) fn liveness(&mut self) -> Result<(), DeadLink> {
        if let Some(found) = self.found {
            return Err(found);
        }
        let seen = match &mut self.way {
            Transport::Plain(channel) => channel.read_idle(),
            Transport::Mux(link) => link.channel_mut().read_idle(),
        };
        let is_whole = !seen.failed;
        self.meaning(seen).map_err(|dead| {
            let found = DeadLink { dead, orderly: is_whole && dead != DeadReason::Stray };
            self.found = Some(found);
            found
        })
    }

    fn meaning(&mut self, seen: IdleRead) -> Result<(), DeadReason> {
        let data = !seen.data.is_empty();
        if seen.any || data {
            let meant = match &mut self.way {
                Transport::Plain(channel) if channel.is_secure() => IdleBytes::Tls { closed: seen.closed, data },
                Transport::Plain(_) => IdleBytes::Raw,
                Transport::Mux(link) => link.take_in(&seen.data, seen.closed),
            };
            liveness::verdict(CheckResult::Bytes(meant))?;
        }
        liveness::verdict(match (seen.ended, seen.failed) {
            (true, _) => CheckResult::End,
            (_, true) => CheckResult::Failed,
            _ => CheckResult::Nothing,
        })
    }

    #[cfg(test)]
    pub(crate) fn channel(&mut self) -> &mut Channel {
        match &mut self.way {
            Transport::Plain(channel) => channel,
            Transport::Mux(link) => link.channel_mut(),
        }
    }
}
