//! The servers of a region: finds one by its name, and finds an address at which it answers.

use std::time::Duration;

use crate::cli::{Context, Failure, output};
use crate::client::Error;
use crate::client::bound::Process;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::{ServerRow, ServersRequest, ServersResponse};
use crate::wire::methods::{self};

/// Time limit for a request whose failure does not end the command.
pub(super) const PROBE_TIME_MAX: Duration = Duration::from_secs(2);

/// The addresses at which a server may be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Route {
    /// Only the one that it advertises.
    Advertised,
    /// Also those of the command that no server advertises, such as a tunnel's or a load balancer's.
    Any,
}

/// The servers that the called process knows.
pub(in crate::cli) struct Table {
    pub(super) servers: ServersResponse,
    region: String,
    /// The process that has answered first.
    called: Process,
}

impl Table {
    /// Asks for the servers, which needs neither a permission nor a leader. Returns `None` if the called process cannot
    /// list those of the command's region.
    ///
    /// # Errors
    /// No process answers.
    pub(in crate::cli) fn fetch(context: &Context) -> Result<Option<Table>, Failure> {
        match Table::request(context) {
            Ok(table) => Ok(Some(table)),
            Err(Error::Answered { .. } | Error::Malformed(_)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Table::fetch`], for a command that cannot do without the servers.
    pub(super) fn needed(context: &Context) -> Result<Table, Failure> {
        Ok(Table::request(context)?)
    }

    fn request(context: &Context) -> Result<Table, Error> {
        let client = context.client();
        let health = client.invoke(methods::HoldfastHealth, &GenericRequest::default())?;
        if !health.region.is_empty() && !context.region.is_empty() && health.region != context.region {
            let own = &health.region;
            return Err(Error::answered(format!("No path to region: this reaches only the servers of {own:?}")));
        }
        let servers = client.invoke(
            methods::HoldfastServers,
            &ServersRequest { known: 0, query: context.query(), ..Default::default() },
        )?;
        Ok(Table { servers, region: context.region.clone(), called: Process::of(&health) })
    }

    pub(super) fn rows(&self) -> &[ServerRow] {
        &self.servers.servers
    }

    pub(super) fn leader(&self) -> Option<&ServerRow> {
        self.rows().iter().find(|row| row.address == self.servers.leader)
    }

    pub(super) fn only(&self) -> Option<&ServerRow> {
        single(self.rows().iter())
    }

    /// Returns the server that has answered, unless that is a relay or its name is ambiguous.
    pub(super) fn called(&self) -> Option<&ServerRow> {
        single(self.rows().iter().filter(|row| !self.called.is_relay && row.name == self.called.name))
    }

    /// Returns the clause that lists the names.
    pub(super) fn names(&self) -> String {
        let mut names: Vec<&str> = self.rows().iter().map(|row| row.name.as_str()).collect();
        names.sort_unstable();
        format!("the servers are {}", output::or_dash(&names.join(", ")))
    }

    fn matching(&self, text: &str) -> Vec<&ServerRow> {
        let is_exact = |row: &&ServerRow| [&row.name, &row.id, &row.address].into_iter().any(|one| one == text);
        let is_full = |row: &&ServerRow| text == format!("{}.{}", row.name, self.region);
        let found: Vec<&ServerRow> = self.rows().iter().filter(|row| is_exact(row) || is_full(row)).collect();
        if found.is_empty() && text == "leader" { self.leader().into_iter().collect() } else { found }
    }

    /// Whether `text` means at least one server.
    pub(super) fn has(&self, text: &str) -> bool {
        !self.matching(text).is_empty()
    }

    /// Finds a server by its name with or without the region, by its ID, by its RPC address or as `leader`.
    ///
    /// # Errors
    /// `text` means no server, or several.
    pub(in crate::cli) fn find(&self, text: &str) -> Result<&ServerRow, Failure> {
        Err(Failure::Other(match self.matching(text)[..] {
            [row] => return Ok(row),
            [] if text == "leader" => format!("no leader is known, so name a server; {}", self.names()),
            [] => format!("there is no server {text:?}; {}", self.names()),
            ref several => {
                let each: Vec<String> = several.iter().map(|row| format!("{} at {}", row.id, row.address)).collect();
                format!("{text:?} means several servers, so give an ID: {}", output::clean(&each.join(", ")))
            }
        }))
    }

    /// Returns a context that is bound to a server.
    ///
    /// # Errors
    /// The server answers at none of the addresses.
    pub(in crate::cli) fn reach(&self, context: &Context, row: &ServerRow, route: Route) -> Result<Context, Failure> {
        // A connection is recognized by its server's name, which does not tell namesakes apart.
        let is_unique = self.rows().iter().filter(|other| other.name == row.name).count() == 1;
        let mut addresses = context.settings.addresses();
        addresses.retain(|one| route == Route::Any && is_unique && self.rows().iter().all(|row| row.address != *one));
        // A command without any advertised address is probably behind NAT.
        let at = if addresses.len() == context.settings.addresses().len() { addresses.len() } else { 0 };
        addresses.insert(at, &row.address);
        let limit = context.settings.timeout / u32::try_from(addresses.len()).unwrap_or(u32::MAX);
        let mut causes = Vec::new();
        for address in addresses {
            match probe(context, row, address, limit) {
                Ok(bound) => return Ok(bound),
                Err(cause) => causes.push(cause),
            }
        }
        Err(Failure::Lost(output::clean(&format!("the server {} was not reached: {}", row.name, causes.join("; ")))))
    }

    /// Like [`Table::reach`], but waits only briefly, and only at the advertised address.
    pub(super) fn reach_soon(&self, context: &Context, row: &ServerRow) -> Option<Context> {
        probe(context, row, &row.address, context.settings.timeout.min(PROBE_TIME_MAX)).ok()
    }
}

/// Returns the item of an iterator that has exactly one.
pub(super) fn single<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}

/// Binds a context to a server at one address, if it answers there.
fn probe(context: &Context, row: &ServerRow, address: &str, limit: Duration) -> Result<Context, String> {
    let bound = super::bound(context, Process { name: row.name.clone(), is_relay: false }, address);
    let reply = bound.client().invoke_within(methods::HoldfastServers, &ServersRequest::default(), limit);
    // From another network, the advertised address may lead to a namesake in another cluster.
    let is_same = |other: &ServerRow| other.id == row.id;
    match reply.map_err(|error| error.to_string())?.servers {
        rows if rows.iter().any(is_same) || rows.iter().all(|other| other.name != row.name) => Ok(bound),
        _ => Err(format!("another server with that name answers at {address}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_found_only_if_the_text_means_no_other() {
        let row = |(nth, name): (usize, &str)| ServerRow {
            behind: false,
            id: format!("id{nth}"),
            name: name.to_owned(),
            address: format!("host:{nth}"),
            alive: true,
        };
        let servers = ["a", "twin", "twin", "b"].into_iter().enumerate().map(row).collect();
        let servers = ServersResponse { servers, leader: "host:3".to_owned(), ..ServersResponse::default() };
        let called = Process { name: "a".to_owned(), is_relay: true };
        let table = Table { servers, region: "east".to_owned(), called };
        for (text, id) in [("a", "id0"), ("a.east", "id0"), ("id1", "id1"), ("host:2", "id2"), ("leader", "id3")] {
            assert_eq!(table.find(text).unwrap().id, id);
        }
        for (text, words) in [("twin", "id1 at host:1, id2 at"), ("a.west", "are a, b, twin"), ("id", "no server")] {
            assert!(table.find(text).unwrap_err().to_string().contains(words), "{text}");
        }
        assert!(table.called().is_none() && table.only().is_none());
    }
}
