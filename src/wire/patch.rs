//! Rewrites a few fields of a message body for forwarding. All other fields keep their bytes and their order.

use smallvec::SmallVec;

use crate::wire::body::node_call::NodeServerInfo;
use crate::wire::body::query::{CALLER, CONSISTENT, CallerInfo, HOLD_LEFT, HOP};
use crate::wire::body::session::{RESENT, SEEN, STAMP, WriteStamp};
use crate::wire::msgpack::{Decoder, Encoder, Kind, Msg};

/// Bytes that are reserved for the fields of a patch.
const USUAL_PATCH_BYTES: usize = 256;

/// The fields to overwrite. A field that is `None` or false is left unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Patch<'a> {
    /// Sets `Forwarded`, which marks a request that a server forwarded.
    pub forwarded: bool,
    /// Marks the request as forwarded within its region, so that it is not forwarded there again (R1.73).
    pub hop: bool,
    /// Sets `Consistent`, which requests a linearizable read.
    pub consistent: bool,
    /// Remaining time of a blocking query, in nanoseconds.
    pub max_query_time: Option<i64>,
    /// Remaining time that the caller will wait for a lock, in nanoseconds.
    pub wait_time: Option<i64>,
    /// Remaining time that the request may wait for a leader, in nanoseconds.
    pub hold_left: Option<i64>,
    /// The target region.
    pub region: Option<&'a str>,
    /// The caller's token.
    pub auth_token: Option<&'a str>,
    /// The write's session ID and sequence number.
    pub stamp: Option<&'a WriteStamp>,
    /// Marks a write of which an earlier attempt may still arrive.
    pub resent: bool,
    /// Lowest index that a read must reflect.
    pub seen: Option<u64>,
    /// The target server of Agent.Monitor. Cleared when the request is sent to that server.
    pub server_id: Option<&'a str>,
    /// Identity of the original caller. Replaces any value that the caller supplied.
    pub caller: Option<&'a CallerInfo>,
    /// In a reply, the list of servers given to an agent.
    pub servers: Option<&'a [NodeServerInfo]>,
}

impl Patch<'_> {
    fn names(&self, key: &[u8]) -> bool {
        match key {
            b"Forwarded" => self.forwarded,
            b"MaxQueryTime" => self.max_query_time.is_some(),
            b"WaitTime" => self.wait_time.is_some(),
            b"Region" => self.region.is_some(),
            b"AuthToken" => self.auth_token.is_some(),
            b"ServerID" => self.server_id.is_some(),
            b"Servers" => self.servers.is_some(),
            key if key == STAMP.as_bytes() => self.stamp.is_some(),
            key if key == RESENT.as_bytes() => self.resent,
            key if key == SEEN.as_bytes() => self.seen.is_some(),
            key if key == CALLER.as_bytes() => self.caller.is_some(),
            key if key == HOLD_LEFT.as_bytes() => self.hold_left.is_some(),
            key if key == HOP.as_bytes() => self.hop,
            key if key == CONSISTENT.as_bytes() => self.consistent,
            _ => false,
        }
    }

    fn write(&self, e: &mut Encoder) -> usize {
        let mut count = 0;
        let flags =
            [("Forwarded", self.forwarded), (HOP, self.hop), (CONSISTENT, self.consistent), (RESENT, self.resent)];
        for (name, set) in flags {
            if set {
                e.str(name);
                e.bool(true);
                count += 1;
            }
        }
        for (name, nanos) in
            [("MaxQueryTime", self.max_query_time), ("WaitTime", self.wait_time), (HOLD_LEFT, self.hold_left)]
        {
            if let Some(nanos) = nanos {
                e.str(name);
                e.i64(nanos);
                count += 1;
            }
        }
        if let Some(stamp) = self.stamp {
            e.str(STAMP);
            stamp.encode(e);
            count += 1;
        }
        if let Some(caller) = self.caller {
            e.str(CALLER);
            caller.encode(e);
            count += 1;
        }
        if let Some(servers) = self.servers {
            e.str("Servers");
            e.array(servers.len());
            servers.iter().for_each(|server| server.encode(e));
            count += 1;
        }
        if let Some(index) = self.seen {
            e.str(SEEN);
            e.u64(index);
            count += 1;
        }
        for (name, text) in [("Region", self.region), ("AuthToken", self.auth_token), ("ServerID", self.server_id)] {
            if let Some(text) = text {
                e.str(name);
                e.str(text);
                count += 1;
            }
        }
        count
    }
}

