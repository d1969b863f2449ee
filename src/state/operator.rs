//! Operator configurations, and snapshot restores through the log.
//!
//! Every replica collects a restore chunk by chunk. At the end entry, the snapshot replaces the state entirely or not
//! at all. Source: Nomad `nomad/operator_endpoint.go`. Rule: R1.95.
//!
//! **Invariant:** a restored state has no index above that of the entry that ended the restore.

use std::sync::Arc;

use imbl::Vector;
use ring::digest::{SHA256, digest};

use crate::base::id::Index;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::EntryPosition;
use crate::state::watch::{Touched, WatchKey};
use crate::state::{Applied, ApplyResult, State, snapshot};
use crate::wire::archive::MAX_STATE_BYTES;
use crate::wire::body::operator::{AutopilotConfig, SchedulerConfiguration};
use crate::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd};
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result as Decoded};

/// Indexes of a configuration that was never set. Not 0, which check-and-set callers take for "none".
const DEFAULT_INDEX: u64 = 1;

/// The operator configurations, and any restore in progress.
#[derive(Clone, Debug, Default)]
pub(super) struct Operator {
    autopilot: Option<Arc<AutopilotConfig>>,
    scheduler: Option<Arc<SchedulerConfiguration>>,
    index: Index,
    restore: Option<Staged>,
}

/// The part of a snapshot received so far. A clone shares the bytes.
#[derive(Clone)]
struct Staged {
    id: u64,
    total_bytes: u64,
    received_bytes: u64,
    chunks: Vector<Arc<[u8]>>,
}

impl std::fmt::Debug for Staged {
    /// Shows only the progress, never the contents.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Staged({} of {} bytes)", self.received_bytes, self.total_bytes)
    }
}

impl State {
    /// Sets the autopilot configuration; with `cas`, only if its ModifyIndex matches the stored one.
    pub(super) fn set_autopilot(&mut self, at: EntryPosition, config: &AutopilotConfig, cas: bool) -> Applied {
        let stored = self.autopilot_config();
        if cas && config.modify_index != stored.modify_index {
            return no_match();
        }
        let config = AutopilotConfig { create_index: stored.create_index, modify_index: at.index.0, ..config.clone() };
        self.operator.autopilot = Some(Arc::new(config));
        self.configured(at)
    }

    /// Sets the scheduler configuration; with `cas`, only if its ModifyIndex matches the stored one.
    pub(super) fn set_scheduler(&mut self, at: EntryPosition, config: &SchedulerConfiguration, cas: bool) -> Applied {
        let stored = self.scheduler_config();
        if cas && config.modify_index != stored.modify_index {
            return no_match();
        }
        let config =
            SchedulerConfiguration { create_index: stored.create_index, modify_index: at.index.0, ..config.clone() };
        self.operator.scheduler = Some(Arc::new(config));
        self.configured(at)
    }

    fn configured(&mut self, at: EntryPosition) -> Applied {
        self.operator.index = at.index;
        Applied { touched: [WatchKey::operator()].into(), ..Applied::default() }
    }

    /// Returns the autopilot configuration, or the defaults if it was never set.
    pub fn autopilot_config(&self) -> Arc<AutopilotConfig> {
        let default = || {
            Arc::new(AutopilotConfig {
                cleanup_dead_servers: true,
                server_stabilization_time: 10_000_000_000,
                last_contact_threshold: 200_000_000,
                max_trailing_logs: 250,
                create_index: DEFAULT_INDEX,
                modify_index: DEFAULT_INDEX,
                ..AutopilotConfig::default()
            })
        };
        self.operator.autopilot.clone().unwrap_or_else(default)
    }

    /// Returns the scheduler configuration, or the defaults if it was never set.
    pub fn scheduler_config(&self) -> Arc<SchedulerConfiguration> {
        let default = || {
            let mut config = SchedulerConfiguration {
                scheduler_algorithm: "binpack".to_owned(),
                create_index: DEFAULT_INDEX,
                modify_index: DEFAULT_INDEX,
                ..SchedulerConfiguration::default()
            };
            config.preemption_config.system = true;
            Arc::new(config)
        };
        self.operator.scheduler.clone().unwrap_or_else(default)
    }

    /// Returns the ID of the restore in progress, if any.
    pub fn restore_under_way(&self) -> Option<u64> {
        self.operator.restore.as_ref().map(|staged| staged.id)
    }

    /// Replaces the whole state with the staged snapshot, if that is complete and valid.
    pub(super) fn end_restore(&mut self, end: &RestoreEnd) -> Applied {
        let bytes = match self.operator.staged(end) {
            Ok(bytes) => bytes,
            Err(why) => return refused(&why),
        };
        match snapshot::read(&bytes) {
            Ok(restored) => self.replace_with(restored),
            Err(error) => return refused(&error.to_string()),
        }
        Applied { touched: Touched { everything: true, ..Touched::default() }, ..Applied::default() }
    }
}

impl Operator {
    /// Returns the bytes that a restore in progress has received.
    pub(super) fn staged_bytes(&self) -> u64 {
        self.restore.as_ref().map_or(0, |staged| staged.received_bytes)
    }

    pub(super) fn begin(&mut self, begin: &RestoreBegin) -> Applied {
        if begin.total_bytes > MAX_STATE_BYTES {
            return refused(&format!("state in snapshot is larger than {MAX_STATE_BYTES} bytes"));
        }
        self.restore =
            Some(Staged { id: begin.id, total_bytes: begin.total_bytes, received_bytes: 0, chunks: Vector::new() });
        Applied::default()
    }

