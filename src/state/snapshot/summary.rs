//! Checks an archive as a restore does, and counts its contents, in memory that does not grow with it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::keyring::SigningKey;
use crate::state::section::tag;
use crate::wire::archive::{self, Meta};

use super::StateReader;
use super::references::References;
use super::row_checker::RowChecker;

/// Bytes of rows that are decoded before they are counted and dropped.
const BATCH_BYTES: usize = 256 * 1024;
/// Number of names that one pass over an archive checks.
const NAMES_MAX: usize = 512 * 1024;

/// Number of tokens that a summary names.
pub(super) const TOKENS_MAX: usize = 16 * 1024;

/// The figures of a snapshot.
#[derive(Default)]
pub(crate) struct Summary {
    /// Size of the encoded state.
    pub(crate) bytes: u64,
    /// As [`State::newest_command`].
    pub(crate) newest_command: u64,
    /// A state with only the indexes, the offsets and the keyring.
    pub(super) head: State,
    /// Number of rows by section.
    pub(super) rows: BTreeMap<u64, usize>,
    pub(super) locks: usize,
    pub(super) consul_keys: usize,
    pub(super) consul_sessions: usize,
    pub(super) consul_tokens: usize,
    pub(super) consul_policies: usize,
    pub(super) instances: usize,
    pub(super) used_keys: BTreeSet<Arc<str>>,
    /// Whether there is an unencrypted copy of a secret, or a URL with a secret.
    pub(super) has_readable_rows: bool,
    /// The names of the first [`TOKENS_MAX`] tokens, by accessor.
    pub(crate) tokens: BTreeMap<String, String>,
}

/// The references in an archive that its first pass had no room to check.
#[must_use]
pub(crate) struct Unfinished(Option<References>);

/// Checks an archive, and passes its encoded state to `sink`. Also returns the archive's size in bytes.
///
/// # Errors
/// Returns the reason why the archive cannot be restored.
pub(crate) fn first_pass(
    source: impl Read,
    sink: impl FnMut(&[u8]),
) -> Result<((Meta, Summary, u64), Unfinished), String> {
    pass(source, References::new(NAMES_MAX), sink)
}

impl Unfinished {
    /// Reads the archive as often as its references require, which is never for up to [`NAMES_MAX`] names.
    ///
    /// # Errors
    /// Returns the error of `reopen`, or the reason why the archive cannot be restored.
    pub(crate) fn finish<R: Read>(mut self, mut reopen: impl FnMut() -> Result<R, String>) -> Result<(), String> {
        while let Some(references) = self.0 {
            (_, self) = pass(reopen()?, references, |_| ())?;
        }
        Ok(())
    }
}

/// Checks an archive that can be read only once, such as a pipe. All its names must then stay in memory.
///
/// # Errors
/// Returns the reason why the archive cannot be restored.
pub(crate) fn summarize_once(source: impl Read) -> Result<(Meta, Summary, u64), String> {
    pass(source, References::new(usize::MAX), |_| ()).map(|(figures, _)| figures)
}

fn pass(
    source: impl Read,
    references: References,
    mut sink: impl FnMut(&[u8]),
) -> Result<((Meta, Summary, u64), Unfinished), String> {
    let (mut reader, mut read) = (StateReader::for_summary(RowChecker::new(references, BATCH_BYTES)), Ok(()));
    // An error of the envelope takes precedence: it explains that of the state.
    let scanned = archive::scan(source, |piece| {
        if read.is_ok() {
            read = reader.take(piece);
            sink(piece);
        }
    });
    let (meta, bytes) = scanned.map_err(|error| error.to_string())?;
    let (summary, rest) = read.and_then(|()| reader.finish_summary()).map_err(|error| error.to_string())?;
    if summary.head.api_index().0 != meta.index {
        return Err(format!("state is of index {}, not {}", summary.head.api_index(), meta.index));
    }
    Ok(((meta, summary, bytes), Unfinished(rest)))
}

impl Summary {
    fn rows_of(&self, tag: u64) -> usize {
        self.rows.get(&tag).copied().unwrap_or(0)
    }

    /// Returns the number of rows that the decoded state would have in all its tables.
    pub(crate) fn row_count(&self) -> usize {
        self.rows.values().sum::<usize>() + self.instances
    }

    /// Returns the kinds of objects, as operators know them, with their numbers.
    pub(crate) fn counts(&self) -> Vec<(&'static str, usize)> {
        let mut counts = vec![
            ("Nodes", self.rows_of(tag::NODES)),
            ("Variables", self.rows_of(tag::VARS)),
            ("Locks", self.locks),
            ("Tokens", self.rows_of(tag::TOKENS)),
            ("Policies", self.rows_of(tag::POLICIES)),
            ("Namespaces", self.rows_of(tag::NAMESPACES).max(1)),
        ];
        if self.rows_of(tag::KV) > 0 {
            counts.extend([("Consul keys", self.consul_keys), ("Consul sessions", self.consul_sessions)]);
        }
        if self.consul_tokens + self.consul_policies > 0 {
            counts.extend([("Consul tokens", self.consul_tokens), ("Consul policies", self.consul_policies)]);
        }
        counts.extend((self.instances > 0).then_some(("Service instances", self.instances)));
        counts
    }

    /// As [`State::date_unix_nanos`].
    pub(crate) fn date_unix_nanos(&self) -> i64 {
        self.head.date_unix_nanos()
    }

    /// As [`State::acl_bootstrap_index`].
    pub(crate) fn acl_bootstrap_index(&self) -> Index {
        self.head.acl_bootstrap_index()
    }

    /// Returns the keyring.
    pub(crate) fn keys(&self) -> &[Arc<SigningKey>] {
        self.head.signing_keys()
    }

    /// Returns the keys of the keyring that encrypt a row.
    pub(crate) fn required_keys(&self) -> impl Iterator<Item = &Arc<SigningKey>> {
        self.keys().iter().filter(|key| self.used_keys.contains(key.key_id.as_str()))
    }

    /// As [`State::has_readable_secrets`].
    pub(crate) fn has_readable_secrets(&self) -> bool {
        if self.head.stores_digests() {
            return self.has_readable_rows || self.rows_of(tag::RESTORE) > 0;
        }
        self.rows_of(tag::NODES) + self.locks + self.rows_of(tag::SESSIONS) > 0 || self.head.has_readable_secrets()
    }
}

#[cfg(test)]
impl State {
    /// Panics unless the summary of this state's snapshot agrees with the state.
    pub(crate) fn check_summary(&self) {
        let mut reader = StateReader::for_summary(RowChecker::new(References::new(NAMES_MAX), 0));
        super::write(self).for_each(|chunk| reader.take(&chunk).unwrap());
        let (summary, _) = reader.finish_summary().unwrap();
        assert_eq!(summary.newest_command, self.newest_command());
        assert_eq!(summary.has_readable_secrets(), self.has_readable_secrets());
        assert_eq!((summary.head.api_index(), summary.date_unix_nanos()), (self.api_index(), self.date_unix_nanos()));
        assert_eq!(summary.used_keys, self.key_uses().map(|(key_id, _)| Arc::from(key_id)).collect());
        assert_eq!((summary.locks, summary.instances), (self.lock_count(), self.instances_from("").count()));
        assert_eq!(summary.consul_keys as u64, self.kv_usage().variables);
        assert_eq!(summary.consul_sessions, self.kv_session_count());
    }
}
