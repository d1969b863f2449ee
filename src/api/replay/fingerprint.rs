//! Computes the fingerprint of a write, which tells its retry from a different write under the same sequence number.
//!
//! A retry may be encoded anew and forwarded by other servers. So the order of a map, empty fields, and the fields that
//! route or authenticate the request do not count.

use ring::hmac;

use crate::api::Ctx;
use crate::base::rng::Rng;
use crate::state::session::Session;
use crate::wire::body::session::WriteStamp;
use crate::wire::entry::var::EncryptedItems;
use crate::wire::msgpack::{Decoder, Encoder, Kind, Msg, Result};

/// Depth from which values are skipped.
const DEPTH_MAX: usize = 16;
/// The fields of a request that may differ between its attempts, besides those that start with `Holdfast`.
const ENVELOPE: [&str; 6] = ["AuthToken", "Consistent", "Forwarded", "MaxQueryTime", "Region", "WaitTime"];
/// The fields whose values are maps of users' data, in which an empty value differs from none.
const USER_MAPS: [&str; 3] = ["Attributes", "Items", "Meta"];
/// The namespace under which fingerprints are encrypted. No variable can be in it.
const NAMESPACE: &str = "\u{1}fingerprint";

/// A fingerprint as it is stored with a write's result.
pub(super) enum Fingerprint {
    Plain(u64),
    /// For a session whose key may be in a backup: with that key, a plain one would confirm guesses of the items.
    Encrypted(EncryptedItems),
}

impl Fingerprint {
    /// Returns the stored form of the output of [`of`]. A server without any key stores one that no retry matches.
    pub(super) fn new(value: u64, session: &Session, ctx: &Ctx) -> Fingerprint {
        if !session.was_key_stored() {
            return Fingerprint::Plain(value);
        }
        let encrypted =
            ctx.cipher.as_ref().and_then(|cipher| cipher.encrypt(NAMESPACE, "", 0, &value.to_be_bytes()).ok());
        Fingerprint::Encrypted(encrypted.unwrap_or_default())
    }

    /// Returns the value, or `None` if this server cannot decrypt it.
    pub(super) fn value(&self, ctx: &Ctx) -> Option<u64> {
        match self {
            Fingerprint::Plain(value) => Some(*value),
            Fingerprint::Encrypted(encrypted) => {
                let bytes = ctx.cipher.as_ref()?.open(NAMESPACE, "", encrypted).ok()?;
                bytes.try_into().ok().map(u64::from_be_bytes)
            }
        }
    }

    pub(super) fn encode(&self, e: &mut Encoder) {
        match self {
            Fingerprint::Plain(value) => e.u64(*value),
            Fingerprint::Encrypted(encrypted) => encrypted.encode(e),
        }
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Fingerprint> {
        match d.kind()? {
            Kind::Int => d.u64().map(Fingerprint::Plain),
            _ => Msg::decode(d).map(Fingerprint::Encrypted),
        }
    }
}

/// Hashes the part of a request's body that all its attempts share.
pub(crate) fn content_hash(body: &[u8]) -> u64 {
    hash(&mut Decoder::new(body), 0, false).unwrap_or(0)
}

/// Returns a write's fingerprint. It is a MAC under the session's key, so that it confirms no guess of the items.
pub(super) fn of(stamp: &WriteStamp, method: &str, content_hash: u64) -> u64 {
    let mut mac = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &stamp.key.0));
    mac.update(&stamp.sequence.to_be_bytes());
    mac.update(&content_hash.to_be_bytes());
    // The method's name also sets this apart from the MAC that gives a lock's ID.
    mac.update(method.as_bytes());
    mac.sign().as_ref().iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte))
}

