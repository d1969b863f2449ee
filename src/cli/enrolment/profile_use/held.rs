//! A profile in memory, and its relation to its file, which the user and other commands replace at any time.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use crate::cli::private_file::{PrivateFile, Version, access, version};
use crate::cli::{Failure, output};
use crate::client::TlsSettings;
use crate::edge::enrolment::store::{Credentials, RECORD, Record};
use crate::edge::sys::clock;

use super::super::machine_profile::{Binding, JOIN_AGAIN};
use super::super::profile::{Profile, Source};
use super::{NEW_PROFILE, tls_settings};

/// Maximum number of addresses that are remembered from the profiles that a file had before.
const SPARE_MAX: usize = 16;

/// A profile, with what this process has learnt about it.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) profile: Profile,
    pub(super) tls: TlsSettings,
    pub(super) source: Source,
    /// The enrolment of the agent, if this is a machine profile.
    agent_dir: Option<PathBuf>,
    /// The version of the file that was read last, and the last profile in it that could be used.
    version: Option<Version>,
    stored: Profile,
    /// Number of times that the file has got another key, token or region.
    pub(super) replacements: u64,
    /// The address that has answered last.
    pub(super) answering: Option<String>,
    /// Addresses that are not the profile's, and are used until a server that knows the leader has listed the members.
    pub(super) spare: Vec<String>,
    /// The addresses that have refused to list the members, as a revoked server does.
    pub(super) refusing: Vec<String>,
    /// Whether the leader has said that the key is not enrolled.
    pub(super) is_revoked: bool,
}

impl Held {
    pub(super) fn new(profile: Profile, source: Source) -> Result<Held, Failure> {
        Ok(Held {
            tls: tls_settings(&profile.credentials).map_err(|why| source.fault(why))?,
            stored: profile.clone(),
            profile,
            agent_dir: source.file().and_then(Binding::of_profile).map(|binding| binding.enrolment_dir),
            source,
            version: None,
            replacements: 0,
            answering: None,
            spare: Vec::new(),
            refusing: Vec::new(),
            is_revoked: false,
        })
    }

    /// Reads a profile; `None` if its file does not exist.
    pub(super) fn read(source: Source) -> Result<Option<Held>, Failure> {
        let version = source.file().and_then(version);
        source.read()?.map(|profile| Ok(Held { version, ..Held::new(profile, source)? })).transpose()
    }

    pub(super) fn is_due(&self) -> bool {
        self.profile.credentials.validity().is_due(clock::wall().unix_seconds(), 0)
    }

    /// Returns the addresses for calls, the one that has answered last first.
    pub(super) fn addresses(&self) -> Vec<String> {
        let mut all = self.with(&[]);
        if all.iter().any(|address| !self.refusing.contains(address)) {
            all.retain(|address| !self.refusing.contains(address));
        }
        all
    }

    /// Returns the addresses at which to ask for the members. Those in the record of the profile's machine come last.
    pub(super) fn candidates(&self) -> Vec<String> {
        let dir = self
            .profile
            .enrolment_dir
            .as_deref()
            .or(self.agent_dir.as_deref())
            .filter(|dir| dir.join(RECORD).is_file());
        self.with(&dir.and_then(|dir| Record::read(dir).ok()).unwrap_or_default().servers)
    }

    fn with(&self, more: &[String]) -> Vec<String> {
        let mut all = self.profile.servers().to_vec();
        for address in self.spare.iter().chain(more).filter(|_| !self.profile.is_fixed()) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all.sort_by_key(|address| (self.refusing.contains(address), Some(address) != self.answering.as_ref()));
        all
    }

    /// Takes up the profile in the file if that has changed. A file that cannot be used, as while it is being
    /// written, changes nothing.
    pub(super) fn follow_file(&mut self) {
        let Some(now) = self.source.file().and_then(version).filter(|now| Some(*now) != self.version) else { return };
        self.version = Some(now);
        let Ok(Some(profile)) = self.source.read() else { return };
        let Ok(tls) = tls_settings(&profile.credentials) else { return };
        self.stored = profile.clone();
        let (old, old_tls) = (std::mem::replace(&mut self.profile, profile), std::mem::replace(&mut self.tls, tls));
        let (was, is) = (&old.credentials, &self.profile.credentials);
        if (&was.key, &was.record.region, &old.token) != (&is.key, &is.record.region, &self.profile.token) {
            (self.replacements, self.is_revoked) = (self.replacements + 1, false);
            // The new profile may have been made before the present servers joined.
            self.spare.splice(..0, old.servers().iter().cloned());
            self.spare.truncate(SPARE_MAX);
        } else if recency(was) > recency(is) {
            self.take_certificate(was, old_tls);
        }
    }

    /// Takes the certificate of `renewed`, if that is for the present key.
    pub(super) fn take_certificate(&mut self, renewed: &Credentials, tls: TlsSettings) {
        if renewed.key == self.profile.credentials.key {
            let servers = self.profile.servers().to_vec();
            (self.profile.credentials, self.tls) = (renewed.clone(), tls);
            self.profile.credentials.record.servers = servers;
        }
    }

    /// Returns the file, if it is a regular one and the caller's.
    pub(super) fn own_file(&self) -> Option<PathBuf> {
        let is_own = |file: std::fs::Metadata| file.is_file() && file.uid() == rustix::process::geteuid().as_raw();
        self.source.file().filter(|path| path.metadata().is_ok_and(is_own)).map(PathBuf::from)
    }

    /// Stores the profile if it differs from the file, and nobody has changed that meanwhile. One that cannot be
    /// stored works all the same, since its key gets a certificate each time.
    pub(super) fn save(&self) {
        let Some(path) = self.own_file().filter(|_| self.profile != self.stored) else { return };
        let create = if self.agent_dir.is_some() { access::successor } else { PrivateFile::create };
        // A file that could not be used may be the first half of a new profile.
        if self.source.read().is_ok_and(|found| found.as_ref() == Some(&self.stored))
            && let (Ok(mut file), Ok(text)) = (create(&path), self.profile.to_text())
        {
            let _ = file.write_all(text.as_bytes()).and_then(|()| file.keep_if(|| version(&path) == self.version));
        }
    }

    /// Returns the remedy for a profile that the cluster no longer accepts.
    pub(super) fn remedy(&self) -> &'static str {
        if self.agent_dir.is_some() { JOIN_AGAIN } else { NEW_PROFILE }
    }

    /// Returns the remedy for a profile whose servers have all moved.
    pub(super) fn move_remedy(&self) -> String {
        let command = if self.agent_dir.is_some() { "join --peer" } else { "profile set-servers" };
        let place = if self.source.file().is_some() { "" } else { " on the profile's file, and pass the new content" };
        format!("if all servers have moved, run \"holdfast {command} HOST:PORT\"{place}")
    }

    /// Returns the error for a profile that is revoked.
    pub(super) fn revocation(&self) -> Failure {
        let (name, source) = (output::clean(&self.profile.credentials.record.name), &self.source);
        Failure::Other(format!(
            "the profile {name} in {source} is revoked, or unknown to this cluster; {}",
            self.remedy()
        ))
    }
}

/// Orders the certificates of one key, the newest last.
fn recency(credentials: &Credentials) -> (u64, i64) {
    (credentials.record.generation, credentials.validity().begins)
}
