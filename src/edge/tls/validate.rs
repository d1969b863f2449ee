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
use rustls::{CertificateError, Error, RootCertStore};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::base::secret;
use crate::base::time::{WallTime, format_rfc3339};
use crate::wire::pem::PemError;

/// Remedy for an unsuitable certificate.
const MAKE_NEW: &str = "have a new one made, for example with \"holdfast tls cert --server\"";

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
    pub(in crate::edge) cert_file: &'a Path,
    /// Our certificate first, then those between it and the authority.
    pub(in crate::edge) chain: &'a [CertificateDer<'static>],
    /// The CAs and the server verifier; `None` if no peer verifies this server with them.
    pub(super) trust: Option<ChainTrust<'a>>,
    /// The name that clients expect; `None` if they do not check it.
    pub(in crate::edge) name: Option<String>,
}

/// The CAs and revocation list with which peers verify the certificate.
pub(in crate::edge) struct ChainTrust<'a> {
    pub(in crate::edge) ca_file: &'a Path,
    pub(in crate::edge) crl_file: Option<&'a Path>,
    pub(super) authorities: &'a [CertificateDer<'static>],
    pub(super) verifier: &'a WebPkiServerVerifier,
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
            faults.push(Fault::new("tls.cert_file", shown.cert_file, cause, MAKE_NEW));
        } else if begins > now.unix_seconds() {
            let cause = format!("{which} is not good yet: it begins {}", format_rfc3339(begins, 0));
            faults.push(Fault::new("tls.cert_file", shown.cert_file, cause, "is the clock of this machine right?"));
        }
    }
    if let (Some(trust), Some((first, between))) = (&shown.trust, shown.chain.split_first()) {
        // Verify at a time when the chain is valid, so that the name and CA of an expired certificate are checked too.
        let at = now.unix_seconds().min(until.saturating_sub(1)).max(from);
        faults.extend(validate_chain(shown, trust, first, between, at, now));
    }
    faults
}

fn validate_chain(
    shown: &PresentedChain<'_>,
    trust: &ChainTrust<'_>,
    first: &CertificateDer<'_>,
    between: &[CertificateDer<'_>],
    at: i64,
    now: WallTime,
) -> Option<Fault> {
    let name = shown.name.as_deref().unwrap_or("server.invalid");
    let fault = |cause: String, remedy: &str| Some(Fault::new("tls.cert_file", shown.cert_file, cause, remedy));
    let Ok(asked) = ServerName::try_from(name.to_owned()) else {
        return fault(format!("no certificate can be made for {name}"), "see region in the configuration");
    };
    let at = UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(at).unwrap_or(0)));
    let verdict = |verifier: &WebPkiServerVerifier| match verifier.verify_server_cert(first, between, &asked, &[], at) {
        Err(Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        )) if shown.name.is_none() => Ok(()),
        verdict => verdict.map(|_| ()),
    };
    let why = match verdict(trust.verifier) {
        Ok(()) => return ended_authority(trust, &verdict, now),
        Err(Error::InvalidCertificate(why)) => why,
        Err(error) => return fault(error.to_string(), MAKE_NEW),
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
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            fault("the certificate is for callers only (it lacks the use serverAuth)".to_owned(), MAKE_NEW)
        }
        CertificateError::Revoked => fault(format!("tls.crl_file = {crl} revokes this very certificate"), MAKE_NEW),
        CertificateError::UnknownRevocationStatus => fault(
            format!("tls.crl_file = {crl} has no list of the authority that signed the certificate"),
            "add its list: \"holdfast tls crl\" makes one",
        ),
        other => fault(Error::InvalidCertificate(other).to_string(), MAKE_NEW),
    }
}

/// Returns a fault if the chain depends on an expired CA. This server accepts such a CA, but Nomad agents do not.
fn ended_authority(
    trust: &ChainTrust<'_>,
    verdict: &dyn Fn(&WebPkiServerVerifier) -> Result<(), Error>,
    now: WallTime,
) -> Option<Fault> {
    let is_good = |one: &&CertificateDer<'static>| validity(one).is_none_or(|(_, ends)| ends > now.unix_seconds());
    let good: Vec<_> = trust.authorities.iter().filter(is_good).collect();
    if good.len() == trust.authorities.len() {
        return None;
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(good.into_iter().cloned());
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    // Without any authority there is no verifier.
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().ok();
    if verifier.is_some_and(|verifier| verdict(&verifier).is_ok()) {
        return None;
    }
    let cause = "the authority that signed tls.cert_file has expired";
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
