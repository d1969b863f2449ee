//! Pagination and filter expressions, shared by the list handlers.

pub(super) mod filter;
mod filter_consul;
pub(crate) mod filter_cost;
mod filter_parse;
pub(super) mod page;
