//! Parses a request's query parameters into the options that all reads and writes share. Errors describe the problem to
//! the client.
//!
//! Source: Nomad `command/agent/http.go`. Error texts are those of Go's strconv, which clients print.

use std::borrow::Cow;

use crate::api::answer::DEFAULT_NAMESPACE;
use crate::base::ascii::{percent_decoded, split_at_byte};
use crate::base::time::parse_go_duration;
use crate::wire::body::query::WriteRequest;
use crate::wire::http::HttpRequest;

use super::arguments::ReadOptions;
use super::page_token;
use super::reply::{Refusal, refusal};
use super::router::Route;

/// Maximum number of parameters in a request.
pub(super) const MAX_PARAMETERS: usize = 1024;

/// The preconditions of writes, which a route must not ignore.
const GUARDS: [&str; 2] = ["cas", "fence"];

/// Parameters that decide whether a write happens, where, and which data it preserves.
const WRITE_PARAMETERS: &[&str] = &[
    "cas",
    "fence",
    "lock-acquire",
    "lock-renew",
    "lock-release",
    "keep-items",
    "check-namespace",
    "namespace",
    "region",
];

/// The parameters of a request.
pub(super) struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    /// The route whose handler has the request by now.
    pub(super) route: Option<&'static Route>,
}

impl<'a> Query<'a> {
    /// Parses the query string, without the `?`.
    pub(super) fn parse(text: &'a str) -> Result<Query<'a>, Refusal> {
        let mut pairs = Vec::new();
        let mut rest = text;
        while !rest.is_empty() {
            let pair;
            (pair, rest) = split_at_byte(rest, b'&').unwrap_or((rest, ""));
            if pair.is_empty() {
                continue;
            }
            if pairs.len() == MAX_PARAMETERS {
                return Err(refusal(400, &format!("too many parameters: {MAX_PARAMETERS} is the limit")));
            }
            let (name, value) = split_at_byte(pair, b'=').unwrap_or((pair, ""));
            match (percent_decode(name, true), percent_decode(value, true)) {
                (Some(name), Some(value)) if name == "next_token" => pairs.push((name, page_token::decode(value))),
                (Some(name), Some(value)) => pairs.push((name, value)),
                // These are only shown, and must not keep a failure or a maintenance from taking effect.
                (Some(name), None) if name == "note" || name == "reason" => {
                    let text =
                        percent_encoding::percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned();
                    pairs.push((name, text.into()));
                }
                _ => return Err(refusal(400, "invalid URL escape in query")),
            }
        }
        Ok(Query { pairs, route: None })
    }

    /// The first value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// The first value, when it is there and not empty: most parameters mean the same empty and left out.
    pub(super) fn non_empty(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// Returns the first value as an owned string, which is empty if the parameter is absent.
    pub(super) fn text(&self, name: &str) -> String {
        self.get(name).unwrap_or_default().to_owned()
    }

    /// Whether a parameter is there, with or without a value.
    pub(super) fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// All values of a parameter, in order.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        debug_assert!(
            self.route.is_none_or(|route| route.parameters().any(|it| it.trim_start_matches('!') == name)),
            "the parameter {name} is not in the row of its route"
        );
        self.pairs.iter().filter(move |(held, _)| held == name).map(|(_, value)| &**value)
    }

