//! Bounds the cost of a whole filter: the memory of its regular expressions, and the work of one list.
//!
//! Handlers have no clock, and the regex crate does not tell what an expression takes, so both are estimates.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use regex::bytes::{Regex, RegexBuilder};

use crate::wire::patch::text_at;

/// Most memory of all regular expressions of a filter, in bytes.
pub(crate) const PATTERNS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The limits on the size of an automaton, in bytes. An expression is charged for the first that it fits.
const SIZE_LIMITS: [usize; 5] = [1 << 10, 4 << 10, 16 << 10, 64 << 10, 256 << 10];
/// Memory of an expression apart from its automata, and of a class of characters while it is parsed.
const PATTERN_BYTES: usize = 16 * 1024;
const CLASS_BYTES: usize = 8 * 1024;
/// The charge for a class that may be wide and ignores case. Folding it visits every character, for milliseconds.
const FOLDED_CLASS_BYTES: usize = 256 * 1024;
/// The regex crate's limit on the one-pass automaton, which it builds for groups and word boundaries.
const ONE_PASS_BYTES_MAX: usize = 1024 * 1024;

/// The steps that a list may take whatever its size, and for each byte of its rows. A step is about one byte examined.
const STEPS_A_LIST: usize = 64 << 20;
const STEPS_A_BYTE: usize = 32;
/// The steps of a comparison that examines nothing.
const STEPS_A_COMPARISON: usize = 16;

/// Returns the most memory that the filter of a request may take beside its rows, in bytes.
pub(crate) fn filter_bytes(body: &[u8]) -> usize {
    text_at(body, &["Filter"]).map_or(0, patterns_bytes)
}

/// Returns the most memory that the regular expressions of a filter may take, in bytes.
pub(crate) fn patterns_bytes(filter: &str) -> usize {
    if filter.contains("matches") { PATTERNS_BYTES_MAX } else { 0 }
}

/// A compiled regular expression.
#[derive(Debug)]
pub(crate) struct Pattern {
    regex: Regex,
    size_limit: usize,
}

impl Pattern {
    /// Compiles one of Go's regular expressions, and takes its memory from `bytes_left`.
    ///
    /// # Errors
    /// A one-line message if the expression is invalid or too large, alone or with those before it. One that is too
    /// large leaves no bytes.
    pub(crate) fn parse(text: &str, bytes_left: &mut usize) -> Result<Pattern, String> {
        let too_large = |bytes_left: &mut usize| {
            *bytes_left = 0;
            let mib = PATTERNS_BYTES_MAX >> 20;
            format!("the regular expressions need more than {mib} MiB together: use fewer or simpler ones")
        };
        let source = from_go_syntax(text);
        let mut limits = SIZE_LIMITS.into_iter().peekable();
        while let Some(size_limit) = limits.next() {
            // Each attempt parses the text again.
            *bytes_left = bytes_left.checked_sub(parsing_bytes(&source)).ok_or_else(|| too_large(bytes_left))?;
            match RegexBuilder::new(&source).size_limit(size_limit).dfa_size_limit(2 * size_limit).build() {
                Ok(regex) => {
                    let is_one_pass = regex.captures_len() > 1 || text.contains(r"\b") || text.contains(r"\B");
                    let one_pass = if is_one_pass { ONE_PASS_BYTES_MAX.min(32 * size_limit) } else { 0 };
                    // There is an automaton with a cache for each direction.
                    let bytes = PATTERN_BYTES + 6 * size_limit + one_pass;
                    *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| too_large(bytes_left))?;
                    return Ok(Pattern { regex, size_limit });
                }
                Err(regex::Error::CompiledTooBig(_)) if limits.peek().is_some() => {}
                Err(error) => {
                    if matches!(error, regex::Error::CompiledTooBig(_)) {
                        *bytes_left = 0;
                    }
                    let error = error.to_string();
                    let last = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
                    return Err(format!("failed to compile regular expression {text:?}: {last}"));
                }
            }
        }
        Err(too_large(bytes_left))
    }

    /// Whether the expression matches anywhere in `text`. Each byte may advance as many states as there are bytes.
    pub(crate) fn is_match(&self, text: &[u8], meter: &Meter) -> Result<bool, String> {
        let states = text.len().min(self.size_limit / 32);
        meter.spend(text.len().saturating_mul(1 + states / 8))?;
        Ok(self.regex.is_match(text))
    }
}

/// Spells out `\w`, `\d`, `\s` and `\b`, which are ASCII in Go. The regex crate would take them from all of Unicode,
/// where a few repetitions exceed the limit on an automaton. It lets these classes stand inside another.
///
/// Also escapes the literal text between `\Q` and `\E`, which only Go knows.
fn from_go_syntax(text: &str) -> String {
    let (mut source, mut characters) = (String::with_capacity(text.len()), text.chars());
    while let Some(character) = characters.next() {
        match (character == '\\').then(|| characters.next()).flatten() {
            None => source.push(character),
            Some('w') => source.push_str("[0-9A-Za-z_]"),
            Some('W') => source.push_str("[^0-9A-Za-z_]"),
            Some('d') => source.push_str("[0-9]"),
            Some('D') => source.push_str("[^0-9]"),
            Some('s') => source.push_str(r"[\t\n\f\r ]"),
            Some('S') => source.push_str(r"[^\t\n\f\r ]"),
            Some('b') => source.push_str(r"(?-u:\b)"),
            Some('B') => source.push_str(r"(?-u:\B)"),
            Some('Q') => {
                let (literal, rest) = characters.as_str().split_once(r"\E").unwrap_or((characters.as_str(), ""));
                source.push_str(&regex::escape(literal));
                characters = rest.chars();
            }
            Some(escaped) => source.extend([character, escaped]),
        }
    }
    source
}

