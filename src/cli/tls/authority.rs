//! A certificate authority. Creates the CA, certificates with the names that servers and agents expect, and revocation
//! lists.
//!
//! Does no I/O: it takes and returns PEM text. Keys are ECDSA on P-256, which every peer's TLS supports. Sources: RFC
//! 5280; Nomad's `tls cert create` for names and key usages.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams, SanType, SerialNumber,
    date_time_ymd,
};
use rustls_pki_types::{CertificateDer, DnsName};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

use crate::base::time::WallTime;
use crate::edge::sys::entropy;
use crate::edge::tls::expiry::DAY_SECONDS;
use crate::wire::certificate::{Validity, new_key_pair, since_1970, template};
use crate::wire::pem::{self, PemError};

/// Backdating of the validity period, for hosts whose clock is behind just after boot.
const EARLY_SECONDS: i64 = 3_600;
/// Maximum length of a CA's name in bytes (RFC 5280, ub-common-name).
const NAME_BYTES_MAX: usize = 64;

/// The role of a certificate's holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A server, which accepts connections and dials other servers.
    Server,
    /// A node's agent, which dials servers and accepts calls on those connections.
    Client,
    /// A person or a program that only calls.
    Cli,
    /// A relay towards its callers. It has a server's name, because agents accept no other, but cannot dial.
    RelayListener,
    /// A relay towards the servers. It has a node's name too, because it makes the calls of nodes.
    RelayClient,
}

impl Role {
    /// Returns the first label of the role's DNS name, which is also the default stem of its file names.
    pub(super) fn word(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Client => "client",
            Role::Cli => "cli",
            Role::RelayListener | Role::RelayClient => "relay",
        }
    }
}

/// A certificate and its key, both PEM.
pub(super) struct Issued {
    pub(super) certificate: String,
    pub(super) key: String,
    /// The names that the certificate is valid for, for display.
    pub(super) names: Vec<String>,
    /// Expiry time, in seconds since the Unix epoch.
    pub(super) ends: i64,
}

/// The parameters of a certificate to issue.
pub(super) struct CertRequest<'a> {
    pub(super) role: Role,
    pub(super) region: &'a str,
    pub(super) dns: &'a [String],
    pub(super) ip: &'a [IpAddr],
    pub(super) days: u32,
}

/// A revocation list.
pub(super) struct Revocations {
    pub(super) text: String,
    /// Number of revoked certificates.
    pub(super) count: usize,
    /// Time at which the next list is due, in seconds since the Unix epoch.
    pub(super) next_update: i64,
}

/// Creates a self-signed CA.
///
/// # Errors
/// Fails if the name is not valid in a certificate, or if the random number generator fails.
pub(super) fn make_authority(name: &str, days: u32, now: WallTime) -> Result<Issued, String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control) {
        return Err(format!("{name:?} cannot be the name of a CA: write 1 to {NAME_BYTES_MAX} bytes of text"));
    }
    let ends = now.unix_seconds() + i64::from(days) * DAY_SECONDS;
    let mut params = params(name, now, ends)?;
    // Many verifiers, among them older servers, find a revocation list by the subject of its CA alone.
    let unique = format!("{:032x}", entropy::number()?);
    params.distinguished_name.push(DnType::OrganizationalUnitName, unique);
    // The CA signs certificates of servers and clients, never of other authorities.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = new_key_pair()?;
    let certificate = params.self_signed(&key).map_err(|error| error.to_string())?;
    Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), names: vec![name.to_owned()], ends })
}

