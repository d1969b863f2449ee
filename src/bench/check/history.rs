//! The history format: one line of JSON for each call, with its request and outcome.

use std::collections::BTreeMap;
use std::io::{BufRead, Read, Write};

use serde::{Deserialize, Serialize};

use crate::base::words::words;
use crate::bench::check::values::elements;

/// Maximum length of a line, in bytes.
const LINE_BYTES_MAX: u64 = 1024 * 1024;
/// Maximum number of calls in a history.
pub(crate) const RECORDS_MAX: usize = 2_000_000;
/// Maximum size of a history, in bytes.
const HISTORY_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    /// Appends an element to a list, if the variable still has the expected index.
    Append,
    /// Overwrites the value unconditionally.
    Set,
    /// Reads the value.
    Read,
    /// Tries once to acquire the variable's lock.
    Acquire,
    /// Restarts the TTL of a lock.
    Renew,
    /// Releases a lock.
    Release,
    /// Asks a server for its health. The call succeeds if the server reports no condition.
    Health,
    /// Queries a variable, and blocks if the call has a `base`.
    Watch,
    /// Lists the variables whose paths start with the key, and blocks if the call has a `base`.
    #[serde(rename = "watch-list")]
    WatchList,
    /// A restore of a snapshot, which happened at some time between the record's start and end.
    Restore,
}

impl Kind {
    /// Returns whether the call reads or writes the value of a variable.
    pub(crate) fn is_of_value(self) -> bool {
        matches!(self, Kind::Append | Kind::Set | Kind::Read)
    }

    /// Returns whether the call is a query of a watcher.
    pub(crate) fn is_of_watch(self) -> bool {
        matches!(self, Kind::Watch | Kind::WatchList)
    }

    /// Returns whether the call concerns a lock.
    pub(crate) fn is_of_lock(self) -> bool {
        matches!(self, Kind::Acquire | Kind::Renew | Kind::Release)
    }
}

words! {
    /// The guarantee that a read asks for.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub(crate) enum Consistency {
        /// The leader answers, and the read is linearizable.
        #[default]
        Default = "default",
        /// The server that is asked answers once it has caught up, and the read is linearizable.
        Consistent = "consistent",
        /// The server that is asked answers at once, with a committed value of any age.
        Stale = "stale",
    }
    /// Returns the name used in the history and in the report.
    pub(crate) fn word;
}

/// The outcome of a call, as known to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Outcome {
    /// The call took effect.
    Ok,
    /// The call definitely had no effect.
    Fail,
    /// The call may have taken effect, may do so later, or may never do so.
    Unknown,
}

/// One call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Number of the calling worker. Each worker makes one call at a time.
    pub(crate) process: u32,
    pub(crate) kind: Kind,
    /// Path of the variable, or the URL that a health request was sent to.
    pub(crate) key: String,
    /// For a write, the element written. For a read, the space-separated elements seen, or `None` if the variable did
    /// not exist. For a call on a lock, the name of the claim: one attempt to acquire the lock, with its renewals and
    /// its release. The name is not the lock ID, which is a secret. For a watcher's query, the space-separated modify
    /// indexes of the variables in the reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    /// The modify index that an append expected, or the index that a blocking query waited on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) base: Option<u64>,
    /// Start of the call, in nanoseconds since the start of the run.
    pub(crate) call_ns: u64,
    /// Time at which the caller got the reply or gave up, on the same scale.
    pub(crate) return_ns: u64,
    pub(crate) outcome: Outcome,
    /// The variable's modify index in the reply; 0 if there was no reply or no variable. For a watcher's query, the
    /// index of the reply.
    #[serde(default)]
    pub(crate) index: u64,
    /// The variable's create index in the reply to a read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) create_index: u64,
    /// The error class; `conflict` if another write came first.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) class: String,
    /// Whether the call was made after the load had ended.
    #[serde(default, rename = "final", skip_serializing_if = "is_default")]
    pub(crate) is_final: bool,
    /// The guarantee that a read asked for.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) consistency: Consistency,
    /// For a probe or a watcher, which make one attempt at one server, that server's RPC address. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) server: String,
    /// The TTL that an acquisition asked for, in nanoseconds.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) ttl_ns: u64,
    /// The fence that an acquisition was given.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) fence: u64,
    /// For a restore, the earliest and the latest time at which its snapshot can have been taken.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) snapshot_ns: [u64; 2],
    /// Whether a restore went into a new cluster.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) new_cluster: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The error class of a write that lost to another write.
