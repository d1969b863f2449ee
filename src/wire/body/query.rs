//! The options and metadata embedded in every request and reply, and the fields that routing reads.
//!
//! Source: Nomad `nomad/structs/structs.go`.

use std::sync::Arc;

use crate::wire::body::session::{RESENT, SEEN, STAMP, WriteStamp};
use crate::wire::msgpack::{Decoder, Encoder, Kind, Msg, Result};
use crate::wire_structs;

wire_structs! {
    /// Options of a read.
    pub struct QueryOptions {
        /// The target region.
        region: String = "Region",
        /// The namespace; empty means `default`.
        namespace: String = "Namespace",
        /// Above 0: answer once the result's index is above it.
        min_query_index: u64 = "MinQueryIndex",
        /// Nanoseconds to wait at most; 0 means the default.
        max_query_time: i64 = "MaxQueryTime",
        /// Any server may answer.
        allow_stale: bool = "AllowStale",
        /// Limits a list to ids that begin with it.
        prefix: String = "Prefix",
        /// The caller's token.
        auth_token: String = "AuthToken",
        /// A go-bexpr expression.
        filter: String = "Filter",
        /// Items of a page; 0 means all.
        per_page: i32 = "PerPage",
        /// Pagination token at which the page begins.
        next_token: String = "NextToken",
        /// Descending order.
        reverse: bool = "Reverse",
        /// Whether a server forwarded the request.
        forwarded: bool = "Forwarded",
    }
    /// Options of a write.
    pub struct WriteRequest {
        /// The target region.
        region: String = "Region",
        /// The namespace; empty means `default`.
        namespace: String = "Namespace",
        /// The caller's token.
        auth_token: String = "AuthToken",
        /// Used by jobs only.
        idempotency_token: String = "IdempotencyToken",
        /// Whether a server forwarded the request.
        forwarded: bool = "Forwarded",
    }
    /// Metadata of a read's reply.
    pub struct QueryMeta {
        /// The index of the result.
        index: u64 = "Index",
        /// Nanoseconds since the leader was heard; 0 from the leader.
        last_contact: i64 = "LastContact",
        /// Whether a leader is known.
        known_leader: bool = "KnownLeader",
        /// Pagination token of the next page; empty on the last page.
        next_token: String = "NextToken",
    }
    /// Metadata of a write's reply.
    pub struct WriteMeta {
        /// The index of the write.
        index: u64 = "Index",
    }
    /// A request with options only.
    pub struct GenericRequest {
        ..query: QueryOptions,
    }
    /// A reply with meta only.
    pub struct GenericResponse {
        ..meta: WriteMeta,
    }
    /// A [`GenericResponse`] with the warnings that ACL.UpsertPolicies may add.
    pub struct WarningsResponse {
        ..meta: WriteMeta,
        + {
            /// Harm that the write may have done.
            warnings: Vec<String> = "Warnings",
        }
    }
    /// The original caller of a forwarded call ([`CALLER`]).
    pub struct CallerInfo {
        /// The caller's address, as `ip:port`.
        peer: String = "Peer",
        /// Names in the verified certificate; nil without one.
        names: Option<Vec<String>> = "Names",
        /// SecretID of the node that authenticated on the caller's connection, or empty.
        node_secret_id: String = "NodeSecretID",
        /// Whether the forwarder resumes this stream at another server when it ends.
        resumes: bool = "Resumes",
    }
}

impl Eq for CallerInfo {}

/// Name of the field that marks a request as already forwarded within its region. Nomad's Forwarded is also set between
/// regions. Go peers skip it.
pub const HOP: &str = "HoldfastHop";

/// Name of the field in which a forwarder says for how many more nanoseconds the request may wait for a leader.
pub(crate) const HOLD_LEFT: &str = "HoldfastHoldLeft";

