//! Loading and validation of TLS certificates, keys and revocation lists.

pub(crate) mod expiry;
pub(crate) mod load;
mod members;
mod policy;
#[cfg(test)]
mod tests;
pub(crate) mod validate;
