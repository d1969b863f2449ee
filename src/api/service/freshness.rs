//! Marks the lookups of services as out of date while the health of instances cannot be recorded.
//!
//! The marks are those of a relay that has lost its servers, so a client needs only one rule.

use crate::api::answer::{HandlerError, nanos};
use crate::api::{Ctx, Request};
use crate::wire::body::query::{QueryMeta, route_fields};

const NOT_CURRENT: &str = "the health of services is out of date: the servers' disks accept no writes";

/// Returns the metadata for a lookup's reply. Fails if the caller accepts no old result and there is no other.
pub(super) fn dated(meta: QueryMeta, request: &Request<'_>, ctx: &Ctx) -> Result<QueryMeta, HandlerError> {
    let Some(age) = ctx.health_unrecorded_for else { return Ok(meta) };
    if route_fields(request.body, request.base)?.consistent {
        return Err(NOT_CURRENT.into());
    }
    Ok(QueryMeta { known_leader: false, last_contact: meta.last_contact.max(nanos(age)), ..meta })
}
