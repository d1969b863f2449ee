//! Splits and writes the short ASCII texts of every request, for which `str`'s searchers and `fmt` are slow to set up.

/// Like [`str::split_once`], for an ASCII separator.
#[cfg(feature = "core")]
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
#[cfg(feature = "core")]
pub(crate) fn percent_decoded(text: &str) -> Option<Vec<u8>> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.bytes());
    while let Some(byte) = rest.next() {
        let mut digit = || char::from(rest.next()?).to_digit(16);
        bytes.push(if byte == b'%' { u8::try_from(digit()? << 4 | digit()?).ok()? } else { byte });
    }
    Some(bytes)
}

/// Percent-encodes the bytes that no part of a URL may have: spaces, control characters and those beyond ASCII.
#[cfg(feature = "core")]
pub(crate) fn percent_encoded(bytes: &[u8]) -> String {
    let encode =
        |byte: &u8| if byte.is_ascii_graphic() { char::from(*byte).to_string() } else { format!("%{byte:02X}") };
    bytes.iter().map(encode).collect()
}

/// Percent-encodes a segment of a URL's path.
#[cfg(feature = "core")]
pub(crate) fn path_segment(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.bytes().map(|byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") }).collect()
}

/// Appends a number in decimal digits.
#[cfg(feature = "core")]
pub(crate) fn push_decimal(out: &mut Vec<u8>, number: usize) {
    if number >= 10 {
        push_decimal(out, number / 10);
    }
    out.push(b'0' + (number % 10) as u8);
}

#[cfg(all(test, feature = "core"))]
mod tests {
    use super::*;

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
