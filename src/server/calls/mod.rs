//! The steps of a call on this server: parsing it, running its handler, proposing its write, replying and auditing.

pub(super) mod accounting;
pub(super) mod audit;
pub(crate) mod handlers;
pub(super) mod http;
pub(super) mod jobs;
pub(super) mod key_fetches;
pub(super) mod parsing;
pub(super) mod proposing;
pub(super) mod quotas;
pub(super) mod reloads;
pub(super) mod reply;
mod reply_memory;
pub(super) mod request_memory;
pub(crate) mod run;
pub(crate) mod sessions;