/// An authority that can sign.
pub(super) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    /// Parses a CA from its PEM certificate and key.
    ///
    /// # Errors
    /// Fails if the certificate is not a CA's, or if the key does not match it. The error never quotes the key.
    pub(super) fn read(certificate: &[u8], key: &[u8]) -> Result<Authority, AuthorityError> {
        let der = first_certificate(certificate).map_err(AuthorityError::CertificateFile)?;
        let wrong = |why: &str| AuthorityError::Certificate(why.to_owned());
        let (_, parsed) = X509Certificate::from_der(&der).map_err(|_| wrong("the certificate cannot be read"))?;
        if !parsed.is_ca() {
            return Err(wrong("it is not the certificate of a CA: it cannot sign others"));
        }
        let key = pem::private_key(key).map_err(AuthorityError::KeyFile)?;
        let key = pem::pkcs8(&key, parsed.public_key().raw).and_then(|key| KeyPair::try_from(key).ok());
        let Some(key) = key.filter(|key| parsed.public_key().raw == key.subject_public_key_info()) else {
            return Err(AuthorityError::Key("the key does not match the CA's certificate".to_owned()));
        };
        let issuer = Issuer::from_ca_cert_der(&der, key).map_err(|error| wrong(&error.to_string()))?;
        Ok(Authority { issuer, certificate: der })
    }

    /// Issues a certificate.
    ///
    /// # Errors
    /// Fails if the region or a name is not valid in a certificate, or if the CA has expired.
    pub(super) fn issue(&self, wanted: &CertRequest<'_>, now: WallTime) -> Result<Issued, String> {
        let (_, authority) = X509Certificate::from_der(&self.certificate).map_err(|error| error.to_string())?;
        let authority_ends = authority.validity().not_after.timestamp();
        if authority_ends <= now.unix_seconds() {
            return Err("the CA's certificate has expired: make a new one with \"holdfast tls ca\"".to_owned());
        }
        let name = format!("{}.{}.nomad", wanted.role.word(), wanted.region);
        if DnsName::try_from(name.as_str()).is_err() {
            return Err(format!("--region {:?} cannot be part of a name in a certificate", wanted.region));
        }
        let ends = (now.unix_seconds() + i64::from(wanted.days) * DAY_SECONDS).min(authority_ends);
        let mut params = params(&name, now, ends)?;
        (params.subject_alt_names, params.is_ca) = (alternative_names(&name, wanted)?, IsCa::ExplicitNoCa);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Servers dial each other, and Nomad agents present their certificate on their own listeners.
        params.extended_key_usages = match wanted.role {
            Role::Server | Role::Client => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Role::Cli | Role::RelayClient => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Role::RelayListener => vec![ExtendedKeyUsagePurpose::ServerAuth],
        };
        let key = new_key_pair()?;
        let names = params.subject_alt_names.iter().map(shown).collect();
        let certificate = params.signed_by(&key, &self.issuer).map_err(|error| error.to_string())?;
        Ok(Issued { certificate: certificate.pem(), key: key.serialize_pem(), names, ends })
    }

    /// Creates a revocation list of `certificates` and of the entries of `before`, an older list.
    ///
    /// # Errors
    /// Fails if this CA did not sign a certificate or the older list. The error names the file.
    pub(super) fn revoke(
        &self,
        certificates: &[(PathBuf, Vec<u8>)],
        before: Option<(&Path, &[u8])>,
        days: u32,
        now: WallTime,
    ) -> Result<Revocations, String> {
        let (_, authority) = X509Certificate::from_der(&self.certificate).map_err(|error| error.to_string())?;
        let mut revoked = before.map(|(file, text)| known(file, text, &authority)).transpose()?.unwrap_or_default();
        for (file, text) in certificates {
            let der = first_certificate(text).map_err(|error| error.in_file(file))?;
            let file = file.display();
            let (_, parsed) =
                X509Certificate::from_der(&der).map_err(|_| format!("{file}: the certificate cannot be read"))?;
            if parsed.verify_signature(Some(authority.public_key())).is_err() {
                return Err(format!("{file}: another CA signed it: {}", parsed.issuer()));
            }
            if !revoked.iter().any(|(serial, _)| serial == parsed.raw_serial()) {
                revoked.push((parsed.raw_serial().to_vec(), now.unix_seconds()));
            }
        }
        let next_update = now.unix_seconds() + i64::from(days) * DAY_SECONDS;
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(1970, 1, 1) + since_1970(now.unix_seconds() - EARLY_SECONDS),
            next_update: date_time_ymd(1970, 1, 1) + since_1970(next_update),
            // Later lists have higher numbers, whoever makes them.
            crl_number: SerialNumber::from(u64::try_from(now.unix_seconds()).unwrap_or(0)),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(|(serial, at)| entry(serial, *at)).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).map_err(|error| error.to_string())?;
        let text = list.pem().map_err(|error| error.to_string())?;
        Ok(Revocations { text, count: revoked.len(), next_update })
    }
}

