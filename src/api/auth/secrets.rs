//! Generates secrets: those of tokens, the IDs of locks, and the IDs of DNS queries.
//!
//! The secrets are MACs under a key from the system's random source, because the generator for ordinary IDs can be
//! predicted from a few of its outputs.

use std::fmt;

use ring::hmac;

use crate::api::Ctx;

/// Random key material that a server draws at startup; never printed.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Entropy(pub [u8; 32]);

impl Entropy {
    /// Returns the unguessable ID of the `nth` query that DNS sends to a recursor.
    pub(crate) fn query_id(&self, nth: u64) -> u16 {
        mac(&self.0, u64::from_be_bytes(*b"recursor"), nth) as u16
    }
}

impl fmt::Debug for Entropy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Entropy")
    }
}

/// Returns this request's `nth` unguessable value. Nothing that is stored determines it.
pub(in crate::api) fn secret_bits(ctx: &Ctx, nth: u64) -> u128 {
    mac(&ctx.server.entropy.0, ctx.seed, nth)
}

fn mac(secret: &[u8], seed: u64, nth: u64) -> u128 {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    let mut context = hmac::Context::with_key(&key);
    context.update(&seed.to_be_bytes());
    context.update(&nth.to_be_bytes());
    let tag = context.sign();
    tag.as_ref().iter().take(16).fold(0u128, |bits, byte| bits << 8 | u128::from(*byte))
}

/// Returns this request's `nth` unguessable UUID.
pub(in crate::api) fn secret_uuid(ctx: &Ctx, nth: u64) -> String {
    uuid_of(secret_bits(ctx, nth))
}

/// Returns the ID of the lock that this request acquires. In a session it derives from the key that the caller presents,
/// because the reply to a retried acquire is built from the request, on any server and by any release.
pub(in crate::api) fn lock_id(ctx: &Ctx) -> String {
    match &ctx.stamp {
        Some(stamp) => uuid_of(mac(&stamp.key.0, stamp.sequence, 0)),
        None => secret_uuid(ctx, 0),
    }
}

/// Returns the UUID that has these bits, apart from its version and variant.
pub(crate) fn uuid_of(mut bits: u128) -> String {
    // Version 4, variant 1 (RFC 9562 section 5.4).
    bits = bits & !(0xf << 76) | 4 << 76;
    bits = bits & !(3 << 62) | 2 << 62;
    let text = format!("{bits:032x}");
    [&text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::tests::World;
    use crate::wire::body::session::{SessionKey, WriteStamp};

    #[test]
    fn secret_uuid_differs_by_request_and_number() {
        let mut ctx = World::new().ctx;
        let first = secret_uuid(&ctx, 0);
        assert!(crate::base::uuid::is_uuid(&first), "{first}");
        assert_eq!((first.as_bytes()[14], secret_uuid(&ctx, 0) == first), (b'4', true));
        assert_ne!(secret_uuid(&ctx, 1), first);
        ctx.seed += 1;
        assert_ne!(secret_uuid(&ctx, 0), first);
        assert_eq!(format!("{:?}", Entropy([7; 32])), "Entropy");
    }

    #[test]
    fn a_sessions_key_determines_lock_ids_and_no_other_secret() {
        let mut ctx = World::new().ctx;
        ctx.stamp =
            Some(Arc::new(WriteStamp { id: 1, key: SessionKey(vec![1; 16]), sequence: 1, acknowledged_below: 1 }));
        let (secret, lock) = (secret_uuid(&ctx, 0), lock_id(&ctx));
        Arc::make_mut(&mut ctx.server).entropy = Entropy([8; 32]);
        assert_ne!(secret_uuid(&ctx, 0), secret);
        assert_eq!(lock_id(&ctx), lock);
    }
}
