//! The names and patterns of rules, and the search for those that match.

use std::cmp::Reverse;

use super::bits::Bits;

/// A name in which `*` stands for any run of characters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern(pub(super) Box<str>);

/// The rank of a name or a pattern among those that match the same text. The greater one is more specific.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Specificity {
    literal_bytes: usize,
    is_exact: bool,
}

impl Specificity {
    pub(super) fn of(pattern: &str) -> Specificity {
        let literal_bytes = pattern.bytes().filter(|byte| *byte != b'*').count();
        Specificity { literal_bytes, is_exact: literal_bytes == pattern.len() }
    }
}

/// Returns whether a pattern that is not compiled matches all of `name`.
pub(in crate::state::acl) fn pattern_matches(pattern: &str, name: &str) -> bool {
    Pattern(pattern.into()).matches(name)
}

impl Pattern {
    pub(super) fn specificity(&self) -> Specificity {
        Specificity::of(&self.0)
    }

    /// Returns the number of bytes that are not wildcards. The more there are, the less of a name the wildcards match.
    pub(super) fn literal_bytes(&self) -> usize {
        self.specificity().literal_bytes
    }

    /// Returns whether the pattern matches all of `name`.
    pub(super) fn matches(&self, name: &str) -> bool {
        let Some((prefix, rest)) = self.split() else { return *self.0 == *name };
        let Some(mut name) = name.strip_prefix(prefix) else { return false };
        if rest.is_empty() {
            return true;
        }
        // The earliest match of a part between two wildcards is always the best.
        let mut parts = rest.rsplitn(2, '*');
        let Some(suffix) = parts.next() else { return true };
        for part in parts.next().unwrap_or_default().split('*').filter(|part| !part.is_empty()) {
            match name.split_once(part) {
                Some((_, after)) => name = after,
                None => return false,
            }
        }
        name.ends_with(suffix)
    }

    /// Returns whether the pattern matches at least one name that has this prefix.
    pub(super) fn matches_any_under(&self, prefix: &str) -> bool {
        match self.split() {
            Some((start, _)) => start.starts_with(prefix) || prefix.starts_with(start),
            None => self.0.starts_with(prefix),
        }
    }

    /// Returns whether the pattern matches every name that has this prefix.
    pub(super) fn matches_all_under(&self, prefix: &str) -> bool {
        self.0.ends_with('*') && self.matches(prefix)
    }

    /// Returns the text before and after the first wildcard. For so few bytes, a loop is faster than `split_once`.
    pub(super) fn split(&self) -> Option<(&str, &str)> {
        let at = self.0.bytes().position(|byte| byte == b'*')?;
        Some((&self.0[..at], &self.0[at + 1..]))
    }
}

/// A rule with a wildcard in its namespace or in its path.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Glob {
    pub(super) literal_bytes: usize,
    pub(super) namespace: Pattern,
    pub(super) path: Pattern,
    pub(super) bits: Bits,
}

impl Glob {
    /// Returns the sort key; the smallest wins. That is the glob whose wildcards match the fewest characters and, in a
    /// tie, the last by namespace and path, as in Nomad.
    pub(super) fn order(&self) -> (Reverse<usize>, Reverse<&Pattern>, Reverse<&Pattern>) {
        (Reverse(self.literal_bytes), Reverse(&self.namespace), Reverse(&self.path))
    }
}

/// The positions of the globs of one namespace pattern, by the text before the first wildcard of their paths. Both the
/// texts and the positions ascend.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct GlobsByStart(pub(super) Vec<(Box<str>, Vec<usize>)>);

impl GlobsByStart {
    /// Passes `visit` the positions for each start that `path` has.
    pub(super) fn visit(&self, path: &str, mut visit: impl FnMut(&[usize])) {
        let (mut starts, mut path) = (&self.0[..], path.as_bytes());
        // A start of the path that sorts before a candidate is a start of the candidate too.
        while let Some(((start, positions), before)) =
            starts[..starts.partition_point(|(start, _)| start.as_bytes() <= path)].split_last()
        {
            let common = start.bytes().zip(path).take_while(|(one, other)| one == *other).count();
            if common == start.len() {
                visit(positions);
            }
            (starts, path) = (before, &path[..common]);
        }
    }
}
