//! The file format of `var export`, a stored format: every later version reads it. holdfast(1) specifies it.
//!
//! A file is a sequence of JSON objects, one per line: a header with the format's number, the records, and a trailer
//! with their count and checksum. The checksum covers the records' texts and not their JSON spelling, so a file stays
//! valid if an editor changes its encoding or its line endings.

use std::collections::BTreeMap;
use std::io::BufRead;

use ring::digest::{Context, SHA256};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cli::text::Text;
use crate::config::VARIABLE_BYTES_MAX;

/// The number of the format that this version writes. Each number has a fixture in `tests/released/export`.
const FORMAT: u64 = 1;
/// Maximum length of a record, in bytes. JSON spells a byte of an item with up to six, and more for tiny items.
const RECORD_BYTES_MAX: usize = 32 * VARIABLE_BYTES_MAX;

/// A namespace, without the settings that only Nomad's jobs use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NamespaceRecord {
    pub(super) name: String,
    pub(super) description: String,
    pub(super) meta: BTreeMap<String, String>,
}

/// A variable, without its indexes and its lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct VariableRecord {
    pub(super) namespace: String,
    pub(super) path: String,
    pub(super) items: BTreeMap<String, String>,
}

/// A line between the header and the trailer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Record {
    Namespace(NamespaceRecord),
    Variable(VariableRecord),
}

/// A line after the header.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Namespace(NamespaceRecord),
    Variable(VariableRecord),
    End { records: u64, sha256: String },
}

#[derive(Deserialize)]
struct Header {
    holdfast_export: u64,
}

/// The count and the checksum of the records so far.
pub(super) struct Checksum {
    records: u64,
    digest: Context,
}

impl Checksum {
    pub(super) fn new() -> Checksum {
        Checksum { records: 0, digest: Context::new(&SHA256) }
    }

    fn add(&mut self, record: &Record) {
        let (kind, first, second, map) = match record {
            Record::Namespace(one) => (b"n", &one.name, &one.description, &one.meta),
            Record::Variable(one) => (b"v", &one.namespace, &one.path, &one.items),
        };
        self.records += 1;
        self.digest.update(kind);
        self.digest.update(&(map.len() as u64).to_be_bytes());
        for text in [first, second].into_iter().chain(map.iter().flat_map(|(key, value)| [key, value])) {
            self.digest.update(&(text.len() as u64).to_be_bytes());
            self.digest.update(text.as_bytes());
        }
    }

    fn sha256(&self) -> String {
        hex::encode(self.digest.clone().finish())
    }

    /// Appends a record's line to `out`, after the header if it is the first.
    pub(super) fn write(&mut self, record: &Record, out: &mut Vec<u8>) {
        if self.records == 0 {
            out.extend(format!("{{\"holdfast_export\":{FORMAT}}}\n").bytes());
        }
        self.add(record);
        serde_json::to_writer(&mut *out, record).expect("a record has only texts, and memory takes every byte");
        out.push(b'\n');
    }

    /// Appends the trailer to `out`.
    pub(super) fn write_end(&self, out: &mut Vec<u8>) {
        out.extend(format!("{{\"end\":{{\"records\":{},\"sha256\":\"{}\"}}}}\n", self.records, self.sha256()).bytes());
    }
}

/// Reads the records of a file. Its errors never quote the file, which contains secrets.
pub(super) struct Reader<R> {
    text: Text<R>,
    checksum: Checksum,
}

impl<R: BufRead> Reader<R> {
    /// Reads the header.
    pub(super) fn new(mut input: R) -> Result<Reader<R>, String> {
        match input.fill_buf().map_err(|error| error.to_string())? {
            [] => return Err("the input is empty".to_owned()),
            [0x1f, 0x8b, ..] => {
                return Err("it is compressed: unpack it, or for a snapshot see --snapshot of var export".to_owned());
            }
            _ => {}
        }
        let mut reader = Reader { text: Text::new(input), checksum: Checksum::new() };
        match reader.value::<Header>().map(|header| header.holdfast_export) {
            Ok(FORMAT) => Ok(reader),
            Ok(other) => Err(format!("its format is {other}, and this version reads {FORMAT}: use a later holdfast")),
            Err(_) => Err("it does not begin like a file of \"holdfast var export\"; for the items of one variable, \
                           see \"holdfast var put\""
                .to_owned()),
        }
    }