/// Returns `body` with `patch` applied, or `None` if it is malformed or its fields are unnamed.
pub(crate) fn patched(body: &[u8], patch: &Patch<'_>) -> Option<Vec<u8>> {
    rewrite(body, patch, None)
}

/// The name of a field, and a function that writes its value.
type Field<'a> = (&'a str, &'a dyn Fn(&mut Encoder));

/// Like [`patched`], and also sets one more field.
pub(super) fn rewrite(body: &[u8], patch: &Patch<'_>, more: Option<Field<'_>>) -> Option<Vec<u8>> {
    let mut d = Decoder::new(body);
    let len = match body.first() {
        None => 0,
        Some(_) => match d.kind().ok()? {
            Kind::Map => d.map().ok()?.unwrap_or(0),
            Kind::Nil => 0,
            _ => return None,
        },
    };
    let mut whole = Encoder { out: Vec::with_capacity(USUAL_PATCH_BYTES + body.len()) };
    // The map's header is known last. Most take one byte.
    whole.out.push(0);
    let mut count = patch.write(&mut whole);
    if let Some((name, write)) = more {
        whole.str(name);
        write(&mut whole);
        count += 1;
    }
    let is_replaced = |key: &[u8]| patch.names(key) || more.is_some_and(|(name, _)| name.as_bytes() == key);
    // The runs of fields that are kept. The header needs their count, and a large body must be copied only once.
    let (mut kept, mut from) = (SmallVec::<&[u8], 8>::new(), d.position());
    for _ in 0..len {
        let start = d.position();
        let key = d.bytes().ok();
        if key.is_none() {
            d.skip().ok()?;
        }
        d.skip().ok()?;
        if key.is_some_and(is_replaced) {
            kept.push(body.get(from..start)?);
            from = d.position();
        } else {
            count += 1;
        }
    }
    kept.push(body.get(from..d.position())?);
    let end = whole.out.len();
    whole.map(count);
    whole.out[0] = whole.out.remove(end);
    let more_header_bytes = whole.out.len() - end;
    whole.out[1..].rotate_right(more_header_bytes);
    whole.out.reserve_exact(body.len());
    kept.into_iter().for_each(|run| whole.raw(run));
    Some(whole.out)
}

/// Returns `body` with the field `name` of `source`, or `None` if `source` has no such field.
#[cfg(feature = "server")]
pub(crate) fn with_field_of(body: &[u8], name: &str, source: &[u8]) -> Option<Vec<u8>> {
    let value = Decoder::new(from_field(source, name)?).raw().ok()?;
    rewrite(body, &Patch::default(), Some((name, &|e| e.raw(value))))
}

/// Whether `body` has a field called `name`. Mostly used to tell kinds of request apart.
pub(crate) fn has_field(body: &[u8], name: &str) -> bool {
    from_field(body, name).is_some()
}

/// Returns the string at a path of field names in `body`, such as a node's ID.
pub(crate) fn text_at<'a>(body: &'a [u8], path: &[&str]) -> Option<&'a str> {
    let (first, rest) = path.split_first()?;
    let value = from_field(body, first)?;
    if rest.is_empty() { Decoder::new(value).str().ok() } else { text_at(value, rest) }
}

/// Returns the number in a field of `body`.
#[cfg(feature = "server")]
pub(crate) fn number_at(body: &[u8], name: &str) -> Option<u64> {
    Decoder::new(from_field(body, name)?).u64().ok()
}

/// Whether a field of `body` is `true`.
#[cfg(feature = "server")]
pub(crate) fn flag_at(body: &[u8], name: &str) -> bool {
    from_field(body, name).is_some_and(|value| Decoder::new(value).bool() == Ok(true))
}

/// Returns a map without the fields `removed`, and with the encoded fields `added`. Returns `None` for anything else.
#[cfg(feature = "server")]
pub(crate) fn replace_fields(body: &[u8], removed: &[&str], added: &[(&str, Vec<u8>)]) -> Option<std::sync::Arc<[u8]>> {
    let (mut d, mut kept) = (Decoder::new(body), Vec::new());
    for _ in 0..d.map().ok()?? {
        let (name, value) = (d.str().ok()?, d.raw().ok()?);
        kept.extend((!removed.contains(&name)).then_some((name, value)));
    }
    kept.extend(added.iter().map(|(name, value)| (*name, value.as_slice())));
    let mut e = Encoder::new();
    e.map(kept.len());
    for (name, value) in kept {
        e.str(name);
        e.raw(value);
    }
    Some(e.out.into())
}

