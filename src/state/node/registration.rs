//! Parses a node as its agent sent it into the fields that the server owns or compares, and the untouched rest.
//!
//! Rejects input that no agent sends: anything but a map, IDs that are not strings, and excessive nesting. Source:
//! Nomad `nomad/structs/structs.go`.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::state::{fnv, node};
use crate::wire::msgpack::{Decoder, Kind, Result, shared};

/// Maximum nesting depth of maps and lists in one field of a node. Agents send eight levels at most.
const MAX_FIELD_DEPTH: usize = 64;

/// Maximum capacity reserved for attributes in advance. Few nodes have more.
const USUAL_TEXTS: usize = 128;

/// Names with their values, all UTF-8.
type Texts<'a> = Vec<(&'a [u8], &'a [u8])>;

/// The node in a Node.Register request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::state) struct Registration<'a> {
    pub(in crate::state) id: &'a str,
    pub(in crate::state) secret_id: &'a str,
    pub(in crate::state) name: &'a str,
    pub(in crate::state) datacenter: &'a str,
    pub(in crate::state) node_pool: &'a str,
    pub(in crate::state) node_class: &'a str,
    pub(in crate::state) http_addr: &'a str,
    pub(in crate::state) status: &'a str,
    pub(in crate::state) status_description: &'a str,
    pub(in crate::state) eligibility: &'a str,
    pub(in crate::state) identity_signing_key_id: &'a str,
    attributes: Texts<'a>,
    meta: Texts<'a>,
    rest: BTreeMap<(usize, &'a str), &'a [u8]>,
}

impl<'a> Registration<'a> {
    /// Parses a node. If a key is repeated, the last value wins.
    ///
    /// # Errors
    /// Fails on anything but a map with string keys, a known field of the wrong type, nesting deeper than
    /// [`MAX_FIELD_DEPTH`], a value without a JSON form, or bytes after the map.
    pub(in crate::state) fn read(node: &'a [u8]) -> Result<Registration<'a>> {
        let mut d = Decoder::new(node);
        let len = d.map()?.ok_or_else(|| d.error("a node is a map"))?;
        let mut read = Registration::default();
        for _ in 0..len {
            let key = d.str()?;
            read.take(key, &mut d)?;
        }
        if !d.at_end() {
            return Err(d.error("bytes after the node"));
        }
        Ok(read)
    }

    fn take(&mut self, key: &'a str, d: &mut Decoder<'a>) -> Result<()> {
        let text = match key {
            "ID" => &mut self.id,
            "SecretID" => &mut self.secret_id,
            "Name" => &mut self.name,
            "Datacenter" => &mut self.datacenter,
            "NodePool" => &mut self.node_pool,
            "NodeClass" => &mut self.node_class,
            "HTTPAddr" => &mut self.http_addr,
            "Status" => &mut self.status,
            "StatusDescription" => &mut self.status_description,
            "SchedulingEligibility" => &mut self.eligibility,
            "IdentitySigningKeyID" => &mut self.identity_signing_key_id,
            _ => return self.take_other(key, d),
        };
        *text = d.str()?;
        Ok(())
    }

    fn take_other(&mut self, key: &'a str, d: &mut Decoder<'a>) -> Result<()> {
        let ((), value) = d.with_raw(|d| match key {
            "Attributes" => texts(d).map(|texts| self.attributes = texts),
            "Meta" => texts(d).map(|texts| self.meta = texts),
            _ => check_value(d),
        })?;
        // Ignore the agent's values for fields that the server owns.
        if let Some(place) = node::rest_sort_key(key) {
            self.rest.insert(place, value);
        }
        Ok(())
    }

    /// Returns the encoded fields that the server does not own, and their number.
    pub(in crate::state) fn rest(&self) -> (Arc<[u8]>, usize) {
        let rest = shared(|e| {
            for ((_, key), value) in &self.rest {
                e.str(key);
                e.raw(value);
            }
        });
        (rest, self.rest.len())
    }

    /// Returns the agent's version, or an empty string if it sent none.
    pub(in crate::state) fn version(&self) -> &'a str {
        let found = self.attributes.iter().find(|(name, _)| *name == b"nomad.version");
        found.and_then(|(_, version)| str::from_utf8(version).ok()).unwrap_or_default()
    }

