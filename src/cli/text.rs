//! Reads a text file of any length record by record, for a JSON parser.

use std::io::{self, BufRead, Read};

use crate::base::encoding::TextStream;

/// A reader that decodes text, counts lines and limits the length of a record.
pub(super) struct Text<R> {
    input: TextStream<R>,
    /// The line of the next byte, counted from 1.
    pub(super) line: u64,
    /// The number of bytes that may still be read before reading fails.
    pub(super) bytes_left: usize,
}

impl<R: BufRead> Text<R> {
    pub(super) fn new(input: R) -> Text<R> {
        Text { input: TextStream::new(input), line: 1, bytes_left: 0 }
    }

    /// Returns the next byte, or `None` at the end of the file.
    pub(super) fn next_byte(&mut self) -> io::Result<Option<u8>> {
        self.bytes_left = self.bytes_left.checked_sub(1).ok_or_else(|| io::Error::other("a record is too long"))?;
        let byte = self.input.next_byte()?;
        self.line += u64::from(byte == Some(b'\n'));
        Ok(byte)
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
