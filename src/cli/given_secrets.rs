//! Finds the arguments and variables that may be secrets, so that no message repeats them.
//!
//! Users paste a token or a key into the wrong place, and servers quote what they refuse. So every error and warning is
//! filtered, whichever command has made it.

use std::path::Path;

use clap::ArgMatches;

use crate::base::secret;
use crate::base::uuid::is_uuid;
use crate::cli::args::{
    ADDRESS_VARIABLE, CA_VARIABLE, CERT_VARIABLE, KEY_VARIABLE, SERVER_NAME_VARIABLE, TOKEN_VARIABLE,
};
use crate::cli::enrolment::profile;
use crate::cli::{Failure, environment};

/// The arguments in which a UUID is the public ID of something.
const IDS: [&str; 9] = ["destroy", "id", "instance", "key_id", "node", "server", "servers", "session", "topic"];
/// The arguments with another program's command line. Messages name only the program, and filter that themselves.
const COMMANDS: [&str; 2] = ["exec_fault", "run"];
/// The arguments with a name that a command which succeeds would print or store.
const NAMES: [&str; 15] = [
    "advertise",
    "config",
    "data_dir",
    "dir",
    "file",
    "history",
    "key",
    "name",
    "namespace",
    "out",
    "path",
    "policy",
    "prefix",
    "region",
    "verify",
];
const VARIABLES: [&str; 7] = [
    ADDRESS_VARIABLE,
    CA_VARIABLE,
    CERT_VARIABLE,
    KEY_VARIABLE,
    SERVER_NAME_VARIABLE,
    TOKEN_VARIABLE,
    "HOLDFAST_LOCK_ID",
];

/// Returns the name and the value of each argument, with those of the subcommands.
fn arguments(matches: &ArgMatches) -> Vec<(&str, String)> {
    let mut all = Vec::new();
    for level in std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1)) {
        for id in level.ids().map(clap::Id::as_str) {
            let values = level.try_get_raw(id).ok().flatten().into_iter().flatten();
            all.extend(values.map(|value| (id, value.to_string_lossy().into_owned())));
        }
    }
    all
}

/// Returns the values to pass to [`secret::scrub`].
pub(super) fn of(matches: &ArgMatches) -> Vec<String> {
    let is_id = |id, value: &str| IDS.contains(&id) && value.rsplit(':').next().is_some_and(is_uuid);
    let typed = arguments(matches).into_iter().filter(|(id, value)| !COMMANDS.contains(id) && !is_id(id, value));
    typed.map(|(_, value)| value).chain(VARIABLES.into_iter().filter_map(environment)).collect()
}

/// Refuses a private key, a join token or a profile in place of a name. An ACL token is a UUID, and so are many names.
///
/// # Errors
/// Names the argument.
pub(super) fn check(matches: &ArgMatches) -> Result<(), Failure> {
    let is_secret = |value: &str| {
        (secret::is_key_or_join_token(value) || profile::is_content(value))
            && secret::is_credential(value)
            && !Path::new(value).exists()
    };
    let wrong = arguments(matches).into_iter().find(|(id, value)| NAMES.contains(id) && is_secret(value));
    wrong.map_or(Ok(()), |(id, value)| {
        let (argument, value) = (id.replace('_', "-"), secret::quoted(&value));
        Err(Failure::Usage(format!("{argument} {value}: write a name, not a key, a join token or a profile")))
    })
}
