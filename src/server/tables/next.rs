//! The value by which a part of the server hands a call on.

use std::sync::Arc;

use crate::api::outcome::{Effect, Reply};
use crate::state::session::results::StoredResult;
use crate::wire::class::ErrorCode;

/// The next step for a call.
#[derive(Debug)]
#[must_use]
pub(in crate::server) enum Next {
    /// Do nothing: the call waits in a table, or its caller is gone.
    Wait,
    /// Decide again which server serves the call.
    Route,
    /// Apply these effects to the caller's connection, then route the call again.
    RouteAfter(Vec<Effect>),
    /// Run the call's handler on this server.
    Run,
    /// Hold the call until there is a leader.
    Hold,
    /// Send this reply.
    Answer(Reply),
    /// Repeat the original reply to a write that has already been applied.
    Repeat(Arc<StoredResult>),
    /// Fail the call with an error of this server.
    Fail(String),
    /// Fail the call with another server's error and its code.
    FailAs(String, ErrorCode),
}

impl Next {
    pub(in crate::server) fn fail(text: impl Into<String>) -> Next {
        Next::Fail(text.into())
    }
}
