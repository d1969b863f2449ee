//! The autopilot and scheduler configurations. Source: Nomad `nomad/operator_endpoint.go`.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::section::{Rows, Section, fields, tag};
use crate::state::table::EntryPosition;
use crate::state::watch::WatchKey;
use crate::state::{Applied, ApplyResult, State};
use crate::wire::body::operator::{AutopilotConfig, SchedulerConfiguration};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded, owned};

/// Indexes of a configuration that was never set. Not 0, which check-and-set callers take for "none".
const DEFAULT_INDEX: u64 = 1;

/// The operator configurations.
#[derive(Clone, Debug, Default)]
pub(super) struct Operator {
    autopilot: Option<Arc<AutopilotConfig>>,
    scheduler: Option<Arc<SchedulerConfiguration>>,
    index: Index,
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
        Applied::touching(WatchKey::operator())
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
}

impl Operator {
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

fn no_match() -> Applied {
    Applied { result: ApplyResult::NoMatch, ..Applied::default() }
}

// Snapshot sections.

/// Tags of rows. Never reuse one; `restore` has 3 and 4.
const ROW_AUTOPILOT: u64 = 1;
const ROW_SCHEDULER: u64 = 2;

/// Encodes a row as its tag and a value.
pub(super) fn row(kind: u64, body: &impl Msg) -> Vec<u8> {
    owned(|e| {
        e.array(2);
        e.u64(kind);
        body.encode(e);
    })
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
    reconcile: |restored, current, restore| {
        let (autopilot, scheduler) = (restored.autopilot_config(), restored.scheduler_config());
        if let Some(config) = restore.marked(&*autopilot, Some(&current.autopilot_config()), |it| &mut it.modify_index)
        {
            restored.operator.autopilot = Some(Arc::new(config));
        }
        if let Some(config) = restore.marked(&*scheduler, Some(&current.scheduler_config()), |it| &mut it.modify_index)
        {
            restored.operator.scheduler = Some(Arc::new(config));
        }
    },
    on_restore: |_, _, _| {},
    lower_indexes: |state, most| state.operator.lower_indexes(most),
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
