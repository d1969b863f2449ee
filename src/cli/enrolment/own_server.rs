//! Gives root on a server access to the cluster when no profile can get a certificate, as after the CA's key is lost.
//!
//! The command calls only the server on this machine, recognizes it by its key, and presents its certificate. That key
//! also sponsors a management token, as for `holdfast profile admin`. No CA is involved, so neither the expiry of
//! certificates nor the holder of an old CA affects the command.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::suggest::shell_path;
use crate::cli::private_file::PrivateFile;
use crate::cli::{Context, Failure};
use crate::client::TlsSettings;
use crate::console::log_line;
use crate::edge::enrolment::call::{Anchor, EnrolmentClient, as_own_server};
use crate::edge::enrolment::store::{Credentials, Record};
use crate::edge::sys::entropy;
use crate::server::io::{RenewalError, RenewalErrorKind as Kind};
use crate::wire::certificate::{new_key, sponsorship};
use crate::wire::enrolment::{EnrolRequest, RenewRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::msgpack::Bytes;

use super::machine::Machine;
use super::profile::{self, Profile, Source};
use super::{admin, explained, wait_for};

const USE_A_MEMBER: &str = "use a server that is a member of the cluster";

/// The server on this machine, and the administrator's profile that the command uses there.
pub(super) struct OwnServer {
    client: EnrolmentClient,
    profile: Profile,
    file: PathBuf,
    /// Whether `file` has this profile.
    is_stored: bool,
}

/// An enrolled server whose files the caller can read.
struct Found {
    machine: Arc<Machine>,
    server: Credentials,
    address: String,
    client: EnrolmentClient,
}

impl Found {
    fn in_dir(dir: Option<&Path>) -> Result<Found, Failure> {
        let machine = Machine::find(true, dir)?;
        let (server, address) = machine.credentials()?.zip(machine.advertised()).ok_or_else(profile::no_server)?;
        let client = Anchor::of_server(&server)
            .and_then(|anchor| EnrolmentClient::new(anchor, &server.record.region, std::slice::from_ref(&address)));
        Ok(Found { machine: Arc::new(machine), server, address, client: client.map_err(Failure::Other)? })
    }

    /// Whether the server's cluster has a profile's key in force. The request has no secret.
    fn has_enrolled(&self, profile: &Profile) -> Result<bool, Failure> {
        let renew = || self.client.renew(&mut profile.credentials.clone(), RenewRequest::default());
        match with_leader(renew) {
            Err(error) if error.kind == Kind::NotEnrolled => Ok(false),
            Err(error) if error.kind != Kind::MissingKey => Err(explained(&error, USE_A_MEMBER)),
            _ => Ok(true),
        }
    }

    /// Makes the calls of `context` go to this server.
    fn direct(&self, context: &mut Context) -> Result<(), Failure> {
        let tls = |server: &Credentials| as_own_server(server).map(|(tls, name)| TlsSettings::from_config(tls, name));
        let (first, machine) = (tls(&self.server).map_err(Failure::Other)?, Arc::clone(&self.machine));
        // The server gets another certificate when the old CA is retired.
        let present = move || tls(&machine.credentials().ok()??).ok();
        context.settings.tls = Some(first.clone().renewed_by(move || present().unwrap_or_else(|| first.clone())));
        context.settings.address.clone_from(&self.address);
        "the configuration of this machine's server".clone_into(&mut context.address_origin);
        context.region.clone_from(&self.server.record.region);
        (context.has_profile, context.enrolment_dir) = (false, None);
        Ok(())
    }

    /// Enrols an administrator's profile, which has no certificate yet.
    fn enrol_administrator(&self) -> Result<Profile, Failure> {
        let Record { name, region, servers, .. } = &self.server.record;
        let record = Record::new(EnrolledRole::Profile, &profile::administrator(name), region, servers);
        let new = Credentials { record, key: new_key().map_err(Failure::Other)?, ..Credentials::default() };
        let token = entropy::secret_uuid().map_err(Failure::Other)?;
        let sponsorship = Bytes(new.id().and_then(|id| sponsorship(&self.server.key, &id)).map_err(Failure::Other)?);
        let request = EnrolRequest {
            sponsorship,
            is_management: true,
            token_secret: token.clone(),
            needs_no_certificate: true,
            ..EnrolRequest::default()
        };
        with_leader(|| self.client.enrol_key(&new, request.clone()))
            .map_err(|error| explained(&error, USE_A_MEMBER))?;
        Ok(Profile::new(new, token, Some(self.machine.enrolment_dir.clone())))
    }

    /// Sets up `context` with this server's administrator's profile, or with a new one if that does not work.
    fn connect(self, dir: Option<&Path>, context: &mut Context) -> Result<OwnServer, Failure> {
        log_line("acting with the key of the server on this machine");
        let file = profile::file_for(&self.machine, dir)?;
        self.direct(context)?;
        let mut stored = Profile::read(&file).ok().flatten().filter(|profile| profile.is_of(&self.machine));
        if let Some(profile) = &stored {
            context.token.clone_from(&profile.token);
            let verdict = || match admin::read_authority(context) {
                Err(Failure::Call(error)) if error.kind().rejects_token() || error.kind().is_denial() => Some(false),
                result => result.ok().map(|_| true),
            };
            if !self.has_enrolled(profile)? || wait_for(verdict) == Some(false) {
                stored = None;
            }
        }
        let is_stored = stored.is_some();
        let profile = stored.map_or_else(|| self.enrol_administrator(), Ok)?;
        context.token.clone_from(&profile.token);
        Ok(OwnServer { client: self.client, profile, file, is_stored })
    }
}

/// Repeats a call while it fails for lack of a leader. One without keys serves only after it has made another.
fn with_leader<T>(mut call: impl FnMut() -> Result<T, RenewalError>) -> Result<T, RenewalError> {
    wait_for(|| Some(call()).filter(|result| !result.as_ref().is_err_and(|error| error.kind == Kind::Failed)))
        .unwrap_or_else(call)
}

impl OwnServer {
    /// Connects `context` to the server that was set up in `dir`, or else to the package's.
    ///
    /// # Errors
    /// There is no such server, or its cluster has no leader or has revoked it.
    pub(super) fn in_dir(dir: Option<&Path>, context: &mut Context) -> Result<OwnServer, Failure> {
        Found::in_dir(dir)?.connect(dir, context)
    }

    /// Connects `context` to the server on which the caller's profile was made, or else to the package's. Returns
    /// `None` if the caller cannot read that server's key, or if it is not in `region`.
    ///
    /// # Errors
    /// As [`OwnServer::in_dir`], or the caller has a profile that may be another cluster's.
    pub(super) fn of_caller(context: &mut Context, region: Option<&str>) -> Result<Option<OwnServer>, Failure> {
        // A profile that is named and cannot be read may have been meant for any cluster.
        let Ok(profile) = Source::find().map_or(Ok(None), |source| source.read()) else { return Ok(None) };
        if profile.is_none() && Source::of_variable().is_some() {
            return Ok(None);
        }
        let made_in = profile.as_ref().and_then(|profile| profile.enrolment_dir.as_deref()?.parent());
        let dir = made_in.filter(|dir| Found::in_dir(Some(dir)).is_ok());
        let is_in_region = |found: &Found| region.is_none_or(|region| region == found.server.record.region);
        let Some(found) = Found::in_dir(dir).ok().filter(is_in_region) else { return Ok(None) };
        if profile.as_ref().map(|profile| found.has_enrolled(profile)).transpose()? == Some(false) {
            return Err(Failure::Other(format!(
                "your profile is revoked, or not of the cluster of this machine's server; to replace that cluster's \
                 CA, {}",
                dir.map_or("move the profile away".to_owned(), |dir| format!("add --dir {}", shell_path(dir)))
            )));
        }
        found.connect(dir, context).map(Some)
    }

    /// Gives the profile a certificate of the present CA, and stores it.
    ///
    /// # Errors
    /// No certificate is issued, or the file cannot be written.
    pub(super) fn renew_profile(&mut self) -> Result<(), Failure> {
        let mut renewed = self.profile.credentials.clone();
        with_leader(|| self.client.renew(&mut renewed, RenewRequest::default()))
            .map_err(|error| explained(&error, USE_A_MEMBER))?;
        // The profile's addresses may be the user's.
        renewed.record.servers = self.profile.servers().to_vec();
        self.profile.credentials = renewed;
        if std::mem::replace(&mut self.is_stored, true) {
            return self.profile.write(PrivateFile::create(&self.file)?);
        }
        self.profile.replace(&self.file)?;
        log_line(&format!("your new profile is {}", shell_path(&self.file)));
        Ok(())
    }
}
