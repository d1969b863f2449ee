//! Validates TLS files and describes their faults, in the same words at startup, on reload, for `-t` and for `holdfast
//! doctor`.
//!
//! There are two kinds of fault: unusable files ([`super::load::load`] fails), and a certificate that loads but
//! that peers will reject. With the second kind a server still starts, so that an operator can reach it, but a reload
//! does not accept such a certificate.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use rustls::{CertificateError, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use crate::base::secret;
use crate::base::time::{WallTime, format_rfc3339};
use crate::config::https::is_role_name;
use crate::conn::Security;
use crate::conn::sniff::{self, Transport};
use crate::conn::tls::TlsClient;
use crate::wire::pem::PemError;

use super::path::{CertificationPath, Link};
use super::trust::{ClientAuth, ServerAuth, Trust};
use super::{handshake, lists};

/// Remedy for an unsuitable certificate.
const MAKE_NEW: &str = "have a new one made, for example with \"holdfast tls cert --server\"";
/// Remedy for an unsuitable certificate of a relay.
const MAKE_NEW_FOR_RELAY: &str = "have a new one made, for example with \"holdfast tls cert --relay\"";
/// The name that is asked for where names are not verified.
const ANY_NAME: &str = "server.invalid";

/// The extent of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The files cannot be used, or every peer refuses the certificate.
    Unusable,
    /// The present time is outside the validity period of a certificate.
    Dates,
    /// Other servers do not admit this one, which does not matter while it is alone.
    Membership,
    /// The revocation lists do not fit the CAs, which affects some callers.
    Lists,
}

/// A problem with a configured file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The configuration key.
    pub key: &'static str,
    /// Path of the file; empty if the key is not set.
    pub file: String,
    /// Description of the problem.
    pub cause: String,
    /// Suggested remedy.
    pub remedy: String,
    pub(crate) kind: FaultKind,
}

impl Fault {
    pub(in crate::edge) fn new(
        key: &'static str,
        file: &Path,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Fault {
        Fault { key, file: secret::path(file), cause: cause.into(), remedy: remedy.into(), kind: FaultKind::Unusable }
    }

    pub(super) fn of_kind(self, kind: FaultKind) -> Fault {
        Fault { kind, ..self }
    }

    pub(super) fn of_pem(key: &'static str, file: &Path, error: &PemError) -> Fault {
        Fault::new(key, file, error.cause(), error.remedy(file))
    }

    /// The file and what is wrong with it.
    pub(crate) fn detail(&self) -> String {
        if self.file.is_empty() { self.cause.clone() } else { format!("{}: {}", self.file, self.cause) }
    }
}

impl fmt::Display for Fault {
    /// `KEY: FILE: CAUSE; REMEDY`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; {}", self.key, self.detail(), self.remedy)
    }
}

/// A configured certificate chain.
pub(super) struct PresentedChain<'a> {
    /// The configuration key of the file.
    pub(super) key: &'static str,
    pub(super) cert_file: &'a Path,
    /// The certificates of the file, ours first.
    pub(super) chain: &'a [CertificateDer<'static>],
    pub(super) path: CertificationPath<'a>,
    pub(super) is_relay: bool,
}

/// The side of a connection on which a certificate is presented.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// To clients, which expect this name; `None` if they do not check it.
    Listen(Option<&'a str>),
    /// To servers.
    Dial,
}

