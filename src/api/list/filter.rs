//! List filters: the expression language of go-bexpr, evaluated over a row's msgpack encoding.
//!
//! Supported are `==`, `!=`, `in`, `not in`, `contains`, `not contains`, `is empty`, `is not empty`, `matches`, `not
//! matches`, `and`, `or`, `not`, parentheses, and selectors `A.B["c"]` and `"/A/B"`. The parser rejects `any` and
//! `all`. Regular expressions match in time linear in the text, as Nomad's do. Source: go-bexpr `grammar/grammar.peg`,
//! `evaluate.go`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use memchr::memmem;

use crate::wire::msgpack::{Decoder, Kind};

use super::filter_consul::LACKING;
use super::filter_cost::{Meter, Pattern};
use super::filter_parse::parse;

/// Longer expressions are refused, bytes.
pub(super) const MAX_FILTER_BYTES: usize = 16 * 1024;

/// Deeper nesting of parentheses and `not` is refused.
pub(in crate::api) const MAX_FILTER_DEPTH: usize = 64;

/// Fields of a node. A selector may name them even if an older agent omitted them.
const NODE_FIELDS: &[&str] = &[
    "ID",
    "SecretID",
    "Datacenter",
    "Name",
    "CgroupParent",
    "HTTPAddr",
    "TLSEnabled",
    "Attributes",
    "NodeResources",
    "ReservedResources",
    "Resources",
    "Reserved",
    "Links",
    "Meta",
    "NodeClass",
    "NodePool",
    "ComputedClass",
    "DrainStrategy",
    "SchedulingEligibility",
    "Status",
    "StatusDescription",
    "IdentitySigningKeyID",
    "StatusUpdatedAt",
    "Events",
    "Drivers",
    "CSIControllerPlugins",
    "CSINodePlugins",
    "HostVolumes",
    "GCVolumesOnNodeGC",
    "HostNetworks",
    "LastDrain",
    "NodeMaxAllocs",
    "LastMissedHeartbeatIndex",
    "LastAllocUpdateIndex",
    "CreateIndex",
    "ModifyIndex",
];

/// Fields that are maps in Go, where a key that is not there is no error.
const MAPS: &[&str] = &[
    "Attributes",
    "Meta",
    "Links",
    "Drivers",
    "CSIControllerPlugins",
    "CSINodePlugins",
    "HostVolumes",
    "HostNetworks",
    "Details",
    "Topologies",
];

/// Schema of a list's rows, for what the encoded rows do not show.
struct RowSchema {
    /// Fields that a row may omit; a selector then finds their zero value.
    fields: &'static [&'static str],
    /// Fields that are maps in Go, where a key that is not there is no error.
    maps: &'static [&'static str],
    /// Whether a selector goes through lists, and finds the fields of [`LACKING`].
    is_consuls: bool,
}

/// Nodes.
const NODE: RowSchema = RowSchema { fields: NODE_FIELDS, maps: MAPS, is_consuls: false };

/// Rows that hold all of their fields.
const WHOLE: RowSchema = RowSchema { fields: &[], maps: &[], is_consuls: false };
/// The rows of Consul's API.
const CONSUL: RowSchema = RowSchema {
    fields: &[],
    maps: &["Meta", "NodeMeta", "ServiceMeta", "TaggedAddresses", "ServiceTaggedAddresses", "Definition"],
    is_consuls: true,
};

/// The claims that a binding rule selects by.
const CLAIMS: RowSchema = RowSchema { fields: &[], maps: &["value", "list"], is_consuls: false };

/// An expression, for one pass over a list.
#[derive(Debug)]
pub(in crate::api) struct Filter {
    expr: Expr,
    meter: Meter,
}

/// A part of an expression.
#[derive(Debug)]
pub(in crate::api) enum Expr {
    /// True when one of them is.
    Or(Vec<Expr>),
    /// True when all of them are.
    And(Vec<Expr>),
    /// Negation.
    Not(Box<Expr>),
    /// A comparison.
    Match {
        /// Path of the field to compare.
        selector: Vec<String>,
        /// The operator and its other operand.
        op: Op,
        /// Whether the result is negated.
        negated: bool,
    },
}

