//! Reads certificates, private keys and revocation lists from PEM. The daemon, the client library and the command line
//! all use this module and no other PEM parser.
//!
//! This module never opens a file, and its errors never quote the input: they give the cause, the line and the remedy.
//! Source: RFC 7468; RFC 1421 section 4.6 for encrypted keys; OpenSSL's `pem.h` for the block labels.
//!
//! Line breaks may be missing or written as `\n`, as is common in environment variables and CI secrets. Anything that
//! would silently drop a certificate is an error.

mod blocks;
mod der;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::{fmt, io};

use rustls::crypto::ring::sign::any_supported_type;
use rustls_pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use crate::base::secret;
use crate::base::suggest::shell_path;

use self::blocks::{Block, blocks};

#[cfg(feature = "server")]
pub(crate) use self::der::{pkcs8, rsa_numbers};

/// Kinds of keys that TLS works with here.
const KEYS_WE_USE: &str = "RSA of 2048 to 8192 bits, ECDSA on P-256 or P-384, or Ed25519";

/// The expected contents of a PEM file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PemContents {
    /// Certificates.
    Certificates,
    /// A private key.
    Key,
    /// Revocation lists.
    Revocations,
}

/// An error from reading a PEM file. It contains nothing from the file except known block labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PemError {
    cause: String,
    /// `FILE` stands for the file's name.
    remedy: String,
}

impl PemError {
    fn new(cause: impl Into<String>, remedy: impl Into<String>) -> PemError {
        PemError { cause: cause.into(), remedy: remedy.into() }
    }

    /// Returns a short description of the problem.
    pub(crate) fn cause(&self) -> &str {
        &self.cause
    }

    /// Returns advice on fixing `file`. Never empty.
    pub(crate) fn remedy(&self, file: &Path) -> String {
        self.remedy.replace("FILE", &shell_path(file))
    }

    /// Returns the full message: file name, cause and remedy.
    pub(crate) fn in_file(&self, file: &Path) -> String {
        format!("{}: {}; {}", secret::path(file), self.cause, self.remedy(file))
    }
}

/// Returns the error for a file that could not be read. If the path looks like the key itself, the error says so
/// without quoting it.
pub(crate) fn unread(file: &Path, error: &io::Error) -> PemError {
    match error.kind() {
        _ if secret::is_content(file) => PemError::new(
            "this is no file's name, but seems to be what belongs into the file",
            "write it into a file that only its user may read, and name that file",
        ),
        io::ErrorKind::NotFound => {
            PemError::new("there is no such file", "is the name right? \"holdfast tls\" makes such files")
        }
        io::ErrorKind::PermissionDenied => PemError::new(
            "this user may not read it",
            "give it to the group of who runs the program: chgrp GROUP FILE && chmod 0640 FILE",
        ),
        _ => PemError::new(error.to_string(), "see ls -l FILE"),
    }
}

/// Maximum size of a PEM file, in bytes. A larger file is not read.
pub(crate) const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Returns the error for a file larger than [`FILE_BYTES_MAX`].
pub(crate) fn too_long() -> PemError {
    PemError::new(format!("it has more than {FILE_BYTES_MAX} bytes"), "was it taken for another file?")
}

impl fmt::Display for PemError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cause, self.remedy)
    }
}

impl std::error::Error for PemError {}

/// Returns all certificates in file order.
///
/// # Errors
/// There is no certificate, or one of them cannot be read.
pub(crate) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let mut found = Vec::new();
    let blocks = blocks(bytes, PemContents::Certificates)?;
    for block in &blocks {
        match block.label {
            "CERTIFICATE" | "X509 CERTIFICATE" => found.push(CertificateDer::from(block.der()?)),
            "TRUSTED CERTIFICATE" => found.push(CertificateDer::from(der::without_trust(block)?)),
            "PKCS7" | "CMS" => {
                let remedy = "take the certificates out of it: openssl pkcs7 -print_certs -in FILE -out FILE.new";
                return Err(PemError::new(format!("{} is a package of certificates", block.named()), remedy));
            }
            _ => {}
        }
    }
    if found.is_empty() { Err(absent("certificate", &blocks)) } else { Ok(found) }
}

