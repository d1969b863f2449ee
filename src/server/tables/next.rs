//! The value by which a part of the server hands a call on.

use std::sync::Arc;

use crate::api::outcome::{Effect, Reply};
use crate::forward::route::{self, LeaderView};
use crate::state::session::results::StoredResult;
use crate::wire::class::{Class, ErrorCode, ErrorKind, LEADERSHIP_LOST, NO_LEADER, OUTCOME_UNKNOWN};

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
    Fail(String, ErrorCode),
    /// Fail the call with another server's error and its code.
    FailAs(String, ErrorCode),
}

impl Next {
    /// Refuses the call for a cause on which no decision depends.
    pub(in crate::server) fn fail(text: impl Into<String>) -> Next {
        Next::refuse(ErrorKind::Other, text)
    }

    pub(in crate::server) fn refuse(kind: ErrorKind, text: impl Into<String>) -> Next {
        Next::Fail(text.into(), ErrorCode { class: Class::Refused, kind })
    }

    pub(in crate::server) fn fail_in(class: Class, text: impl Into<String>) -> Next {
        Next::Fail(text.into(), ErrorCode { class, kind: ErrorKind::Other })
    }

    /// Fails a write that may have been applied.
    pub(in crate::server) fn unknown(cause: &str) -> Next {
        Next::fail_in(Class::OutcomeUnknown, format!("{OUTCOME_UNKNOWN}: {cause}"))
    }

    /// Fails the call with an error that the state has returned or stored.
    pub(in crate::server) fn stored(text: &str) -> Next {
        Next::Fail(text.to_owned(), ErrorCode::of_stored(text))
    }

    pub(in crate::server) fn no_leader() -> Next {
        Next::Fail(NO_LEADER.to_owned(), ErrorCode { class: Class::NotLeader, kind: ErrorKind::NoLeader })
    }

    pub(in crate::server) fn leadership_lost() -> Next {
        Next::fail_in(Class::LeadershipLost, LEADERSHIP_LOST)
    }

    /// Fails a call that has been held in vain.
    pub(in crate::server) fn after_hold(leader: LeaderView) -> Next {
        if leader.is_self { Next::fail_in(Class::NotLeader, route::after_hold(leader)) } else { Next::no_leader() }
    }
}
