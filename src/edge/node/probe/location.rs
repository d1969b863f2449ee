//! Resolves the Location of a redirect against the URL of its request. Section numbers are those of RFC 3986.

use crate::base::ascii::percent_encoded;
use crate::config::node::url::CheckUrl;
use crate::edge::node::secrets::Secrets;

/// The parts of a URI reference (section 4.1). It has no `Debug`, because they may be secret.
pub(super) struct Location {
    scheme: Option<String>,
    pub(super) authority: Option<String>,
    pub(super) path: String,
    /// The query and the fragment, each with the character that begins it.
    pub(super) rest: String,
}

impl Location {
    /// Makes secrets of all but the scheme and the host. A server may put a session or a ticket even into the path.
    pub(super) fn add_to(&self, secrets: &mut Secrets) {
        if let Some((user, _)) = self.authority.as_ref().and_then(|authority| authority.rsplit_once('@')) {
            user.split(':').for_each(|part| secrets.add_encoded(part));
        }
        secrets.add_encoded(self.path.trim_start_matches(['.', '/']));
        secrets.add_values(self.rest.split(['?', '#', '&']));
    }

    /// Splits the value of a Location field. Spaces and bytes beyond ASCII are percent-encoded.
    pub(super) fn new(value: &[u8]) -> Location {
        let text = percent_encoded(value);
        let (start, rest) = text.split_at(text.find(['?', '#']).unwrap_or(text.len()));
        let (scheme, start) = match start.split_once(':') {
            Some((scheme, after)) if !scheme.contains('/') => (Some(scheme.to_owned()), after),
            _ => (None, start),
        };
        let (authority, path) = match start.strip_prefix("//") {
            Some(after) => {
                let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
                (Some(authority.to_owned()), path)
            }
            None => (None, start),
        };
        Location { scheme, authority, path: path.to_owned(), rest: rest.to_owned() }
    }

    /// Whether the reference has a host of its own.
    pub(super) fn names_host(&self) -> bool {
        self.authority.is_some()
    }

    /// Returns the URL that the reference stands for (section 5.2.2), without the credentials of `base`.
    ///
    /// # Errors
    /// A description of the problem, which repeats no part of either URL.
    pub(super) fn resolve(&self, base: &CheckUrl) -> Result<CheckUrl, &'static str> {
        let scheme = self.scheme.as_deref().unwrap_or(if base.is_https { "https" } else { "http" });
        let (base_path, base_query) = base.target.split_at(base.target.find('?').unwrap_or(base.target.len()));
        let (authority, path, rest) = match (&self.authority, self.path.as_str(), self.rest.as_str()) {
            (Some(authority), path, rest) => (authority.as_str(), path.to_owned(), rest),
            _ if self.scheme.is_some() => ("", String::new(), ""),
            (None, "", rest) => {
                (base.authority.as_str(), base_path.to_owned(), if rest.starts_with('?') { rest } else { base_query })
            }
            (None, path, rest) if path.starts_with('/') => (base.authority.as_str(), path.to_owned(), rest),
            (None, path, rest) => {
                let folder = base_path.rsplit_once('/').map_or("", |(folder, _)| folder);
                (base.authority.as_str(), format!("{folder}/{path}"), rest)
            }
        };
        CheckUrl::parse(&format!("{scheme}://{authority}{}{rest}", without_dots(&path)))
    }
}

/// Removes the segments `.` and `..` from a path that is empty or begins with a slash (section 5.2.4).
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => kept.truncate(kept.len().saturating_sub(1)),
            _ => kept.push(segment),
        }
    }
    if path.ends_with("/.") || path.ends_with("/..") {
        kept.push("");
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(reference: &str) -> Result<String, &'static str> {
        let url = Location::new(reference.as_bytes()).resolve(&CheckUrl::parse("http://a/b/c/d;p?q")?)?;
        Ok(format!("{}://{}{}", if url.is_https { "https" } else { "http" }, url.authority, url.target))
    }

    #[test]
    fn references_are_resolved_as_in_section_5_4() {
        for (reference, url) in [
            ("g", "http://a/b/c/g"),
            ("./g/", "http://a/b/c/g/"),
            ("/g", "http://a/g"),
            ("//g", "http://g/"),
            ("?y", "http://a/b/c/d;p?y"),
            ("#s", "http://a/b/c/d;p?q"),
            ("g?y/../x#s", "http://a/b/c/g?y/../x"),
            (".", "http://a/b/c/"),
            ("..", "http://a/b/"),
            ("../../../g", "http://a/g"),
            ("g..", "http://a/b/c/g.."),
            ("/x:y//z?u=http://b", "http://a/x:y//z?u=http://b"),
            ("HTTPS://u:p@[::1]:8/x/../y", "https://[::1]:8/y"),
            ("/a b\r\u{e9}", "http://a/a%20b%0D%C3%A9"),
        ] {
            assert_eq!(resolve(reference), Ok(url.to_owned()), "{reference}");
        }
        for reference in ["ftp://a/", "http:g", "://a", "//", "http://a:0/", "http://0.0.0.0/", &"g".repeat(2048)] {
            assert!(resolve(reference).is_err(), "{reference}");
        }
    }
}
