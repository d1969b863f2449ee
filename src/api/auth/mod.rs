//! Authentication and authorization of callers: ACL tokens, node secrets and signed node identities.

pub(crate) mod access;
mod cache;
pub(in crate::api) mod caller_acl;
pub(crate) mod certificates;
pub(crate) mod identity;
pub(crate) mod introduction;
pub(crate) mod name;
pub(crate) mod node;
pub(crate) mod owner;
pub(crate) mod secrets;
pub(crate) mod site;
pub(crate) mod stored;
mod token_id;
