//! The name by which people know a caller, as the history of variables and the audit log show it.

use crate::state::State;
use crate::state::acl::Token;

use super::access::{ANONYMOUS, Authorization, Identity};

/// Maximum length of a name, in bytes. A longer one is cut.
const NAME_BYTES_MAX: usize = 160;
/// Number of characters of an accessor that stand for a token without a name.
const ACCESSOR_CHARS: usize = 8;

/// Returns the name of a token's holder. An enrolment has named its token after its kind and its holder.
pub(in crate::api) fn holder_name(token: &Token) -> String {
    let (name, accessor) = (&token.body.name, &token.body.accessor_id);
    let mut text = match name.split_once(' ') {
        Some(("profile", holder)) => holder.to_owned(),
        Some(("machine" | "agent", _)) => name.clone(),
        _ if name.is_empty() => ["token ", accessor.get(..ACCESSOR_CHARS).unwrap_or(accessor)].concat(),
        _ => ["token ", name].concat(),
    };
    text.truncate(text.floor_char_boundary(NAME_BYTES_MAX));
    text
}

impl Authorization {
    /// Returns the caller's name. A node has none, since it may not write variables.
    pub(in crate::api) fn name(&self) -> String {
        match &self.identity {
            Identity::AclsOff | Identity::Anonymous => ANONYMOUS.to_owned(),
            Identity::Token(token) => holder_name(token),
            Identity::Node(_) => String::new(),
            Identity::Site(caller) => caller.label.clone(),
        }
    }
}

/// Returns the name that [`Authorization::name`] gives the caller with this accessor, or none for an unknown one.
pub(in crate::api) fn name_of_accessor(accessor: &str, state: &State) -> String {
    match state.token(accessor) {
        Some(token) => holder_name(token),
        None if [ANONYMOUS, super::access::DISABLED_ACCESSOR].contains(&accessor) => ANONYMOUS.to_owned(),
        None => String::new(),
    }
}
