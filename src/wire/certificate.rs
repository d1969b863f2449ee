//! The pieces of X.509 that the cluster's own CA, its machines and `holdfast tls` share. Keys are ECDSA on P-256, which
//! every peer's TLS supports.
//!
//! Source: RFC 5280; RFC 2986 for signing requests.

use std::time::Duration;

use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256,
    PublicKey, PublicKeyData, SerialNumber, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::base::host::split_address;
use crate::wire::pem;

/// The beginning of the year 9999, in seconds since the Unix epoch: the last year that a certificate can name.
const LAST_SECONDS: i64 = 253_370_764_800;
/// Length of an uncompressed point of P-256.
const POINT_BYTES: usize = 65;
/// Longest time before its expiry for which a certificate counts as expiring, in seconds.
const WARNING_SECONDS_MAX: i64 = 30 * 86_400;

/// SHA-256 of a public key in the form of a SubjectPublicKeyInfo.
pub(crate) type Fingerprint = [u8; 32];

/// Returns the hosts that a server's certificate names: those of its RPC and HTTP addresses, and its name.
pub(crate) fn server_hosts(advertised: [&String; 2], name: &str) -> Vec<String> {
    let hosts = advertised.into_iter().filter_map(|address| Some(split_address(address).ok()?.0));
    hosts.chain([name]).map(str::to_owned).collect()
}

/// The validity period of a certificate, in seconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) begins: i64,
    pub(crate) ends: i64,
}

impl Validity {
    pub(crate) fn seconds(self) -> i64 {
        self.ends.saturating_sub(self.begins).max(0)
    }

    /// Returns the time of the renewal: after two thirds of the period, less up to a thirtieth that `jitter` chooses.
    pub(crate) fn renewal_time(self, jitter: u64) -> i64 {
        let early = jitter % (self.seconds().unsigned_abs() / 30 + 1);
        (self.ends - self.seconds() / 3).saturating_sub_unsigned(early)
    }

    /// Whether the certificate must be replaced at the time `now`. One from the future was issued by a wrong clock.
    pub(crate) fn is_due(self, now: i64, jitter: u64) -> bool {
        now < self.begins || now >= self.renewal_time(jitter)
    }

    /// Returns the time from which health reports the certificate: its last sixth, or its last 30 days.
    pub(crate) fn warning_time(self) -> i64 {
        self.ends - (self.seconds() / 6).min(WARNING_SECONDS_MAX)
    }
}

/// Returns the parameters of a certificate with only a common name, a serial number and a validity period.
pub(crate) fn template(common_name: &str, random: u128, validity: Validity) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    // The number is neither negative nor has leading zeros (RFC 5280 section 4.1.2.2).
    params.serial_number = Some(SerialNumber::from_slice(&(random >> 2 | 1 << 126).to_be_bytes()));
    params.not_before = date_time_ymd(1970, 1, 1) + since_1970(validity.begins);
    params.not_after = date_time_ymd(1970, 1, 1) + since_1970(validity.ends);
    params
}

/// Converts a Unix time to an offset from 1970, clamped to the years that a certificate can express.
pub(crate) fn since_1970(unix_seconds: i64) -> Duration {
    Duration::from_secs(unix_seconds.clamp(0, LAST_SECONDS).unsigned_abs())
}

/// Returns the fingerprint of the key and the validity period of a certificate in DER.
pub(crate) fn inspect(der: &[u8]) -> Option<(Fingerprint, Validity)> {
    let (_, parsed) = X509Certificate::from_der(der).ok()?;
    let (begins, ends) = (parsed.validity().not_before.timestamp(), parsed.validity().not_after.timestamp());
    Some((fingerprint(parsed.public_key().raw), Validity { begins, ends }))
}

/// Like [`inspect`], for the first certificate of a PEM text.
///
/// # Errors
/// The text has no readable certificate.
pub(crate) fn inspect_first(text: &str) -> Result<(Fingerprint, Validity), String> {
    let all = pem::certificates(text.as_bytes()).map_err(|error| error.cause().to_owned())?;
    all.first().and_then(|der| inspect(der)).ok_or_else(|| "the certificate cannot be read".to_owned())
}

/// Whether a certificate of `chain` names one of the `authorities` as its issuer. Both are PEM. Verifies nothing.
pub(crate) fn names_issuer_among(chain: &str, authorities: &str) -> bool {
    let [chain, authorities] = [chain, authorities].map(|text| pem::certificates(text.as_bytes()).unwrap_or_default());
    let [chain, authorities] = [&chain, &authorities]
        .map(|all| all.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect::<Vec<_>>());
    chain.iter().any(|one| authorities.iter().any(|authority| one.issuer().as_raw() == authority.subject().as_raw()))
}

