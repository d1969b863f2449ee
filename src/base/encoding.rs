//! Decodes text files: UTF-8, or UTF-16 with a byte-order mark.

use std::fmt;
use std::io::{self, BufRead};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Size of the text that a [`TextStream`] decodes at a time, in bytes.
const PIECE_BYTES: usize = 16 * 1024;
const MALFORMED: &str = "a character is not in UTF-8, or is NUL: save the file as UTF-8 text";

/// An error for a file that is not text in one of the encodings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EncodingError {
    /// Line of the first invalid character, counted from 1.
    pub line: usize,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(MALFORMED)
    }
}

/// Returns the text of a file, without its byte-order mark.
///
/// # Errors
/// The file is malformed, or has a NUL, which would let UTF-16 without a mark pass for another secret.
pub(crate) fn read(bytes: &[u8]) -> Result<String, EncodingError> {
    let mut decoder = UTF_8.new_decoder();
    let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).expect("the file fits into memory");
    let mut text = String::with_capacity(room);
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    match text.find('\0').or((result != DecoderResult::InputEmpty).then_some(text.len())) {
        Some(at) => Err(EncodingError { line: 1 + text[..at].matches('\n').count() }),
        None => Ok(text),
    }
}

/// Decodes a file of any length to UTF-8, byte by byte.
pub(crate) struct TextStream<R> {
    input: R,
    /// `None` once the input has ended, or has been found malformed.
    decoder: Option<Decoder>,
    is_malformed: bool,
    piece: String,
    /// Offset of the next byte in `piece`.
    at: usize,
}

impl<R: BufRead> TextStream<R> {
    pub(crate) fn new(input: R) -> TextStream<R> {
        let piece = String::with_capacity(PIECE_BYTES);
        TextStream { input, decoder: Some(UTF_8.new_decoder()), is_malformed: false, piece, at: 0 }
    }

    /// Returns the next byte of the text, or `None` at its end.
    ///
    /// # Errors
    /// The input fails, or is malformed at this place.
    pub(crate) fn next_byte(&mut self) -> io::Result<Option<u8>> {
        while self.at == self.piece.len() {
            if self.is_malformed {
                return Err(io::Error::new(io::ErrorKind::InvalidData, MALFORMED));
            }
            let Some(decoder) = &mut self.decoder else { return Ok(None) };
            let bytes = self.input.fill_buf()?;
            self.piece.clear();
            self.at = 0;
            let (result, used) = decoder.decode_to_string_without_replacement(bytes, &mut self.piece, bytes.is_empty());
            self.is_malformed = matches!(result, DecoderResult::Malformed(..));
            if let Some(at) = self.piece.find('\0') {
                self.piece.truncate(at);
                self.is_malformed = true;
            }
            if bytes.is_empty() {
                self.decoder = None;
            }
            self.input.consume(used);
        }
        self.at += 1;
        Ok(Some(self.piece.as_bytes()[self.at - 1]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a file whole, and as a stream in pieces of several sizes. Returns the text, or the line of the error.
    fn read_both_ways(bytes: &[u8]) -> Result<String, usize> {
        let whole = read(bytes).map_err(|error| error.line);
        for piece_bytes in [1, 3, 4 * PIECE_BYTES] {
            let (mut stream, mut text) = (TextStream::new(io::BufReader::with_capacity(piece_bytes, bytes)), vec![]);
            let end =
                std::iter::from_fn(|| stream.next_byte().transpose()).try_for_each(|it| it.map(|it| text.push(it)));
            let text = String::from_utf8(text).unwrap();
            let line = 1 + text.matches('\n').count();
            assert_eq!(end.map(|()| text).map_err(|_| line), whole, "{piece_bytes}");
        }
        whole
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn utf8_and_marked_utf16_are_decoded() {
        for text in ["", "a", &"a = \"gr\u{fc}n\"\r\nb = \"\u{1f40e}\"\n".repeat(2000)] {
            let marked = format!("\u{feff}{text}");
            for bytes in
                [text.into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into()]
            {
                assert_eq!(read_both_ways(&bytes).as_deref(), Ok(text));
            }
        }
    }

    #[test]
    fn malformed_text_is_an_error_with_its_line() {
        for (bytes, line) in [
            (&b"a\nb\ngr\xfcn\n"[..], 3),
            (b"a\n\xc3", 2),
            (b"\xef\xbb", 1),
            (b"\xff\xfea\0\n\0b", 2),
            (b"\xff\xfea\0\0\xdcb\0", 1),
        ] {
            assert_eq!(read_both_ways(bytes), Err(line), "{bytes:x?}");
        }
    }

    #[test]
    fn utf16_without_a_mark_is_not_guessed() {
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(read_both_ways(&utf16("s3cret", unit)), Err(1));
        }
    }
}
