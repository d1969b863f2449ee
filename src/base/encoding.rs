//! Decodes text files as editors and other programs save them: UTF-8 or UTF-16, with or without a byte-order mark.

use std::fmt;

/// An error for a file that is neither UTF-8 nor UTF-16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EncodingError {
    /// Line of the first invalid character, counted from 1.
    pub line: usize,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a character is not in UTF-8: save the file in that encoding")
    }
}

/// The text of a file, without its byte-order mark.
///
/// # Errors
/// The file is neither in UTF-8 nor in UTF-16.
pub(crate) fn read(bytes: Vec<u8>) -> Result<String, EncodingError> {
    let unit: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        // A byte-order mark, or a zero byte in the first character, indicates UTF-16.
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => return narrow(bytes),
    };
    let (mut text, (pairs, rest)) = (String::new(), bytes.as_chunks::<2>());
    let whole = char::decode_utf16(pairs.iter().copied().map(unit)).all(|c| c.map(|c| text.push(c)).is_ok());
    if whole && rest.is_empty() { Ok(unmarked(text)) } else { Err(EncodingError { line: 1 + lines(text.as_bytes()) }) }
}

fn narrow(bytes: Vec<u8>) -> Result<String, EncodingError> {
    String::from_utf8(bytes).map(unmarked).map_err(|error| {
        let good = error.as_bytes().get(..error.utf8_error().valid_up_to()).unwrap_or_default();
        EncodingError { line: 1 + lines(good) }
    })
}

/// Strips the byte-order mark, and converts CR-only line endings to LF so that a comment does not swallow the whole
/// file.
fn unmarked(mut text: String) -> String {
    if text.starts_with('\u{feff}') {
        text.remove(0);
    }
    if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text }
}

fn lines(text: &[u8]) -> usize {
    text.iter().filter(|byte| **byte == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editor_encodings_are_decoded_and_invalid_text_is_located() {
        let text = "a = \"gr\u{fc}n\"\r\nb = \"\u{1f40e}\"\n";
        let le: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let be: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let marked = |mark: &[u8], text: &[u8]| [mark, text].concat();
        for bytes in [
            text.as_bytes().to_vec(),
            marked(&[0xef, 0xbb, 0xbf], text.as_bytes()),
            marked(&[0xff, 0xfe], &le),
            marked(&[0xfe, 0xff], &be),
            le.clone(),
            be,
        ] {
            assert_eq!(read(bytes.clone()), Ok(text.to_owned()), "{bytes:x?}");
        }
        assert_eq!(read(Vec::new()), Ok(String::new()));
        assert_eq!(read(b"# a\rb\r".to_vec()), Ok("# a\nb\n".to_owned()));
        assert_eq!(read(b"a\nb\ngr\xfcn\n".to_vec()), Err(EncodingError { line: 3 }));
        assert_eq!(read(le[..le.len() - 1].to_vec()), Err(EncodingError { line: 2 }), "half a character");
        assert_eq!(read(vec![0xff, 0xfe, b'a', 0, 0, 0xdc, b'b', 0]), Err(EncodingError { line: 1 }), "half a pair");
    }
}
