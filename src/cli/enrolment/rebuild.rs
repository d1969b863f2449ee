//! The steps that `holdfast init --restore` adds to `init`.

use std::collections::BTreeSet;
use std::path::Path;

use crate::base::suggest::shell_path;
use crate::base::time::format_rfc3339;
use crate::cli::args::InitArgs;
use crate::cli::{Failure, output, region};
use crate::console::log_line;
use crate::edge::daemon::recover::stored_state;
use crate::edge::enrolment::backup::{Backup, lacks_keys};
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::{Credentials, Record};
use crate::edge::storage::files::START_ANEW;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::server::io::RenewalErrorKind;
use crate::wire::certificate::new_key;
use crate::wire::enrolment::RenewRequest;
use crate::wire::entry::enrolment::EnrolledRole::Server;

use super::config_file::DEFAULT_DATACENTER;
use super::machine::Machine;
use super::revoke::SERVER_KNEW;

/// Reads the files of `--restore`. `region` is the value of `--region`.
pub(super) fn read_backup(args: &InitArgs, region: &str) -> Result<Option<Backup>, Failure> {
    let Some(snapshot) = &args.restore else { return Ok(None) };
    let wrapping = args.wrapping_key.as_deref().map(WrappingKeys::read).transpose().map_err(Failure::Usage)?;
    let mut backup =
        Backup::read(snapshot, args.keyring.as_deref(), &wrapping.unwrap_or_default()).map_err(Failure::Usage)?;
    if !backup.missing_keys.is_empty() {
        let fault = lacks_keys(&backup.missing_keys);
        if !args.lost_keys {
            return Err(Failure::Usage(format!("{fault}, or add --lost-keys if they are lost")));
        }
        log_line(&format!("warning: {fault}, or else what they encrypt stays unreadable"));
    }
    if let Some(saved) = backup.region().filter(|saved| ![saved, region::DEFAULT].contains(&region)) {
        return Err(Failure::Usage(format!(
            "--region: the snapshot's machines and profiles are of the region {saved:?}"
        )));
    }
    if let Some(name) = args.revoke.iter().find(|name| !backup.revoke(name)) {
        return Err(Failure::Usage(format!("--revoke: the snapshot has no enrolment with the name or ID {name:?}")));
    }
    Ok(Some(backup))
}

/// Returns the lost cluster's datacenter as far as it is known: that of its servers, or else `configured`, which this
/// machine has had, or else that of its nodes.
pub(super) fn former_datacenter<'a>(backup: &'a Backup, configured: Option<&'a str>) -> &'a str {
    backup.datacenter().unwrap_or_else(|| {
        let guess = configured.or(backup.datacenter_of_nodes()).unwrap_or(DEFAULT_DATACENTER);
        if backup.state.site_links().next().is_some() {
            log_line(&format!(
                "warning: the snapshot does not show its servers' datacenter, so this site is called {guess:?}; if the \
                 linked sites know it by another name, rebuild with --reset and --datacenter"
            ));
        }
        guess
    })
}

/// Checks that nothing answers at the addresses that the backup and this machine's enrolment have, apart from `own`.
pub(super) fn check_cluster_is_gone(
    backup: &Backup,
    held: Credentials,
    region: &str,
    own: Option<&String>,
) -> Result<(), Failure> {
    let Some(present) = backup.state.authorities() else { return Ok(()) };
    let servers: BTreeSet<&String> =
        backup.servers.iter().chain(&held.record.servers).filter(|one| Some(*one) != own).collect();
    let servers: Vec<String> = servers.into_iter().cloned().collect();
    let (record, authorities) = (Record::new(Server, "", region, &[]), present.trusted(0) + &held.authorities);
    let mut stranger =
        Credentials { record, authorities, key: new_key().map_err(Failure::Other)?, ..Credentials::default() };
    let client = EnrolmentClient::trusting(&stranger, &servers).map_err(Failure::Other)?;
    let sign_of_life = match client.renew(&mut stranger, RenewRequest::default()) {
        Err(error) if error.kind == RenewalErrorKind::Unreachable => return Ok(()),
        // Only a leader says that a key is not enrolled.
        Err(error) if error.kind != RenewalErrorKind::NotEnrolled => {
            format!("may still run ({})", output::clean(&error.text))
        }
        _ => "still has a leader".to_owned(),
    };
    Err(Failure::Other(format!(
        "the snapshot's cluster {sign_of_life}, and a rebuilt one would grant the same locks to the same machines. Join \
         it instead, or stop its servers; --force rebuilds all the same"
    )))
}

/// Returns the error for set-aside data whose revocations cannot be learned.
fn unreadable(folder: &Path, why: &str) -> String {
    // The remedy is meant for a running cluster.
    let why = why.split(START_ANEW).next().unwrap_or(why).trim_end_matches(['.', ' ']);
    format!(
        "nothing is rebuilt, because the former data is unreadable: {why}. Machines that were revoked after the snapshot \
         would be admitted again. Rebuild on another of the old servers, or move {} out of the data directory and repeat \
         this command with --revoke for each of them; if the CA was compromised, then run \"holdfast ca rotate \
         --compromised\"",
        shell_path(folder)
    )
}

/// Adds the revocations in the data that this machine has set aside, and says whom the rebuilt cluster admits.
///
/// # Errors
/// Some of that data cannot be read.
pub(super) fn keep_revocations(backup: &mut Backup, machine: &Machine) -> Result<(), Failure> {
    for folder in machine.set_aside_folders()? {
        let former = machine.as_user(|| stored_state(&folder).map_err(|why| unreadable(&folder, &why)))?;
        former.iter().for_each(|state| backup.keep_revocations_of(state));
    }
    for row in backup.revoked.values() {
        log_line(&format!("{} {} stays revoked", row.role.word(), output::clean(&row.name)));
    }
    if backup.is_ca_retired() {
        log_line(
            "the cluster had retired the snapshot's CA, so it gets a new one: every machine needs \"holdfast join \
             --reset\" with a new token, and every profile must be replaced",
        );
    } else if backup.has_retired_ca() {
        log_line("the cluster had dropped an earlier CA of the snapshot, so only holders of its newest one can return");
    }
    if backup.is_ca_retired() || backup.has_revoked_server {
        log_line(SERVER_KNEW);
    }
    let stays = |id: &String| !backup.revoked.contains_key(id) && !backup.outdated.contains(id);
    for row in backup.narrowed.keys().filter(|id| stays(id)).filter_map(|id| backup.state.enrolment(id)) {
        let name = output::clean(&row.name);
        log_line(&format!("the machine {name} stays without the permissions that it has lost since the snapshot"));
    }
    let admitted = backup.state.enrolments().filter(|row| row.revoked_at.is_none() && stays(&row.id)).count();
    if admitted > 0 && !backup.is_ca_retired() {
        let time = format_rfc3339(backup.state.date_unix_nanos() / 1_000_000_000, 0);
        log_line(&format!(
            "{admitted} enrolments and the ACL tokens are valid as they were at {time}: look in \"holdfast enrolment \
             list\" and \"holdfast acl token list\" for any that have been revoked since, and repeat each later \
             \"holdfast enrolment grant\""
        ));
    }
    Ok(())
}