/// Returns the rest of `body` from the value of a field on. The last of repeated fields counts, as it does for a handler.
fn from_field<'a>(body: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (mut d, mut found) = (Decoder::new(body), None);
    if body.is_empty() || d.kind().ok()? != Kind::Map {
        return None;
    }
    for _ in 0..d.map().ok()?? {
        let Ok(key) = d.bytes() else { break };
        if key == name.as_bytes() {
            found = body.get(d.position()..);
        }
        if d.skip().is_err() {
            break;
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::body::query::{GenericRequest, QueryOptions, route_fields};

    #[test]
    fn patch_changes_only_the_named_fields() {
        // R1.67, R1.78
        let query = QueryOptions {
            region: "global".to_owned(),
            auth_token: "secret".to_owned(),
            min_query_index: 9,
            max_query_time: 300,
            per_page: 7,
            ..QueryOptions::default()
        };
        let body = GenericRequest { query: query.clone() }.to_bytes();
        let patch = Patch { forwarded: true, hop: true, max_query_time: Some(20), ..Patch::default() };
        let out = patched(&body, &patch).unwrap();
        let expected = QueryOptions { forwarded: true, max_query_time: 20, ..query };
        assert_eq!(GenericRequest::from_bytes(&out), Ok(GenericRequest { query: expected }));
        let fields = route_fields(&out, 0).unwrap();
        assert!(fields.forwarded && fields.hop && !fields.consistent);
        let again = patched(&out, &patch).unwrap();
        assert_eq!(again, out, "done twice, it is as if done once");
    }

    // R2.23, R2.30
    #[test]
    fn patch_replaces_the_stamp_and_seen_index() {
        let stamp = WriteStamp { id: 7, sequence: 3, acknowledged_below: 2, ..WriteStamp::default() };
        let patch = Patch { stamp: Some(&stamp), seen: Some(9), ..Patch::default() };
        let out = patched(b"\x82\xa1x\x01\xacHoldfastSeen\x05", &patch).unwrap();
        let fields = route_fields(&out, 0).unwrap();
        assert_eq!((fields.stamp.as_deref(), fields.seen), (Some(&stamp), 9));
        assert_eq!(patched(&out, &patch), Some(out));
    }

    #[test]
    fn empty_bodies_are_patched_and_non_maps_are_refused() {
        let patch = Patch { region: Some("west"), auth_token: Some("t"), ..Patch::default() };
        for none in [&b""[..], b"\xc0", b"\x80"] {
            let out = patched(none, &patch).unwrap();
            assert_eq!(text_at(&out, &["Region"]), Some("west"));
        }
        for other in [&b"\x91\x01"[..], b"\x07", b"\x82\xa1a", b"\x81\xa1a", b"\xc1"] {
            assert_eq!(patched(other, &patch), None, "{other:02x?}");
        }
    }

    #[test]
    fn a_field_is_found_by_its_name() {
        let body = b"\x82\xa1x\x01\xa1y\xc0";
        assert!(has_field(body, "x") && has_field(body, "y") && !has_field(body, "z"));
        for other in [&b""[..], b"\xc0", b"\x07", b"\x82\xa1a"] {
            assert!(!has_field(other, "x"), "{other:02x?}");
        }
    }

    #[test]
    fn a_text_is_found_by_its_path() {
        let body = b"\x82\xa1x\x01\xa4Node\x82\xa1y\xc0\xa2ID\xa3abc";
        assert_eq!(text_at(body, &["Node", "ID"]), Some("abc"));
        for path in [&["Node"][..], &["ID"], &["Node", "y", "z"], &[]] {
            assert_eq!(text_at(body, path), None, "{path:?}");
        }
        assert_eq!(text_at(b"\x82\xa1x", &["x"]), None);
    }

    proptest! {
        #[test]
        fn patching_arbitrary_bytes_never_panics(body in prop::collection::vec(any::<u8>(), 0..60)) {
            let patch = Patch { forwarded: true, hop: true, region: Some("r"), ..Patch::default() };
            if let Some(out) = patched(&body, &patch) {
                let fields = route_fields(&out, 0);
                prop_assert!(fields.is_err() || fields.is_ok_and(|fields| fields.forwarded && fields.hop));
            }
            let _ = text_at(&body, &["Node", "ID"]);
        }
    }
}
