//! The form of both ports' tables of routes, and the lookup of a request in them.
//!
//! A pattern is a path in which `:` stands for one segment, and `*` for the rest, which may be empty. The first pattern
//! that matches wins. Rows with the same pattern stand together, and the request's verb selects among them. So do rows
//! with the same group, which is the segment after `/v1`: a lookup reads only the patterns of the request's group.

use smallvec::SmallVec;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::kv::write::too_large;
use crate::base::ascii::split_at_byte;
use crate::wire::hcl;

use super::reply::{Refusal, refusal};
use super::{ConsulAgent, Plan};

/// Bytes of JSON that a variable may take for each byte of its items, and for everything else.
const JSON_PER_ITEM_BYTE: usize = 16;
const JSON_EXTRA_BYTES: usize = 1024 * 1024;
/// Maximum size of the JSON that registers an instance, a check or a node, in bytes.
const REGISTRATION_BYTES_MAX: usize = 512 * 1024;

/// The group of the paths outside `/v1`.
pub(super) const ROOT: &str = "/";

/// A route's plan for a request, or the response that refuses it.
pub(super) type PlanResult = Result<Plan, Refusal>;

/// The values of a pattern's `:` and `*`.
pub(super) type Parts<T> = SmallVec<T, 2>;

/// The columns of a row, apart from its handler.
#[derive(Debug)]
pub struct Route {
    /// The HTTP methods. `ANY` matches all, and is for paths that only redirect or refuse.
    pub verbs: &'static [&'static str],
    /// The path, with its wildcards.
    pub pattern: &'static str,
    /// The route's own query parameters, then the lists that it shares with others. `!` marks one that it refuses.
    /// In a debug build, a handler that reads any other parameter panics.
    pub parameters: &'static [&'static [&'static str]],
    /// The permission for Consul's tokens, in the notation of `tests/rights.txt`. Empty on Nomad's port, where a route
    /// needs the permission of the method that it calls.
    #[cfg_attr(not(test), allow(dead_code))] // Only tests read it.
    pub(crate) permission: &'static str,
    pub(crate) size: Size,
    /// The text of the 400 if the first wildcard is empty. If there is no text, it may be.
    pub(super) missing: &'static str,
    /// Whether the path must fit the pattern exactly. If not, it may have a further slash, or lack its wildcard.
    pub(super) exact: bool,
    /// Whether the route refuses a token that the agent lends.
    pub(super) unlent: bool,
    /// Whether a relay in front of Nomad's servers serves the route too.
    pub(super) at_nomad: bool,
}

impl Route {
    /// The columns that a row of Nomad's port may leave out.
    pub(super) const PLAIN: Route = Route {
        verbs: &[],
        pattern: "",
        parameters: &[],
        permission: "",
        size: Size::Message,
        missing: "",
        exact: true,
        unlent: false,
        at_nomad: true,
    };

    /// Returns the names in the column of parameters.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &'static str> {
        self.parameters.iter().copied().flatten().copied()
    }

    /// Whether the route serves a parameter.
    pub(super) fn takes(&self, name: &str) -> bool {
        self.parameters.iter().any(|names| names.contains(&name))
    }
}

/// The limit of a request's body. A larger one is refused before it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// [`SMALL_BODY_BYTES`].
    Small,
    /// [`REGISTRATION_BYTES_MAX`].
    Registration,
    /// `consul.max_value_size`, for a body that is the value of a key.
    Value,
    /// `consul.max_value_size`, for any other body.
    Values,
    /// Enough for the rules of one of Consul's policies.
    Rules,
    /// Enough for the items of a variable.
    Variable,
    /// Only the connection's limit for any request.
    Message,
    /// None: the body is streamed.
    Upload,
}

impl Size {
    /// Returns the error for a body of `bytes` that exceeds the limit. A variable's items may have `variable_bytes`.
    pub(super) fn excess(self, bytes: usize, agent: &ConsulAgent, variable_bytes: usize) -> Option<String> {
        let limit = match self {
            Size::Small => SMALL_BODY_BYTES,
            Size::Registration => REGISTRATION_BYTES_MAX,
            Size::Value | Size::Values => agent.max_value_bytes,
            // JSON writes a line break or a quote as two bytes.
            Size::Rules => 2 * hcl::MAX_TEXT_BYTES + SMALL_BODY_BYTES,
            Size::Variable => JSON_EXTRA_BYTES + JSON_PER_ITEM_BYTE * variable_bytes,
            Size::Message | Size::Upload => return None,
        };
        (bytes > limit).then(|| match self {
            Size::Value => too_large("value", bytes, limit, &agent.name),
            Size::Values => too_large("request body", bytes, limit, &agent.name),
            _ => format!("the request body is too large: {bytes} bytes, the limit is {limit}"),
        })
    }
}

/// A route with its handler.
pub(super) struct Row<H> {
    pub(super) route: Route,
    pub(super) handler: H,
    /// In the first row of a pattern, the handler of the verbs that no row has, if they do not get the port's 405.
    pub(super) otherwise: Option<H>,
}

