//! Linked sites: a seeded world with its rules and mutants, and mock sites that try what a link must not allow.

mod floods;
mod guests;
mod history;
mod hostile;
mod operator;
mod rules;
mod script;
mod two_sites;
mod workload;
