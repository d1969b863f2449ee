//! Writes the data directory with which a cluster that has its own CA begins, empty or from a backup.
//!
//! The server starts as the only voter of a cluster that exists already, with its CA and its first management token.
//! So an enrolled server needs no way to bootstrap a cluster, and there is no moment at which anybody could take one.

use std::collections::BTreeMap;
use std::path::Path;

use crate::api::enrolment::admin::agent_policy;
use crate::api::enrolment::authority::{DEFAULT_LIFETIME, new_authority};
use crate::api::operator::recovery_key::RecoveryKey;
use crate::api::var::encryption::VariableCipher;
use crate::base::id::{Index, Term};
use crate::base::time::WallTime;
use crate::consensus::SnapshotMeta;
use crate::consensus::raft::{HardState, Log, Persist};
use crate::edge::daemon::replica_id;
use crate::edge::storage::cluster_file;
use crate::edge::storage::data_dir::DataDir;
use crate::edge::storage::files::{DataFolder, unusable};
use crate::edge::sys::{clock, entropy};
use crate::edge::workers::keyring::Keyring;
use crate::server::io::ClusterFile;
use crate::state::enrolment::Origin;
use crate::state::first_index::first_index;
use crate::state::secret::commands::{Source, with_digests};
use crate::state::{ApplyResult, State};
use crate::wire::body::acl::AclToken;
use crate::wire::body::node::go_time;
use crate::wire::certificate::{inspect_first, new_key};
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, JoinTokenRecord, NewAuthority, Renewal};
use crate::wire::entry::{Command, Entry};
use crate::wire::join_token::JoinToken;

use super::backup::Backup;
use super::renew::{sign, signing_authority};
use super::store::{Credentials, Record};

/// The lifetime of a join token for which none was chosen, in seconds.
pub(crate) const JOIN_TOKEN_SECS: i64 = 86_400;
/// The term of the first snapshot.
const TERM: Term = Term(1);

/// The facts about a new cluster and its first server.
pub(crate) struct Bootstrap<'a> {
    pub(crate) data_dir: &'a Path,
    pub(crate) name: &'a str,
    pub(crate) region: &'a str,
    /// The server's RPC address.
    pub(crate) address: &'a str,
    /// The hosts at which the server is reached.
    pub(crate) hosts: &'a [String],
    /// The name of the administrator's profile.
    pub(crate) administrator: &'a str,
    /// The lifetime of certificates in seconds, unless the default or that of the backup is wanted.
    pub(crate) lifetime_secs: Option<i64>,
    pub(crate) backup: Option<Backup>,
}

/// The credentials of a new cluster.
pub(crate) struct Founded {
    pub(crate) server: Credentials,
    /// The administrator's enrolment, and the secret of its management token.
    pub(crate) administrator: (Credentials, String),
    /// Two tokens for one server each, and one for any number of agents.
    pub(crate) join_tokens: Vec<JoinToken>,
    pub(crate) recovery_key: RecoveryKey,
    /// Names of the backup's profiles that have ended with a revoked or replaced server.
    pub(crate) ended_profiles: Vec<String>,
    /// The notice that the backup's links to other sites are off, if it has any.
    pub(crate) links_off: Option<String>,
}

/// A state to which commands are applied directly.
struct Builder {
    state: State,
    now: WallTime,
    cipher: VariableCipher,
}

impl Builder {
    fn apply(&mut self, command: Command) -> Result<(), String> {
        let encrypt = |digest: &str, secret: &str| self.cipher.encrypt_secret(digest, secret.as_bytes()).ok();
        let command = with_digests(command, Source::Caller, encrypt);
        let entry = Entry { time_unix_nanos: self.now.unix_nanos(), session: None, command };
        match self.state.apply(Index(self.state.index().0 + 1), TERM, &entry).result {
            ApplyResult::Refused(why) => Err(why),
            _ => Ok(()),
        }
    }

    /// Enrols a new key, and gives it a certificate.
    fn enrol(
        &mut self,
        (row, token): (Enrolment, Option<AclToken>),
        bootstrap: &Bootstrap<'_>,
        keyring: &Keyring,
    ) -> Result<Credentials, String> {
        let record = Record::new(row.role, &row.name, bootstrap.region, &[bootstrap.address.to_owned()]);
        let mut held = Credentials { record, key: new_key()?, ..Credentials::default() };
        let id = held.id()?;
        self.apply(Command::Enrol {
            enrolment: Box::new(Enrolment { id: id.clone(), ..row }),
            token: token.map(Box::new),
        })?;
        sign(&mut held, bootstrap.hosts, &self.state, keyring)?;
        let (expires, generation) = (held.validity().ends, held.record.generation);
        self.apply(Command::EnrolmentRenew(Renewal { id, expires, generation, ..Renewal::default() }))?;
        Ok(held)
    }
}

