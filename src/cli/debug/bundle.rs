//! Builds the debug archive: its files, and an index that lists the source of each and what could not be collected.
//!
//! All content is redacted as it is added. Both the size of a file and the total size are limited.

use serde_json::{Value, json};

use crate::wire::archive;

use super::redact;

/// Maximum size of one file. Longer text is truncated, and longer JSON is omitted.
pub(super) const FILE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum total size of all files, before compression.
const ALL_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Files and their index.
pub(super) struct Bundle {
    /// Secret values to remove from every file: the caller's own token.
    known: Vec<String>,
    files: Vec<(String, Vec<u8>)>,
    index: Vec<Value>,
    bytes: usize,
    errors: usize,
}

/// A collected item, before redaction.
pub(super) struct Item {
    /// The item's path in the archive.
    pub(super) file: String,
    /// The method or request that produced the item.
    pub(super) source: String,
    /// The content, or the reason why it could not be collected.
    pub(super) content: Result<Content, String>,
}

impl Item {
    pub(super) fn new(file: impl Into<String>, source: &str, content: Result<Content, String>) -> Item {
        Item { file: file.into(), source: source.to_owned(), content }
    }
}

/// The content of a file.
pub(super) enum Content {
    Json(Value),
    Text(Vec<u8>),
}

impl Bundle {
    pub(super) fn new(known: Vec<String>) -> Bundle {
        Bundle { known, files: Vec::new(), index: Vec::new(), bytes: 0, errors: 0 }
    }

    /// Returns the number of files and the number of items that are missing.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.files.len(), self.errors)
    }

    /// Redacts and adds an item, or records in the index why it is missing.
    pub(super) fn add(&mut self, item: Item) {
        let Item { file, source, content } = item;
        let mut cut_from = None;
        let bytes = match content {
            Err(why) => Err(why),
            Ok(Content::Json(mut value)) => {
                redact::redact(&mut value, &self.known);
                let text = format!("{value:#}\n").into_bytes();
                let too_long = format!("{} bytes are more than {FILE_BYTES_MAX}", text.len());
                if text.len() > FILE_BYTES_MAX { Err(too_long) } else { Ok(text) }
            }
            Ok(Content::Text(text)) => {
                let mut text = redact::redact_text(&String::from_utf8_lossy(&text), &self.known).into_bytes();
                cut_from = (text.len() > FILE_BYTES_MAX).then_some(text.len());
                text.truncate(FILE_BYTES_MAX);
                Ok(text)
            }
        };
        let bytes = bytes.and_then(|bytes| match self.bytes.saturating_add(bytes.len()) {
            all if all > ALL_BYTES_MAX => Err(format!("the archive would be larger than {ALL_BYTES_MAX} bytes")),
            all => {
                self.bytes = all;
                Ok(bytes)
            }
        });
        match bytes {
            Ok(bytes) => {
                let mut entry = json!({ "file": file, "source": source, "bytes": bytes.len() });
                if let (Some(from), Some(fields)) = (cut_from, entry.as_object_mut()) {
                    fields.insert("cut_from_bytes".to_owned(), from.into());
                }
                self.index.push(entry);
                self.files.push((file, bytes));
            }
            Err(why) => {
                self.errors += 1;
                let why = redact::redact_text(&why, &self.known);
                self.index.push(json!({ "file": file, "source": source, "error": why }));
            }
        }
    }

    /// Returns the compressed archive, with the index as its first file.
    ///
    /// # Errors
    /// Fails if a file name is not valid in an archive.
    pub(super) fn into_archive(mut self, unix_seconds: u64) -> Result<Vec<u8>, String> {
        let index = format!("{:#}\n", json!({ "files": self.index }));
        self.files.insert(0, ("index.json".to_owned(), index.into_bytes()));
        archive::pack(&self.files, unix_seconds).map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(file: &str, content: Result<Content, String>) -> Item {
        Item { file: file.to_owned(), source: "test".to_owned(), content }
    }

    #[test]
    fn bundle_index_records_truncated_and_missing_files() {
        let mut bundle = Bundle::new(vec!["s3cret".to_owned()]);
        bundle.add(item("a.json", Ok(Content::Json(json!({ "SecretID": "x", "n": "s3cret" })))));
        bundle.add(item("b.txt", Ok(Content::Text(vec![b'a'; FILE_BYTES_MAX + 5]))));
        bundle.add(item("c.json", Ok(Content::Json(Value::String("a".repeat(FILE_BYTES_MAX))))));
        bundle.add(item("d.json", Err("refused: s3cret".to_owned())));
        assert_eq!(bundle.counts(), (2, 2));
        assert_eq!(bundle.files[1].1.len(), FILE_BYTES_MAX);
        assert_eq!(bundle.index[1]["cut_from_bytes"], FILE_BYTES_MAX + 5);
        assert!(bundle.index[2]["error"].as_str().unwrap().contains("more than"));
        assert_eq!(bundle.index[3]["error"], format!("refused: {}", redact::REDACTED));
        let text = String::from_utf8(bundle.files[0].1.clone()).unwrap();
        assert!(!text.contains("s3cret") && !text.contains("\"x\""), "{text}");
        assert!(!bundle.into_archive(0).unwrap().is_empty());
    }

    #[test]
    fn bundle_size_is_capped() {
        // All but two files are in it.
        let mut bundle = Bundle { bytes: ALL_BYTES_MAX - 2 * FILE_BYTES_MAX, ..Bundle::new(Vec::new()) };
        for nth in 0..3 {
            bundle.add(item(&nth.to_string(), Ok(Content::Text(vec![b'a'; FILE_BYTES_MAX]))));
        }
        assert_eq!(bundle.counts(), (2, 1));
    }
}