    /// Returns whether the agent is Nomad 1.1 or older, which sets its status when it registers.
    pub(super) fn registers_its_status(&self) -> bool {
        let mut parts = self.version().split('.').map(str::parse::<u32>);
        matches!((parts.next(), parts.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < (1, 2))
    }

    /// Hashes the fields that schedulers compare. Nodes that differ only in `unique.` keys get the same hash.
    pub(in crate::state) fn computed_class(&self) -> Arc<str> {
        let mut hash = hash_texts(fnv::OFFSET_BASIS, [self.datacenter.as_bytes(), self.node_class.as_bytes()]);
        for map in [&self.attributes, &self.meta] {
            for (key, value) in map.iter().filter(|(key, _)| !key.starts_with(b"unique.")) {
                hash = hash_texts(hash, [key, value]);
            }
            // No text has this length, so the end of one map is never taken for a pair of it.
            hash = fnv::extend(hash, &u64::MAX.to_le_bytes());
        }
        format!("v1:{hash}").into()
    }
}

impl node::Node {
    /// Returns whether registering this encoded node would leave the fields that an agent sets as they are.
    pub(crate) fn is_registered_as(&self, encoded: &[u8]) -> bool {
        Registration::read(encoded).is_ok_and(|new| {
            let pool = if new.node_pool.is_empty() { "default" } else { new.node_pool };
            let stored = [&self.name, &self.datacenter, &self.node_pool, &self.node_class, &self.http_addr];
            stored.map(|text| &**text) == [new.name, new.datacenter, pool, new.node_class, new.http_addr]
                && self.rest == new.rest().0
        })
    }
}

/// Reads a map of strings and sorts it by name. If a name is repeated, the last value wins.
fn texts<'a>(d: &mut Decoder<'a>) -> Result<Texts<'a>> {
    let mut again = d.clone();
    let mut pairs = Vec::new();
    let read = d.map().map(Option::unwrap_or_default).and_then(|len| {
        pairs.reserve(len.min(USUAL_TEXTS));
        for _ in 0..len {
            pairs.push((d.str_bytes()?, d.str_bytes()?));
        }
        Ok(())
    });
    // A map of strings always passes `check_value`, unless a name is nil, which reads as empty.
    if read.is_err() || pairs.iter().any(|(name, _)| name.is_empty()) {
        check_value(&mut again)?;
    }
    read?;
    pairs.reverse();
    pairs.sort_by_key(|(name, _)| *name);
    pairs.dedup_by_key(|(name, _)| *name);
    Ok(pairs)
}

/// Skips one value without recursion, checking that it has a JSON form and does not nest too deeply.
fn check_value(d: &mut Decoder<'_>) -> Result<()> {
    // For each open map or list: the number of values left, and whether it is a map, in which every other value is a
    // key.
    let mut open: SmallVec<(usize, bool), 8> = SmallVec::from([(1, false)]);
    while let Some((left, is_map)) = open.last_mut() {
        let Some(fewer) = left.checked_sub(1) else {
            open.pop();
            continue;
        };
        let is_key = *is_map && *left % 2 == 0;
        *left = fewer;
        let kind = d.kind()?;
        let at = d.error("no agent sends this");
        if is_key && !matches!(kind, Kind::Str | Kind::Int) {
            return Err(at);
        }
        let children = match kind {
            Kind::Map => d.map()?.map(|pairs| (pairs * 2, true)),
            Kind::Array => d.array()?.map(|values| (values, false)),
            Kind::Str => d.bytes().map(|_| None)?,
            Kind::Ext => return Err(at),
            _ => d.skip().map(|()| None)?,
        };
        if let Some(children) = children {
            open.push(children);
        }
        if open.len() > MAX_FIELD_DEPTH + 1 {
            return Err(d.error("nested too deeply"));
        }
    }
    Ok(())
}

/// Continues a hash over strings, each with a length prefix, so that adjacent strings cannot run together.
fn hash_texts(hash: u64, texts: [&[u8]; 2]) -> u64 {
    texts.iter().fold(hash, |hash, text| fnv::extend(fnv::extend(hash, &(text.len() as u64).to_le_bytes()), text))
}
