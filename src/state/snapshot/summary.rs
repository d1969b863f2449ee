//! Checks an archive and counts its contents, in memory that does not grow with it.
//!
//! Every checksum and the framing of every row are verified, and the rows of the large tables are decoded. References
//! between tables are not checked, because that takes the whole state.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;

use crate::base::id::Index;
use crate::state::State;
use crate::state::keyring::SigningKey;
use crate::state::kv::{self, KvRow, KvSession};
use crate::state::section::{Section, fields, tag};
use crate::state::service::rows::PublisherRow;
use crate::wire::archive::{self, Meta};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::StateReader;

/// Bytes of rows that are decoded before they are counted and dropped.
const BATCH_BYTES: usize = 256 * 1024;

/// The figures of a snapshot.
#[derive(Default)]
pub(crate) struct Summary {
    /// Size of the encoded state.
    pub(crate) bytes: u64,
    /// As [`State::newest_command`].
    pub(crate) newest_command: u64,
    /// A state with only the indexes, the offsets and the keyring.
    head: State,
    /// Number of rows by section.
    rows: BTreeMap<u64, usize>,
    locks: usize,
    consul_keys: usize,
    consul_sessions: usize,
    instances: usize,
    used_keys: BTreeSet<Arc<str>>,
    has_unencrypted_copies: bool,
    /// The rows that have not been counted yet.
    batch: State,
    batch_bytes: usize,
}

/// Checks an archive, and passes its encoded state to `sink`. Also returns the archive's size in bytes.
///
/// # Errors
/// Returns the reason why the archive cannot be restored.
pub(crate) fn summarize(source: impl Read, mut sink: impl FnMut(&[u8])) -> Result<(Meta, Summary, u64), String> {
    let (mut reader, mut read) = (StateReader::for_summary(), Ok(()));
    // An error of the envelope takes precedence: it explains that of the state.
    let scanned = archive::scan(source, |piece| {
        if read.is_ok() {
            read = reader.take(piece);
            sink(piece);
        }
    });
    let (meta, bytes) = scanned.map_err(|error| error.to_string())?;
    let summary = read.and_then(|()| reader.finish_summary()).map_err(|error| error.to_string())?;
    if summary.head.api_index().0 != meta.index {
        return Err(format!("state is of index {}, not {}", summary.head.api_index(), meta.index));
    }
    Ok((meta, summary, bytes))
}

impl Summary {
    pub(super) fn add_row(&mut self, section: &Section, head: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
        *self.rows.entry(section.tag).or_default() += 1;
        match section.tag {
            tag::SIGNING_KEYS | tag::OFFSETS => (section.restore_row)(head, d)?,
            tag::NODES | tag::VARS | tag::TOKENS | tag::POLICIES | tag::ROLES | tag::SESSIONS | tag::SECRET_COPIES => {
                (section.restore_row)(&mut self.batch, d)?;
                self.batch_bytes += d.position();
                if self.batch_bytes >= BATCH_BYTES {
                    self.count_batch();
                }
            }
            tag::KV => fields(d, 2, |d| self.add_consul_row(d))?,
            tag::SERVICES => self.instances += PublisherRow::decode(d)?.instances.len(),
            _ => {}
        }
        Ok(())
    }

    fn add_consul_row(&mut self, d: &mut Decoder<'_>) -> Decoded<()> {
        match d.u64()? {
            kv::rows::ROW_KEY => {
                self.used_keys.extend(KvRow::decode(d)?.sealed.map(|sealed| sealed.key_id));
                self.consul_keys += 1;
            }
            kv::rows::ROW_SESSION => {
                KvSession::decode(d)?;
                self.consul_sessions += 1;
            }
            _ => d.skip()?,
        }
        Ok(())
    }

    fn count_batch(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.locks += batch.lock_count();
        self.used_keys.extend(batch.key_uses().map(|(key_id, _)| Arc::from(key_id)));
        self.has_unencrypted_copies |= batch.has_unencrypted_copies();
    }

    pub(super) fn end_table(&mut self, section: &Section, index: Index) {
        if let Some(command) = section.introduced_with.filter(|_| index != Index(0)) {
            self.newest_command = self.newest_command.max(command as u64);
        }
    }

    pub(super) fn finish(mut self, head: State, bytes: u64) -> Summary {
        self.count_batch();
        Summary { head, bytes, ..self }
    }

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
        counts.extend((self.instances > 0).then_some(("Service instances", self.instances)));
        counts
    }

    /// As [`State::date_unix_nanos`].
    pub(crate) fn date_unix_nanos(&self) -> i64 {
        self.head.date_unix_nanos()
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
            return self.has_unencrypted_copies || self.rows_of(tag::RESTORE) > 0;
        }
        self.rows_of(tag::NODES) + self.locks + self.rows_of(tag::SESSIONS) > 0 || self.head.has_readable_secrets()
    }
}

#[cfg(test)]
impl State {
    /// Panics unless the summary of this state's snapshot agrees with the state.
    pub(crate) fn check_summary(&self) {
        let mut reader = StateReader::for_summary();
        super::write(self).for_each(|chunk| reader.take(&chunk).unwrap());
        let summary = reader.finish_summary().unwrap();
        assert_eq!(summary.newest_command, self.newest_command());
        assert_eq!(summary.has_readable_secrets(), self.has_readable_secrets());
        assert_eq!((summary.head.api_index(), summary.date_unix_nanos()), (self.api_index(), self.date_unix_nanos()));
        assert_eq!(summary.used_keys, self.key_uses().map(|(key_id, _)| Arc::from(key_id)).collect());
        assert_eq!((summary.locks, summary.instances), (self.lock_count(), self.instances_from("").count()));
        assert_eq!(summary.consul_keys as u64, self.kv_usage().variables);
        assert_eq!(summary.consul_sessions, self.kv_session_count());
    }
}
