//! Splits PEM text into blocks. It pairs each BEGIN with its END regardless of line breaks, and never skips a block.

use rustls_pki_types::pem::{PemObject, SectionKind};

use crate::base::encoding;

use super::{PemContents, PemError, der};

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";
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
    body: Vec<u8>,
}

impl Block {
    /// Describes the block by label and line, for error messages.
    pub(super) fn named(&self) -> String {
        format!("the {} block at line {}", self.label, self.line)
    }

    /// Whether the block is encrypted with a passphrase.
    pub(super) fn is_encrypted(&self) -> bool {
        self.label == "ENCRYPTED PRIVATE KEY" || find(&self.body, b"Proc-Type:").is_some()
    }

    /// Decodes the block's body.
    ///
    /// # Errors
    /// The body is not Base64, or is truncated.
    pub(super) fn der(&self) -> Result<Vec<u8>, PemError> {
        let damaged =
            || PemError::new(format!("{} is damaged", self.named()), "copy the file again from where it was made");
        // The library decodes keys in constant time, so give it the block in canonical form.
        let label = if self.label.ends_with("PRIVATE KEY") { "PRIVATE KEY" } else { "CERTIFICATE" };
        let mut text = format!("-----BEGIN {label}-----\n").into_bytes();
        text.extend(base64_of(&self.body).ok_or_else(damaged)?);
        text.extend(format!("\n-----END {label}-----\n").bytes());
        let (_, der) = <(SectionKind, Vec<u8>)>::from_pem_slice(&text).map_err(|_| damaged())?;
        if der::is_whole(&der, self.label == "TRUSTED CERTIFICATE") { Ok(der) } else { Err(damaged()) }
    }
}

/// Strips white space from a body, whether literal or escaped as in JSON or a shell. Returns `None` if anything but
/// Base64 remains.
fn base64_of(body: &[u8]) -> Option<Vec<u8>> {
    let mut clean = Vec::with_capacity(body.len());
    let mut escaped = false;
    for byte in body {
        match byte {
            b'\\' => escaped = true,
            b'n' | b'r' | b't' if escaped => escaped = false,
            b' ' | b'\t' | b'\r' | b'\n' => escaped = false,
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'+' | b'/' | b'=' => {
                // JSON may write a slash so, and nothing else.
                if escaped && *byte != b'/' {
                    return None;
                }
                escaped = false;
                clean.push(*byte);
            }
            _ => return None,
        }
    }
    Some(clean)
}

/// Returns all blocks of a file.
///
/// # Errors
/// The file is in another known format, or a block lacks its BEGIN or END line or has an unknown label.
pub(super) fn blocks(bytes: &[u8], wanted: PemContents) -> Result<Vec<Block>, PemError> {
    let text = plain(bytes);
    let (mut found, mut rest, mut line) = (Vec::new(), &text[..], 1);
    while let Some(at) = find(rest, BEGIN) {
        let (gap, block) = rest.split_at(at);
        check_gap(gap, line)?;
        line += lines(gap);
        let (block, after) = take(block, line)?;
        line += lines(&rest[at..rest.len() - after.len()]);
        found.push(block);
        rest = after;
    }
    check_gap(rest, line)?;
    if found.is_empty()
        && let Some(error) = der::named(&text, wanted)
    {
        return Err(error);
    }
    Ok(found)
}

/// The block that the text begins with, and what follows it.
fn take(text: &[u8], line: usize) -> Result<(Block, &[u8]), PemError> {
    let again = "copy the file again from where it was made";
    let named = text.get(BEGIN.len()..).unwrap_or_default();
    let label = LABELS
        .into_iter()
        .find(|label| named.strip_prefix(label.as_bytes()).is_some_and(|rest| rest.starts_with(DASHES)));
    let Some(label) = label else {
        let cause = format!("the block at line {line} is of a kind that is not known here");
        return Err(PemError::new(cause, "take it out of the file, or write its first line as it should be"));
    };
    let inside = named.get(label.len() + DASHES.len()..).unwrap_or_default();
    let end = [END, label.as_bytes(), DASHES].concat();
    // The block's END line must come before any other BEGIN or END line.
    let len = find(inside, b"-----").filter(|at| inside[*at..].starts_with(&end));
    let Some(len) = len else {
        return Err(PemError::new(format!("the {label} block at line {line} has no end"), again));
    };
    let (body, rest) = inside.split_at(len);
    Ok((Block { label, line, body: body.to_vec() }, rest.get(end.len()..).unwrap_or_default()))
}

/// Rejects a malformed BEGIN or END line between blocks, whose block would be lost. Any other text is allowed there.
fn check_gap(gap: &[u8], line: usize) -> Result<(), PemError> {
    for mark in [&b"BEGIN "[..], b"END "] {
        let mut from = 0;
        while let Some(at) = gap.get(from..).and_then(|rest| find(rest, mark)).map(|at| from + at) {
            from = at + mark.len();
            let is_label = LABELS.iter().any(|label| gap[from..].starts_with(label.as_bytes()));
            // Editors may replace the hyphens with typographic dashes.
            let dashed = matches!(gap[..at], [.., b'-' | 128.., b'-' | 128..]);
            if is_label && dashed {
                let cause = format!("line {} is not as it should be", line + lines(&gap[..at]));
                return Err(PemError::new(
                    cause,
                    "five hyphens stand before and after BEGIN ... and END ..., in pairs",
                ));
            }
        }
    }
    Ok(())
}

/// The text without its byte-order mark, and as ASCII where it was UTF-16.
fn plain(bytes: &[u8]) -> Vec<u8> {
    encoding::read(bytes.to_vec()).map_or_else(|_| bytes.to_vec(), String::into_bytes)
}

fn find(text: &[u8], what: &[u8]) -> Option<usize> {
    text.windows(what.len()).position(|window| window == what)
}

fn lines(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte == b'\n').count()
}