/// A comparison of a field, with the literal or pattern that it is compared with.
#[derive(Debug)]
pub(in crate::api) enum Op {
    /// `==`
    Equal(String),
    /// `value in selector`, `selector contains value`
    In(String),
    /// `is empty`
    Empty,
    /// `matches`
    Matches(Pattern),
}

impl Filter {
    /// Parses an expression.
    ///
    /// # Errors
    /// A one-line message with the position of the syntax error.
    pub(in crate::api) fn parse(text: &str) -> Result<Filter, String> {
        parse(text).map(|expr| Filter { expr, meter: Meter::default() })
    }

    /// Makes the filter fail once this flag is set.
    pub(in crate::api) fn until(mut self, is_abandoned: Option<Arc<AtomicBool>>) -> Filter {
        self.meter.is_abandoned = is_abandoned;
        self
    }

    fn passes(&self, row: &[u8], shape: &RowSchema) -> Result<bool, String> {
        self.meter.on_row(row.len());
        evaluate(&self.expr, row, shape, &self.meter)
    }

    /// Whether a node passes. `node` is its msgpack form.
    ///
    /// # Errors
    /// A selector that names no field, a comparison that the field's kind does not have, or too much work.
    pub(in crate::api) fn matches(&self, node: &[u8]) -> Result<bool, String> {
        self.passes(node, &NODE)
    }

    /// Whether a row passes, for rows that omit no fields. `row` is its msgpack form.
    ///
    /// # Errors
    /// As [`Filter::matches`].
    pub(in crate::api) fn matches_row(&self, row: &[u8]) -> Result<bool, String> {
        self.passes(row, &WHOLE)
    }

    /// Like [`Filter::matches_row`], for a row of Consul's API, whose metadata may lack any key.
    pub(in crate::api) fn matches_consul_row(&self, row: &[u8]) -> Result<bool, String> {
        self.passes(row, &CONSUL)
    }

    /// Like [`Filter::matches_row`], for the claims of a login, any of which may be absent.
    pub(in crate::api) fn matches_claims(&self, claims: &[u8]) -> Result<bool, String> {
        self.passes(claims, &CLAIMS)
    }

    /// Returns the map and the key of each claim that the expression reads or looks for.
    pub(in crate::api) fn claims(&self) -> Vec<(&str, &str)> {
        let (mut open, mut claims) = (vec![&self.expr], Vec::new());
        while let Some(expr) = open.pop() {
            match expr {
                Expr::Or(parts) | Expr::And(parts) => open.extend(parts),
                Expr::Not(part) => open.push(part),
                Expr::Match { selector, op, .. } => match (&selector[..], op) {
                    ([map, key, ..], _) | ([map], Op::In(key)) => claims.push((&**map, &**key)),
                    _ => {}
                },
            }
        }
        claims
    }
}