/// An error in a CA's certificate or key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AuthorityError {
    /// The certificate is unsuitable.
    Certificate(String),
    /// The key is unsuitable.
    Key(String),
    /// The certificate's file is not valid PEM or has no certificate.
    CertificateFile(PemError),
    /// The key's file is not valid PEM or has no usable key.
    KeyFile(PemError),
}

fn first_certificate(text: &[u8]) -> Result<CertificateDer<'static>, PemError> {
    // There is at least one.
    pem::certificates(text).map(|mut all| all.swap_remove(0))
}

fn entry(serial: &[u8], at: i64) -> RevokedCertParams {
    RevokedCertParams {
        serial_number: SerialNumber::from_slice(serial),
        revocation_time: date_time_ymd(1970, 1, 1) + since_1970(at),
        reason_code: None,
        invalidity_date: None,
    }
}

/// Returns the serial numbers and revocation times in an older list.
fn known(file: &Path, text: &[u8], authority: &X509Certificate<'_>) -> Result<Vec<(Vec<u8>, i64)>, String> {
    let lists = pem::revocations(text).map_err(|error| error.in_file(file))?;
    let file = file.display();
    // This command did not write a file with several lists, and rewriting it would drop all but one.
    let [der] = lists.as_slice() else { return Err(format!("{file}: there is more than one revocation list in it")) };
    let (_, list) =
        CertificateRevocationList::from_der(der).map_err(|_| format!("{file}: the revocation list cannot be read"))?;
    if list.verify_signature(authority.public_key()).is_err() {
        return Err(format!("{file}: it is the list of another CA: {}", list.issuer()));
    }
    let each = list.iter_revoked_certificates();
    Ok(each.map(|one| (one.raw_serial().to_vec(), one.revocation_date.timestamp())).collect())
}

fn params(common_name: &str, now: WallTime, ends: i64) -> Result<CertificateParams, String> {
    Ok(template(common_name, entropy::number()?, Validity { begins: now.unix_seconds() - EARLY_SECONDS, ends }))
}

/// Returns the subject alternative names without duplicates: the role's name, `localhost` and the requested names, then
/// the loopback and the requested addresses.
fn alternative_names(name: &str, wanted: &CertRequest<'_>) -> Result<Vec<SanType>, String> {
    let mut names = Vec::new();
    let of_role = match wanted.role {
        Role::RelayListener => vec![format!("server.{}.nomad", wanted.region)],
        Role::RelayClient => vec![name.to_owned(), format!("client.{}.nomad", wanted.region)],
        Role::Server | Role::Client | Role::Cli => vec![name.to_owned()],
    };
    for dns in of_role.iter().map(String::as_str).chain(["localhost"]).chain(wanted.dns.iter().map(String::as_str)) {
        let bare = dns.strip_prefix("*.").unwrap_or(dns);
        if DnsName::try_from(bare).is_err() || bare.parse::<IpAddr>().is_ok() {
            return Err(format!("--dns {dns:?} is not a name; use --ip for an address"));
        }
        let lower = dns.to_ascii_lowercase();
        if wanted.role == Role::RelayClient && lower.starts_with("server.") && lower.ends_with(".nomad") {
            return Err(format!("--dns {dns:?} would let the relay join the cluster as a server; leave it out"));
        }
        let text = Ia5String::try_from(dns.to_owned()).map_err(|error| error.to_string())?;
        names.push(SanType::DnsName(text));
    }
    let here = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    names.extend(here.iter().chain(wanted.ip).map(|ip| SanType::IpAddress(*ip)));
    let mut once = Vec::with_capacity(names.len());
    for name in names {
        if !once.contains(&name) {
            once.push(name);
        }
    }
    Ok(once)
}

fn shown(name: &SanType) -> String {
    match name {
        SanType::DnsName(name) => name.as_str().to_owned(),
        SanType::IpAddress(ip) => ip.to_string(),
        _ => String::new(),
    }
}
