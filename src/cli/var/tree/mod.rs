//! Commands on a whole tree of variables: [`export`], [`import`] and [`undo`], and the parts that
//! `var purge --recursive` shares with them. All but the undo hold one page of variables at a time.

pub(super) mod calls;
pub(in crate::cli) mod export;
mod format;
pub(super) mod import;
mod key_writes;
pub(super) mod report;
pub(in crate::cli) mod undo;

use crate::api::history::tree::is_in_tree;
use crate::cli::var::path;
use crate::cli::{Failure, output};

/// The value of `--namespace` that selects all namespaces.
pub(super) const ALL_NAMESPACES: &str = "*";

/// A path and the paths below it: `app` contains `app` and `app/db`, but not `apple`. `app/` does not contain `app`.
#[derive(Debug)]
pub(in crate::cli) struct Tree {
    /// The text that every path in the tree begins with. Empty for all variables.
    prefix: String,
    /// Whether the tree is only the variable whose path is the prefix.
    is_exact: bool,
    /// Whether the tree is one of Consul's keys, and so has all that begin with the prefix.
    has_keys: bool,
}

impl Tree {
    pub(in crate::cli) fn of_keys(prefix: String) -> Tree {
        Tree { prefix, is_exact: false, has_keys: true }
    }

    /// Normalizes the prefix that a user typed, unless `has_any` finds variables under it exactly as typed.
    pub(super) fn parse(typed: &str, has_any: impl FnOnce(&str) -> Result<bool, Failure>) -> Result<Tree, Failure> {
        if typed.contains('*') {
            return Err(Failure::Usage("a prefix has no wildcard: app/ means all variables below app".to_owned()));
        }
        let mut prefix = path::clean(typed);
        if !prefix.is_empty() && typed.trim_end().ends_with('/') {
            prefix.push('/');
        }
        if !prefix.is_empty() && prefix != typed && has_any(typed)? {
            typed.clone_into(&mut prefix);
        }
        Ok(Tree { prefix, is_exact: false, has_keys: false })
    }

    fn is_folder(&self) -> bool {
        self.has_keys || self.prefix.is_empty() || self.prefix.ends_with('/')
    }

    /// Returns the path of the variable at the top, if the tree has one, and the prefix of all paths below it.
    pub(super) fn parts(&self) -> (Option<&str>, String) {
        if self.is_folder() { (None, self.prefix.clone()) } else { (Some(&self.prefix), format!("{}/", self.prefix)) }
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        if self.is_exact { path == self.prefix } else { self.has_keys || is_in_tree(&self.prefix, path) }
    }

    /// Describes the tree for a message, as in `below app/ in namespace web`.
    pub(super) fn describe(&self, namespace: &str) -> String {
        let namespace =
            if namespace == ALL_NAMESPACES { "any namespace".to_owned() } else { format!("namespace {namespace}") };
        output::clean(&match self.prefix.as_str() {
            "" if self.has_keys => "with any prefix".to_owned(),
            prefix if self.has_keys => format!("with the prefix {prefix:?}"),
            "" => format!("in {namespace}"),
            prefix if self.is_exact => format!("at {prefix} in {namespace}"),
            prefix if self.is_folder() => format!("below {prefix} in {namespace}"),
            prefix => format!("at or below {prefix} in {namespace}"),
        })
    }
}

/// Formats a number of variables.
pub(super) fn variables(count: u64) -> String {
    format!("{count} variable{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_prefix_matches_whole_path_segments() {
        let paths = ["/app/db", "app", "app-2", "app/db", "apple"];
        for (typed, exists_as_typed, inside) in [
            ("app", false, &["app", "app/db"][..]),
            ("app/", false, &["app/db"]),
            ("/app//", false, &["app/db"]),
            ("/app/", true, &["/app/db"]),
            ("/", true, &paths),
            ("", false, &paths),
        ] {
            let tree = Tree::parse(typed, |_| Ok(exists_as_typed)).unwrap();
            assert_eq!(paths.into_iter().filter(|path| tree.contains(path)).collect::<Vec<_>>(), inside, "{typed}");
        }
        assert!(Tree::parse("app/*", |_| Ok(false)).is_err());
    }
}