/// Creates the cluster in a data directory that holds no server's data.
///
/// # Errors
/// A file cannot be written, or the backup cannot be used. The message names the cause.
pub(crate) fn found(mut bootstrap: Bootstrap<'_>) -> Result<Founded, String> {
    let (now, data_dir) = (clock::wall(), bootstrap.data_dir);
    let server_id = DataFolder::open(data_dir)?.server_id()?;
    let mut dir = DataDir::open(data_dir)?;
    let keyring = Keyring::new(data_dir);
    let (mut state, mut has_retired_ca, mut narrowed) = (State::new(), false, BTreeMap::new());
    let mut origin = Origin { region: bootstrap.region.to_owned(), at: now.unix_seconds(), ..Origin::default() };
    let (mut cluster, mut recovery_key) = (entropy::uuid()?, RecoveryKey(entropy::bytes()?));
    if let Some(backup) = bootstrap.backup.take() {
        backup.keys.files.iter().try_for_each(|(id, key)| keyring.keep(id, key))?;
        // The rebuilt cluster continues the lost one, whose other snapshots must not revive tokens either.
        cluster = Some(backup.cluster.clone()).filter(|name| !name.is_empty()).unwrap_or(cluster);
        // A server that has been revoked since knew the key.
        let is_secret = |_: &RecoveryKey| !backup.has_revoked_server && !backup.has_retired_ca();
        recovery_key = backup.keys.recovery.clone().filter(is_secret).unwrap_or(recovery_key);
        let min_index = first_index(backup.state.api_index().0, backup.state.date_unix_nanos(), now);
        origin.restored_generation = backup.state.authorities().map_or(0, |saved| saved.generation);
        origin.cas_retired_before = backup.cas_retired_before;
        (origin.is_ca_retired, has_retired_ca) = (backup.is_ca_retired(), backup.has_retired_ca());
        origin.revoked = backup.revoked.into_keys().chain(backup.outdated).collect();
        narrowed = backup.narrowed;
        state = State::rebuilt_from(backup.state, &backup.cluster, now.unix_nanos(), min_index)?;
    }
    let Origin { is_ca_retired, cas_retired_before, .. } = origin;
    let revoked =
        if is_ca_retired { state.enrolments().map(|row| row.id.clone()).collect() } else { origin.revoked.clone() };
    state.set_origin(origin);
    let signer = keyring.load_or_make(state.signing_keys().last().map(|key| key.key_id.as_str()))?;
    let mut new = Builder { state, now, cipher: keyring.cipher(signer.key_id())? };
    if !new.state.stores_digests() {
        new.apply(Command::SecretsConvert)?;
    }
    if !new.state.is_key_listed(signer.key_id()) {
        let (key_id, public_key) = (signer.key_id().to_owned(), signer.public_key().to_vec());
        new.apply(Command::SigningKeyAdd { key_id, public_key, create_time: now.unix_nanos() })?;
    }
    new.apply(recovery_key.command((cluster, true), &new.state, &new.cipher).map_err(|error| error.to_string())?)?;
    if has_retired_ca {
        new.apply(Command::AuthoritiesRetire)?;
    }
    if (has_retired_ca || is_ca_retired) && new.state.site_identity().is_some() {
        new.apply(Command::SitesEnd)?;
    }
    let kept = new.state.authorities().map(|present| present.lifetime_secs);
    let lifetime = bootstrap.lifetime_secs.or(kept).unwrap_or(DEFAULT_LIFETIME);
    if kept != Some(lifetime) || is_ca_retired {
        // A retired CA does not sign its successor, which then says nothing about the CAs of newer snapshots.
        let replaced = kept.filter(|_| !is_ca_retired).map(|_| signing_authority(&new.state, &keyring)).transpose()?;
        let (time, random) = (now.unix_seconds(), entropy::number()?);
        let authority = new_authority(replaced.as_ref(), lifetime, time, cas_retired_before, random)?;
        let replaces = new.state.authorities().map_or(0, |present| present.generation);
        new.apply(Command::AuthorityReplace(NewAuthority { replaces, ..authority }))?;
    }
    if is_ca_retired {
        new.apply(Command::AuthoritiesRetire)?;
    }
    for (id, grant) in narrowed {
        new.apply(Command::MachinesGrant { join_token: String::new(), agents: vec![id], grant })?;
    }
    revoked.into_iter().try_for_each(|id| new.apply(Command::EnrolmentRevoke { id }))?;

    let (role, name) = (EnrolledRole::Server, bootstrap.name.to_owned());
    let row = Enrolment { role, name, machine_id: server_id.clone(), ..Enrolment::default() };
    let server = new.enrol((row, None), &bootstrap, &keyring)?;
    let outlived = new.state.enrolments().filter(|row| new.state.has_outlived_server(row));
    let (ended, ended_profiles): (Vec<_>, Vec<_>) = outlived.map(|row| (row.id.clone(), row.name.clone())).unzip();
    ended.into_iter().try_for_each(|id| new.apply(Command::EnrolmentRevoke { id }))?;
    let administrator = enrol_administrator(&mut new, server.id()?, &bootstrap, &keyring)?;
    let roles = [EnrolledRole::Server, EnrolledRole::Server, EnrolledRole::Agent];
    let join_tokens =
        roles.into_iter().map(|role| add_join_token(&mut new, role, &server)).collect::<Result<_, _>>()?;

    let index = new.state.index();
    cluster_file::keep(data_dir, &ClusterFile { cluster_id: entropy::uuid()?, ..ClusterFile::default() })?;
    let hard_state = Some(HardState { term: TERM, commit: index, ..HardState::default() });
    let persisted = dir.log.persist(&Persist { ticket: 0, entries: Vec::new(), hard_state });
    persisted.map_err(|error| unusable("writing the log in", data_dir, &std::io::Error::other(error.to_string())))?;
    let meta = SnapshotMeta { index, term: TERM, voters: vec![replica_id(&server_id)], ..SnapshotMeta::default() };
    dir.snapshots.write(&meta, &new.state)?;
    Ok(Founded {
        server,
        administrator,
        join_tokens,
        recovery_key,
        ended_profiles,
        links_off: new.state.links_off_notice(),
    })
}

