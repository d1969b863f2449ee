//! Connects a command through the user's profile, and keeps the profile's certificate and list of servers current.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::cli::args::{ADDRESS_VARIABLE, CA_VARIABLE, CERT_VARIABLE, Global, KEY_VARIABLE, SERVER_NAME_VARIABLE};
use crate::cli::private_file::PrivateFile;
use crate::cli::{Context, Failure, environment};
use crate::client::{self, Client, Settings, TlsSettings};
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::{Credentials, RECORD, Record};
use crate::edge::sys::clock;
use crate::server::io::{RenewalError, RenewalErrorKind};
use crate::wire::body::status::ServersRequest;
use crate::wire::enrolment::{EnrolledServers, RenewRequest};

use super::explained;
use super::machine::has_enrolled_server;
use super::profile::{self, Profile};

/// Time limit for asking the servers for their list.
const LIST_WAIT: Duration = Duration::from_secs(5);
/// Least time between two renewals of a running command whose certificate is due, and of one that keeps reconnecting.
const DUE_RETRY: Duration = Duration::from_secs(1);
const RECONNECT_RETRY: Duration = Duration::from_secs(30);
/// Two connections within this time count as reconnecting.
const RECONNECTING: Duration = Duration::from_secs(5);
const NEW_PROFILE: &str =
    "get a new profile from \"holdfast profile create\", or from \"holdfast profile admin\" as root on a server";

/// Sets up `context` from the profile, and returns `true`, unless there is none or an option disables it.
///
/// # Errors
/// The profile cannot be read, or the cluster no longer accepts it.
pub(in crate::cli) fn apply(global: &Global, names_region: bool, context: &mut Context) -> Result<bool, Failure> {
    let has_flag = global.address.is_some() || global.tls_server_name.is_some();
    let has_file = [&global.ca_file, &global.cert_file, &global.key_file].into_iter().any(Option::is_some);
    let variables = [ADDRESS_VARIABLE, CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE, SERVER_NAME_VARIABLE];
    if has_flag || has_file || variables.into_iter().any(|name| environment(name).is_some()) {
        return Ok(false);
    }
    // A home directory that cannot be entered has no profile.
    let Some(path) = profile::file().filter(|path| path.exists() || environment(profile::VARIABLE).is_some()) else {
        let text = "this server takes only callers with a certificate, and you have no profile";
        return if has_enrolled_server() { Err(Failure::Usage(format!("{text}; {NEW_PROFILE}"))) } else { Ok(false) };
    };
    let profile =
        Profile::read(&path)?.ok_or_else(|| Failure::in_file(&path, format!("{} names no file", profile::VARIABLE)))?;
    let (region, token) = (context.region.clone(), context.token.clone());
    adopt(profile, &path, context)?;
    if names_region {
        context.region = region;
    }
    if !token.is_empty() {
        context.token = token;
    }
    Ok(true)
}

/// Returns the token of the user's profile, if that was made on the server with this enrolment.
pub(in crate::cli) fn token_for(enrolment_dir: &Path) -> Option<String> {
    let profile = Profile::read(&profile::file()?).ok()??;
    (profile.enrolment_dir.as_deref() == Some(enrolment_dir)).then_some(profile.token)
}

/// Returns a remark for a command that has reached no server without the profile, if there is one.
pub(in crate::cli) fn why_unused() -> Option<String> {
    let remark = "your profile was not used, because an address or TLS option or variable disables it";
    profile::file()?.exists().then(|| remark.to_owned())
}

/// Gives `context` the servers, the certificate, the region and the token of a profile, which is renewed if necessary.
pub(super) fn adopt(profile: Profile, path: &Path, context: &mut Context) -> Result<(), Failure> {
    context.enrolment_dir.clone_from(&profile.enrolment_dir);
    let mut held = Held::new(profile, path)?;
    let list = |held: &Held| {
        let (address, timeout) = (held.servers().join(","), context.settings.timeout.min(LIST_WAIT));
        let client =
            Client::new(Settings { address, tls: Some(held.tls.clone()), timeout, ..context.settings.clone() });
        let reply = client.call::<_, EnrolledServers>("Holdfast.Servers", &ServersRequest::default());
        reply.map(|reply| (reply, client.address().to_owned()))
    };
    let mut listed = list(&held);
    let needs_renewal = match &listed {
        Ok((reply, _)) => held.is_due() || reply.generation > held.profile.credentials.record.generation,
        // The servers may have refused the certificate.
        Err(error) => !matches!(error, client::Error::Deadline { .. }),
    };
    if needs_renewal {
        match held.renew() {
            Ok(()) if listed.is_err() => listed = list(&held),
            Err(error)
                if listed.is_err()
                    && ![RenewalErrorKind::Unreachable, RenewalErrorKind::Failed].contains(&error.kind) =>
            {
                return Err(explained(&error, NEW_PROFILE));
            }
            _ => {}
        }
    }
    let (table, answering) = listed.map(|(reply, address)| (reply.table, address)).unwrap_or_default();
    let mut members: Vec<String> = table.servers.into_iter().map(|server| server.address).collect();
    members.sort();
    if !table.leader.is_empty() && !members.is_empty() && members != held.profile.credentials.record.servers {
        held.profile.credentials.record.servers = members;
        held.save();
    }
    let mut servers = held.servers();
    servers.sort_by_key(|address| *address != answering);
    (context.settings.address, context.has_profile) = (servers.join(","), true);
    (context.region, context.token) = (held.profile.credentials.record.region.clone(), held.profile.token.clone());
    let (first, shared) = (held.tls.clone(), Arc::new(Mutex::new(held)));
    context.settings.tls = Some(first.renewed_by(move || for_next_connection(&shared)));
    Ok(())
}

