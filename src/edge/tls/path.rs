//! Finds the certification path that is in use: the certificates that lead from ours to a CA.
//!
//! A file may hold more than that, such as a cross-signature for clients with an older root. rustls does not tell which
//! path it has accepted, so the search is repeated here. It selects the dates that count, and never grants trust.

use std::cmp::Reverse;

use rustls_pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Maximum number of partial paths that are examined, as certificates may sign each other in a cycle.
const STEPS_MAX: usize = 64;

/// A parsed certificate and its position in its file.
#[derive(Clone)]
pub(super) struct Link<'a> {
    pub(super) position: usize,
    pub(super) certificate: X509Certificate<'a>,
}

impl Link<'_> {
    /// Start of the validity period, in seconds since the Unix epoch.
    pub(super) fn begins(&self) -> i64 {
        self.certificate.validity().not_before.timestamp()
    }

    /// End of the validity period, in seconds since the Unix epoch.
    pub(super) fn ends(&self) -> i64 {
        self.certificate.validity().not_after.timestamp()
    }

    pub(super) fn has_signed(&self, other: &Link<'_>) -> bool {
        self.certificate.subject().as_raw() == other.certificate.issuer().as_raw()
            && other.certificate.verify_signature(Some(self.certificate.public_key())).is_ok()
    }

    /// Whether both certificates have the same name and key, as a CA has after it was renewed or cross-signed.
    pub(super) fn is_same_holder(&self, other: &Link<'_>) -> bool {
        let (ours, theirs) = (&self.certificate, &other.certificate);
        ours.subject().as_raw() == theirs.subject().as_raw() && ours.public_key().raw == theirs.public_key().raw
    }
}

/// Parses the certificates of a file. Skips those that cannot be parsed, which TLS does not use either.
pub(super) fn parse<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<Link<'a>> {
    let link = |(position, der): (usize, &'a CertificateDer<'_>)| {
        Some(Link { position, certificate: X509Certificate::from_der(der).ok()?.1 })
    };
    certificates.iter().enumerate().filter_map(link).collect()
}

/// A certification path.
#[derive(Clone, Default)]
pub(super) struct CertificationPath<'a> {
    /// Our certificate, then the intermediate ones.
    pub(super) chain: Vec<Link<'a>>,
    /// The CA that signed the last of them, if it is known.
    pub(super) authority: Option<Link<'a>>,
}

impl<'a> CertificationPath<'a> {
    /// Returns the path that stays valid longest from `now`, in seconds since the Unix epoch.
    ///
    /// If none leads to one of the `authorities`, the path ends with the issuer of our certificate: peers may trust the
    /// certificates above it directly.
    pub(super) fn in_use(chain: &'a [CertificateDer<'_>], authorities: &[Link<'a>], now: i64) -> CertificationPath<'a> {
        let links = parse(chain);
        let Some(own) = links.first().filter(|own| own.position == 0) else { return CertificationPath::default() };
        let mut partial = vec![vec![own.clone()]];
        let mut complete = Vec::new();
        for step in 0..STEPS_MAX {
            let Some(chain) = partial.get(step).cloned() else { break };
            let Some(last) = chain.last() else { break };
            for authority in authorities.iter().filter(|authority| authority.has_signed(last)) {
                complete.push(CertificationPath { chain: chain.clone(), authority: Some(authority.clone()) });
            }
            let unused = links.iter().filter(|link| !chain.iter().any(|used| used.is_same_holder(link)));
            for issuer in unused.filter(|issuer| issuer.has_signed(last)) {
                partial.push(chain.iter().chain([issuer]).cloned().collect());
            }
        }
        let rank = |path: &CertificationPath<'_>| {
            let has_begun = path.issuers().all(|issuer| issuer.begins() <= now);
            (has_begun, path.issuers().map(Link::ends).min(), Reverse(path.chain.len()))
        };
        let open_ended = |chain| CertificationPath { chain, authority: None };
        let to_issuer = partial.into_iter().filter(|chain| chain.len() == 2).map(open_ended);
        let best = complete.into_iter().max_by_key(rank).or_else(|| to_issuer.max_by_key(rank));
        best.unwrap_or_else(|| open_ended(vec![own.clone()]))
    }

    /// Returns the certificates that sign on this path, beginning with the issuer of ours.
    pub(super) fn issuers(&self) -> impl Iterator<Item = &Link<'a>> {
        self.chain.iter().skip(1).chain(&self.authority)
    }
}