/// Returns the fingerprint of a SubjectPublicKeyInfo.
pub(crate) fn fingerprint(public_key: &[u8]) -> Fingerprint {
    digest(&SHA256, public_key).as_ref().try_into().unwrap_or_default()
}

/// Returns the ID of the enrolment of a key.
pub(crate) fn enrolment_id(key: &impl PublicKeyData) -> String {
    enrolment_id_of(&fingerprint(&key.subject_public_key_info()))
}

/// Returns the ID of the enrolment of the key with this fingerprint.
pub(crate) fn enrolment_id_of(key: &Fingerprint) -> String {
    hex::encode(&key[..16])
}

/// Generates a key on P-256, which is the only curve that servers enrol.
///
/// # Errors
/// The system's random number generator failed.
pub(crate) fn new_key_pair() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| error.to_string())
}

/// Generates a private key, and returns it as PEM.
///
/// # Errors
/// The system's random number generator failed.
pub(crate) fn new_key() -> Result<String, String> {
    new_key_pair().map(|key| key.serialize_pem())
}

/// Parses a private key that [`new_key`] has made.
///
/// # Errors
/// The text is no such key. The message does not quote it.
pub(crate) fn key_pair(text: &str) -> Result<KeyPair, String> {
    let der = pem::private_key(text.as_bytes()).map_err(|error| error.cause().to_owned())?;
    KeyPair::try_from(&der).map_err(|_| "the private key is not of the kind that holdfast makes".to_owned())
}

/// Returns a signing request in DER, which proves that its sender has the key.
///
/// # Errors
/// As [`key_pair`].
pub(crate) fn signing_request(key: &str) -> Result<Vec<u8>, String> {
    sponsorship(key, "holdfast")
}

/// Returns a signing request by which the holder of `key` asks that the key with this ID be enrolled.
///
/// # Errors
/// As [`key_pair`].
pub(crate) fn sponsorship(key: &str, id: &str) -> Result<Vec<u8>, String> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, id);
    params.serialize_request(&key_pair(key)?).map(|request| request.der().to_vec()).map_err(|error| error.to_string())
}

/// Returns the ID of the key that has made this [`sponsorship`] for the key `id`.
pub(crate) fn sponsor_of(request: &[u8], id: &str) -> Option<String> {
    let parsed = CertificateSigningRequestParams::from_der(&request.into()).ok()?;
    let is_for_id = *parsed.params.distinguished_name.get(&DnType::CommonName)? == id.into();
    is_for_id.then(|| enrolment_id(&parsed.public_key))
}

/// Returns the key of a signing request, if it is on P-256 and has signed the request. The rest is ignored.
pub(crate) fn requesting_key(request: &[u8]) -> Option<PublicKey> {
    let key = CertificateSigningRequestParams::from_der(&request.into()).ok()?.public_key;
    (*key.algorithm() == PKCS_ECDSA_P256_SHA256 && key.der_bytes().len() == POINT_BYTES).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signing_request_proves_its_key_only_while_it_is_intact() {
        let key = new_key().unwrap();
        let (request, id) = (signing_request(&key).unwrap(), enrolment_id(&key_pair(&key).unwrap()));
        assert_eq!(requesting_key(&request).map(|key| enrolment_id(&key)).as_ref(), Some(&id));
        let other = key_pair(&new_key().unwrap()).unwrap();
        let own = key_pair(&key).unwrap();
        let at = request.windows(POINT_BYTES).position(|bytes| bytes == own.der_bytes()).unwrap();
        let forged = [&request[..at], other.der_bytes(), &request[at + POINT_BYTES..]].concat();
        assert!(requesting_key(&forged).is_none());
        assert!((0..request.len()).all(|len| requesting_key(&request[..len]).is_none()));
    }

    #[test]
    fn renewal_comes_after_about_two_thirds_and_before_the_warning() {
        let validity = Validity { begins: 0, ends: 90 * 86_400 };
        let days = |jitter| validity.renewal_time(jitter) / 86_400;
        assert_eq!((days(0), days(3 * 86_400), validity.warning_time() / 86_400), (60, 57, 75));
        assert!(validity.is_due(-1, 0) && !validity.is_due(0, u64::MAX) && validity.is_due(60 * 86_400, 0));
    }
}