pub(crate) const CONFLICT: &str = "conflict";
/// The error class of a renewal or release by a caller that does not hold the lock.
pub(crate) const NOT_HOLDER: &str = "not-holder";

impl Record {
    /// Creates the record of a call that has no reply yet.
    pub(crate) fn new(process: u32, kind: Kind, key: &str, value: Option<String>, call_ns: u64) -> Record {
        Record {
            process,
            kind,
            key: key.to_owned(),
            value,
            base: None,
            call_ns,
            return_ns: call_ns,
            outcome: Outcome::Unknown,
            index: 0,
            create_index: 0,
            class: String::new(),
            is_final: false,
            consistency: Consistency::Default,
            server: String::new(),
            ttl_ns: 0,
            fence: 0,
            snapshot_ns: [0; 2],
            new_cluster: false,
        }
    }

    /// Returns whether a writer or reader made the call during the load. Only these calls count in rates and latencies.
    pub(crate) fn is_of_load(&self) -> bool {
        self.kind.is_of_value() && self.server.is_empty() && !self.is_final
    }

    /// Returns whether the call is a read that may return an old value.
    pub(crate) fn allows_stale(&self) -> bool {
        self.kind == Kind::Read && self.consistency == Consistency::Stale
    }

    /// Returns whether the call was under way at some time between `from_ns` and `until_ns`.
    pub(crate) fn overlaps(&self, from_ns: u64, until_ns: u64) -> bool {
        self.call_ns <= until_ns && from_ns <= self.return_ns
    }

    /// Writes the record as one line of JSON.
    ///
    /// # Errors
    /// Fails if `out` does.
    pub(crate) fn write(&self, out: &mut dyn Write) -> std::io::Result<()> {
        serde_json::to_writer(&mut *out, self)?;
        out.write_all(b"\n")
    }

    /// Whether another write came first, so that this one did nothing.
    pub(crate) fn is_conflict(&self) -> bool {
        self.outcome == Outcome::Fail && self.class == CONFLICT
    }

    /// The elements that a read saw.
    pub(crate) fn elements(&self) -> impl DoubleEndedIterator<Item = &str> {
        elements(self.value.as_deref().unwrap_or_default())
    }

    /// Returns the element that a write stores, or `None` for any other call.
    pub(crate) fn element(&self) -> Option<&str> {
        self.value.as_deref().filter(|_| matches!(self.kind, Kind::Append | Kind::Set))
    }

