//! The connection of a command that may run for days. It takes up a renewed token, certificate or profile from its
//! file, and moves on from a server that has stopped answering.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use crate::cli::args::{CA_VARIABLE, CERT_VARIABLE, Global, KEY_VARIABLE, TOKEN_VARIABLE};
use crate::cli::enrolment::profile_use::{self, Access, ProfileInUse};
use crate::cli::private_file::{Version, version};
use crate::cli::{Context, Failure, environment, region, settings, token};
use crate::client::{self, Class, Client, Scope, Settings};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{VariablesReadRequest, VariablesReadResponse};
use crate::wire::methods::{self};

/// A client, with the sources of its credentials.
#[derive(Clone)]
pub(super) struct Connection {
    global: Global,
    scope: Scope,
    client: Client,
    /// The versions of the TLS files that the client uses.
    tls_versions: Option<Vec<Version>>,
    profile: Option<Followed>,
    /// Number of times that the token or the key has changed.
    renewals: u64,
}

/// A profile, and its values that the client uses.
#[derive(Clone)]
struct Followed {
    profile: ProfileInUse,
    replacements: u64,
    /// Whether the token and the region are the profile's, and not those of an option or a variable.
    gives_token: bool,
    gives_region: bool,
}

impl Connection {
    pub(super) fn namespace(&self) -> &str {
        &self.scope.namespace
    }

    pub(super) fn new(context: &Context, global: &Global, namespace: &str) -> Connection {
        let (region, token) = (context.region.clone(), context.token.clone());
        let scope = Scope { region, namespace: namespace.to_owned(), token };
        let profile = profile_use::in_use(context).map(|profile| {
            let gives_token = global.token_file.is_none() && environment(TOKEN_VARIABLE).is_none();
            Followed { gives_token, gives_region: profile.access().region == context.region, replacements: 0, profile }
        });
        let (client, tls_versions) = (context.client(), tls_versions(global));
        Connection { global: global.clone(), scope, client, tls_versions, profile, renewals: 0 }
    }

    /// Keeps the profile current from now on, if there is one. A command calls this once.
    pub(super) fn keep_current(&self) {
        self.profile.iter().for_each(|followed| followed.profile.keep_current());
    }

    pub(super) fn has_profile(&self) -> bool {
        self.profile.is_some()
    }

    /// Returns the number of times that the token or the key has changed.
    pub(super) fn renewals(&self) -> u64 {
        self.renewals
    }

    pub(super) fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn scope(&self) -> &Scope {
        &self.scope
    }

    /// Reads the profile, the token file and the TLS files again, and returns whether they or the servers have changed.
    /// Files that cannot be used, as while they are being replaced, change nothing. With a profile, makes no call.
    pub(super) fn reload(&mut self) -> bool {
        let file = self.global.token_file.as_deref().filter(|file| version(file).is_some());
        let new_token = file.and_then(|file| token(Some(file)).ok());
        let before = self.renewals;
        let has_new_servers = self.learn_region() | self.follow_profile();
        if let Some(token) = new_token.filter(|token| !token.is_empty() && *token != self.scope.token) {
            self.scope.token = token;
            self.renewals += 1;
        }
        let versions = tls_versions(&self.global);
        if versions.is_some()
            && versions != self.tls_versions
            && let Ok(loaded) = settings(&Global { region: Some(self.scope.region.clone()), ..self.global.clone() })
        {
            self.client = Client::new(Settings { tls: loaded.tls, ..self.settings_from(0) });
            self.tls_versions = versions;
            self.renewals += 1;
        }
        has_new_servers || self.renewals != before
    }

    /// Takes up the present values of the profile, and returns whether they have changed.
    fn follow_profile(&mut self) -> bool {
        let Some(followed) = &mut self.profile else { return false };
        let Access { mut addresses, region, token, tls, replacements } = followed.profile.access();
        let (settings, is_replaced) = (self.client.settings(), replacements != followed.replacements);
        let used: BTreeSet<&str> = settings.addresses().into_iter().collect();
        if !is_replaced && used == addresses.iter().map(String::as_str).collect() {
            return false;
        }
        followed.replacements = replacements;
        self.renewals += u64::from(is_replaced);
        if followed.gives_token {
            self.scope.token = token;
        }
        if followed.gives_region {
            self.scope.region = region;
        }
        addresses.sort_by_key(|address| address != self.client.address());
        self.client = Client::new(Settings { address: addresses.join(","), tls: Some(tls), ..settings.clone() });
        true
    }

    /// Like [`Connection::reload`], after a failure. If a server has refused or closed the connection, first asks the
    /// cluster whether the profile or that server is revoked, which may take seconds.
    pub(super) fn recover(&mut self, failure: &Failure) -> bool {
        if self.reload() {
            return true;
        }
        let is_outage = matches!(failure, Failure::Call(error) if error.class() == Class::NotLeader)
            || matches!(failure, Failure::Call(client::Error::Connect { .. } | client::Error::Deadline { .. }));
        let Some(followed) = self.profile.as_ref().filter(|_| !is_outage && !self.is_revoked()) else { return false };
        // The profile remembers a revocation.
        let _ = followed.profile.refresh();
        self.reload()
    }

    /// Whether the profile is known to be revoked.
    pub(super) fn is_revoked(&self) -> bool {
        self.revocation().is_some()
    }

    /// Returns the error for a profile that is known to be revoked. Makes no call.
    pub(super) fn revocation(&self) -> Option<Failure> {
        self.profile.as_ref()?.profile.revocation()
    }

    /// Replaces a failure by its cause if the profile is revoked, since servers only close the connection then.
    pub(super) fn explained(&self, failure: Failure) -> Failure {
        self.revocation().unwrap_or(failure)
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
        self.client.invoke_within(methods::VariablesRead, &VariablesReadRequest { path: path.to_owned(), query }, limit)
    }
}

/// Returns the versions of the TLS files, or `None` if one of them has none.
fn tls_versions(global: &Global) -> Option<Vec<Version>> {
    let sources =
        [(&global.ca_file, CA_VARIABLE), (&global.cert_file, CERT_VARIABLE), (&global.key_file, KEY_VARIABLE)];
    let files = sources.into_iter().filter_map(|(flag, name)| flag.clone().or(environment(name).map(PathBuf::from)));
    files.map(|file| version(&file)).collect()
}
