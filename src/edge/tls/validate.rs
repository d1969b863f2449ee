//! Validates TLS files and describes their faults, in the same words at startup, on reload, for `-t` and for `holdfast
//! doctor`.
//!
//! There are two kinds of fault: unusable files ([`super::load::load`] fails), and a certificate that loads but
//! that peers will reject. With the second kind a server still starts, so that an operator can reach it, but a reload
//! does not accept such a certificate.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::base::secret;
use crate::base::time::{WallTime, format_rfc3339};
use crate::wire::pem::PemError;

/// Remedy for an unsuitable certificate.
const MAKE_NEW: &str = "have a new one made, for example with \"holdfast tls cert --server\"";
/// Remedy for an unsuitable certificate of a relay.
const MAKE_NEW_FOR_RELAY: &str = "have a new one made, for example with \"holdfast tls cert --relay\"";

/// A problem with a configured file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The configuration key.
    pub key: &'static str,
    /// Path of the file; empty if the key is not set.
    pub file: String,
    /// Description of the problem.
    pub cause: String,
    /// Suggested remedy.
    pub remedy: String,
}

impl Fault {
    pub(in crate::edge) fn new(
        key: &'static str,
        file: &Path,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Fault {
        Fault { key, file: secret::path(file), cause: cause.into(), remedy: remedy.into() }
    }

    pub(super) fn of_pem(key: &'static str, file: &Path, error: &PemError) -> Fault {
        Fault::new(key, file, error.cause(), error.remedy(file))
    }

    /// The file and what is wrong with it.
    pub fn detail(&self) -> String {
        if self.file.is_empty() { self.cause.clone() } else { format!("{}: {}", self.file, self.cause) }
    }
}

impl fmt::Display for Fault {
    /// `KEY: FILE: CAUSE; REMEDY`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.key, self.detail(), self.remedy)
    }
}

/// A configured certificate chain and what it is verified against.
pub(in crate::edge) struct PresentedChain<'a> {
    /// The configuration key of the file.
    pub(super) key: &'static str,
    pub(in crate::edge) cert_file: &'a Path,
    /// Our certificate first, then those between it and the authority.
    pub(in crate::edge) chain: &'a [CertificateDer<'static>],
    /// The CAs and the revocation list; `None` if no peer verifies the chain with them.
    pub(super) trust: Option<ChainTrust<'a>>,
    pub(super) purpose: Purpose,
    pub(super) is_relay: bool,
}

/// The side of a connection on which a certificate is presented.
pub(super) enum Purpose {
    /// To clients, which expect this name; `None` if they do not check it.
    Listen(Option<String>),
    /// To servers.
    Dial,
}

impl PresentedChain<'_> {
    fn fault(&self, cause: String, remedy: &str) -> Fault {
        Fault::new(self.key, self.cert_file, cause, remedy)
    }

    fn make_new(&self) -> &'static str {
        if self.is_relay { MAKE_NEW_FOR_RELAY } else { MAKE_NEW }
    }

    /// Verifies the chain as a peer would that has these CAs and revocation lists.
    fn verify(
        &self,
        authorities: &[CertificateDer<'static>],
        revoked: &[CertificateRevocationListDer<'static>],
        (asked, at): (&ServerName<'_>, UnixTime),
    ) -> Result<(), Error> {
        let (first, between) = self.chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let (roots, provider) = (Arc::new(roots), Arc::new(rustls::crypto::ring::default_provider()));
        let unbuilt = |error: rustls::server::VerifierBuilderError| Error::General(error.to_string());
        let Purpose::Listen(name) = &self.purpose else {
            let builder = WebPkiClientVerifier::builder_with_provider(roots, provider).with_crls(revoked.to_vec());
            return builder.build().map_err(unbuilt)?.verify_client_cert(first, between, at).map(|_| ());
        };
        let builder = WebPkiServerVerifier::builder_with_provider(roots, provider).with_crls(revoked.to_vec());
        match builder.build().map_err(unbuilt)?.verify_server_cert(first, between, asked, &[], at) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if name.is_none() => Ok(()),
            verdict => verdict.map(|_| ()),
        }
    }
}

/// The CAs and revocation list with which peers verify the certificate.
pub(in crate::edge) struct ChainTrust<'a> {
    pub(in crate::edge) ca_file: &'a Path,
    pub(in crate::edge) crl_file: Option<&'a Path>,
    pub(super) authorities: &'a [CertificateDer<'static>],
    pub(super) revoked: &'a [CertificateRevocationListDer<'static>],
}