/// Returns all certificates, for use as certificate authorities.
///
/// # Errors
/// As [`certificates`], or a certificate has a key type that is not supported for verification.
pub(crate) fn authorities(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let found = certificates(bytes)?;
    for (at, certificate) in found.iter().enumerate() {
        if let Some(kind) = der::unusable_public_key(certificate) {
            let cause = format!("certificate {} has a key of a kind that cannot be verified: {kind}", at + 1);
            return Err(PemError::new(cause, format!("use a CA with a key of {KEYS_WE_USE}")));
        }
    }
    Ok(found)
}

/// Returns the first public key or certificate.
///
/// # Errors
/// There is none, or it is damaged.
#[cfg(feature = "server")]
pub(crate) fn public_key(bytes: &[u8]) -> Result<Vec<u8>, PemError> {
    let blocks = blocks(bytes, PemContents::Certificates)?;
    let block = blocks.iter().find(|block| matches!(block.label, "PUBLIC KEY" | "CERTIFICATE"));
    block.ok_or_else(|| absent("public key", &blocks))?.der()
}

/// The first private key.
///
/// # Errors
/// There is none, or it is encrypted, damaged, or of a kind that TLS cannot sign with.
pub(crate) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let blocks = blocks(bytes, PemContents::Key)?;
    let Some(block) = blocks.iter().find(|block| block.label.ends_with("PRIVATE KEY")) else {
        return Err(absent("private key", &blocks));
    };
    let convert = "openssl pkey -in FILE -out FILE.new";
    let key = match block.label {
        _ if block.is_encrypted() => {
            return Err(PemError::new("the private key is encrypted", format!("decrypt it: {convert}")));
        }
        "OPENSSH PRIVATE KEY" => {
            let remedy = "convert a copy of it: install -m 0600 FILE FILE.new && ssh-keygen -p -m PKCS8 -f FILE.new";
            return Err(PemError::new("the private key is in the form of OpenSSH", remedy));
        }
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(block.der()?.into()),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(block.der()?.into()),
        "PRIVATE KEY" => PrivateKeyDer::Pkcs8(block.der()?.into()),
        other => {
            let cause = format!("a {other} cannot be used for TLS");
            return Err(PemError::new(cause, format!("use a key of {KEYS_WE_USE}")));
        }
    };
    // The library's error is dropped, because it might quote part of the key.
    match any_supported_type(&key) {
        Ok(_) => Ok(key),
        Err(_) => Err(match der::unusable_private_key(&key) {
            Some(kind) => {
                let cause = format!("the private key is of a kind that TLS cannot sign with here: {kind}");
                PemError::new(cause, format!("use a key of {KEYS_WE_USE}"))
            }
            None => PemError::new(
                "the private key is damaged, or of a kind that TLS cannot sign with here",
                format!("use a key of {KEYS_WE_USE}; see openssl pkey -in FILE -noout -check"),
            ),
        }),
    }
}

/// Returns all revocation lists.
///
/// # Errors
/// There is no revocation list, or one of them cannot be read.
pub(crate) fn revocations(bytes: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, PemError> {
    let mut found = Vec::new();
    let blocks = blocks(bytes, PemContents::Revocations)?;
    for block in blocks.iter().filter(|block| block.label == "X509 CRL") {
        found.push(CertificateRevocationListDer::from(block.der()?));
    }
    if found.is_empty() { Err(absent("revocation list", &blocks)) } else { Ok(found) }
}

/// Returns the error for a file without a `what`. It lists the blocks found instead, which reveals swapped files.
fn absent(what: &str, blocks: &[Block]) -> PemError {
    let mut labels: Vec<&str> = blocks.iter().map(|block| block.label).collect();
    labels.dedup();
    if labels.is_empty() {
        return PemError::new(
            format!("no {what} in it"),
            "name a file in PEM form, with lines like -----BEGIN ...-----",
        );
    }
    let cause = format!("no {what} in it, but: {}", labels.join(", "));
    PemError::new(cause, "was it taken for another file?")
}
