//! The differences between variables and Consul's keys that the commands on their histories meet.

use serde_json::{Value, json};

use crate::base::suggest::shell_word;
use crate::cli::var::{changes, confirmation, query, write};
use crate::cli::{Context, namespace, output};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::methods::RpcMethod;

/// The variables of a namespace, or the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Space<'a> {
    Variables(&'a str),
    Keys,
}

impl<'a> Space<'a> {
    /// Returns the namespace, which is empty for keys.
    pub(in crate::cli) fn namespace(self) -> &'a str {
        if let Space::Variables(namespace) = self { namespace } else { "" }
    }

    /// Returns the first of two values for variables, and the second for keys.
    pub(in crate::cli) fn pick<T>(self, of_variables: T, of_keys: T) -> T {
        if self == Space::Keys { of_keys } else { of_variables }
    }

    /// Returns the name of the one of two twin methods that serves this space.
    pub(in crate::cli) fn method<V, K>(self, _: V, _: K) -> &'static str
    where
        V: RpcMethod,
        K: RpcMethod<Request = V::Request, Reply = V::Reply>,
    {
        self.pick(V::NAME, K::NAME)
    }

    pub(in crate::cli) fn noun(self) -> &'static str {
        self.pick("variable", "key")
    }

    /// Formats a number of variables or keys.
    pub(in crate::cli) fn count(self, count: u64) -> String {
        format!("{count} {}{}", self.noun(), if count == 1 { "" } else { "s" })
    }

    /// Returns a subcommand of `var` or `kv` in quotes, for a message. `path` may be empty.
    pub(in crate::cli) fn command(self, verb: &str, path: &str) -> String {
        match self {
            Space::Variables(namespace) => changes::command(verb, namespace, path),
            Space::Keys if path.is_empty() => format!("\"holdfast kv {verb}\""),
            Space::Keys => {
                let end_of_flags = if path.starts_with('-') { "-- " } else { "" };
                format!("\"holdfast kv {verb} {end_of_flags}{}\"", output::clean(&shell_word(path)))
            }
        }
    }

    /// Returns the options for a read under a prefix.
    pub(in crate::cli) fn query(self, context: &Context, prefix: &str) -> QueryOptions {
        QueryOptions { prefix: prefix.to_owned(), ..query(context, self.namespace()) }
    }

    pub(super) fn write(self, context: &Context) -> WriteRequest {
        write(context, self.namespace())
    }

    /// Returns the JSON and the text that confirm a write.
    pub(super) fn confirmation(self, what: &str, path: &str, index: u64) -> (Value, String) {
        match self {
            Space::Variables(namespace) => confirmation(what, (namespace, path), index),
            Space::Keys => {
                (json!({ "name": path, "index": index }), format!("{what} {}, index {index}", output::clean(path)))
            }
        }
    }

    pub(in crate::cli) fn warn_if_unknown(self, context: &Context) {
        if let Space::Variables(name) = self {
            namespace::warn_if_unknown(context, name);
        }
    }
}
