//! Loading and validation of TLS certificates, keys and revocation lists.

pub(crate) mod expiry;
mod handshake;
mod lists;
pub(crate) mod load;
mod members;
mod path;
mod policy;
#[cfg(test)]
mod tests;
mod trust;
pub(crate) mod validate;