    /// The names and values of all parameters, in order.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs.iter().map(|(name, value)| (&**name, &**value))
    }

    /// Whether a parameter is present and not `0`, the convention for `pretty`.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value != "0")
    }

    /// Parses a boolean parameter. Returns `None` if it is absent or empty.
    ///
    /// # Errors
    /// The error text of Go's `strconv.ParseBool`.
    pub(super) fn bool(&self, name: &str) -> Result<Option<bool>, String> {
        self.non_empty(name).map(parse_bool).transpose()
    }

    /// Parses a write's numeric precondition. Returns `None` only if it is absent. An error text begins with `what`.
    pub(super) fn guard(&self, name: &str, what: &str) -> Result<Option<u64>, Refusal> {
        let read = |text: &str| parse_uint(text).map_err(|error| refusal(400, &format!("{what}: {error}")));
        self.get(name).map(read).transpose()
    }

    /// Refuses a write whose precondition or target would be ignored: a parameter that is repeated, is misspelled, or
    /// is not among those of its route.
    pub(super) fn check_write(&self, route: &Route) -> Result<(), Refusal> {
        if self.pairs.is_empty() {
            return Ok(());
        }
        let wrong = |text: String| Err(refusal(400, &text));
        for (held, _) in &self.pairs {
            if !WRITE_PARAMETERS.contains(&&**held)
                && let Some(meant) = WRITE_PARAMETERS.iter().find(|name| resembles(held, name))
            {
                return wrong(format!("{held} is not known: write {meant}"));
            }
        }
        for name in WRITE_PARAMETERS {
            let mut values = self.all(name);
            let first = values.next();
            let is_guard = GUARDS.contains(name);
            if values.any(|other| is_guard || Some(other) != first) {
                return wrong(format!("{name} is there twice"));
            }
            if is_guard && first.is_some() && !route.takes(name) {
                return wrong(format!("{name} is not taken here: nothing was written"));
            }
        }
        Ok(())
    }

    /// `wait`, nanoseconds; 0 when it is left out.
    pub(super) fn wait(&self) -> Result<i64, Refusal> {
        let read = |text: &str| {
            go_duration(text)
                .ok_or_else(|| refusal(400, "Invalid wait time: write a number and its unit, as in 10s or 5m"))
        };
        self.non_empty("wait").map_or(Ok(0), read)
    }

    /// Returns the query options for a read.
    pub(super) fn read_options<'r>(
        &'r self,
        request: &'r HttpRequest,
        own_region: &'r str,
    ) -> Result<ReadOptions<'r>, Refusal> {
        let mut options = self.non_blocking_options(request, own_region)?;
        options.max_query_time = self.wait()?;
        if let Some(text) = self.non_empty("index") {
            options.min_query_index = parse_uint(text)
                .map_err(|_| refusal(400, "Invalid index: write a whole number, as X-Nomad-Index has it"))?;
        }
        Ok(options)
    }

    /// Returns the query options for a read that never blocks; `index` and `wait` are ignored.
    pub(super) fn non_blocking_options<'r>(
        &'r self,
        request: &'r HttpRequest,
        own_region: &'r str,
    ) -> Result<ReadOptions<'r>, Refusal> {
        let allow_stale = match self.get("stale") {
            None => false,
            Some("") => true,
            Some(text) => parse_bool(text)
                .map_err(|_| refusal(400, "Expect `true` or `false` for `stale` query string parameter"))?,
        };
        let per_page = match self.non_empty("per_page") {
            None => 0,
            Some(text) => {
                text.parse().map_err(|_| refusal(400, "Expect a number for `per_page` query string parameter"))?
            }
        };
        Ok(ReadOptions {
            region: self.non_empty("region").unwrap_or(own_region),
            namespace: self.non_empty("namespace").unwrap_or(DEFAULT_NAMESPACE),
            allow_stale,
            prefix: self.get("prefix").unwrap_or_default(),
            auth_token: token(request),
            filter: self.get("filter").unwrap_or_default(),
            per_page,
            next_token: self.get("next_token").unwrap_or_default(),
            reverse: self.get("reverse") == Some("true"),
            ..ReadOptions::default()
        })
    }

    /// Returns the options for a write.
    pub(super) fn write_request(&self, request: &HttpRequest, own_region: &str) -> WriteRequest {
        WriteRequest {
            region: self.non_empty("region").unwrap_or(own_region).to_owned(),
            namespace: self.non_empty("namespace").unwrap_or(DEFAULT_NAMESPACE).to_owned(),
            auth_token: token(request).to_owned(),
            idempotency_token: self.text("idempotency_token"),
            forwarded: false,
        }
    }
}

/// Whether a parameter's name is `known`, apart from case, punctuation and, unless that name is short, one letter.
fn resembles(name: &str, known: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        name.chars().filter(|c| c.is_alphanumeric()).map(|c| c.to_ascii_lowercase())
    }
    let [bytes, known_bytes] = [name, known].map(|name| letters(name).map(char::len_utf8).sum::<usize>());
    let distance = || strsim::levenshtein(&String::from_iter(letters(name)), &String::from_iter(letters(known)));
    letters(name).eq(letters(known)) || (known_bytes > 3 && bytes.abs_diff(known_bytes) <= 1 && distance() == 1)
}

/// Returns the caller's token: `X-Nomad-Token`, else the bearer token of `Authorization`, else an empty string.
pub(super) fn token(request: &HttpRequest) -> &str {
    if let Some(token) = request.header("x-nomad-token").filter(|value| !value.is_empty()) {
        return token.trim();
    }
    bearer_token(request)
}

/// Returns the bearer token of `Authorization`, or an empty string.
pub(super) fn bearer_token(request: &HttpRequest) -> &str {
    match request.header("authorization").and_then(|value| value.split_once(' ')) {
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("bearer") => {
            rest.split_ascii_whitespace().next().unwrap_or_default()
        }
        _ => "",
    }
}

/// Decodes percent escapes, and `+` to a space if `plus` is set (for queries, not for paths). Returns `None` for an
/// invalid escape or a result that is not UTF-8.
pub(super) fn percent_decode(text: &str, plus: bool) -> Option<Cow<'_, str>> {
    if !text.bytes().any(|byte| byte == b'%' || (plus && byte == b'+')) {
        return Some(Cow::Borrowed(text));
    }
    let bytes = if plus { percent_decoded(&text.replace('+', " ")) } else { percent_decoded(text) }?;
    String::from_utf8(bytes).ok().map(Cow::Owned)
}

/// Parses an unsigned decimal number.
///
/// # Errors
/// The error text of Go's `strconv.ParseUint`.
pub(super) fn parse_uint(text: &str) -> Result<u64, String> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("strconv.ParseUint: parsing {text:?}: invalid syntax"));
    }
    text.parse().map_err(|_| format!("strconv.ParseUint: parsing {text:?}: value out of range"))
}

/// Parses a signed decimal number.
///
/// # Errors
/// The error text of Go's `strconv.Atoi`.
pub(super) fn parse_int(text: &str) -> Result<i64, String> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("strconv.Atoi: parsing {text:?}: invalid syntax"));
    }
    text.parse().map_err(|_| format!("strconv.Atoi: parsing {text:?}: value out of range"))
}

/// Parses a boolean in any spelling that Go accepts.
///
/// # Errors
/// The error text of Go's `strconv.ParseBool`.
pub(super) fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!("strconv.ParseBool: parsing {text:?}: invalid syntax")),
    }
}

/// Parses a Go duration string, with an optional sign, into nanoseconds.
pub(crate) fn go_duration(text: &str) -> Option<i64> {
    let (negative, rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let nanos = i64::try_from(parse_go_duration(rest)?.as_nanos()).ok()?;
    Some(if negative { -nanos } else { nanos })
}
