//! Variables and their history.

mod history;
mod items;
mod recorded;
mod trees;
