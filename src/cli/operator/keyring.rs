//! `holdfast operator keyring`: list, rotate, remove.

use std::io::Write;

use serde_json::json;

use crate::cli::args::KeyringCommand;
use crate::cli::output;
use crate::cli::var::time;
use crate::cli::{Context, Exit, Failure};
use crate::console::log_line;
use crate::wire::body::keyring::{
    KeyringDeleteRequest, KeyringListResponse, KeyringRotateRequest, KeyringRotateResponse, RootKeyMeta,
};
use crate::wire::body::query::{GenericRequest, GenericResponse};

/// Runs a `keyring` subcommand.
///
/// # Errors
/// Fails if the call fails, or if the key to remove does not exist.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &KeyringCommand) -> Result<Exit, Failure> {
    match command {
        KeyringCommand::List => {
            let request = GenericRequest { query: context.query() };
            let reply: KeyringListResponse = context.client().call("Keyring.List", &request)?;
            show(context, out, &reply.keys)
        }
        KeyringCommand::Rotate { full } => {
            let request =
                KeyringRotateRequest { full: *full, write: context.write(), ..KeyringRotateRequest::default() };
            let reply: KeyringRotateResponse = context.client().call("Keyring.Rotate", &request)?;
            // Scripts that were written without profiles expect no remark.
            if context.shows_progress || context.has_profile {
                log_line(
                    "copy the key ring off the servers again, since later backups need the new key; see holdfast-cluster(7)",
                );
            }
            show(context, out, reply.key.as_slice())
        }
        KeyringCommand::Remove { key_id } => {
            let request = KeyringDeleteRequest { key_id: key_id.clone(), write: context.write() };
            let reply: GenericResponse = context.client().call("Keyring.Delete", &request)?;
            // Index 0 means that nothing was written, because the key does not exist.
            if reply.meta.index == 0 {
                let text = format!("there is no key {key_id:?}; see \"holdfast operator keyring list\"");
                return Err(Failure::Other(text));
            }
            context.done(out, "Removed", key_id, reply.meta.index)
        }
    }
}

fn show(context: &Context, out: &mut dyn Write, keys: &[RootKeyMeta]) -> Result<Exit, Failure> {
    let to_json = |key: &RootKeyMeta| json!({"id": key.key_id, "state": key.state, "created": time(key.create_time)});
    let row = |key: &RootKeyMeta| [output::clean(&key.key_id), output::clean(&key.state), time(key.create_time)];
    context.print_list(out, keys, to_json, ["ID", "State", "Created"], row)
}
