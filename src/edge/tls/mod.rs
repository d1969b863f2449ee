//! Loading and validation of TLS certificates, keys and revocation lists.

mod auto_encrypt;
pub(crate) mod expiry;
mod handshake;
mod lists;
pub(crate) mod load;
pub(in crate::edge) mod members;
mod path;
mod policy;
pub(in crate::edge) mod public;
pub(in crate::edge) mod public_keeper;
#[cfg(test)]
mod tests;
pub(in crate::edge) mod trust;
pub(crate) mod validate;
mod waiver;
pub(in crate::edge) mod watched;
