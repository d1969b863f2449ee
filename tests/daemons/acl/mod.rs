//! Tokens, policies and logins.

mod consul;
mod login;
mod policies;
mod tokens;
