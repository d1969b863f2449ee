//! Gives an agent's machine its profile, keeps one that works, and removes one that is not the agent's.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::base::suggest::shell_path;
use crate::cli::Failure;
use crate::cli::enrolment::explained;
use crate::cli::enrolment::machine::remove;
use crate::cli::enrolment::machine_profile::{AccessDir, BINDING_FORMAT, Binding, JOIN_AGAIN};
use crate::cli::enrolment::profile::{self, Profile};
use crate::cli::private_file::access;
use crate::console::log_line;
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::Credentials;
use crate::edge::node::identity::Fingerprint;
use crate::edge::sys::service_user::{ServiceUser, sole_member};
use crate::server::io::RenewalErrorKind::{NotEnrolled, Untrusted};
use crate::wire::enrolment::RenewRequest;

use super::Join;

const KEPT: &str = "this machine keeps the permissions that it has; change them with \"holdfast enrolment grant\", or \
                    add --reset to take those of this token";

impl Join<'_> {
    pub(super) fn access_dir(&self) -> AccessDir {
        AccessDir::of(self.args.machine.dir.as_ref().and(self.machine.config_file.parent()))
    }

    /// Removes the profile of the machine from whose image this one was made, whether or not the join succeeds.
    pub(super) fn remove_copied_profile(&self) -> Result<(), Failure> {
        let dir = self.access_dir();
        if dir.binding().is_some_and(|binding| binding.is_copy()) && dir.clear()? {
            log_line("the machine profile was a copy of another machine's, and is removed");
        }
        Ok(())
    }

    /// Brings the machine profile in line with the agent's enrolment and the token. Returns whether it has changed.
    pub(super) fn settle_profile(&self, agent: &Credentials, is_repair: bool) -> Result<bool, Failure> {
        let (dir, id) = (self.access_dir(), agent.id().map_err(Failure::Other)?);
        // A new enrolment replaces the former one's profile, whatever its format.
        let stored = if is_repair { dir.checked_binding()? } else { dir.binding() };
        let granting = self.token.as_ref().filter(|token| token.grants_profile);
        let former = stored.filter(|former| former.agent == id);
        let is_removed = former.is_none() && dir.clear()?;
        if is_removed && granting.is_none() {
            log_line("the machine profile of the former enrolment is removed, and this machine has no permissions");
        }
        if !dir.is_packaged() && !dir.has_profile() && granting.is_none() {
            return Ok(is_removed);
        }
        let binding = Binding {
            format: BINDING_FORMAT,
            agent: id,
            enrolment_dir: self.machine.enrolment_dir.clone(),
            consul: self.plan.listen.get(2).copied(),
            join_token: former.map(|former| former.join_token).unwrap_or_default(),
            // Root can read more identifiers, but the profile must count as a copy exactly when the agent does.
            machine: self.machine.as_user(|| Ok(Fingerprint::of_this_machine()))?,
        };
        dir.bind(&binding)?;
        let is_kept = self.renew_profile(&dir, agent)?;
        match granting {
            _ if is_kept => {
                if self.token.as_ref().is_some_and(|token| token.id() != binding.join_token) {
                    log_line(KEPT);
                }
            }
            Some(token) => {
                let profile = self.enrol_profile(token, agent, &dir.pending_file()).inspect_err(|_| {
                    log_line("the agent is enrolled, but this machine has not got the token's permissions");
                })?;
                dir.bind(&Binding { join_token: token.id(), ..binding })?;
                dir.store(&profile)?;
                if is_repair {
                    self.warn_if_ephemeral();
                }
            }
            None => {
                if !binding.join_token.is_empty() {
                    log_line(&format!("warning: the machine profile is lost or revoked; {JOIN_AGAIN}"));
                }
                return Ok(is_removed);
            }
        }
        remove(&dir.pending_file()).map(|()| !is_kept).map_err(Failure::Other)
    }

    /// Renews the stored profile at the agent's servers. Returns `false` if it is missing, damaged or refused.
    fn renew_profile(&self, dir: &AccessDir, agent: &Credentials) -> Result<bool, Failure> {
        let (file, servers) = (dir.profile_file(), &agent.record.servers);
        let Ok(Some(Profile { credentials: mut held, token, .. })) = Profile::read(&file) else { return Ok(false) };
        let Ok(client) = held.id().and_then(|_| EnrolmentClient::trusting(&held, servers)) else { return Ok(false) };
        let client = client.within(self.timeout);
        // The agent's user can write the agent's record, and must not tie the profile to an address of its own.
        let may_be_fixed = (held.record.has_fixed_servers && held.record.servers == *servers)
            || self.token.as_ref().is_some_and(|it| it.has_fixed_servers && it.servers == *servers);
        held.record.servers.clone_from(servers);
        held.record.has_fixed_servers = may_be_fixed && agent.record.has_fixed_servers;
        match self.retry(|| client.renew(&mut held, RenewRequest::default())) {
            Err(error) if matches!(error.kind, NotEnrolled | Untrusted) => return Ok(false),
            result => result.map_err(|error| explained(&error, JOIN_AGAIN))?,
        };
        if !self.has_acl_token(&held, &token)? {
            return Ok(false);
        }
        Profile::new(held, token, None).write(access::successor(&file)?).map(|()| true)
    }

    /// Lets the caller's commands find the machine profile. Returns its description for the output, if there is one.
    pub(super) fn offer_profile(&self) -> Option<String> {
        let dir = Some(self.access_dir()).filter(|dir| !self.machine.is_server && dir.has_profile())?;
        let file = shell_path(&dir.profile_file());
        Some(if dir.offer_to_caller() { file } else { format!("{file} (name it in {})", profile::VARIABLE) })
    }
}

/// Warns if other users can read the file of a token that grants permissions.
pub(super) fn warn_if_exposed(file: &Path) {
    let Ok((real, meta)) = file.canonicalize().and_then(|real| real.metadata().map(|meta| (real, meta))) else {
        return;
    };
    let gids = Some(meta.gid()).filter(|gid| sole_member(*gid) != Some(meta.uid())).into_iter().collect();
    if meta.is_file() && (ServiceUser { name: String::new(), uid: u32::MAX, gids }).may_read(&real) {
        log_line(&format!(
            "warning: other users can read {}, and get the token's permissions while it is valid; delete the file",
            shell_path(&real)
        ));
    }
}