/// Returns the charge for parsing an expression. The limits of the regex crate apply only afterwards.
fn parsing_bytes(text: &str) -> usize {
    let classes = text.as_bytes().windows(2).filter(|pair| pair[0] == b'\\' && b"pP".contains(&pair[1])).count();
    let has_flag = |rest: &str| rest.split([':', ')']).next().is_some_and(|flags| flags.contains('i'));
    let may_be_wide =
        !text.is_ascii() || [r"\p", r"\P", r"\x", r"\u", r"\U", "[^", ":^"].iter().any(|sign| text.contains(sign));
    let folds = may_be_wide && text.split("(?").skip(1).any(has_flag);
    let folded =
        if folds { text.matches('[').count() + text.matches(r"\p").count() + text.matches(r"\P").count() } else { 0 };
    classes * CLASS_BYTES + folded * FOLDED_CLASS_BYTES
}

/// The work that a filter may still do for one list.
#[derive(Debug)]
pub(crate) struct Meter {
    steps_left: Cell<usize>,
    /// Set by the event loop once nobody waits for the list.
    pub(super) is_abandoned: Option<Arc<AtomicBool>>,
}

impl Default for Meter {
    fn default() -> Meter {
        Meter { steps_left: Cell::new(STEPS_A_LIST), is_abandoned: None }
    }
}

impl Meter {
    /// Adds the steps that a row of this size brings.
    pub(super) fn on_row(&self, bytes: usize) {
        self.steps_left.set(self.steps_left.get().saturating_add(bytes.saturating_mul(STEPS_A_BYTE)));
    }

    /// Takes the steps for examining `bytes`.
    ///
    /// # Errors
    /// Too few are left, or the caller has gone.
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        if self.is_abandoned.as_ref().is_some_and(|flag| flag.load(Ordering::Relaxed)) {
            return Err("the caller has gone".to_owned());
        }
        let left = self.steps_left.get().checked_sub(bytes.saturating_add(STEPS_A_COMPARISON));
        self.steps_left.set(left.ok_or("the filter takes too much work: use fewer comparisons, or a prefix")?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::list::filter::Filter;
    use crate::api::service::catalog::pack;
    use crate::wire::msgpack::owned;

    fn any_of(comparison: &str, count: usize) -> Result<Filter, String> {
        Filter::parse(&vec![comparison; count].join(" or "))
    }

    fn row(name: &str) -> Vec<u8> {
        owned(|e| pack(&serde_json::json!({ "Name": name }), e))
    }

    #[test]
    fn patterns_share_one_limit_which_ordinary_filters_stay_within() {
        for (pattern, fit, too_many) in [
            ("^web-[0-9]+$", 200, 500),
            ("^(web|db)-.*$", 40, 400),
            (r"^web-\w{6}$", 100, 500),
            (r"\pL+", 16, 400),
            (r"\pL{4}", 4, 6),
            ("(?i)^web-[a-z]+$", 100, 400),
            (r"(?i)[\x00-\x{10FFFF}]{0}", 1, 40),
        ] {
            let comparison = format!("Name matches `{pattern}`");
            assert!(any_of(&comparison, fit).is_ok(), "{pattern}");
            let error = any_of(&comparison, too_many).unwrap_err();
            assert!(error.contains("more than 8 MiB together"), "{pattern}: {error}");
        }
        let error = any_of(&format!("Name matches `{}`", r"\pL".repeat(4000)), 1).unwrap_err();
        assert!(error.contains("more than 8 MiB together"), "{error}");
    }

    #[test]
    fn classes_are_ascii_as_in_go_and_the_rest_is_unicode() {
        for (pattern, fitting, other) in [
            (r"^\w{1,63}$", "a_Z9", "é"),
            (r"^[\w.-]+$", "a.b-c", "a/b"),
            (r"^[\w-.]+$", "a.b-c", "a/b"),
            (r"^[^\d\s]\W\D\S$", "٣é٣\u{a0}", "3é٣x"),
            (r"\bweb\B", "éweb1", "éwebé"),
            (r"^\\w.$", r"\wé", "aé"),
            (r"^\Qa.\w\E\d\Q+", r"a.\w1+", r"ab\w1+"),
        ] {
            let compiled = Pattern::parse(pattern, &mut { PATTERNS_BYTES_MAX }).unwrap();
            let matches = [fitting, other].map(|text| compiled.is_match(text.as_bytes(), &Meter::default()));
            assert_eq!(matches, [Ok(true), Ok(false)], "{pattern}");
        }
    }

    #[test]
    fn work_is_limited_for_a_list_and_grows_with_its_rows() {
        let long = row(&"a".repeat(1 << 20));
        let run = |filter: Filter| (0..200).try_for_each(|_| filter.matches_row(&long).map(drop));
        assert_eq!(run(any_of("Name == b", 8).unwrap()), Ok(()));
        for costly in [any_of("Name == b", 1000), any_of("Name matches `[ab]{2000}c`", 1)] {
            assert!(run(costly.unwrap()).unwrap_err().contains("too much work"));
        }
    }

    #[test]
    fn a_filter_stops_once_its_caller_has_gone() {
        let flag = Arc::new(AtomicBool::new(false));
        let filter = any_of("Name == a", 1).unwrap().until(Some(Arc::clone(&flag)));
        assert_eq!(filter.matches_row(&row("a")), Ok(true));
        flag.store(true, Ordering::Relaxed);
        assert!(filter.matches_row(&row("a")).is_err());
    }
}
