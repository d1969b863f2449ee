//! Just enough DER (X.690) to identify the contents of a PEM block, or of a file that is not PEM.

use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::public_key::PublicKey;

use super::blocks::Block;
use super::{PemContents, PemError};

const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 0x02;
const OCTETS: u8 = 0x04;
const OBJECT_ID: u8 = 0x06;
/// Bits of RSA keys that are verified and signed with.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;
/// The Base64 of `-----BEGIN `.
const PEM_IN_BASE64: &[u8] = b"LS0tLS1CRUdJTi";
/// Unsupported key types, by encoded object identifier (RFC 5480, RFC 8410, RFC 3279, RFC 4055).
const UNUSABLE: [(&[u8], &str); 6] = [
    (&[0x2b, 0x81, 0x04, 0x00, 0x23], "ECDSA on P-521"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x0a], "ECDSA on secp256k1"),
    (&[0x2b, 0x81, 0x04, 0x00, 0x21], "ECDSA on P-224"),
    (&[0x2b, 0x65, 0x71], "Ed448"),
    (&[0x2a, 0x86, 0x48, 0xce, 0x38, 0x04, 0x01], "DSA"),
    (&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x0a], "RSA-PSS"),
];

/// Splits off one element. Returns its tag, its contents and the remaining bytes.
fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = bytes.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (len, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        // Indefinite length, taken to reach the end: BER, as some programs write PKCS#12.
        0x80 => (rest.len(), rest),
        0x81..=0x84 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |len, digit| len << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (inside, rest) = rest.split_at_checked(len)?;
    Some((tag, inside, rest))
}

/// Returns the modulus and the exponent of an RSA public key in PKCS#1 form, without leading zeros.
#[cfg(feature = "server")]
pub(crate) fn rsa_numbers(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (SEQUENCE, numbers, []) = element(der)? else { return None };
    let (INTEGER, modulus, rest) = element(numbers)? else { return None };
    let (INTEGER, exponent, []) = element(rest)? else { return None };
    Some((modulus.strip_prefix(&[0]).unwrap_or(modulus), exponent.strip_prefix(&[0]).unwrap_or(exponent)))
}

/// Returns a private key in PKCS#8 form. A key in SEC1 or PKCS#1 form takes its algorithm from its public key's
/// SubjectPublicKeyInfo (RFC 5958, section 2).
#[cfg(feature = "server")]
pub(crate) fn pkcs8(key: &PrivateKeyDer<'_>, public_key_info: &[u8]) -> Option<Vec<u8>> {
    if let PrivateKeyDer::Pkcs8(key) = key {
        return Some(key.secret_pkcs8_der().to_vec());
    }
    let encode = |tag: u8, contents: &[u8]| {
        let length = match u16::try_from(contents.len()).ok()?.to_be_bytes() {
            [0, short @ 0..=0x7f] => vec![short],
            [0, low] => vec![0x81, low],
            [high, low] => vec![0x82, high, low],
        };
        Some([&[tag], length.as_slice(), contents].concat())
    };
    let (SEQUENCE, info, _) = element(public_key_info)? else { return None };
    let (SEQUENCE, algorithm, _) = element(info)? else { return None };
    let fields = [encode(INTEGER, &[0])?, encode(SEQUENCE, algorithm)?, encode(OCTETS, key.secret_der())?];
    encode(SEQUENCE, &fields.concat())
}

/// Whether `der` is a complete SEQUENCE of definite length. Trailing bytes are allowed only if `more_may_follow`.
pub(super) fn is_whole(der: &[u8], more_may_follow: bool) -> bool {
    der.get(1) != Some(&0x80)
        && element(der).is_some_and(|(tag, _, rest)| tag == SEQUENCE && (more_may_follow || rest.is_empty()))
}

/// Returns the certificate in a `TRUSTED CERTIFICATE` block, without OpenSSL's trust settings.
///
/// # Errors
/// The settings restrict its uses. As an ordinary certificate it would be trusted more widely than intended.
pub(super) fn without_trust(block: &Block) -> Result<Vec<u8>, PemError> {
    let mut der = block.der()?;
    let notes = element(&der).map(|(_, _, rest)| rest).unwrap_or_default();
    let len = der.len() - notes.len();
    // X509_CERT_AUX: uses that are trusted, those that are not `[0]`, then a name and the like.
    let first = element(notes).and_then(|(_, inside, _)| inside.first().copied());
    if matches!(first, Some(SEQUENCE | 0xa0)) {
        let remedy = "write it as an ordinary one, which is good for all uses (of several in a file this takes the \
                      first): openssl x509 -in FILE -out FILE.new";
        return Err(PemError::new(
            format!("{} is limited to some uses, which is not looked at here", block.named()),
            remedy,
        ));
    }
    der.truncate(len);
    Ok(der)
}