    fn check(&self) -> Result<(), String> {
        if self.key.is_empty() {
            return Err("a call without a key".to_owned());
        }
        if self.return_ns < self.call_ns {
            return Err(format!("returned at {} ns, before it was asked at {} ns", self.return_ns, self.call_ns));
        }
        match (self.kind, self.outcome) {
            (Kind::Read, Outcome::Unknown) => Err("a read has no unknown outcome".to_owned()),
            (Kind::Health, _) if self.server.is_empty() => Err("a health request needs its server".to_owned()),
            (Kind::Restore, _) if ![self.snapshot_ns[0], self.snapshot_ns[1], self.return_ns].is_sorted() => {
                Err("a restore needs a snapshot that was taken before it".to_owned())
            }
            (Kind::Read | Kind::Health | Kind::Watch | Kind::WatchList | Kind::Restore, _) => Ok(()),
            _ if self.value.as_deref().is_none_or(|value| value.is_empty() || value.contains(char::is_whitespace)) => {
                Err("a write needs a value without spaces".to_owned())
            }
            (Kind::Acquire, _) if self.ttl_ns == 0 => Err("an acquisition needs its TTL".to_owned()),
            (Kind::Append | Kind::Set, Outcome::Ok) if self.index == 0 => {
                Err("a write that was carried out needs its index".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Reads a history.
///
/// # Errors
/// Describes the first line that is invalid or too long, or that exceeds the limits on a history.
pub(crate) fn read(from: &mut dyn BufRead) -> Result<Vec<Record>, String> {
    let (mut records, mut bytes, mut number) = (Vec::new(), 0u64, 0u64);
    let mut writers: BTreeMap<String, u64> = BTreeMap::new();
    let mut line = Vec::new();
    loop {
        number += 1;
        line.clear();
        let invalid = |what: &dyn std::fmt::Display| format!("line {number}: {what}");
        let count = Read::take(&mut *from, LINE_BYTES_MAX + 1).read_until(b'\n', &mut line).map_err(|e| invalid(&e))?;
        bytes += u64::try_from(count).unwrap_or(u64::MAX);
        if count == 0 {
            return Ok(records);
        }
        if line.len() as u64 > LINE_BYTES_MAX {
            return Err(invalid(&format!("longer than {LINE_BYTES_MAX} bytes")));
        }
        if records.len() >= RECORDS_MAX || bytes > HISTORY_BYTES_MAX {
            return Err(invalid(&format!("more than {RECORDS_MAX} calls, or than {HISTORY_BYTES_MAX} bytes")));
        }
        if line.trim_ascii().is_empty() {
            continue;
        }
        let record: Record = serde_json::from_slice(&line).map_err(|error| invalid(&error))?;
        record.check().map_err(|error| invalid(&error))?;
        if let Some(element) = record.element().or(record.value.as_deref().filter(|_| record.kind == Kind::Acquire))
            && let Some(first) = writers.insert(format!("{} {element}", record.key), number)
        {
            return Err(invalid(&format!("writes the same as line {first}: nobody could tell them apart")));
        }
        records.push(record);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LINE: &str = r#"{"process":1,"kind":"append","key":"k","value":"a","base":0,"call_ns":5,"return_ns":9,"outcome":"ok","index":3}"#;

    fn parse(text: &str) -> Result<Vec<Record>, String> {
        read(&mut text.as_bytes())
    }

    #[test]
    fn record_round_trips_as_one_line() {
        let records = parse(&format!("{LINE}\n\n")).unwrap();
        let mut out = Vec::new();
        records[0].write(&mut out).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), format!("{LINE}\n"));
    }

    #[test]
    fn invalid_history_error_names_the_line() {
        for (from, to, text) in [
            (r#""append""#, r#""delete""#, "line 2: unknown variant `delete`"),
            (r#""return_ns":9"#, r#""return_ns":4"#, "line 2: returned at 4 ns, before it was asked at 5 ns"),
            (r#""value":"a","#, "", "line 2: a write needs a value without spaces"),
            (r#""value":"a""#, r#""value":"a b""#, "line 2: a write needs a value without spaces"),
            (r#""index":3"#, r#""index":0"#, "line 2: a write that was carried out needs its index"),
            (r#""index":3}"#, r#""index":3"#, "line 2: EOF"),
            (r#""key":"k""#, r#""key":"""#, "line 2: a call without a key"),
            (r#""value":"a""#, r#""value":"z""#, "line 2: writes the same as line 1"),
            (r#""append""#, r#""acquire""#, "line 2: an acquisition needs its TTL"),
            (r#""append""#, r#""health""#, "line 2: a health request needs its server"),
            (r#""append""#, r#""restore","snapshot_ns":[2,10]"#, "line 2: a restore needs a snapshot"),
            (r#""process":1"#, r#""process":-1"#, "line 2: invalid value"),
        ] {
            let error =
                parse(&format!("{}\n{}", LINE.replace(r#""a""#, r#""z""#), LINE.replace(from, to))).unwrap_err();
            assert!(error.starts_with(text), "{error}");
        }
        let long = format!("{LINE}\n{}", " ".repeat(2 * 1024 * 1024));
        assert!(parse(&long).unwrap_err().starts_with("line 2: longer than"));
        assert!(read(&mut &[0xff, 0xfe, b'\n'][..]).unwrap_err().starts_with("line 1: "));
    }

    proptest! {
        // Garbage is refused, and never ends the program.
        #[test]
        fn any_bytes_are_read_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..400), at in 0usize..100) {
            let _ = read(&mut &bytes[..]);
            let mut line = LINE.as_bytes().to_vec();
            for (slot, byte) in line.iter_mut().skip(at).zip(bytes.iter().take(3)) {
                *slot = *byte;
            }
            if let Ok(records) = read(&mut &line[..]) {
                let _ = super::super::checker::check(&records);
            }
        }
    }
}
