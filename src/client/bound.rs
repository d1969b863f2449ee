//! Keeps the calls of a command at one process, although an address may lead to several, as a load balancer's does.
//!
//! Each new connection is asked for the name of its process before it carries a call.

use std::time::Instant;

use crate::client::Core;
use crate::client::error::Error;
use crate::client::transport::pool::PooledLink;
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Msg;

/// Number of connections to other processes after which the search for the wanted one ends.
const DIALS_MAX: usize = 32;

/// A server or a relay, as it names itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) name: String,
    /// Whether it is a relay, which may have the name of the server on its machine.
    pub(crate) is_relay: bool,
}

impl Process {
    /// Returns the process that has sent a reply to `Holdfast.Health`.
    pub(crate) fn of(reply: &HealthResponse) -> Process {
        Process { name: reply.name.clone(), is_relay: reply.relay.is_some() }
    }

    pub(crate) fn role(&self) -> &'static str {
        if self.is_relay { "relay" } else { "server" }
    }
}

impl Core {
    /// Checks out a connection as `Pool::take` does. If the command is bound to a process, it leads to that one.
    ///
    /// # Errors
    /// As `Pool::take`, or only other processes answer. No call has been sent then.
    pub(super) fn take(&self, at: usize, fresh: bool, deadline: Instant) -> Result<(PooledLink<'_>, usize), Error> {
        let Some(wanted) = self.interactive.as_ref().and_then(|shared| shared.bound_to.as_ref()) else {
            return self.pool.take(at, fresh, deadline);
        };
        let mut dials = 0;
        loop {
            let (mut lease, at) = self.pool.take(at, fresh, deadline)?;
            if lease.is_used {
                return Ok((lease, at));
            }
            let cause = match identify(&mut lease, deadline) {
                Ok(found) if found == *wanted => return Ok((lease, at)),
                Ok(found) => {
                    dials += 1;
                    format!("the {} {:?} answers there, not {:?}", found.role(), found.name, wanted.name)
                }
                Err(error) => {
                    dials = DIALS_MAX;
                    error.to_string()
                }
            };
            lease.give_back(Some("fresh"));
            if dials == DIALS_MAX {
                return Err(Error::Connect { address: self.settings.address.clone(), cause });
            }
        }
    }
}

fn identify(lease: &mut PooledLink<'_>, deadline: Instant) -> Result<Process, Error> {
    let link = lease.link().ok_or_else(|| Error::NotSent("no connection".to_owned()))?;
    // The numbers of calls begin at 1.
    let reply = link.call(methods::HoldfastHealth::NAME, &GenericRequest::default().to_bytes(), 0, deadline).outcome?;
    HealthResponse::from_bytes(&reply).map(|reply| Process::of(&reply)).map_err(|why| Error::Malformed(why.to_string()))
}
