//! Handlers for variables and their locks, with the validation and encryption of items.

pub(super) mod check;
pub(crate) mod encryption;
pub(super) mod lock;
pub(super) mod read;
pub(crate) mod write;
