//! Routes for the enrolments and join tokens of a cluster with its own CA, below `/v1/holdfast`.

use crate::api::methods::Served;
use crate::wire::enrolment::RevokeRequest;

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};

/// DELETE `/v1/holdfast/enrolment/:id` and `/v1/holdfast/join-token/:id`, which call `method`.
pub(super) fn revoke(ask: &RouteRequest<'_>, method: impl Served<Request = RevokeRequest>) -> PlanResult {
    let arguments = RevokeRequest { id: ask.part(0).to_owned(), write: ask.write() };
    ask.call(method, &arguments, Rendering::Empty(MetaHeaders::Write))
}
