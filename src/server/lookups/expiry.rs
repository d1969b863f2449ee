//! The time at which a caller's token expires.

use std::time::Duration;

use serde_json::Value;

use crate::api::auth::identity::from_base64url;
use crate::base::time::{Instant, WallTime};
use crate::wire::body::acl::WhoAmIResponse;
use crate::wire::body::node::{go_time_unix_nanos, go_zero_time};
use crate::wire::msgpack::Msg;

/// The end of a token's validity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expiry {
    Never,
    /// The first of these times, so that setting the calendar back extends nothing.
    At {
        steady: Instant,
        unix_nanos: i64,
    },
}

impl Expiry {
    /// Returns the expiry of the token `secret`, given the reply of ACL.WhoAmI to it. Returns `None` if it is unclear.
    pub(super) fn of(secret: &str, reply: &[u8], now: Instant, wall: WallTime) -> Option<Expiry> {
        let (created, expires) = match WhoAmIResponse::from_bytes(reply).ok()?.identity?.acl_token {
            Some(token) => match token.expiration_time.filter(|time| *time != go_zero_time()) {
                Some(time) => (go_time_unix_nanos(&token.create_time.0), go_time_unix_nanos(&time.0)?),
                None => return Some(Expiry::Never),
            },
            // The token is a node's secret, or an identity whose signature the server has just verified.
            None => {
                let Some(claims) = secret.split('.').nth(1) else { return Some(Expiry::Never) };
                let claims: Value = serde_json::from_slice(&from_base64url(claims)?).ok()?;
                if claims["exp"].is_null() {
                    return Some(Expiry::Never);
                }
                let nanos = |name: &str| Some(claims[name].as_i64()?.saturating_mul(1_000_000_000));
                (nanos("iat"), nanos("exp")?)
            }
        };
        // A calendar that is before the token's creation is wrong.
        let left = expires.saturating_sub(wall.unix_nanos().max(created.unwrap_or(0)));
        Some(Expiry::At { steady: now + Duration::from_nanos(u64::try_from(left).unwrap_or(0)), unix_nanos: expires })
    }

    pub(super) fn has_passed(self, now: Instant, wall: WallTime) -> bool {
        matches!(self, Expiry::At { steady, unix_nanos } if steady <= now || unix_nanos <= wall.unix_nanos())
    }
}
