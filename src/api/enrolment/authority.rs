//! Makes the cluster's own CAs, and the certificates that they issue. Times are in seconds since the Unix epoch.
//!
//! The names and uses of a certificate follow from the enrolment's record. Nothing is copied from a signing request.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::string::Ia5String;
use rcgen::{BasicConstraints, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType};

use crate::base::host::Host;
use crate::state::enrolment::{Authorities, Authority, common_name};
use crate::wire::certificate::{Validity, key_pair, new_key, template};
use crate::wire::enrolment::IssuedCertificate;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, NewAuthority};

/// The lifetime of certificates in a cluster that has chosen none, in seconds.
pub(crate) const DEFAULT_LIFETIME: i64 = 90 * 86_400;
/// The lifetime of a CA, in seconds.
const AUTHORITY_LIFETIME: i64 = 20 * 365 * 86_400;
/// Longest backdating of a certificate, for machines whose clocks are behind, in seconds.
const BACKDATING_MAX: i64 = 3_600;
/// Maximum number of host names and addresses in a server's certificate.
const HOSTS_MAX: usize = 32;

/// The present CA with its private key.
pub(crate) struct SigningAuthority<'a> {
    authorities: &'a Authorities,
    issuer: Issuer<'static, KeyPair>,
}

/// The facts that go into one certificate.
pub(crate) struct Order<'a> {
    pub(crate) enrolment: &'a Enrolment,
    pub(crate) region: &'a str,
    /// The hosts at which a server is reached.
    pub(crate) hosts: &'a [String],
    pub(crate) now: i64,
    /// Random bits for the serial number.
    pub(crate) random: u128,
}

impl<'a> SigningAuthority<'a> {
    /// Pairs the present CA with its key in PEM.
    ///
    /// # Errors
    /// The certificate or the key cannot be read.
    pub(crate) fn new(authorities: &'a Authorities, key: &str) -> Result<SigningAuthority<'a>, String> {
        let certificate = authorities.all.first().map_or("", |present| &present.certificate);
        let issuer = Issuer::from_ca_cert_pem(certificate, key_pair(key)?).map_err(failed)?;
        Ok(SigningAuthority { authorities, issuer })
    }

    /// Issues a certificate for a key. The result names no servers. Also returns the time of its expiry.
    ///
    /// # Errors
    /// A name cannot be encoded, or signing has failed.
    pub(crate) fn issue(
        &self,
        order: &Order<'_>,
        key: &impl PublicKeyData,
    ) -> Result<(IssuedCertificate, i64), String> {
        let (row, all, lifetime) = (order.enrolment, &self.authorities.all, self.authorities.lifetime_secs);
        let validity = Validity { begins: order.now - BACKDATING_MAX.min(lifetime / 4), ends: order.now + lifetime };
        let mut params = template(&common_name(row), order.random, validity);
        params.subject_alt_names = names(order)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let is_server = row.role == EnrolledRole::Server;
        params.extended_key_usages = if is_server { vec![ServerAuth, ClientAuth] } else { vec![ClientAuth] };
        params.use_authority_key_identifier_extension = true;
        let mut chain = params.signed_by(key, &self.issuer).map_err(failed)?.pem();
        if let Some((oldest, newer)) = all.split_last() {
            chain.extend(newer.iter().map(|authority| authority.cross_certificate.as_str()));
            // A machine that joins knows only a CA's fingerprint, and needs its certificate from the server.
            chain.extend(is_server.then_some(oldest.certificate.as_str()));
        }
        let handover = self.authorities.handover(order.now).filter(|_| is_server);
        let issued = IssuedCertificate {
            chain,
            kept_authorities: handover.iter().flat_map(|it| it.from).map(|old| old.certificate.as_str()).collect(),
            kept_until: handover.map_or(0, |handover| handover.until),
            authorities: self.authorities.trusted(order.now),
            generation: self.authorities.generation,
            node_id: if row.role == EnrolledRole::Agent { row.machine_id.clone() } else { String::new() },
            join_token: if is_server { row.join_token.clone() } else { String::new() },
            ..IssuedCertificate::default()
        };
        Ok((issued, validity.ends))
    }
}

/// Makes a CA with a new key. The CA that it replaces signs it too, so that machines can follow from one to the other.
/// Whatever the clock says, it expires after that one and after `outlasts`, since a rebuild orders CAs by their expiry.
///
/// # Errors
/// The system's random number generator, or signing, has failed.
pub(crate) fn new_authority(
    replaced: Option<&SigningAuthority<'_>>,
    lifetime_secs: i64,
    now: i64,
    outlasts: i64,
    random: u128,
) -> Result<NewAuthority, String> {
    let key = new_key()?;
    let after = replaced.and_then(|old| old.authorities.all.first()).map_or(0, Authority::expiry).max(outlasts);
    let validity = Validity { begins: now - BACKDATING_MAX, ends: (now + AUTHORITY_LIFETIME).max(after + 1) };
    let (pair, mut params) = (key_pair(&key)?, template("holdfast cluster CA", random, validity));
    // Verifiers look for an issuer by its name, so no two CAs may have the same.
    params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{random:032x}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&pair).map_err(failed)?.pem();
    params.use_authority_key_identifier_extension = true;
    let cross = replaced.map(|old| params.signed_by(&pair, &old.issuer)).transpose().map_err(failed)?;
    Ok(NewAuthority {
        certificate,
        cross_certificate: cross.map(|cross| cross.pem()).unwrap_or_default(),
        key,
        lifetime_secs,
        replaces: replaced.map_or(0, |old| old.authorities.generation),
    })
}

/// Makes the CA that replaces one whose key is lost, which begins a handover.
///
/// # Errors
/// As [`new_authority`].
pub(crate) fn unsigned_successor(
    lost: &Authorities,
    lifetime_secs: i64,
    now: i64,
    random: u128,
) -> Result<NewAuthority, String> {
    let new = new_authority(None, lifetime_secs, now, lost.all.first().map_or(0, Authority::expiry), random)?;
    // Without a cross certificate it would count as a first CA, and a rebuild would trust the lost one again.
    Ok(NewAuthority { cross_certificate: new.certificate.clone(), replaces: lost.generation, ..new })
}

/// Returns the subject alternative names of a certificate, the name of its role first.
fn names(order: &Order<'_>) -> Result<Vec<SanType>, String> {
    let (region, row) = (order.region, order.enrolment);
    let mut hosts = match row.role {
        EnrolledRole::Profile => vec![Host::Name(format!("cli.{region}.nomad"))],
        EnrolledRole::Agent => {
            vec![Host::Name(format!("client.{region}.nomad")), Host::Name(format!("{}.node.holdfast", row.machine_id))]
        }
        EnrolledRole::Server => {
            let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)].map(Host::Address);
            [format!("server.{region}.nomad"), "localhost".to_owned()]
                .map(Host::Name)
                .into_iter()
                .chain(loopback)
                .collect()
        }
    };
    let given = order.hosts.iter().take(HOSTS_MAX).filter(|_| row.role == EnrolledRole::Server);
    for host in given.filter_map(|host| Host::parse(host)) {
        if !hosts.contains(&host) {
            hosts.push(host);
        }
    }
    let encode = |host| match host {
        Host::Name(name) => Ia5String::try_from(name).map(SanType::DnsName).map_err(failed),
        Host::Address(address) => Ok(SanType::IpAddress(address)),
    };
    hosts.into_iter().map(encode).collect()
}

#[allow(clippy::needless_pass_by_value)] // It is an argument of `map_err`.
fn failed(error: rcgen::Error) -> String {
    format!("a certificate cannot be made: {error}")
}
