//! Opens connections to the primary, and sets them up.

mod hosts;
mod session;
mod url;

use std::time::Duration;

use log::warn;

pub(super) use self::hosts::count as host_count;
pub(super) use self::session::{Access, backend};
use super::TIMEOUT;
use super::diagnose::durability;
use super::libpq::{Connection, Error};
use super::statements::{Statements, quoted};
use super::threads::Shared;

impl Statements {
    /// Opens a connection to the host of `url` that takes writes. Its timeouts release any lock within one lease
    /// duration.
    ///
    /// `timeout` limits the attempt if the URL has one address and no `connect_timeout`. See [`hosts::search`].
    pub(in crate::edge) fn connect(&self, url: &str, timeout: Duration) -> Result<Connection, Error> {
        let limit = self.times.duration;
        hosts::search(url, timeout, limit, |target| {
            let (mut connection, access) = session::open(target, limit)?;
            if let Some(why) = access.obstacle() {
                return Err(Error::Unreached(why.to_owned()));
            }
            self.admit(&mut connection)?;
            Ok(connection)
        })
    }

    /// Waits until the synchronous standbys, if any, have every commit that the connection has seen.
    ///
    /// A commit becomes visible without them if its wait is cancelled or the primary restarts, and a failover may then
    /// lose it. Standbys receive commits in order, so a later one that ends without a warning covers it. Locking a row
    /// is such a commit, and this lock delays no other statement.
    pub(super) fn await_replication(&self, connection: &mut Connection) -> Result<(), Error> {
        let sql = format!(
            "SELECT 1 FROM {}.cluster WHERE current_setting('synchronous_standby_names') <> '' FOR KEY SHARE",
            quoted(&self.schema)
        );
        connection.run(&sql, &[], self.times.duration).map(drop)
    }
}

impl Shared {
    /// Returns the connection in `kept`, opening one if there is none or if it leads to a former primary.
    pub(super) fn connected<'a>(
        &self,
        kept: &'a mut Option<Connection>,
        timeout: Duration,
    ) -> Result<&'a mut Connection, Error> {
        let connection = match kept.take().filter(|connection| !connection.is_replaced()) {
            Some(connection) => connection,
            None => self.statements.connect(&self.url, timeout)?,
        };
        Ok(kept.insert(connection))
    }
}

/// Opens a connection for diagnostics: to the primary, or else to a host that only reads.
pub(super) fn inspect(url: &str, timeout: Duration) -> Result<(Connection, Access), Error> {
    let mut fallback = None;
    let primary = hosts::search(url, timeout, timeout, |target| {
        // The client gives up first, so that a statement that waits is reported alike whatever it waits for.
        let (connection, access) = session::open(target, timeout * 2)?;
        let Some(why) = access.obstacle() else { return Ok(connection) };
        fallback = Some((connection, access));
        Err(Error::Unreached(why.to_owned()))
    });
    primary.map(|connection| (connection, Access::Writable)).or_else(|why| fallback.ok_or(why))
}

#[cfg(test)]
impl Connection {
    /// Opens a connection without a lease holder's identity.
    pub(super) fn open(url: &str, timeout: Duration) -> Result<Connection, Error> {
        inspect(url, timeout).map(|(connection, _)| connection)
    }
}

/// Logs the ways in which the database may lose confirmed writes.
pub(super) fn warn_of_settings(connection: &mut Connection) {
    let findings = durability::examine(connection, 1, TIMEOUT).unwrap_or_default();
    for finding in findings.iter().filter(|finding| finding.severity > 1) {
        warn!("the database may lose confirmed writes: {}", finding.detail);
    }
}

#[cfg(test)]
mod tests;