impl PresentedChain<'_> {
    fn fault(&self, cause: impl Into<String>, remedy: &str) -> Fault {
        Fault::new(self.key, self.cert_file, cause, remedy)
    }

    fn make_new(&self) -> &'static str {
        if self.is_relay { MAKE_NEW_FOR_RELAY } else { MAKE_NEW }
    }

    /// Returns a fault for each certificate in use that is not valid at the time `now`.
    pub(super) fn check_dates(&self, now: WallTime) -> Vec<Fault> {
        let check = |link: &Link<'_>| {
            let which = match link.position {
                0 => "the certificate".to_owned(),
                position => format!("certificate {} of the file", position + 1),
            };
            if link.ends() <= now.unix_seconds() {
                let cause = format!("{which} has expired: it ended {}", format_rfc3339(link.ends(), 0));
                return Some(self.fault(cause, self.make_new()));
            }
            let cause = format!("{which} is not good yet: it begins {}", format_rfc3339(link.begins(), 0));
            (link.begins() > now.unix_seconds()).then(|| self.fault(cause, "is the clock of this machine right?"))
        };
        self.path.chain.iter().filter_map(check).map(|fault| fault.of_kind(FaultKind::Dates)).collect()
    }

    /// Returns a fault if the chain depends on an expired CA. This server accepts such a CA, but Nomad agents do not.
    pub(super) fn check_authority(&self, trust: &Trust<'_>, now: WallTime) -> Option<Fault> {
        self.path.authority.as_ref().filter(|authority| authority.ends() <= now.unix_seconds())?;
        let cause = format!("the CA that signed {} has expired", self.key);
        let remedy = "make a new CA, and sign new certificates with it: see holdfast-setups(7)";
        Some(Fault::new("tls.ca_file", trust.ca_file, cause, remedy).of_kind(FaultKind::Dates))
    }

    /// Returns a fault if no client accepts the certificate from a listener, whichever CAs it has.
    pub(super) fn check_listening(&self) -> Option<Fault> {
        let uses = self.path.chain.first()?.certificate.extended_key_usage().ok()??.value;
        (!uses.server_auth && !uses.any).then(|| self.lacks_use(Purpose::Listen(None)))
    }

    /// Verifies the chain as a peer with the same CAs and revocation lists would, apart from its dates.
    ///
    /// # Errors
    /// The reason why that peer would refuse it.
    pub(super) fn verify(&self, trust: &Trust<'_>, purpose: Purpose<'_>, now: WallTime) -> Result<(), Fault> {
        let Some((own, between)) = self.chain.split_first() else { return Ok(()) };
        // Verify at a time when the chain is valid, so that the name and CA of an expired certificate are checked too.
        let until = self.path.chain.iter().map(|link| link.ends() - 1).fold(now.unix_seconds(), i64::min);
        let at = unix_time(self.path.chain.iter().map(Link::begins).fold(until, i64::max));
        let verdict = match purpose {
            Purpose::Dial => trust.of_clients(ClientAuth::Required)?.verify_client_cert(own, between, at).map(drop),
            Purpose::Listen(name) => {
                let verifier = trust.of_servers(if name.is_some() { ServerAuth::Name } else { ServerAuth::Chain })?;
                verifier.verify_server_cert(own, between, &self.server_name(name)?, &[], at).map(drop)
            }
        };
        verdict.map_err(|error| self.explain(&error, trust, purpose))
    }

    /// Connects to our own RPC listener in memory, and applies the rule by which a server admits another one. The
    /// dialling side expects `name`.
    ///
    /// # Errors
    /// The reason why two processes with these files would not work together.
    pub(super) fn try_handshake(
        &self,
        (dial, rpc): (&TlsClient, &Security),
        name: Option<&str>,
        now: WallTime,
    ) -> Result<(), Fault> {
        let Some(listener) = &rpc.tls else { return Ok(()) };
        let (requested, now) = (self.server_name(name)?, unix_time(now.unix_seconds()));
        let seen = handshake::perform(&dial.config, &listener.config, requested, now)
            .map_err(|error| self.fault(format!("a handshake with these files fails: {error}"), self.make_new()))?;
        if self.is_relay || sniff::is_server(Transport::Tls(Some(&seen)), rpc) {
            return Ok(());
        }
        let name = name.unwrap_or_default();
        let cause = format!("the certificate is for {name} only by a wildcard, so other servers do not admit this one");
        let remedy = format!("have it made with the exact name {name}");
        Err(self.fault(cause, &remedy).of_kind(FaultKind::Membership))
    }

    fn server_name(&self, name: Option<&str>) -> Result<ServerName<'static>, Fault> {
        let name = name.unwrap_or(ANY_NAME);
        ServerName::try_from(name.to_owned()).map_err(|_| {
            self.fault(format!("no certificate can be made for {name}"), "see region in the configuration")
        })
    }

    fn lacks_use(&self, purpose: Purpose<'_>) -> Fault {
        let cause = "the certificate is for listening only (it lacks the use clientAuth)";
        match purpose {
            Purpose::Listen(_) => {
                self.fault("the certificate is for callers only (it lacks the use serverAuth)", self.make_new())
            }
            Purpose::Dial if self.is_relay => self
                .fault(cause, "name the relay's client certificate in relay.cert_file, and its key in relay.key_file"),
            Purpose::Dial => self
                .fault(
                    format!("{cause}, so this server cannot connect to others"),
                    "have it made for both server and client authentication",
                )
                .of_kind(FaultKind::Membership),
        }
    }

    /// Words the error with which a peer refuses the chain.
    fn explain(&self, error: &Error, trust: &Trust<'_>, purpose: Purpose<'_>) -> Fault {
        let (ca, crl) = (secret::path(trust.ca_file), trust.crl_file.map(secret::path).unwrap_or_default());
        if self.path.chain.first().is_some_and(|own| own.certificate.is_ca()) {
            return self.fault(
                "the certificate is a CA certificate (it has CA:TRUE), which cannot identify a server",
                "name it in tls.ca_file, and have it sign a certificate with CA:FALSE: \"holdfast tls cert\" does",
            );
        }
        let why = if let Error::InvalidCertificate(why) = error { Some(why) } else { None };
        match (why, purpose) {
            (
                Some(CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }),
                Purpose::Listen(Some(name)),
            ) if !is_role_name(name) => self.fault(
                format!("the certificate is not for {name}, which alone names a server"),
                "have one made with that name in subjectAltName, or correct datacenter and domain",
            ),
            (
                Some(CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }),
                Purpose::Listen(Some(name)),
            ) => self.fault(
                format!("the certificate is not for {name}, which tls.verify_server_hostname demands"),
                "make one with \"holdfast tls cert --server\" and the right --region, or set tls.verify_server_hostname = false",
            ),
            (Some(CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }), _) => {
                self.lacks_use(purpose)
            }
            (Some(CertificateError::Revoked), _) => {
                self.fault(format!("tls.crl_file = {crl} revokes this very certificate"), self.make_new())
            }
            (Some(CertificateError::UnsupportedSignatureAlgorithmContext { .. }), _) => self.fault(
                "the chain is signed with an algorithm that is not accepted, such as SHA-1",
                "have it signed with SHA-256 or better",
            ),
            _ if self.path.authority.is_none() => self.fault(
                format!("no CA of tls.ca_file = {ca} has signed the certificate"),
                "add its CA to that file, and any intermediate certificates to cert_file",
            ),
            _ => self.lacks_list(trust).unwrap_or_else(|| self.fault(error.to_string(), self.make_new())),
        }
    }

    /// Returns a fault if there are revocation lists, but none of an issuer on the path.
    fn lacks_list(&self, trust: &Trust<'_>) -> Option<Fault> {
        let (crl, known) = (secret::path(trust.crl_file?), lists::parse(&trust.revoked));
        let (above, issuer) = self.path.issuers().enumerate().find(|(_, issuer)| !lists::cover(&known, issuer))?;
        let (signed, remedy) = match above {
            0 => ("the certificate", "add its list: \"holdfast tls crl\" makes one"),
            _ => ("an intermediate certificate", "add its list, or add the intermediate certificate to tls.ca_file"),
        };
        let cause = format!("tls.crl_file = {crl} has no list of the CA that signed {signed}, {}", named(issuer));
        Some(self.fault(cause, remedy))
    }
}

