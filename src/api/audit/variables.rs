//! The names of variables in a line, whether they come from a request or from a log command.

use std::borrow::Cow;

/// The namespace that all variables of a line are in, or `None` if their namespaces differ.
#[derive(Clone, Copy)]
pub(super) struct CommonNamespace<'a>(Option<&'a str>);

impl<'a> CommonNamespace<'a> {
    /// Compares the variables' namespaces. Returns `None` if there is no variable.
    pub(super) fn of(mut namespaces: impl Iterator<Item = &'a str>) -> Option<CommonNamespace<'a>> {
        let first = namespaces.next()?;
        Some(CommonNamespace(namespaces.all(|other| other == first).then_some(first)))
    }

    /// Returns the line's `namespace`.
    pub(super) fn text(self) -> &'a str {
        self.0.unwrap_or("*")
    }

    /// Names a variable by its path, or as `namespace:path` if the namespaces differ.
    pub(super) fn name<'b>(self, namespace: &str, path: &'b str) -> Cow<'b, str> {
        if self.0.is_some() { path.into() } else { [namespace, path].join(":").into() }
    }
}