/// Name of the field that requests a linearizable read, from any server.
pub const CONSISTENT: &str = "Consistent";
/// Name of the field with an index at which the request's token existed. A server that has applied it needs no leader to
/// refuse an unknown token.
#[cfg(feature = "server")]
pub(crate) const TOKEN_INDEX: &str = "HoldfastTokenIndex";

/// Name of the field with the highest LastContact that a stale read may have.
#[cfg(feature = "server")]
pub(crate) const MAX_STALE: &str = "HoldfastMaxStale";

/// Whether a result with this metadata is older than its request allows with [`MAX_STALE`].
#[cfg(feature = "server")]
pub(crate) fn is_too_stale(request: &[u8], meta: &QueryMeta) -> bool {
    let age = meta.last_contact;
    age > 0 && crate::wire::patch::number_at(request, MAX_STALE).is_some_and(|most| age.unsigned_abs() > most)
}

/// Name of the field that holds the [`CallerInfo`] of a forwarded call. Go peers skip it.
pub const CALLER: &str = "HoldfastCaller";

/// The fields of a request's body that decide where it is served, and for whom.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RouteFields {
    /// Region.
    pub region: String,
    /// AllowStale.
    pub allow_stale: bool,
    /// Forwarded.
    pub forwarded: bool,
    /// MinQueryIndex.
    pub min_query_index: u64,
    /// MaxQueryTime, nanoseconds.
    pub max_query_time: i64,
    /// WaitTime, nanoseconds: how long a write waits for its turn at a lock.
    pub wait_time: i64,
    /// [`HOP`].
    pub hop: bool,
    /// [`CONSISTENT`].
    pub consistent: bool,
    /// [`STAMP`].
    pub stamp: Option<Arc<WriteStamp>>,
    /// Whether an earlier attempt of the write may still arrive.
    pub resent: bool,
    /// [`SEEN`].
    pub seen: u64,
    /// [`CALLER`].
    pub caller: Option<Arc<CallerInfo>>,
}

/// Reads the routing fields in one pass over a body. A body that is no map gives the defaults; one that is an array
/// too (its fields have no names; the handler decodes it whole and reads the region there).
///
/// # Errors
/// A field has the wrong type.
pub fn route_fields(body: &[u8], base: u64) -> Result<RouteFields> {
    route_fields_and_token(body, base, &mut &[][..])
}

/// Like [`route_fields`], and sets `token` to the AuthToken if the body has one that is a string.
pub(crate) fn route_fields_and_token<'a>(body: &'a [u8], base: u64, token: &mut &'a [u8]) -> Result<RouteFields> {
    let mut fields = RouteFields::default();
    let mut d = Decoder::with_base(body, base);
    if body.is_empty() || d.kind()? != Kind::Map {
        return Ok(fields);
    }
    for _ in 0..d.map()?.unwrap_or(0) {
        match d.bytes()? {
            b"Region" => fields.region = d.str()?.to_owned(),
            // The first bytes are those of str and bin. The handler judges any other type.
            b"AuthToken" if matches!(body.get(d.position()), Some(0xa0..=0xbf | 0xc4..=0xc6 | 0xd9..=0xdb)) => {
                *token = d.bytes()?
            }
            b"AllowStale" => fields.allow_stale = d.bool()?,
            b"Forwarded" => fields.forwarded = d.bool()?,
            b"MinQueryIndex" => fields.min_query_index = d.u64()?,
            b"MaxQueryTime" => fields.max_query_time = d.i64()?,
            b"WaitTime" => fields.wait_time = d.i64()?,
            key if key == HOP.as_bytes() => fields.hop = d.bool()?,
            key if key == CONSISTENT.as_bytes() => fields.consistent = d.bool()?,
            key if key == STAMP.as_bytes() => fields.stamp = Option::decode(&mut d)?.map(Arc::new),
            key if key == RESENT.as_bytes() => fields.resent = d.bool()?,
            key if key == SEEN.as_bytes() => fields.seen = d.u64()?,
            key if key == CALLER.as_bytes() => fields.caller = Option::decode(&mut d)?.map(Arc::new),
            _ => d.skip()?,
        }
    }
    Ok(fields)
}

