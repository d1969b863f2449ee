//! The rules for the names and texts of Consul's ACL objects.

use crate::state::acl::consul::TEMPLATES;

/// Maximum length of a name, of a description, and of any other text, in bytes. A description holds a login's `Meta`.
pub(super) const NAME_BYTES_MAX: usize = 256;
pub(super) const DESCRIPTION_BYTES_MAX: usize = 64 * 1024;
pub(super) const TEXT_BYTES_MAX: usize = 4096;

fn is_name(name: &str, is_allowed: impl Fn(u8) -> bool) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// Whether a policy, a role or an auth method may have this name.
pub(super) fn is_object_name(name: &str) -> bool {
    is_name(name, |byte| byte.is_ascii_alphanumeric() || b"-_/".contains(&byte))
}

/// Whether an identity may name this service or node.
pub(super) fn is_identity_name(name: &str) -> bool {
    is_name(name, |byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_".contains(&byte))
}

pub(super) fn check_length(what: &str, text: &str, bytes_max: usize) -> Result<(), String> {
    if text.len() > bytes_max { Err(format!("{what} is longer than {bytes_max} bytes")) } else { Ok(()) }
}

/// Checks a templated policy and its variable `Name`.
pub(crate) fn check_template(template: &str, variable: &str) -> Result<(), String> {
    match TEMPLATES.iter().find(|(name, _)| *name == template) {
        None => Err(format!("the templated policy must be one of {}", TEMPLATES.map(|(name, _)| name).join(", "))),
        Some((_, true)) if !is_identity_name(variable) => {
            Err(format!("{template} needs the variable Name, of lowercase alphanumeric characters, '-' and '_'"))
        }
        Some(_) => check_length("the variable Name", variable, NAME_BYTES_MAX),
    }
}
