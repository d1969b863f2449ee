//! Finds keys that the token may list but not read. A list of values omits them without a word, as Consul's does.

use crate::cli::{Context, Failure};
use crate::wire::body::kv::KvReadResponse;
use crate::wire::class::ErrorKind;

use super::read::{names, read};

/// Follows the pages of a list of values, and compares each with the names in the same range.
pub(super) struct UnreadableSearch<'a> {
    context: &'a Context,
    prefix: &'a str,
    /// The key at which the next page of values begins.
    from: String,
}

impl<'a> UnreadableSearch<'a> {
    pub(super) fn new(context: &'a Context, prefix: &'a str) -> UnreadableSearch<'a> {
        UnreadableSearch { context, prefix, from: String::new() }
    }

    /// Returns the first key that the next page of values lacks because the token may not read it.
    pub(super) fn beside(&mut self, page: &KvReadResponse) -> Result<Option<String>, Failure> {
        let end = page.meta.next_token.as_str();
        let is_in_range = |key: &str| end.is_empty() || key < end;
        let mut from = std::mem::replace(&mut self.from, end.to_owned());
        loop {
            let listed = names(self.context, self.prefix, &from, page.entries.len() + 1)?;
            let is_omitted = |key: &str| page.entries.binary_search_by(|entry| (*entry.key).cmp(key)).is_err();
            for key in listed.keys.iter().filter(|key| is_in_range(key) && is_omitted(key)) {
                match read(self.context, key) {
                    Err(error) if error.kind() == ErrorKind::Denied => return Ok(Some(key.to_string())),
                    Err(error) => return Err(error.into()),
                    // The key was created after the values were read.
                    Ok(_) => {}
                }
            }
            // The token of the last page is empty.
            if listed.meta.next_token <= from || !is_in_range(&listed.meta.next_token) {
                return Ok(None);
            }
            from = listed.meta.next_token;
        }
    }
}
