//! Splits and writes the short ASCII texts of every request, for which `str`'s searchers and `fmt` are slow to set up.

#[cfg(feature = "server")]
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Like [`str::split_once`], for an ASCII separator.
#[cfg(feature = "server")]
#[inline]
pub(crate) fn split_at_byte(text: &str, separator: u8) -> Option<(&str, &str)> {
    around(text, text.bytes().position(|byte| byte == separator)?)
}

/// Like [`str::rsplit_once`], for an ASCII separator.
#[inline]
pub(crate) fn split_at_last_byte(text: &str, separator: u8) -> Option<(&str, &str)> {
    around(text, text.bytes().rposition(|byte| byte == separator)?)
}

#[inline]
fn around(text: &str, at: usize) -> Option<(&str, &str)> {
    Some((text.get(..at)?, text.get(at + 1..)?))
}

/// Decodes the percent escapes of a part of a URL (RFC 3986 section 2.1). Returns `None` for an invalid escape.
#[cfg(feature = "server")]
pub(crate) fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    // The library would keep an invalid escape as it is. Each valid one makes the text two bytes shorter.
    let bytes: Vec<u8> = percent_decode_str(text).collect();
    (bytes.len() + 2 * text.matches('%').count() == text.len()).then_some(bytes)
}

/// Percent-encodes the bytes that no part of a URL may have: spaces, control characters and those beyond ASCII.
#[cfg(feature = "server")]
pub(crate) fn percent_encoded(bytes: &[u8]) -> String {
    const NOT_GRAPHIC: &AsciiSet = &CONTROLS.add(b' ');
    percent_encode(bytes, NOT_GRAPHIC).collect()
}

/// Percent-encodes a segment of a URL's path.
#[cfg(feature = "server")]
pub(crate) fn path_segment(name: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    percent_encode(name.as_bytes(), RESERVED).collect()
}

/// Gives a text whose lines all end in CR the usual line endings, so that a comment does not swallow the rest of it.
#[cfg(feature = "server")]
pub(crate) fn with_line_feeds(text: String) -> String {
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

/// Appends a number in decimal digits.
#[cfg(feature = "server")]
pub(crate) fn push_decimal(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        push_decimal(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn invalid_percent_escapes_are_refused() {
        assert_eq!(percent_decoded("a%2f%25%FF"), Some(b"a/%\xff".to_vec()));
        for text in ["%", "a%2", "%zz", "%%41", "%+1", "%41%"] {
            assert_eq!(percent_decoded(text), None, "{text}");
        }
    }

    #[test]
    fn the_results_are_those_of_the_standard_library() {
        for text in ["", ":", "a", ":a", "a:", "a:b:c", "é:é:é"] {
            assert_eq!(split_at_byte(text, b':'), text.split_once(':'));
            assert_eq!(split_at_last_byte(text, b':'), text.rsplit_once(':'));
        }
        for number in [0, 9, 10, 100, 65_535, usize::MAX] {
            let mut out = Vec::new();
            push_decimal(&mut out, number);
            assert_eq!(out, number.to_string().as_bytes());
        }
    }
}