    pub(super) fn add_chunk(&mut self, chunk: &RestoreChunk) -> Applied {
        let Some(staged) = self.restore.as_mut().filter(|staged| staged.id == chunk.id) else {
            return refused(NOT_UNDER_WAY);
        };
        let after = staged.received_bytes.saturating_add(chunk.bytes.0.len() as u64);
        if chunk.offset != staged.received_bytes || after > staged.total_bytes {
            return refused("bytes of the snapshot are missing or too many");
        }
        staged.received_bytes = after;
        staged.chunks.push_back(chunk.bytes.0.as_slice().into());
        Applied::default()
    }

    /// Ends the restore, whether or not it is valid, and returns its verified bytes.
    fn staged(&mut self, end: &RestoreEnd) -> Result<Vec<u8>, String> {
        let staged = self.restore.take_if(|staged| staged.id == end.id).ok_or(NOT_UNDER_WAY)?;
        if staged.received_bytes != staged.total_bytes {
            return Err(format!("snapshot has {} of {} bytes", staged.received_bytes, staged.total_bytes));
        }
        let bytes = staged.chunks.iter().map(|chunk| &**chunk).collect::<Vec<_>>().concat();
        if digest(&SHA256, &bytes).as_ref() != end.sha256.0 {
            return Err("checksum of the snapshot is wrong".to_owned());
        }
        Ok(bytes)
    }

    fn lower_indexes(&mut self, most: Index) {
        if let Some(config) = &mut self.autopilot {
            let config = Arc::make_mut(config);
            config.create_index = config.create_index.min(most.0);
            config.modify_index = config.modify_index.min(most.0);
        }
        if let Some(config) = &mut self.scheduler {
            let config = Arc::make_mut(config);
            config.create_index = config.create_index.min(most.0);
            config.modify_index = config.modify_index.min(most.0);
        }
        self.index = most;
    }
}

const NOT_UNDER_WAY: &str = "this restore is not under way any more";

fn refused(why: &str) -> Applied {
    Applied { result: ApplyResult::Refused(why.to_owned()), ..Applied::default() }
}

fn no_match() -> Applied {
    Applied { result: ApplyResult::NoMatch, ..Applied::default() }
}

// Snapshot sections.

/// Tags of rows. Never reuse one.
const ROW_AUTOPILOT: u64 = 1;
const ROW_SCHEDULER: u64 = 2;
const ROW_RESTORE: u64 = 3;
const ROW_CHUNK: u64 = 4;

/// Encodes a row as its tag and a value.
fn row(kind: u64, body: &impl Msg) -> Vec<u8> {
    let mut e = Encoder::new();
    e.array(2);
    e.u64(kind);
    body.encode(&mut e);
    e.out
}

/// Snapshot section of the configurations that were set.
pub(super) const CONFIGURATIONS: Section = Section {
    tag: tag::OPERATOR,
    name: "configurations",
    introduced_with: None,
    index: |state| state.operator.index,
    rows,
    restore_row,
    restore_index: |state, index| state.operator.index = index,
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.operator.lower_indexes(most),
    listed_rows: |_| 0,
    nomad_rows: None,
};

/// Snapshot section of a restore in progress: its ID and size, then its chunks.
pub(super) const RESTORE: Section = Section {
    tag: tag::RESTORE,
    name: "restore",
    introduced_with: None,
    index: |_| Index(0),
    rows: staged_rows,
    restore_row: restore_staged_row,
    restore_index: |_, _| {},
    on_restore: |restored, _, _| restored.operator.restore = None,
    lower_indexes: |_, _| {},
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let autopilot = state.operator.autopilot.iter().map(|config| row(ROW_AUTOPILOT, &**config));
    let scheduler = state.operator.scheduler.iter().map(|config| row(ROW_SCHEDULER, &**config));
    Box::new(autopilot.chain(scheduler))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let unknown = d.error("unknown row of operators");
    fields(d, 2, |d| {
        match d.u64()? {
            ROW_AUTOPILOT => state.operator.autopilot = Some(Arc::new(Msg::decode(d)?)),
            ROW_SCHEDULER => state.operator.scheduler = Some(Arc::new(Msg::decode(d)?)),
            _ => return Err(unknown),
        }
        Ok(())
    })
}

fn staged_rows(state: &State) -> Rows<'_> {
    let begin = state
        .operator
        .restore
        .iter()
        .map(|staged| row(ROW_RESTORE, &RestoreBegin { id: staged.id, total_bytes: staged.total_bytes }));
    let chunks = state.operator.restore.iter().flat_map(|staged| &staged.chunks).map(|chunk| {
        let mut e = Encoder::new();
        e.array(2);
        e.u64(ROW_CHUNK);
        e.bytes(chunk);
        e.out
    });
    Box::new(begin.chain(chunks))
}

fn restore_staged_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let malformed = d.error("a row of a restore is malformed");
    let operator = &mut state.operator;
    let applied = fields(d, 2, |d| {
        Ok(match d.u64()? {
            ROW_RESTORE => operator.begin(&Msg::decode(d)?),
            ROW_CHUNK => {
                let Some(staged) = &operator.restore else { return Err(malformed.clone()) };
                let (id, offset) = (staged.id, staged.received_bytes);
                operator.add_chunk(&RestoreChunk { id, offset, bytes: Msg::decode(d)? })
            }
            _ => return Err(malformed.clone()),
        })
    })?;
    if applied.result == ApplyResult::Done { Ok(()) } else { Err(malformed) }
}
