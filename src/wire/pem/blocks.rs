//! Finds the blocks of a PEM text, for the library to decode. The library's own search needs line breaks, and skips a
//! block whose first line is damaged.

use rustls_pki_types::pem::{PemObject, SectionKind};

use super::{PemContents, PemError, der};

const BEGIN: &str = "-----BEGIN ";
const COPY_AGAIN: &str = "copy the file again from where it was made";
/// The accepted block labels.
const LABELS: [&str; 21] = [
    "CERTIFICATE",
    "X509 CERTIFICATE",
    "TRUSTED CERTIFICATE",
    "PKCS7",
    "CMS",
    "X509 CRL",
    "PRIVATE KEY",
    "RSA PRIVATE KEY",
    "EC PRIVATE KEY",
    "ENCRYPTED PRIVATE KEY",
    "OPENSSH PRIVATE KEY",
    "DSA PRIVATE KEY",
    "ANY PRIVATE KEY",
    "PUBLIC KEY",
    "RSA PUBLIC KEY",
    "EC PARAMETERS",
    "DH PARAMETERS",
    "X9.42 DH PARAMETERS",
    "DSA PARAMETERS",
    "CERTIFICATE REQUEST",
    "NEW CERTIFICATE REQUEST",
];

/// A PEM block whose body has not been decoded.
pub(super) struct Block {
    /// One of [`LABELS`].
    pub(super) label: &'static str,
    /// Line on which the block begins, counted from 1.
    line: usize,
    body: String,
}

impl Block {
    /// Describes the block by label and line, for error messages.
    pub(super) fn named(&self) -> String {
        format!("the {} block at line {}", self.label, self.line)
    }

    /// Whether the block is encrypted with a passphrase.
    pub(super) fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || self.body.contains("Proc-Type:")
    }

    /// Decodes the block's body.
    ///
    /// # Errors
    /// The body is not Base64, or is truncated.
    pub(super) fn der(&self) -> Result<Vec<u8>, PemError> {
        // The library decodes in constant time under this label.
        let body = self.body.replace("\\n", "").replace("\\r", "");
        let text = format!("-----BEGIN PRIVATE KEY-----\n{body}\n-----END PRIVATE KEY-----\n");
        let der = <(SectionKind, Vec<u8>)>::from_pem_slice(text.as_bytes()).ok().map(|(_, der)| der);
        der.filter(|der| der::is_whole(der, self.label == "TRUSTED CERTIFICATE"))
            .ok_or_else(|| PemError::new(format!("{} is damaged", self.named()), COPY_AGAIN))
    }
}

/// Returns all blocks of a file.
///
/// # Errors
/// The file is in another known format, or a block lacks its BEGIN or END line or has an unknown label.
pub(super) fn blocks(bytes: &[u8], wanted: PemContents) -> Result<Vec<Block>, PemError> {
    // The text around the blocks may be in any encoding.
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    // A block in another encoding would pass for such text, and be lost.
    if String::from_utf8_lossy(bytes).replace('\0', "").matches(BEGIN).count() > text.matches(BEGIN).count() {
        return Err(PemError::new("a block is in UTF-16, or follows one that is", "save the file as UTF-8 text"));
    }
    let (mut found, mut parts) = (Vec::new(), text.split(BEGIN));
    let start = parts.next().unwrap_or_default();
    check_gap(start, 1)?;
    let mut line = 1 + lines(start);
    for part in parts {
        let (label, inside) = part.split_once("-----").unwrap_or_default();
        let Some(label) = LABELS.into_iter().find(|known| *known == label) else {
            let cause = format!("the block at line {line} is of a kind that is not known here");
            return Err(PemError::new(cause, "take it out of the file, or write its first line as it should be"));
        };
        let ended = inside.split_once(&format!("-----END {label}-----")).filter(|(body, _)| !body.contains("-----"));
        let (body, gap) =
            ended.ok_or_else(|| PemError::new(format!("the {label} block at line {line} has no end"), COPY_AGAIN))?;
        check_gap(gap, line + lines(body))?;
        found.push(Block { label, line, body: body.to_owned() });
        line += lines(part);
    }
    found.is_empty().then(|| der::named(bytes, wanted)).flatten().map_or(Ok(found), Err)
}

/// Rejects a malformed BEGIN or END line between blocks, whose block would be lost. Any other text is allowed there.
fn check_gap(gap: &str, line: usize) -> Result<(), PemError> {
    for (at, mark) in gap.match_indices("BEGIN ").chain(gap.match_indices("END ")) {
        // Editors may replace the hyphens with typographic dashes.
        let is_dashed = matches!(gap.as_bytes()[..at], [.., b'-' | 128.., b'-' | 128..]);
        if is_dashed && LABELS.iter().any(|label| gap[at + mark.len()..].starts_with(label)) {
            let cause = format!("line {} is not as it should be", line + lines(&gap[..at]));
            return Err(PemError::new(cause, "five hyphens stand before and after BEGIN ... and END ..., in pairs"));
        }
    }
    Ok(())
}

fn lines(text: &str) -> usize {
    text.matches('\n').count()
}
