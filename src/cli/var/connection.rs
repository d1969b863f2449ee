//! The connection of a command that may run for days. It takes up a renewed token or certificate from its file, and
//! moves on from a server that has stopped answering.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cli::args::{CA_VARIABLE, CERT_VARIABLE, Global, KEY_VARIABLE};
use crate::cli::{Context, environment, region, settings, token};
use crate::client::{self, Client, Scope, Settings};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{VariablesReadRequest, VariablesReadResponse};

/// The inode, the size and the time of the last change of a file.
type Version = (u64, u64, i64, i64);

/// A client, with the sources of its credentials.
#[derive(Clone)]
pub(super) struct Connection {
    global: Global,
    scope: Scope,
    client: Client,
    /// The versions of the TLS files that the client uses.
    tls_versions: Option<Vec<Version>>,
}

impl Connection {
    pub(super) fn namespace(&self) -> &str {
        &self.scope.namespace
    }

    pub(super) fn new(context: &Context, global: &Global, namespace: &str) -> Connection {
        let (region, token) = (context.region.clone(), context.token.clone());
        let scope = Scope { region, namespace: namespace.to_owned(), token };
        Connection { global: global.clone(), scope, client: context.client(), tls_versions: tls_versions(global) }
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Reads the token file and the TLS files again, and returns whether they have changed. Files that cannot be used,
    /// as while they are being replaced, change nothing.
    pub(super) fn reload(&mut self) -> bool {
        let file = self.global.token_file.as_deref().filter(|file| version(file).is_some());
        let new_token = file.and_then(|file| token(Some(file)).ok());
        let mut has_changed = self.learn_region();
        if let Some(token) = new_token.filter(|token| !token.is_empty() && *token != self.scope.token) {
            self.scope.token = token;
            has_changed = true;
        }
        let versions = tls_versions(&self.global);
        if versions.is_some()
            && versions != self.tls_versions
            && let Ok(loaded) = settings(&Global { region: self.scope.region.clone(), ..self.global.clone() })
        {
            self.client = Client::new(Settings { tls: loaded.tls, ..self.settings_from(0) });
            self.tls_versions = versions;
            has_changed = true;
        }
        has_changed
    }

    /// Asks for the server's region if no server could be reached at the start. Returns whether one has now answered.
    fn learn_region(&mut self) -> bool {
        let reply = self.scope.region.is_empty().then(|| region::of_server(&self.global));
        let Some((region, settings, _)) = reply.and_then(Result::ok).filter(|(region, ..)| !region.is_empty()) else {
            return false;
        };
        (self.scope.region, self.client) = (region, Client::new(settings));
        true
    }

    /// Closes the connection. The next call goes to the server that answered last.
    pub(super) fn reconnect(&mut self) {
        self.client = Client::new(self.settings_from(0));
    }

    /// Closes the connection, and makes the next call go to another server. The client would stay with a server that
    /// accepts connections and never answers.
    pub(super) fn try_next_server(&mut self) {
        self.client = Client::new(self.settings_from(1));
    }

    /// Returns the settings, with the addresses rotated to begin `skip` places after the server that answered last.
    fn settings_from(&self, skip: usize) -> Settings {
        let settings = self.client.settings();
        let mut addresses = settings.addresses();
        let last = addresses.iter().position(|address| *address == self.client.address()).unwrap_or(0);
        let first = (last + skip).checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        Settings { address: addresses.join(","), ..settings.clone() }
    }

    /// Reads a variable at the leader. With an `index` above 0, waits up to `wait` for a change after that index.
    pub(super) fn read(&self, path: &str, index: u64, wait: Duration) -> Result<VariablesReadResponse, client::Error> {
        let max_query_time = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
        let query = QueryOptions { min_query_index: index, max_query_time, ..self.scope.fresh() };
        // Servers add up to a sixteenth to the wait.
        let limit = self.client.settings().timeout.saturating_add(wait + wait / 16);
        self.client.call_within("Variables.Read", &VariablesReadRequest { path: path.to_owned(), query }, limit)
    }
}

/// Returns the version of a regular file. Standard input and pipes have none, because they can be read only once.
fn version(file: &Path) -> Option<Version> {
    let there = fs::metadata(file).ok().filter(|there| there.is_file() && file.as_os_str() != "-")?;
    Some((there.ino(), there.size(), there.ctime(), there.ctime_nsec()))
}

/// Returns the versions of the TLS files, or `None` if one of them has none.
fn tls_versions(global: &Global) -> Option<Vec<Version>> {
    let sources =
        [(&global.ca_file, CA_VARIABLE), (&global.cert_file, CERT_VARIABLE), (&global.key_file, KEY_VARIABLE)];
    let files = sources.into_iter().filter_map(|(flag, name)| flag.clone().or(environment(name).map(PathBuf::from)));
    files.map(|file| version(&file)).collect()
}