/// Returns the TLS settings with which the holder of an enrolment calls its servers.
pub(super) fn tls_settings(held: &Credentials) -> Result<TlsSettings, Failure> {
    let name = format!("server.{}.nomad", held.record.region);
    TlsSettings::from_pem([&held.authorities, &held.chain, &held.key], &name).map_err(|error| Failure::Other(error.0))
}

/// A profile that is in use.
#[derive(Clone)]
struct Held {
    profile: Profile,
    path: PathBuf,
    tls: TlsSettings,
    /// The start of the last attempt to renew, or else of the command.
    tried_at: Instant,
    connected_at: Instant,
}

impl Held {
    fn new(profile: Profile, path: &Path) -> Result<Held, Failure> {
        let tls = tls_settings(&profile.credentials).map_err(|why| Failure::in_file(path, why))?;
        Ok(Held { profile, path: path.to_owned(), tls, tried_at: Instant::now(), connected_at: Instant::now() })
    }

    fn is_due(&self) -> bool {
        self.profile.credentials.validity().is_due(clock::wall().unix_seconds(), 0)
    }

    fn servers(&self) -> Vec<String> {
        let mut servers = self.profile.credentials.record.servers.clone();
        let local = self
            .profile
            .enrolment_dir
            .as_deref()
            .filter(|dir| dir.join(RECORD).is_file())
            .and_then(|dir| Record::read(dir).ok())
            .unwrap_or_default();
        for address in local.servers {
            if !servers.contains(&address) {
                servers.push(address);
            }
        }
        servers
    }

    fn renew(&mut self) -> Result<(), RenewalError> {
        let client = EnrolmentClient::trusting(&self.profile.credentials, &self.servers())?;
        client.renew(&mut self.profile.credentials, RenewRequest::default())?;
        self.tls = tls_settings(&self.profile.credentials).map_err(|why| why.to_string())?;
        self.save();
        Ok(())
    }

    /// Returns the credentials in the profile's file, if it still has this key.
    fn stored(&self) -> Option<Credentials> {
        let stored = Profile::read(&self.path).ok()??.credentials;
        (stored.key == self.profile.credentials.key).then_some(stored)
    }

    /// Takes up the certificates that another command has stored since the CA was replaced. This one could no longer
    /// get them itself once the old CA is retired.
    fn reload(&mut self) {
        let generation = self.profile.credentials.record.generation;
        if let Some(newer) = self.stored().filter(|stored| stored.record.generation > generation)
            && let Ok(tls) = tls_settings(&newer)
        {
            (self.profile.credentials, self.tls) = (newer, tls);
        }
    }

    /// Stores the profile if the file is the caller's and still has this key. One that cannot be stored works all the
    /// same, since its key gets a certificate each time.
    fn save(&self) {
        let is_own = self.path.metadata().is_ok_and(|file| file.uid() == rustix::process::geteuid().as_raw());
        if is_own && self.stored().is_some() {
            let _ = PrivateFile::create(&self.path).and_then(|file| self.profile.write(file));
        }
    }
}

/// Returns the settings for a new connection of a running command. Renews in the background if the certificate is due,
/// or if connections keep failing, as they do once the CA is retired. Waits for that only if it has expired.
fn for_next_connection(shared: &Arc<Mutex<Held>>) -> TlsSettings {
    fn lock(shared: &Mutex<Held>) -> MutexGuard<'_, Held> {
        shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
    let mut held = lock(shared);
    held.reload();
    let is_reconnecting = std::mem::replace(&mut held.connected_at, Instant::now()).elapsed() < RECONNECTING;
    let rested = held.tried_at.elapsed();
    if (rested >= DUE_RETRY && held.is_due()) || (rested >= RECONNECT_RETRY && is_reconnecting) {
        held.tried_at = Instant::now();
        if held.profile.credentials.validity().ends <= clock::wall().unix_seconds() + 1 {
            // The connection reports the failure.
            let _ = held.renew();
            held.tried_at = Instant::now();
        } else {
            let (mut copy, shared) = (held.clone(), Arc::clone(shared));
            let _ = thread::Builder::new()
                .name("renewal".to_owned())
                .spawn(move || copy.renew().map(|()| *lock(&shared) = copy));
        }
    }
    held.tls.clone()
}