/// Recurses no deeper than [`MAX_FILTER_DEPTH`] lets an expression nest.
fn evaluate(expr: &Expr, node: &[u8], shape: &RowSchema, meter: &Meter) -> Result<bool, String> {
    match expr {
        Expr::Or(parts) => {
            for part in parts {
                if evaluate(part, node, shape, meter)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        Expr::And(parts) => {
            for part in parts {
                if !evaluate(part, node, shape, meter)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
        Expr::Not(part) => evaluate(part, node, shape, meter).map(|is| !is),
        Expr::Match { selector, op, negated } => {
            let compare = |found: Selected<'_>| {
                // A literal is parsed again for each element of a list.
                if let (Selected::Value(list), Op::In(value)) = (found, op)
                    && let Ok(Some(len)) = Decoder::new(list).array()
                {
                    meter.spend(len.saturating_mul(value.len()))?;
                }
                let is = match op {
                    Op::Equal(value) => equal(found, value),
                    Op::In(value) => holds(found, value),
                    Op::Empty => empty(found),
                    Op::Matches(pattern) => matched(found, pattern, meter),
                };
                is.map(|is| is != *negated)
            };
            holds_for_any(selector, 0, node, shape, meter, &compare)
        }
    }
}

/// The result of resolving a selector.
#[derive(Clone, Copy)]
enum Selected<'a> {
    /// A value.
    Value(&'a [u8]),
    /// A field without a value: the zero of its type.
    Zero,
    /// A map without that key: nothing equals it, and it holds nothing.
    Absent,
}

/// Compares what a selector finds in `value`, to which its parts before `from` have led. It finds several values if it
/// goes through a list. Recurses once for each such list of a row.
fn holds_for_any(
    selector: &[String],
    from: usize,
    mut value: &[u8],
    shape: &RowSchema,
    meter: &Meter,
    compare: &dyn Fn(Selected<'_>) -> Result<bool, String>,
) -> Result<bool, String> {
    let wrong =
        |at: usize, what: String| format!("error finding value in datum: /{} at part {at}: {what}", selector.join("/"));
    let text = |error: crate::wire::msgpack::DecodeError| error.to_string();
    for (at, part) in selector.iter().enumerate().skip(from) {
        let mut d = Decoder::new(value);
        let kind = d.kind().map_err(text)?;
        let parent = at.checked_sub(1).and_then(|before| selector.get(before));
        let is_map = parent.is_some_and(|parent| shape.maps.contains(&parent.as_str()));
        let inner = match kind {
            Kind::Map if shape.is_consuls && !is_map => key(&mut d, part).or_else(|| lacking(value, part)),
            Kind::Map => key(&mut d, part),
            Kind::Array if shape.is_consuls && part.parse::<usize>().is_err() => {
                for _ in 0..d.array().map_err(text)?.unwrap_or(0) {
                    if holds_for_any(selector, at, d.raw().map_err(text)?, shape, meter, compare)? {
                        return Ok(true);
                    }
                }
                return Ok(false);
            }
            Kind::Array => element(&mut d, part),
            Kind::Nil => return compare(Selected::Absent),
            _ => return Err(wrong(at, format!("couldn't find key: struct field with name {part:?}"))),
        };
        meter.spend(d.position() + part.len())?;
        match inner {
            Some(inner) => value = inner,
            None if at == 0 && shape.fields.contains(&part.as_str()) => {
                return compare(if selector.len() == 1 { Selected::Zero } else { Selected::Absent });
            }
            None if is_map => return compare(Selected::Absent),
            None if kind == Kind::Array => return Err(wrong(at, format!("index {part} is out of range"))),
            None => return Err(wrong(at, format!("couldn't find key: struct field with name {part:?}"))),
        }
    }
    compare(Selected::Value(value))
}

/// Returns the zero value of a field that Consul has in such an object.
fn lacking(object: &[u8], name: &str) -> Option<&'static [u8]> {
    let (_, fields) = LACKING.iter().find(|(marker, _)| key(&mut Decoder::new(object), marker).is_some())?;
    key(&mut Decoder::new(fields), name)
}

fn key<'a>(d: &mut Decoder<'a>, wanted: &str) -> Option<&'a [u8]> {
    for _ in 0..d.map().ok()?? {
        let is = d.bytes().ok()? == wanted.as_bytes();
        let value = d.raw().ok()?;
        if is {
            return Some(value);
        }
    }
    None
}

fn element<'a>(d: &mut Decoder<'a>, wanted: &str) -> Option<&'a [u8]> {
    let wanted: usize = wanted.parse().ok()?;
    let len = d.array().ok()??;
    for nth in 0..len {
        let value = d.raw().ok()?;
        if nth == wanted {
            return Some(value);
        }
    }
    None
}

