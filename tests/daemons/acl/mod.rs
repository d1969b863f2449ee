//! Tokens, policies and logins.

mod consul;
mod consul_routes;
mod login;
mod policies;
mod tokens;
