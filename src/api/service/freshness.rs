//! Marks the lookups of services as out of date while the health of instances cannot be recorded.

use crate::api::answer::{HandlerError, aged};
use crate::api::{Ctx, Request};
use crate::wire::body::query::{QueryMeta, route_fields};

const NOT_CURRENT: &str = "the health of services is out of date: the servers' disks are or have just been full";

/// Returns the metadata for a lookup's reply. Fails if the caller accepts no old result and there is no other.
pub(super) fn dated(meta: QueryMeta, request: &Request<'_>, ctx: &Ctx) -> Result<QueryMeta, HandlerError> {
    if ctx.health_unrecorded_for.is_some() && route_fields(request.body, request.base)?.consistent {
        return Err(NOT_CURRENT.into());
    }
    Ok(aged(meta, ctx.health_unrecorded_for))
}
