//! Opens connections to the database, sets them up and checks the server's settings.

use std::time::Duration;

use log::warn;

use super::libpq::{Connection, Error};
use super::statements::Statements;
use super::threads::Shared;
use super::{LOG_TARGET, PATIENCE};

impl Statements {
    /// Opens a connection whose timeouts release any lock within one lease duration. A process that stalls in a
    /// transaction must not lock the lease row forever.
    pub(in crate::edge) fn connect(&self, url: &str, patience: Duration) -> Result<Connection, Error> {
        let mut connection = Connection::open(url, patience)?;
        let millis = self.times.duration.as_millis();
        for setting in ["statement_timeout", "lock_timeout", "idle_in_transaction_session_timeout"] {
            connection.run(&format!("SET {setting} = {millis}"), &[], patience)?;
        }
        self.admit(&mut connection)?;
        Ok(connection)
    }
}

impl Shared {
    /// Returns the connection in `kept`, opening one if there is none.
    pub(super) fn connected<'a>(
        &self,
        kept: &'a mut Option<Connection>,
        patience: Duration,
    ) -> Result<&'a mut Connection, Error> {
        let connection = match kept.take() {
            Some(connection) => connection,
            None => self.statements.connect(&self.url, patience)?,
        };
        Ok(kept.insert(connection))
    }
}

/// Whether an error is permanent, such as a wrong password or a missing privilege.
pub(super) fn is_permanent(error: &Error) -> bool {
    match error {
        Error::Refused { code, .. } => !code.starts_with("53") && !code.starts_with("57") && !code.starts_with("25006"),
        // While connecting, libpq reports only text. Messages from the server contain "FATAL".
        Error::Unreached(text) => {
            let passes = ["starting up", "shutting down", "recovery", "too many", "remaining connection"];
            text.contains("FATAL") && !passes.iter().any(|word| text.contains(word))
        }
        Error::Lost(_) => false,
    }
}

/// Returns the settings with which the database may lose committed transactions.
pub(super) fn unsafe_settings(connection: &mut Connection) -> Result<Vec<String>, Error> {
    let sql = "SELECT name, setting FROM pg_settings WHERE name IN ('synchronous_commit', 'fsync', 'full_page_writes') \
               AND setting = 'off' ORDER BY name";
    let rows = connection.run(sql, &[], PATIENCE)?;
    Ok((0..rows.len()).map(|row| format!("{} = {}", rows.text(row, 0), rows.text(row, 1))).collect())
}

pub(super) fn warn_of_settings(connection: &mut Connection) {
    for setting in unsafe_settings(connection).unwrap_or_default() {
        warn!(target: LOG_TARGET, "the database may lose confirmed writes: {setting}");
    }
}
