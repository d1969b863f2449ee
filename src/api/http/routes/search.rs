//! The route of `/v1/search`.
//!
//! Source: Nomad `command/agent/search_endpoint.go`.

use crate::wire::body::search::SearchRequest;
use crate::wire::methods::{self};

use super::{PlanResult, RouteRequest};
use crate::api::http::render::{MetaHeaders, Rendering};
use crate::api::http::shapes::{self, SearchBody};

pub(super) fn search(ask: &RouteRequest<'_>) -> PlanResult {
    let body: SearchBody = ask.body(methods::SearchPrefixSearch, shapes::SEARCH)?;
    let mut query = ask.read()?;
    // Query parameters override the body.
    for (name, given, field) in [
        ("prefix", body.prefix, &mut query.prefix),
        ("namespace", body.namespace, &mut query.namespace),
        ("region", body.region, &mut query.region),
    ] {
        if ask.query.non_empty(name).is_none() && !given.is_empty() {
            *field = given;
        }
    }
    ask.call(
        methods::SearchPrefixSearch,
        &SearchRequest { context: body.context, query },
        Rendering::Whole(MetaHeaders::Read),
    )
}
