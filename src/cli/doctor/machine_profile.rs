//! Checks who can read and replace the profile of an agent's machine.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::base::suggest::shell_path;
use crate::cli::enrolment::machine_profile::{AccessDir, GROUP};
use crate::edge::sys::service_user::{GROUPS, ServiceUser, has_acl, named};

use super::InspectedServer;
use super::finding::Finding;

const WHAT: &str = "machine profile";

/// Checks the machine profile that belongs to the agent, if there is one.
pub(super) fn check(server: &InspectedServer) -> Vec<Finding> {
    let (config, state_dir) = (&server.config, &server.config.node.state_dir);
    let is_agents =
        |dir: &AccessDir| dir.binding().is_some_and(|binding| Some(binding.enrolment_dir) == config.tls.enrolment_dir);
    let Some(dir) = [state_dir.parent(), None].map(AccessDir::of).into_iter().find(is_agents) else {
        return Vec::new();
    };
    let file = dir.profile_file();
    let Ok(meta) = fs::metadata(&file) else { return Vec::new() };
    let (name, mut found) = (shell_path(&file), Vec::new());
    let mut warn = |detail: String, hint: String| found.push(Finding::warn(WHAT, detail, hint));

    let agent = server.user.clone().or_else(|| ServiceUser::find(None, Some(state_dir)));
    if has_acl(&file) {
        warn(format!("{name} has an ACL, which may admit further users"), format!("setfacl -b {name}"));
    } else if let Some(ServiceUser { name: user, .. }) = agent.filter(|agent| agent.may_read(&file)) {
        warn(
            format!("the agent's user {user} can read {name}, so its checks can use the machine's permissions"),
            format!("run the agent as a user who is neither root, nor the file's owner, nor in the group {GROUP}"),
        );
    }
    let (mode, is_shared) = (meta.mode() & 0o777, dir.is_packaged() && named(GROUPS, meta.gid()) == GROUP);
    if mode & if is_shared { 0o027 } else { 0o067 } != 0 || (dir.is_packaged() && meta.uid() != 0) {
        let hint = match dir.is_packaged() {
            true => format!("chown root:{GROUP} {name} && chmod 640 {name}"),
            false => format!("chmod 600 {name}"),
        };
        warn(
            format!("{name} is open to other users, with mode {mode:03o} and owner {}:{}", meta.uid(), meta.gid()),
            hint,
        );
    }
    let is_open = |folder: &&Path| {
        folder.metadata().is_ok_and(|it| it.mode() & 0o022 != 0 || ![0, meta.uid()].contains(&it.uid()))
    };
    if let Some(folder) = file.parent().filter(is_open).map(shell_path) {
        warn(
            format!("other users can replace {name}"),
            format!("give {folder} to the file's owner, and chmod go-w it"),
        );
    }
    if dir.binding().is_some_and(|binding| binding.is_copy()) {
        warn(format!("{name} is a copy of another machine's"), "run \"holdfast join\" with a token".to_owned());
    }
    if found.is_empty() {
        found.push(Finding::ok(WHAT, format!("{name} is closed to the agent and to other users")));
    }
    found
}