/// Hashes one value. An empty one gives 0.
fn hash(d: &mut Decoder<'_>, depth: usize, is_user_map: bool) -> Result<u64> {
    Ok(match d.kind()? {
        Kind::Map if depth < DEPTH_MAX => {
            let mut sum = 0u64;
            for _ in 0..d.map()?.unwrap_or(0) {
                let name = d.clone().bytes().unwrap_or_default();
                let is_among = |names: &[&str]| names.iter().any(|one| one.as_bytes() == name);
                if depth == 0 && (name.starts_with(b"Holdfast") || is_among(&ENVELOPE)) {
                    d.skip().and_then(|()| d.skip())?;
                    continue;
                }
                let (key, value) = (hash(d, depth + 1, false)?, hash(d, depth + 1, is_among(&USER_MAPS))?);
                let is_default = depth == 0 && name == b"Namespace" && value == of_bytes(b"default");
                if (value != 0 || is_user_map) && !is_default {
                    sum = sum.wrapping_add(mix(mix(0, key), value));
                }
            }
            sum
        }
        Kind::Array if depth < DEPTH_MAX => {
            (0..d.array()?.unwrap_or(0)).try_fold(0, |all, _| hash(d, depth + 1, false).map(|value| mix(all, value)))?
        }
        Kind::Str => of_bytes(d.bytes()?),
        Kind::Int => d
            .clone()
            .u64()
            .or_else(|_| d.clone().i64().map(i64::cast_unsigned))
            .and_then(|number| d.skip().map(|()| number))?,
        Kind::Bool => d.bool()?.into(),
        Kind::Float | Kind::Ext => of_bytes(d.raw()?),
        Kind::Nil | Kind::Map | Kind::Array => d.skip().map(|()| 0)?,
    })
}

fn of_bytes(bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let all = words.iter().fold(bytes.len() as u64, |all, word| mix(all, u64::from_be_bytes(*word)));
    if rest.is_empty() { all } else { mix(all, rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))) }
}

/// Combines two hashes. Fingerprints are stored, so the result must be the same in every version.
fn mix(all: u64, next: u64) -> u64 {
    Rng::from_seed(all.rotate_left(23) ^ next).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::World;
    use crate::api::var::encryption::{EncryptionKey, VariableCipher};
    use crate::wire::msgpack::owned;

    const PLAIN: &[u8] = b"\xcf\xcc^\xd5\x01\xdd\xe1\xc4o";
    const ENCRYPTED: &[u8] = b"\x82\xa1k\xa1k\xa1b\xda\x00$\xd30\xdf'\t\x0f\xc0\x97x\xe5\xb6\x0e\x99|rqk\xa8\x8d\
        \x81\x1f\xb2d\xa6)ZH\x1ec\xa1\xab\x03\x02\xd0C\xe0";

    fn of_pairs(method: &str, pairs: &[(&str, &str)]) -> u64 {
        let body = owned(|e| {
            e.map(pairs.len());
            pairs.iter().flat_map(|(key, value)| [key, value]).for_each(|text| e.str(text));
        });
        of(&WriteStamp::default(), method, content_hash(&body))
    }

    #[test]
    fn stored_fingerprints_keep_their_value() {
        let mut ctx = World::new().ctx;
        ctx.cipher = VariableCipher::new(vec![EncryptionKey::derive("k", b"secret").unwrap()], "k").map(Into::into);
        let value = of_pairs("A.B", &[("Path", "a")]);
        for stored in [PLAIN, ENCRYPTED] {
            assert_eq!(Fingerprint::decode(&mut Decoder::new(stored)).unwrap().value(&ctx), Some(value));
        }
    }

    #[test]
    fn a_retry_has_the_same_fingerprint_and_another_write_has_not() {
        let first = of_pairs("A.B", &[("Path", "a"), ("Op", "set"), ("AuthToken", "one")]);
        let more = [("HoldfastHop", "x"), ("Namespace", "default"), ("Owner", ""), ("Op", "set"), ("Path", "a")];
        assert_eq!(of_pairs("A.B", &more), first);
        assert_ne!(of_pairs("A.C", &more), first);
        assert_ne!(of_pairs("A.B", &[("Path", "set"), ("Op", "a")]), first);
        assert_ne!(of_pairs("A.B", &[("Path", "a"), ("Op", "set"), ("Namespace", "prod")]), first);
    }
}
