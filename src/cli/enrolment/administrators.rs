//! Tells the user about the administrators' profiles that end with a server's enrolment.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal};

use crate::cli::{Failure, kv, output};
use crate::console::log_line;

const MAKE_ANOTHER: &str = "to make another, run \"holdfast profile admin\" as root on a server of the cluster";

/// Returns the names for a message. A server may have several profiles, all with one name.
fn listed(names: &[String]) -> String {
    names.iter().map(|name| output::clean(name)).collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ")
}

/// Whether a command asks before it ends such profiles. A script is never asked.
pub(super) fn asks(yes: bool) -> bool {
    !yes && io::stdin().is_terminal()
}

/// Asks on the terminal whether the profiles with these names may end.
///
/// # Errors
/// The user declines.
pub(super) fn confirm(names: &[String], is_in_use: bool) -> Result<(), Failure> {
    let in_use = if is_in_use { ", which you are using," } else { "" };
    kv::confirm(&format!("The profile {}{in_use} ends with its server; {MAKE_ANOTHER}. Go on?", listed(names)))
}

/// Says that the profiles with these names have ended, if there are any.
pub(super) fn report(names: &[String]) {
    if !names.is_empty() {
        log_line(&format!("the profile {} has ended with its server's enrolment; {MAKE_ANOTHER}", listed(names)));
    }
}