/// Enrols the profile of the server whose enrolment has the ID `server`.
fn enrol_administrator(
    new: &mut Builder,
    server: String,
    bootstrap: &Bootstrap<'_>,
    keyring: &Keyring,
) -> Result<(Credentials, String), String> {
    let (name, secret) = (bootstrap.administrator.to_owned(), entropy::secret_uuid()?);
    let token = AclToken {
        accessor_id: entropy::secret_uuid()?,
        secret_id: secret.clone(),
        name: format!("{} {name}", EnrolledRole::Profile.word()),
        kind: "management".to_owned(),
        create_time: go_time(new.now.unix_nanos()),
        ..AclToken::default()
    };
    let row = Enrolment { name, machine_id: server, accessor_id: token.accessor_id.clone(), ..Enrolment::default() };
    let is_first = new.state.acl_bootstrap_index().0 == 0;
    if is_first {
        new.apply(Command::AclBootstrap { token: Box::new(token.clone()), reset_index: 0 })?;
    }
    Ok((new.enrol((row, (!is_first).then_some(token)), bootstrap, keyring)?, secret))
}

fn add_join_token(new: &mut Builder, role: EnrolledRole, server: &Credentials) -> Result<JoinToken, String> {
    let (region, servers) = (server.record.region.clone(), server.record.servers.clone());
    let (authority, _) = inspect_first(&server.authorities)?;
    let (secret, founder) = (entropy::bytes()?, new.state.founder().map(|row| row.id.clone()).unwrap_or_default());
    let token = JoinToken {
        role,
        region,
        servers,
        authority,
        secret,
        founder,
        has_fixed_servers: false,
        grants_profile: false,
    };
    let is_reusable = role == EnrolledRole::Agent;
    let policy = is_reusable.then(|| agent_policy("default", &[], "default", false)).transpose()?;
    let record = JoinTokenRecord {
        digest: token.digest(),
        role,
        is_reusable,
        policy: policy.as_ref().map(|policy| policy.name.clone()).unwrap_or_default(),
        expires: new.now.unix_seconds() + JOIN_TOKEN_SECS,
        ..JoinTokenRecord::default()
    };
    new.apply(Command::JoinTokenAdd { token: record, policy: policy.map(Box::new) }).map(|()| token)
}