/// Identifies the format of a file without PEM blocks, and returns an error that says how to convert it.
pub(super) fn named(bytes: &[u8], wanted: PemContents) -> Option<PemError> {
    if bytes.trim_ascii_start().starts_with(PEM_IN_BASE64) {
        return Some(PemError::new(
            "the file is a PEM file in Base64 once more",
            "decode it: (umask 077; base64 -d FILE >FILE.new)",
        ));
    }
    // `cfssl gencrl` writes this form.
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=\r\n".contains(byte);
    if wanted == PemContents::Revocations && bytes.starts_with(b"MI") && bytes.iter().all(is_base64) {
        return Some(PemError::new(
            "the file is Base64 without the BEGIN and END lines of PEM",
            "convert it: base64 -d FILE | openssl crl -inform der -out FILE.new",
        ));
    }
    let (SEQUENCE, inside, _) = element(bytes)? else { return None };
    let (tag, first, rest) = element(inside)?;
    let second = element(rest).map(|(tag, ..)| tag);
    let convert = |kind: &str, command: &str| {
        let remedy = format!("convert it: {command} -in FILE -out FILE.new");
        Some(PemError::new(format!("the file is {kind}, not PEM"), remedy))
    };
    match (tag, first, second) {
        (INTEGER, [3], _) => convert(
            "PKCS#12 (.p12, .pfx)",
            match wanted {
                PemContents::Key => "openssl pkcs12 -nocerts -nodes",
                PemContents::Certificates | PemContents::Revocations => "openssl pkcs12 -nokeys",
            },
        ),
        (OBJECT_ID, ..) => convert("PKCS#7 (.p7b) in DER", "openssl pkcs7 -inform der -print_certs"),
        (INTEGER, ..) => convert("a private key in DER", "openssl pkey -inform der"),
        (SEQUENCE, _, Some(OCTETS)) => convert("an encrypted private key in DER", "openssl pkey -inform der"),
        (SEQUENCE, ..) if X509Certificate::from_der(bytes).is_ok() => {
            convert("a certificate in DER", "openssl x509 -inform der")
        }
        (SEQUENCE, ..) => convert("a revocation list in DER", "openssl crl -inform der"),
        _ => None,
    }
}

/// Returns the type of a certificate's key if it is not supported for verification. Parse errors are left to later
/// checks.
pub(super) fn unusable_public_key(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let key = parsed.public_key();
    if let Some(kind) = kind_in(key.algorithm.algorithm.as_bytes()) {
        return Some(kind);
    }
    match key.parsed().ok()? {
        PublicKey::RSA(rsa) => wrong_size(rsa.key_size()),
        PublicKey::EC(_) => {
            // The curve is named by an object's id.
            kind_in(key.algorithm.parameters.as_ref()?.as_bytes())
        }
        _ => None,
    }
}

fn kind_in(id: &[u8]) -> Option<String> {
    UNUSABLE.iter().find(|(wrong, _)| *wrong == id).map(|(_, kind)| (*kind).to_owned())
}

fn wrong_size(bits: usize) -> Option<String> {
    (!RSA_BITS.contains(&bits)).then(|| format!("RSA of {bits} bits"))
}

/// Returns the type of a private key if it is known to be unsupported for signing.
pub(super) fn unusable_private_key(key: &PrivateKeyDer<'_>) -> Option<String> {
    let der = key.secret_der();
    let named = UNUSABLE.iter().find(|(id, _)| {
        let object = [&[OBJECT_ID, u8::try_from(id.len()).unwrap_or(0)][..], *id].concat();
        der.windows(object.len()).any(|window| window == object)
    });
    if let Some((_, kind)) = named {
        return Some((*kind).to_owned());
    }
    let (_, inside, _) = element(der)?;
    let (_, _, rest) = element(inside)?;
    let modulus = match element(rest)? {
        (INTEGER, modulus, _) => modulus,
        // PKCS#8: the kind of key, then the key itself.
        (SEQUENCE, _, rest) => {
            let (OCTETS, inner, _) = element(rest)? else { return None };
            let (SEQUENCE, inner, _) = element(inner)? else { return None };
            let (INTEGER, _, rest) = element(inner)? else { return None };
            let (INTEGER, modulus, _) = element(rest)? else { return None };
            modulus
        }
        _ => return None,
    };
    let digits = modulus.iter().skip_while(|byte| **byte == 0);
    wrong_size(digits.count() * 8)
}
