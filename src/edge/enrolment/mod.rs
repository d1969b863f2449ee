//! Enrolment as a machine or a profile sees it: its files, the calls that make and renew it, and the data directory
//! with which a cluster that has its own CA begins.

pub(crate) mod backup;
pub(crate) mod call;
pub(crate) mod found;
pub(crate) mod renew;
pub(crate) mod store;
