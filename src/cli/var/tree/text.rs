//! Reads a text file of any length as UTF-8, from the encodings that [`crate::base::encoding`] accepts for whole files.

use std::io::{self, BufRead, Read};

/// Converts two bytes to a UTF-16 code unit.
type ToUnit = fn([u8; 2]) -> u16;

/// A reader that drops a byte-order mark, converts UTF-16, counts lines and limits the length of a record.
pub(super) struct Text<R> {
    input: R,
    /// The decoder of a UTF-16 code unit. `None` for UTF-8.
    unit: Option<ToUnit>,
    /// The remaining bytes of a converted character, in reverse order.
    pending: Vec<u8>,
    /// The line of the next byte, counted from 1.
    pub(super) line: u64,
    /// The number of bytes that may still be read before reading fails.
    pub(super) bytes_left: usize,
}

impl<R: BufRead> Text<R> {
    pub(super) fn new(mut input: R) -> io::Result<Text<R>> {
        let (little, big): (ToUnit, ToUnit) = (u16::from_le_bytes, u16::from_be_bytes);
        let (unit, mark_bytes) = match input.fill_buf()? {
            [0xef, 0xbb, 0xbf, ..] => (None, 3),
            [0xff, 0xfe, ..] => (Some(little), 2),
            [0xfe, 0xff, ..] => (Some(big), 2),
            [1..=0xff, 0, ..] => (Some(little), 0),
            [0, 1..=0xff, ..] => (Some(big), 0),
            _ => (None, 0),
        };
        input.consume(mark_bytes);
        Ok(Text { input, unit, pending: Vec::new(), line: 1, bytes_left: 0 })
    }

    /// Returns the next byte, or `None` at the end of the file.
    pub(super) fn next_byte(&mut self) -> io::Result<Option<u8>> {
        self.bytes_left = self.bytes_left.checked_sub(1).ok_or_else(|| invalid("a record is too long"))?;
        let byte = match self.unit {
            None => {
                let byte = self.input.fill_buf()?.first().copied();
                self.input.consume(usize::from(byte.is_some()));
                byte
            }
            Some(unit) => {
                if self.pending.is_empty() && !self.input.fill_buf()?.is_empty() {
                    self.convert(unit)?;
                }
                self.pending.pop()
            }
        };
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
    }

    /// Converts the next UTF-16 character.
    fn convert(&mut self, unit: ToUnit) -> io::Result<()> {
        let mut next = || {
            let mut pair = [0; 2];
            self.input.read_exact(&mut pair).map(|()| unit(pair))
        };
        let first = next()?;
        let second = if (0xd800..0xdc00).contains(&first) { next()? } else { 0 };
        let decoded = char::decode_utf16([first, second]).next().and_then(Result::ok);
        let character = decoded.ok_or_else(|| invalid("a character is not in UTF-16"))?;
        self.pending.extend(character.encode_utf8(&mut [0; 4]).bytes().rev());
        Ok(())
    }
}

impl<R: BufRead> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(first) = buffer.first_mut() else { return Ok(0) };
        let Some(byte) = self.next_byte()? else { return Ok(0) };
        *first = byte;
        Ok(1)
    }
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
