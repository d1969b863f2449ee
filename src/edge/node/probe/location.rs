//! Resolves the Location of a redirect against the URL of its request. Section numbers are those of RFC 3986.

use oxiri::IriRef;

use crate::base::ascii::percent_encoded;
use crate::base::host::split_credentials;
use crate::config::node::url::CheckUrl;
use crate::edge::node::secrets::Secrets;

/// A URI reference (section 4.1). It has no `Debug`, because its parts may be secret.
pub(super) struct Location(IriRef<String>);

impl Location {
    /// Splits the value of a Location field. Spaces and bytes beyond ASCII are percent-encoded.
    pub(super) fn new(value: &[u8]) -> Location {
        Location(IriRef::parse_unchecked(percent_encoded(value)))
    }

    /// Makes secrets of all but the scheme and the host. A server may put a session or a ticket even into the path.
    pub(super) fn add_to(&self, secrets: &mut Secrets) {
        if let (Some(user), _) = split_credentials(self.0.authority().unwrap_or_default()) {
            user.split(':').for_each(|part| secrets.add_encoded(part));
        }
        secrets.add_encoded(self.0.path().trim_start_matches(['.', '/']));
        let rest = self.0.query().into_iter().chain(self.0.fragment());
        secrets.add_values(rest.flat_map(|part| part.split(['?', '#', '&'])));
    }

    /// Whether the reference has a host of its own.
    pub(super) fn names_host(&self) -> bool {
        self.0.authority().is_some()
    }

    /// Returns the URL that the reference stands for (section 5.2.2), without the credentials of `base`.
    ///
    /// # Errors
    /// A description of the problem, which repeats no part of either URL.
    pub(super) fn resolve(&self, base: &CheckUrl) -> Result<CheckUrl, &'static str> {
        // Without its dots, `http:/.//a` would seem to have a host.
        if self.0.is_absolute() && !self.names_host() {
            return CheckUrl::parse(self.0.as_str());
        }
        let base = IriRef::parse_unchecked(base.without_secrets() + &base.query);
        CheckUrl::parse(base.resolve_unchecked(&self.0).as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(reference: &str) -> Result<String, &'static str> {
        let url = Location::new(reference.as_bytes()).resolve(&CheckUrl::parse("http://a/b/c/d;p?q")?)?;
        Ok(url.without_secrets() + &url.query)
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
            ("/{x}|%/./?[%", "http://a/{x}|%/?[%"),
            ("/..//g", "http://a//g"),
            ("/a b\r\u{e9}", "http://a/a%20b%0D%C3%A9"),
        ] {
            assert_eq!(resolve(reference), Ok(url.to_owned()), "{reference}");
        }
        let without_host = ["http:g", "http:/.//g", "http:/..//g/", "://a", "//"];
        for reference in
            without_host.into_iter().chain(["ftp://a/", "http://a:0/", "http://0.0.0.0/", &"g".repeat(8192)])
        {
            assert!(resolve(reference).is_err(), "{reference}");
        }
    }

    proptest::proptest! {
        #[test]
        fn only_a_reference_with_a_host_leads_to_another(reference in "(http:)?[:/?#@.g%]{0,8}") {
            let location = Location::new(reference.as_bytes());
            location.add_to(&mut Secrets::default());
            let stays = resolve(&reference).ok().is_none_or(|url| url.starts_with("http://a/"));
            proptest::prop_assert!(stays || location.names_host());
        }
    }
}