/// Compares a field with a literal, which is parsed as the field's type.
fn equal(found: Selected<'_>, literal: &str) -> Result<bool, String> {
    let bytes = match found {
        Selected::Absent => return Ok(false),
        Selected::Zero => return Ok(matches!(literal, "" | "0" | "false")),
        Selected::Value(bytes) => bytes,
    };
    let mut d = Decoder::new(bytes);
    let wrong = |kind: &str| format!("error getting match value in expression: {literal:?} is no {kind}");
    let text = |error: crate::wire::msgpack::DecodeError| error.to_string();
    match d.kind().map_err(text)? {
        Kind::Nil => Ok(literal.is_empty()),
        Kind::Str => Ok(d.bytes().map_err(text)? == literal.as_bytes()),
        Kind::Bool => {
            let wanted = match literal {
                "1" | "t" | "T" | "true" | "TRUE" | "True" => true,
                "0" | "f" | "F" | "false" | "FALSE" | "False" => false,
                _ => return Err(wrong("truth value")),
            };
            Ok(d.bool().map_err(text)? == wanted)
        }
        Kind::Int => {
            let wanted: i128 = literal.parse().map_err(|_| wrong("number"))?;
            let is = d.clone().i64().map(i128::from).or_else(|_| d.u64().map(i128::from)).map_err(text)?;
            Ok(is == wanted)
        }
        Kind::Float => {
            let wanted: f64 = literal.parse().map_err(|_| wrong("number"))?;
            Ok(d.f64().map_err(text)? == wanted)
        }
        Kind::Array | Kind::Map | Kind::Ext => {
            Err("unable to find suitable primitive comparison function for matching".to_owned())
        }
    }
}

/// Whether a regular expression matches anywhere in a string field.
fn matched(found: Selected<'_>, pattern: &Pattern, meter: &Meter) -> Result<bool, String> {
    let bytes = match found {
        Selected::Absent => return Ok(false),
        Selected::Zero => return pattern.is_match(b"", meter),
        Selected::Value(bytes) => bytes,
    };
    let mut d = Decoder::new(bytes);
    let text = |error: crate::wire::msgpack::DecodeError| error.to_string();
    match d.kind().map_err(text)? {
        Kind::Nil => pattern.is_match(b"", meter),
        Kind::Str => pattern.is_match(d.bytes().map_err(text)?, meter),
        _ => Err("only texts can be matched with a regular expression".to_owned()),
    }
}

/// Whether the literal is a substring of a string, an element of a list, or a key of a map.
fn holds(found: Selected<'_>, literal: &str) -> Result<bool, String> {
    let Selected::Value(bytes) = found else { return Ok(false) };
    let mut d = Decoder::new(bytes);
    let text = |error: crate::wire::msgpack::DecodeError| error.to_string();
    match d.kind().map_err(text)? {
        Kind::Nil => Ok(false),
        Kind::Str => Ok(memmem::find(d.bytes().map_err(text)?, literal.as_bytes()).is_some()),
        Kind::Array => {
            for _ in 0..d.array().map_err(text)?.unwrap_or(0) {
                if equal(Selected::Value(d.raw().map_err(text)?), literal)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
        Kind::Map => Ok(key(&mut d, literal).is_some()),
        _ => Err("cannot perform in/contains operations on this field: it holds a single value".to_owned()),
    }
}

fn empty(found: Selected<'_>) -> Result<bool, String> {
    let Selected::Value(bytes) = found else { return Ok(true) };
    let mut d = Decoder::new(bytes);
    let text = |error: crate::wire::msgpack::DecodeError| error.to_string();
    match d.kind().map_err(text)? {
        Kind::Nil => Ok(true),
        Kind::Str => Ok(d.bytes().map_err(text)?.is_empty()),
        Kind::Array => Ok(d.array().map_err(text)?.unwrap_or(0) == 0),
        Kind::Map => Ok(d.map().map_err(text)?.unwrap_or(0) == 0),
        _ => Err("cannot perform is empty operations on this field: it holds a single value".to_owned()),
    }
}