/// Returns a fault if the revocation lists would lock out the holders of valid certificates, or overlook revoked ones.
pub(super) fn check_lists(trust: &Trust<'_>, authorities: &[Link<'_>], now: WallTime) -> Option<Fault> {
    let crl_file = trust.crl_file?;
    let fault = |cause: String, remedy| Fault::new("tls.crl_file", crl_file, cause, remedy).of_kind(FaultKind::Lists);
    if trust.ignores_lists {
        let cause = "too many lists have the same issuer name, so only the first of each name is used";
        return Some(fault(cause.to_owned(), "keep only the newest list of each CA"));
    }
    let known = lists::parse(&trust.revoked);
    // Chains end at the first trusted CA, so a root needs no list if its intermediate is trusted too.
    let is_above_another =
        |root: &Link<'_>| authorities.iter().any(|other| !other.is_same_holder(root) && root.has_signed(other));
    let mut in_use = authorities.iter().filter(|one| one.ends() > now.unix_seconds());
    let uncovered = in_use.find(|one| !lists::cover(&known, one) && !is_above_another(one))?;
    let cause = format!(
        "there is no list of CA {} of tls.ca_file, {}, so every certificate that it signed is refused",
        uncovered.position + 1,
        named(uncovered)
    );
    Some(fault(cause, "append its list, which \"holdfast tls crl\" makes, or take it out of tls.ca_file"))
}

/// Returns the quoted subject of a certificate.
fn named(link: &Link<'_>) -> String {
    format!("{:?}", link.certificate.subject().to_string())
}

fn unix_time(unix_seconds: i64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(u64::try_from(unix_seconds).unwrap_or(0)))
}