/// Returns rows whose handlers have the caller's type `Handler`. The columns that they leave out are those of `$base`.
///
/// ```text
/// VERB... "pattern" [SHARED... "parameter"...] "permission" Size flag column(value)... => handler, else handler;
/// ```
macro_rules! rows {
    (@flag) => { true };
    (@flag $value:expr) => { $value };
    (@else) => { None };
    (@else $handler:expr) => { Some($handler) };
    ($base:expr; $(
        $($verb:ident)+ $pattern:literal [$($shared:ident)* $($own:literal)*] $($permission:literal $size:ident)?
        $(, $flag:ident $(($value:expr))?)* => $handler:expr $(, else $otherwise:expr)?;
    )*) => {
        &[$(Row::<Handler> {
            route: Route {
                verbs: &[$(stringify!($verb)),+], pattern: $pattern, parameters: &[&[$($own),*], $($shared),*],
                $(permission: $permission, size: Size::$size,)? $($flag: rows!(@flag $($value)?),)* ..$base
            },
            handler: $handler,
            otherwise: rows!(@else $($otherwise)?),
        }),*]
    };
}
pub(super) use rows;

/// The rows of one pattern, and the part of that pattern after its group.
type Pattern<H> = (&'static [u8], &'static [Row<H>]);

/// The rows of a port, by group and pattern.
pub(super) struct Router<H: 'static> {
    groups: Vec<(&'static str, Vec<Pattern<H>>)>,
    /// The handler of a verb that a path does not have.
    wrong_verb: H,
}

/// The result of a lookup.
pub(super) struct Found<'p, H> {
    /// The route with the request's verb or, if there is none, the first with its path.
    pub(super) route: &'static Route,
    pub(super) parts: Parts<&'p str>,
    pub(super) handler: H,
}

impl<H> Found<'_, H> {
    /// Refuses a path that lacks its name.
    pub(super) fn check_name(&self) -> Result<(), Refusal> {
        let lacks_name = !self.route.missing.is_empty() && self.parts.first().is_none_or(|name| name.is_empty());
        if lacks_name { Err(refusal(400, self.route.missing)) } else { Ok(()) }
    }
}

impl<H: Copy> Router<H> {
    pub(super) fn new(rows: &'static [Row<H>], wrong_verb: H) -> Router<H> {
        let mut groups: Vec<(&str, Vec<Pattern<H>>)> = Vec::new();
        for same in rows.chunk_by(|row, next| row.route.pattern == next.route.pattern) {
            let (group, rest) = split(same.first().map_or("", |row| row.route.pattern));
            match groups.last_mut().filter(|(last, _)| *last == group) {
                Some((_, patterns)) => patterns.push((rest.as_bytes(), same)),
                None => groups.push((group, vec![(rest.as_bytes(), same)])),
            }
        }
        Router { groups, wrong_verb }
    }

    pub(super) fn has_group(&self, group: &str) -> bool {
        self.groups.iter().any(|(name, _)| *name == group)
    }

    /// Looks up a path that [`split`] has divided.
    pub(super) fn find<'p>(&self, verb: &str, (group, rest): (&str, &'p str)) -> Option<Found<'p, H>> {
        let (_, patterns) = self.groups.iter().find(|(name, _)| *name == group)?;
        patterns.iter().find_map(|&(pattern, rows)| {
            let first = rows.first()?;
            let parts = fits(pattern, rest, first.route.exact)?;
            Some(match rows.iter().find(|row| row.route.verbs.iter().any(|it| *it == verb || *it == "ANY")) {
                Some(row) => Found { route: &row.route, parts, handler: row.handler },
                None => Found { route: &first.route, parts, handler: first.otherwise.unwrap_or(self.wrong_verb) },
            })
        })
    }
}

/// Divides a path into its group, and the rest from its slash on.
pub(super) fn split(path: &str) -> (&str, &str) {
    let Some(below) = path.strip_prefix("/v1/") else { return (ROOT, path) };
    below.split_at(split_at_byte(below, b'/').map_or(below.len(), |(group, _)| group.len()))
}

/// Matches a path against a pattern. Returns the values of its `:` and `*`, or `None` if it does not match.
fn fits<'p>(mut pattern: &[u8], path: &'p str, is_exact: bool) -> Option<Parts<&'p str>> {
    let (mut parts, mut at) = (Parts::new(), 0);
    while let [wanted, after @ ..] = pattern {
        match (wanted, path.as_bytes().get(at)) {
            (b'*' | b':', _) => {
                let rest = path.get(at..)?;
                let part = if *wanted == b'*' { rest } else { split_at_byte(rest, b'/').map_or(rest, |it| it.0) };
                if is_exact && part.is_empty() && *wanted == b':' {
                    return None;
                }
                parts.push(part);
                at += part.len();
            }
            (_, Some(byte)) if byte == wanted => at += 1,
            (b'/', None) if !is_exact && matches!(after, b"*" | b":") => {}
            _ => return None,
        }
        pattern = after;
    }
    (at == path.len() || (!is_exact && path.get(at..) == Some("/"))).then_some(parts)
}
