//! `holdfast operator keyring`: list, rotate, recovery-key, remove.

use std::io::Write;

use serde_json::json;

use crate::cli::args::KeyringCommand;
use crate::cli::enrolment::wait_for;
use crate::cli::output;
use crate::cli::var::time;
use crate::cli::{Context, Exit, Failure};
use crate::client::{Client, Error};
use crate::console::log_line;
use crate::wire::body::keyring::{
    KeyringDeleteRequest, KeyringRotateRequest, RecoveryKeyResponse, RecoveryKeyWriteRequest, RootKeyMeta,
};
use crate::wire::body::query::{GenericRequest, GenericResponse, QueryOptions};
use crate::wire::methods::{self};

/// The advice after the recovery key has been replaced.
const REMAINING_STEPS: &str = "\
The key ring has a new key too, and no key was deleted. Earlier snapshots still need the earlier recovery key.
If that key has leaked, whoever has such a snapshot knows the CA's key, the tokens and the secrets in it:

  1. holdfast ca rotate --compromised, or replace your own CA if its key was stored here.
  2. Replace the profiles and tokens, and revoke the enrolments that you do not know.
  3. Replace the secrets in variables and in Consul's keys.
  4. holdfast operator keyring remove ID, for each inactive key, since it can sign the identities of nodes.
  5. Begin again if somebody may have used an old token meanwhile: an administrator can print the new key.";
const OLD_LEADER: &str = "the leader runs an earlier version, and has not rotated the key ring, which the earlier recovery \
                          key still opens; upgrade all servers, and repeat this command";
const STILL_REKEYING: &str = "warning: snapshots have data under the earlier keys until \"holdfast operator keyring \
                              list\" shows none as rekeying; if that takes long, see \"holdfast server health\"";

/// Runs a `keyring` subcommand.
///
/// # Errors
/// Fails if the call fails, or if the key to remove does not exist.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &KeyringCommand) -> Result<Exit, Failure> {
    match command {
        KeyringCommand::List => {
            let request = GenericRequest { query: context.query() };
            let reply = context.client().invoke(methods::KeyringList, &request)?;
            show(context, out, &reply.keys)
        }
        KeyringCommand::Rotate { full } => {
            let request =
                KeyringRotateRequest { full: *full, write: context.write(), ..KeyringRotateRequest::default() };
            let reply = context.client().invoke(methods::KeyringRotate, &request)?;
            show(context, out, reply.key.as_slice())
        }
        KeyringCommand::RecoveryKey { replace } => {
            let replaced = replace.then(|| write_recovery_key(context, String::new())).transpose()?;
            let RecoveryKeyResponse { id, key, .. } = recovery_key(context)?;
            context.print(out, &json!({ "id": id, "recovery_key": key }), &output::clean(&key))?;
            out.flush()?;
            replaced.map_or(Ok(Exit::Done), |reply| finish_replacement(context, reply.meta.index))
        }
        KeyringCommand::Remove { key_id } => {
            let request = KeyringDeleteRequest { key_id: key_id.clone(), write: context.write() };
            let reply = context.client().invoke(methods::KeyringDelete, &request)?;
            // Index 0 means that nothing was written, because the key does not exist.
            if reply.meta.index == 0 {
                let text = format!("there is no key {key_id:?}; see \"holdfast operator keyring list\"");
                return Err(Failure::Other(text));
            }
            context.done(out, "Removed", key_id, reply.meta.index)
        }
    }
}

/// Waits for the full rotation that the replacement of the recovery key has begun at `index`, and says what remains.
fn finish_replacement(context: &Context, index: u64) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.fresh_query() };
    let list = || context.client().invoke(methods::KeyringList, &request).map(|reply| reply.keys);
    if list()?.iter().all(|key| key.create_index < index) {
        return Err(Failure::Other(OLD_LEADER.to_owned()));
    }
    log_line(REMAINING_STEPS);
    if wait_for(|| list().ok().filter(|keys| keys.iter().all(|key| key.state != "rekeying"))).is_none() {
        log_line(STILL_REKEYING);
    }
    Ok(Exit::Done)
}

/// Returns what the cluster says about its recovery key, without the key.
pub(in crate::cli) fn about_recovery_key(client: &Client, query: QueryOptions) -> Result<RecoveryKeyResponse, Error> {
    client.invoke(methods::RecoveryKeyStatus, &GenericRequest { query })
}

/// Returns the recovery key, and records that it has been shown.
pub(in crate::cli) fn recovery_key(context: &Context) -> Result<RecoveryKeyResponse, Error> {
    let request = GenericRequest { query: context.fresh_query() };
    let reply = context.client().invoke(methods::RecoveryKeyRead, &request)?;
    // The key may be needed most while the cluster takes no writes. The reminder then only stays.
    if reply.is_unsaved {
        let _ = write_recovery_key(context, reply.id.clone());
    }
    Ok(reply)
}

fn write_recovery_key(context: &Context, shown_id: String) -> Result<GenericResponse, Error> {
    context.client().invoke(methods::RecoveryKeyWrite, &RecoveryKeyWriteRequest { shown_id, write: context.write() })
}

fn show(context: &Context, out: &mut dyn Write, keys: &[RootKeyMeta]) -> Result<Exit, Failure> {
    let to_json = |key: &RootKeyMeta| json!({"id": key.key_id, "state": key.state, "created": time(key.create_time)});
    let row = |key: &RootKeyMeta| [output::clean(&key.key_id), output::clean(&key.state), time(key.create_time)];
    context.print_list(out, keys, to_json, ["ID", "State", "Created"], row)
}