/// Returns the reasons why peers would reject the certificate at the time `now`.
pub(super) fn validate(shown: &PresentedChain<'_>, now: WallTime) -> Vec<Fault> {
    let mut faults = Vec::new();
    let (mut from, mut until) = (i64::MIN, i64::MAX);
    for (at, certificate) in shown.chain.iter().enumerate() {
        let Some((begins, ends)) = validity(certificate) else { continue };
        (from, until) = (from.max(begins), until.min(ends));
        let which = if at == 0 { "the certificate".to_owned() } else { format!("certificate {} of the file", at + 1) };
        if ends <= now.unix_seconds() {
            let cause = format!("{which} has expired: it ended {}", format_rfc3339(ends, 0));
            faults.push(shown.fault(cause, shown.make_new()));
        } else if begins > now.unix_seconds() {
            let cause = format!("{which} is not good yet: it begins {}", format_rfc3339(begins, 0));
            faults.push(shown.fault(cause, "is the clock of this machine right?"));
        }
    }
    if let Some(trust) = &shown.trust {
        // Verify at a time when the chain is valid, so that the name and CA of an expired certificate are checked too.
        let at = now.unix_seconds().min(until.saturating_sub(1)).max(from);
        faults.extend(validate_chain(shown, trust, at, now));
    }
    faults
}

fn validate_chain(shown: &PresentedChain<'_>, trust: &ChainTrust<'_>, at: i64, now: WallTime) -> Option<Fault> {
    let name = if let Purpose::Listen(Some(name)) = &shown.purpose { name.as_str() } else { "server.invalid" };
    let (fault, make_new) = (|cause: String, remedy: &str| Some(shown.fault(cause, remedy)), shown.make_new());
    let Ok(asked) = ServerName::try_from(name.to_owned()) else {
        return fault(format!("no certificate can be made for {name}"), "see region in the configuration");
    };
    let at = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(at).unwrap_or(0)));
    let why = match shown.verify(trust.authorities, trust.revoked, (&asked, at)) {
        Ok(()) => return ended_authority(shown, trust, (&asked, at), now),
        Err(Error::InvalidCertificate(why)) => why,
        Err(error) => return fault(error.to_string(), make_new),
    };
    let (ca, crl) = (secret::path(trust.ca_file), trust.crl_file.map(secret::path).unwrap_or_default());
    match why {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => fault(
            format!("the certificate is not for {name}, which tls.verify_server_hostname demands"),
            "make one with \"holdfast tls cert --server\" and the right --region, or set tls.verify_server_hostname = false",
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => fault(
            format!("no authority of tls.ca_file = {ca} has signed the certificate"),
            "add its authority to that file, and to cert_file what is between them",
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => match shown.purpose {
            Purpose::Listen(_) => {
                fault("the certificate is for callers only (it lacks the use serverAuth)".to_owned(), make_new)
            }
            Purpose::Dial => fault(
                "the certificate is for listening only (it lacks the use clientAuth)".to_owned(),
                "name the relay's client certificate in relay.cert_file, and its key in relay.key_file",
            ),
        },
        CertificateError::Revoked => fault(format!("tls.crl_file = {crl} revokes this very certificate"), make_new),
        CertificateError::UnknownRevocationStatus => fault(
            format!("tls.crl_file = {crl} has no list of the authority that signed the certificate"),
            "add its list: \"holdfast tls crl\" makes one",
        ),
        other => fault(Error::InvalidCertificate(other).to_string(), make_new),
    }
}

/// Returns a fault if the chain depends on an expired CA. This server accepts such a CA, but Nomad agents do not.
fn ended_authority(
    shown: &PresentedChain<'_>,
    trust: &ChainTrust<'_>,
    asked: (&ServerName<'_>, UnixTime),
    now: WallTime,
) -> Option<Fault> {
    let is_good = |one: &&CertificateDer<'static>| validity(one).is_none_or(|(_, ends)| ends > now.unix_seconds());
    let good: Vec<_> = trust.authorities.iter().filter(is_good).cloned().collect();
    if good.len() == trust.authorities.len() || shown.verify(&good, &[], asked).is_ok() {
        return None;
    }
    let cause = format!("the authority that signed {} has expired", shown.key);
    Some(Fault::new(
        "tls.ca_file",
        trust.ca_file,
        cause,
        "make a new authority and certificates by it: see holdfast-tls(1)",
    ))
}

/// Begin and end, seconds since the Unix epoch. `None` where they cannot be read.
fn validity(certificate: &CertificateDer<'_>) -> Option<(i64, i64)> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let validity = parsed.validity();
    Some((validity.not_before.timestamp(), validity.not_after.timestamp()))
}