/// Whether a request has a non-empty Filter. Returns true if the body cannot be read as a map, since it might have one.
pub fn has_filter(body: &[u8]) -> bool {
    let mut d = Decoder::new(body);
    let mut find = || -> Result<bool> {
        for _ in 0..d.map()?.unwrap_or(0) {
            match d.bytes()? {
                b"Filter" if !d.bytes()?.is_empty() => return Ok(true),
                b"Filter" => {}
                _ => d.skip()?,
            }
        }
        Ok(false)
    };
    find().unwrap_or(true)
}

/// Returns `body` without its zero-valued fields, which Go always writes but which mean the same as missing ones. Also
/// drops [`CALLER`], which is not part of the query. Returns `None` if `body` is not a complete map.
pub fn without_zeros(body: &[u8]) -> Option<Vec<u8>> {
    without_zeros_and(body, [CALLER])
}

/// Returns `body` without its zero-valued fields and those in `names`, or `None` if it is not a complete map.
pub(crate) fn without_zeros_and<const N: usize>(body: &[u8], names: [&str; N]) -> Option<Vec<u8>> {
    let mut d = Decoder::new(body);
    if d.kind().ok()? != Kind::Map {
        return None;
    }
    let len = d.map().ok()??;
    let mut kept = Encoder::new();
    let mut count = 0;
    for _ in 0..len {
        let (key, value) = (d.raw().ok()?, d.raw().ok()?);
        // nil, false, 0, and the empty string, list and map are a byte each.
        if !matches!(value, [0xc0 | 0xc2 | 0x00 | 0xa0 | 0x90 | 0x80])
            && !names.iter().any(|name| key.ends_with(name.as_bytes()))
        {
            kept.raw(key);
            kept.raw(value);
            count += 1;
        }
    }
    let mut whole = Encoder::new();
    whole.map(count);
    whole.raw(&kept.out);
    Some(whole.out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_body_without_its_zeros_means_the_same() {
        let whole = QueryOptions {
            region: "global".to_owned(),
            min_query_index: 300,
            allow_stale: true,
            auth_token: "t".repeat(40),
            ..QueryOptions::default()
        };
        let bytes = whole.to_bytes();
        let short = without_zeros(&bytes).expect("a map");
        assert!(short.len() < bytes.len() - 60, "{} of {}", short.len(), bytes.len());
        assert_eq!(QueryOptions::from_bytes(&short), Ok(whole));
        assert_eq!(without_zeros(&QueryOptions::default().to_bytes()).as_deref(), Some(&[0x80][..]));
        for other in [&b"\x91\x01"[..], b"\xc0", b"", b"\x82\xa1a", b"\x81\xa1a"] {
            assert_eq!(without_zeros(other), None, "{other:02x?}");
        }
        // The caller is not part of the query.
        assert_eq!(without_zeros(b"\x82\xaeHoldfastCaller\x81\xa4Peer\xa1x\xa1a\x01").unwrap(), b"\x81\xa1a\x01");
    }

    #[test]
    fn a_filter_is_noticed_however_it_is_written() {
        for (body, has) in [
            (&b"\x80"[..], false),
            (b"\xc0", false),
            (b"\x82\xa6Filter\xa0\xa6Region\xa1x", false),
            (b"\x82\xa6Region\xa1x\xa6Filter\xa1x", true),
            (b"\x81\xd9\x06Filter\xc4\x01x", true),
            (b"\x91\xa1x", true),
            (b"", true),
        ] {
            assert_eq!(has_filter(body), has, "{body:02x?}");
        }
    }

    #[test]
    fn routing_fields_are_found_wherever_they_lie() {
        let body =
            b"\x87\xa5Other\x82\x01\x92\x02\xa1x\xa1y\xc0\xa6Region\xa6global\xaaAllowStale\xc3\xa9Forwarded\xc3\
            \xadMinQueryIndex\xcc\xc8\xacMaxQueryTime\xd3\x00\x00\x00\x02\x54\x0b\xe4\x00\xa1z\xc4\x01\x00";
        let fields = RouteFields {
            region: "global".to_owned(),
            allow_stale: true,
            forwarded: true,
            min_query_index: 200,
            max_query_time: 10_000_000_000,
            ..RouteFields::default()
        };
        assert_eq!(route_fields(body, 0), Ok(fields));
    }

    #[test]
    fn bodies_without_names_give_the_defaults() {
        for body in
            [&b""[..], b"\xc0", b"\x80", b"\x90", b"\x92\xa6global\xc3", b"\x07", b"\xa3abc", b"\x81\xa6Region\xc0"]
        {
            assert_eq!(route_fields(body, 0), Ok(RouteFields::default()), "{body:02x?}");
        }
    }

    #[test]
    fn a_field_of_another_kind_is_an_error_at_its_place() {
        let error = route_fields(b"\x82\xa1x\x01\xa6Region\x05", 33).unwrap_err();
        assert_eq!(
            error.to_string(),
            "msgpack decode error [pos 45]: invalid byte descriptor for decoding bytes, got: 0x05"
        );
        for body in [
            &b"\x81\xaaAllowStale\x01"[..],
            b"\x81\xadMinQueryIndex\xff",
            b"\x81\xacMaxQueryTime\xa1x",
            b"\x81\x05\x05",
            b"\x82\xa1x\x01",
            b"\x81\xa1x",
            b"\xc1",
        ] {
            assert!(route_fields(body, 0).is_err(), "{body:02x?}");
        }
    }

    #[test]
    fn routing_reads_what_the_whole_decoder_reads() {
        let query = QueryOptions {
            region: "west".to_owned(),
            namespace: "n".to_owned(),
            min_query_index: 70_000,
            max_query_time: 300_000_000_000,
            allow_stale: true,
            per_page: -1,
            forwarded: true,
            ..QueryOptions::default()
        };
        let fields = route_fields(&GenericRequest { query: query.clone() }.to_bytes(), 0).unwrap();
        assert_eq!(fields.region, query.region);
        assert_eq!(fields.min_query_index, query.min_query_index);
        assert_eq!(fields.max_query_time, query.max_query_time);
        assert!(fields.allow_stale && fields.forwarded);
    }

    proptest! {
        #[test]
        fn routing_agrees_with_the_whole_decoder(
            body in prop_oneof![
                prop::collection::vec(any::<u8>(), 0..80),
                // Maps of the right names with values of any kind.
                prop::collection::vec(
                    (
                        prop::sample::select(vec!["Region", "AllowStale", "Forwarded", "MinQueryIndex", "MaxQueryTime", "X"]),
                        prop::sample::select(vec![&b"\xc0"[..], b"\xc3", b"\xa1a", b"\x05", b"\xff", b"\x92\x01\x80", b"\x81\xa1a\xc2"]),
                    ),
                    0..8,
                ).prop_map(|entries| {
                    let mut e = Encoder::new();
                    e.map(entries.len());
                    for (key, value) in entries {
                        e.str(key);
                        e.raw(value);
                    }
                    e.out
                }),
            ],
            base: u64,
        ) {
            let found = route_fields(&body, base);
            if body.first().is_some_and(|first| *first == 0xde || first & 0xf0 == 0x80)
                && let Ok(whole) = QueryOptions::from_bytes(&body)
            {
                prop_assert_eq!(found, Ok(RouteFields {
                    region: whole.region,
                    allow_stale: whole.allow_stale,
                    forwarded: whole.forwarded,
                    min_query_index: whole.min_query_index,
                    max_query_time: whole.max_query_time,
                    ..RouteFields::default()
                }));
            }
        }
    }
}