    fn value<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        self.text.bytes_left = RECORD_BYTES_MAX;
        // The parser does not read past the closing brace of an object.
        let value = T::deserialize(&mut serde_json::Deserializer::from_reader(&mut self.text));
        value.map_err(|error| match self.text.line {
            line if error.is_eof() => format!("line {line}: the file is truncated: export it again"),
            line if error.is_io() => format!("line {line}: {}", std::io::Error::from(error)),
            line => format!("line {line}: the file is damaged: this is not a record of an export"),
        })
    }

    /// Returns the next record, or `None` once the trailer has confirmed all records.
    pub(super) fn next_record(&mut self) -> Result<Option<Record>, String> {
        let record = match self.value()? {
            Line::Namespace(one) => Record::Namespace(one),
            Line::Variable(one) => Record::Variable(one),
            Line::End { records, sha256 } => return self.check_end(records, &sha256).map(|()| None),
        };
        self.checksum.add(&record);
        Ok(Some(record))
    }

    fn check_end(&mut self, records: u64, sha256: &str) -> Result<(), String> {
        if records != self.checksum.records {
            return Err(format!("the file is damaged: it has {} records, not {records}", self.checksum.records));
        }
        if sha256 != self.checksum.sha256() {
            return Err("the file is damaged or was edited: its checksum is wrong".to_owned());
        }
        while let Some(byte) = self.text.next_byte().map_err(|error| error.to_string())? {
            if !byte.is_ascii_whitespace() {
                return Err(format!("line {}: there is text after the end of the export", self.text.line));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = include_str!("../../../../tests/released/export/1.jsonl");

    fn read(bytes: &[u8]) -> Result<Vec<Record>, String> {
        let mut reader = Reader::new(bytes)?;
        std::iter::from_fn(|| reader.next_record().transpose()).collect()
    }

    #[test]
    fn the_fixture_of_format_1_is_read_and_written() {
        let records = read(FIRST.as_bytes()).unwrap();
        let Some(Record::Variable(last)) = records.last() else { panic!("{records:?}") };
        assert_eq!((records.len(), &*last.items["text"]), (4, "gr\u{fc}n \u{1f40e}\r\n\"\\"));
        let (mut checksum, mut out) = (Checksum::new(), Vec::new());
        records.iter().for_each(|record| checksum.write(record, &mut out));
        checksum.write_end(&mut out);
        assert_eq!(String::from_utf8(out).unwrap(), FIRST);
    }

    #[test]
    fn a_file_that_an_editor_saved_has_the_same_records() {
        let records = read(FIRST.as_bytes());
        let indent = |line| format!("{:#}\n\n", serde_json::from_str::<serde_json::Value>(line).unwrap());
        let (indented, crlf) = (FIRST.lines().map(indent).collect::<String>(), FIRST.replace('\n', "\r\n"));
        for text in [FIRST.trim_end(), &crlf, &FIRST.replace('\n', "\r"), &format!("\u{feff}{crlf}"), &indented] {
            assert_eq!(read(text.as_bytes()), records, "{text}");
            let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                assert_eq!(read(&marked.encode_utf16().flat_map(unit).collect::<Vec<_>>()), records, "{text}");
            }
        }
    }

    #[test]
    fn every_truncation_and_every_changed_bit_is_found() {
        let whole = FIRST.trim_end().as_bytes();
        for at in 0..whole.len() {
            let mut changed = whole.to_vec();
            changed[at] ^= 1;
            for bytes in [&whole[..at], &changed[..]] {
                let why = read(bytes).expect_err(&String::from_utf8_lossy(bytes));
                assert!(!why.contains("s3cret"), "{why}");
            }
        }
    }

    #[test]
    fn another_file_is_refused_with_the_reason() {
        let without_a_line: String = FIRST.split_inclusive('\n').filter(|line| !line.contains("s3cret")).collect();
        for (text, part) in [
            ("", "empty"),
            ("{\"holdfast_export\":2}\n", "its format is 2"),
            ("{\"user\":\"web\"}", "does not begin like"),
            (&without_a_line, "3 records, not 4"),
            (&FIRST.repeat(2), "line 7: there is text after the end"),
            (FIRST.split_once("{\"end\"").unwrap().0, "line 6: the file is truncated"),
        ] {
            let why = read(text.as_bytes()).unwrap_err();
            assert!(why.contains(part), "{why}");
        }
    }
}
