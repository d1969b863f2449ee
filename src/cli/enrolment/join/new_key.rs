//! Gets new credentials with a join token: the enrolment of a key, a machine profile, or an agent's new ACL token.
//!
//! New secrets are stored before they are sent, so a run that was interrupted can be repeated with the same token.
//!
//! **Invariant:** the token's secret goes only to a server under the token's CA, since the agent's user can replace the
//! CAs in the agent's files.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cli::enrolment::machine::remove;
use crate::cli::enrolment::profile::Profile;
use crate::cli::enrolment::{administrators, explained};
use crate::cli::{Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::call::{Anchor, EnrolmentClient};
use crate::edge::enrolment::store::{Credentials, Record, parse, read_text, write_text};
use crate::edge::node::identity;
use crate::edge::sys::entropy;
use crate::server::io::RenewalErrorKind;
use crate::wire::certificate::{new_key, sponsorship};
use crate::wire::enrolment::{EnrolRequest, IssuedCertificate, RenewRequest};
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::join_token::JoinToken;
use crate::wire::msgpack::Bytes;

use super::Join;

/// The file with the secrets that are being enrolled.
const PENDING: &str = "pending.json";
const NEW_TOKEN: &str = "get a new token from \"holdfast join-token\" on a server";

/// The secrets of an enrolment that is not complete.
#[derive(Serialize, Deserialize)]
struct Pending {
    key: String,
    token: String,
    /// The name and the join token's digest, which the enrolment of this key would keep.
    #[serde(default)]
    purpose: (String, String),
    /// The key of an earlier attempt with another join token, which may have reserved the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_key: Option<String>,
}

impl Pending {
    /// Returns the secrets in `file` if they have this purpose, or else stores new ones.
    fn load_or_create(file: &Path, purpose: (String, String)) -> Result<Pending, String> {
        let pending = match read_text(file)?.map(|text| parse::<Pending>(file, &text)).transpose()? {
            Some(pending) if pending.purpose == purpose => pending,
            other => {
                let former_key = other.map(|other| other.former_key.unwrap_or(other.key));
                Pending { key: new_key()?, token: entropy::secret_uuid()?, purpose, former_key }
            }
        };
        write_text(file, &serde_json::to_string(&pending).map_err(|error| error.to_string())?)?;
        Ok(pending)
    }
}

/// Returns the client for requests with a join token's secret. It trusts only the token's CA.
fn pinned(timeout: Duration, token: &JoinToken, servers: &[String]) -> Result<EnrolmentClient, Failure> {
    let client = EnrolmentClient::new(Anchor::Pinned(token.authority), &token.region, servers);
    Ok(client.map_err(Failure::Usage)?.within(timeout))
}

impl Join<'_> {
    /// Returns the secrets of an interrupted run with this name and join token, or else stores new ones.
    fn pending(&self, token: &JoinToken) -> Result<Pending, Failure> {
        let (file, purpose) = (self.machine.enrolment_dir.join(PENDING), (self.plan.name.clone(), token.digest()));
        self.machine.as_user(|| Pending::load_or_create(&file, purpose))
    }

    /// Removes the files that only a repetition of an interrupted run needs.
    pub(super) fn remove_pending(&self) -> Result<(), Failure> {
        let dir = &self.machine.enrolment_dir;
        self.machine.as_user(|| [PENDING, identity::FILE].iter().try_for_each(|name| remove(&dir.join(name))))
    }

    /// Enrols a new key. Returns its credentials, the reply with its certificate, and for an agent the secret of its
    /// ACL token. `new_node` is the directory for a new identity of an agent's node, if it is not to keep its own.
    pub(super) fn enrol(
        &self,
        token: &JoinToken,
        former: Option<&Credentials>,
        new_node: Option<&Path>,
    ) -> Result<(Credentials, IssuedCertificate, Option<String>), Failure> {
        let (Join { machine, plan, .. }, pending) = (self, self.pending(token)?);
        let is_agent = token.role == EnrolledRole::Agent;
        let identity =
            || is_agent.then(|| identity::of_this_machine(new_node.unwrap_or(&machine.data_dir))).transpose();
        let (node_id, node_secret) = machine.as_user(identity)?.unwrap_or_default();
        let servers = [&self.args.peer[..], &token.servers].concat();
        let mut record = Record::new(token.role, &plan.name, &token.region, &servers);
        record.has_fixed_servers = token.has_fixed_servers;
        let mut new = Credentials { record, key: pending.key, ..Credentials::default() };
        let former_key = former.map(|former| &former.key).or(pending.former_key.as_ref());
        let proof = former_key.zip(new.id().ok()).and_then(|(key, id)| sponsorship(key, &id).ok());
        let request = EnrolRequest {
            join_secret: token.secret_text(),
            node_id,
            node_secret,
            token_secret: pending.token.clone(),
            sponsorship: Bytes(proof.unwrap_or_default()),
            ..EnrolRequest::default()
        };
        let client = pinned(self.timeout, token, &servers)?;
        let result = self.retry(|| {
            let reply = client.enrol_key(&new, request.clone())?;
            for id in reply.replaced {
                let (role, name, id) = (token.role.word(), &plan.name, output::clean(&id));
                log_line(&format!(
                    "this machine replaces another {role} called {name}, whose enrolment {id} has ended"
                ));
            }
            administrators::report(&reply.ended_profiles);
            client.fetch(&mut new, RenewRequest::default())
        });
        if result.as_ref().is_err_and(|error| error.kind == RenewalErrorKind::NotEnrolled) {
            machine.as_user(|| remove(&machine.enrolment_dir.join(PENDING)))?;
        }
        let issued = result.map_err(|error| match explained(&error, NEW_TOKEN) {
            Failure::Lost(text) => Failure::Lost(format!("{text}. If the token's servers are gone, {NEW_TOKEN}")),
            failure => failure,
        })?;
        Ok((new, issued, is_agent.then_some(pending.token)))
    }

    /// Enrols the profile of an agent's machine. `file` keeps its secrets until the caller has stored it.
    pub(super) fn enrol_profile(
        &self,
        token: &JoinToken,
        agent: &Credentials,
        file: &Path,
    ) -> Result<Profile, Failure> {
        let pending =
            Pending::load_or_create(file, (self.plan.name.clone(), token.digest())).map_err(Failure::Other)?;
        let mut record = Record::new(EnrolledRole::Profile, &agent.record.name, &token.region, &agent.record.servers);
        record.has_fixed_servers = agent.record.has_fixed_servers;
        let mut new = Credentials { record, key: pending.key, ..Credentials::default() };
        let request = EnrolRequest {
            is_machine_profile: true,
            join_secret: token.secret_text(),
            token_secret: pending.token.clone(),
            sponsorship: Bytes(new.id().and_then(|id| sponsorship(&agent.key, &id)).map_err(Failure::Other)?),
            ..EnrolRequest::default()
        };
        let client =
            pinned(self.timeout, token, &[&self.args.peer[..], &agent.record.servers, &token.servers].concat())?;
        if let Err(error) = self.retry(|| client.enrol(&mut new, request.clone())) {
            if error.kind == RenewalErrorKind::NotEnrolled {
                remove(file).map_err(Failure::Other)?;
            }
            return Err(explained(&error, NEW_TOKEN));
        }
        Ok(Profile::new(new, pending.token, None))
    }

    /// Asks for another ACL token for an enrolled agent, with the permissions of `token`. Returns its secret.
    pub(super) fn request_acl_token(&self, held: &Credentials, token: &JoinToken) -> Result<String, Failure> {
        let (join_secret, token_secret) = (token.secret_text(), self.pending(token)?.token);
        let request = EnrolRequest { join_secret, token_secret, replaces_token: true, ..EnrolRequest::default() };
        let client = pinned(self.timeout, token, &held.record.servers)?;
        self.retry(|| client.enrol_key(held, request.clone())).map_err(|error| explained(&error, NEW_TOKEN))?;
        Ok(request.token_secret)
    }
}
