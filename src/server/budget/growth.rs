//! Finds out what a write adds to the state, by applying it to a copy, and which parts of the reserve it may use.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::api::Ctx;
use crate::api::auth::stored::for_log;
use crate::api::memory::data_bytes;
use crate::api::reserve::{Claim, Writer};
use crate::state::State;
use crate::state::weight::{Row, Weight};
use crate::wire::body::kv::MAX_KEY_BYTES;
use crate::wire::entry::Command;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::entry::kv::KvOp;
use crate::wire::entry::var::{VarOp, VarOpKind};
use crate::wire::patch::text_at;
use crate::wire::raft::disk::Shortage;

/// Weight of the metadata with which an operator explains a drain, in bytes.
pub(in crate::server) const REMARK_BYTES: usize = 1024;

/// The purpose of a write, which selects its part of the reserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Variables and keys without a lock, and new services without an agent, which must leave the agents their room.
    Data,
    /// Locks, sessions, and writes under a lock.
    Locks,
    /// Nodes, and the enrolment of agents.
    Nodes,
    /// Tokens, policies and other settings.
    Settings,
    /// Profiles, servers, their join tokens, and the first management token.
    Access,
}

/// A write that a client has asked for.
#[derive(Clone, Copy)]
pub(in crate::server) struct Write<'a> {
    pub(in crate::server) command: &'a Command,
    /// The shortage of disk space from which the write is refused.
    pub(in crate::server) level: Shortage,
    /// The body of the request.
    pub(in crate::server) body: &'a [u8],
    /// Whether no other write is in flight.
    pub(in crate::server) is_alone: bool,
}

/// The growth that a write would cause.
pub(super) struct Growth {
    pub(super) writer: Writer,
    /// The rows that would grow. There are none if the write adds nothing in all.
    pub(super) claims: Vec<Claim>,
}

/// Whether the results of a transaction, which a client session stores, may be large although it writes no value.
pub(in crate::server) fn may_store_much(ops: &[KvOp]) -> bool {
    let key_bytes: usize = ops.iter().filter(|op| !op.verb.deletes()).map(|op| op.key.len()).sum();
    key_bytes > MAX_KEY_BYTES || ops.iter().any(|op| op.verb.reads())
}

impl Write<'_> {
    /// Whether the write's result may be large. No row shows that growth.
    pub(super) fn has_large_result(&self) -> bool {
        matches!(self.command, Command::KvTxn { ops } | Command::KvTransact { ops } if may_store_much(ops))
    }

    /// Whether the write is of a kind that can enlarge the state. Renewals, heartbeats and checks cannot.
    pub(super) fn may_grow(&self, state: &State) -> bool {
        match self.command {
            Command::NodeRegister { node } => state.would_enlarge_node(&node.0),
            Command::NodeUpdateStatus { event, .. } => event.is_some(),
            Command::NodeUpdateDrain { meta, .. } => meta.weight() > REMARK_BYTES,
            Command::ServicesUpdate(update) => {
                update.put.iter().any(|spec| state.instance(&spec.name).is_none_or(|it| it.is_smaller_than(spec, None)))
            }
            Command::ServicesRegister { update, details } => update.put.iter().any(|spec| {
                state.instance(&spec.name).is_none_or(|it| it.is_smaller_than(spec, details.get(&*spec.name.id)))
            }),
            // Its handler lets the checks grow unless it knows of a shortage.
            Command::ServicesCheck { .. } => true,
            Command::CatalogRegister { .. } | Command::CatalogRegisterDefined { .. } | Command::CatalogBatch { .. } => {
                true
            }
            _ => self.level == Shortage::Reserve,
        }
    }

    pub(super) fn purpose(&self) -> Purpose {
        let of_lock = |is_of_lock| if is_of_lock { Purpose::Locks } else { Purpose::Data };
        let names_lock = |op: &VarOp| op.kind == VarOpKind::LockAcquire || !op.lock_id.is_empty() || op.fence > 0;
        match self.command {
            Command::VarApply(apply) => of_lock(apply.ops.iter().any(names_lock)),
            Command::KvApply(op) => of_lock(op.verb.takes_session()),
            Command::KvTxn { ops } | Command::KvTransact { ops } | Command::KvBatch { ops } => {
                of_lock(ops.iter().any(|op| op.verb.takes_session()))
            }
            Command::CatalogRegister { .. } | Command::CatalogRegisterDefined { .. } | Command::CatalogBatch { .. } => {
                if self.level == Shortage::Reserve {
                    Purpose::Data
                } else {
                    Purpose::Nodes
                }
            }
            Command::KvSessionCreate(_) | Command::KvSessionOpen { .. } | Command::KvSessionBind { .. } => {
                Purpose::Locks
            }
            Command::NodeRegister { .. }
            | Command::NodeUpdateStatus { .. }
            | Command::NodeUpdateDrain { .. }
            | Command::NodeEmitEvents { .. }
            | Command::ServicesUpdate(_)
            | Command::ServicesRegister { .. }
            | Command::ServicesCheck { .. }
            | Command::MachineProfileEnrol { .. }
            | Command::EnrolmentTokenReplace { .. } => Purpose::Nodes,
            Command::Enrol { enrolment, .. } | Command::EnrolReplacing { enrolment, .. } => {
                if enrolment.role == EnrolledRole::Agent { Purpose::Nodes } else { Purpose::Access }
            }
            Command::JoinTokenAdd { token, .. } if token.role == EnrolledRole::Server => Purpose::Access,
            Command::AclBootstrap { .. } | Command::ExpiringProfileEnrol { .. } => Purpose::Access,
            _ => Purpose::Settings,
        }
    }

    /// Returns what the write adds to `state`.
    ///
    /// Writes in flight can make a write add more than that, if it fails now or has several operations. With `is_wary`,
    /// each row of such a write is taken to grow by the size of the request, and no row offsets another.
    pub(super) fn growth(&self, state: &State, ctx: &Ctx, is_wary: bool) -> Growth {
        let writer = self.writer(state, ctx);
        let (after, result) = state.trial(for_log(self.command.clone(), state, ctx));
        let (rows, operations) = self.rows();
        let is_doubtful = is_wary && !self.is_alone && (result.is_refusal() || operations > 1);
        let claim = |row: Row| {
            let (before, after) = (row.bytes(state), row.bytes(&after));
            let after = if is_doubtful { after.max(before + self.body.len()) } else { after };
            Claim { row, owner: writer.owner(), before, after }
        };
        let mut claims: Vec<Claim> = rows.into_iter().map(claim).collect();
        // The writes of a batch have different callers, so none pays for another.
        let is_atomic = !matches!(self.command, Command::KvBatch { .. });
        let is_offset = operations > 1 && is_atomic && !is_wary && data_bytes(&after) <= data_bytes(state);
        claims.retain(|claim| !is_offset && claim.growth() > 0);
        Growth { writer, claims }
    }

    fn writer(&self, state: &State, ctx: &Ctx) -> Writer {
        match self.command {
            Command::Enrol { enrolment, .. }
            | Command::EnrolReplacing { enrolment, .. }
            | Command::MachineProfileEnrol { enrolment, .. }
                if self.purpose() == Purpose::Nodes =>
            {
                Writer::Other(format!("join:{}", enrolment.join_token).into())
            }
            _ if self.purpose() == Purpose::Access => Writer::Administrator,
            _ => Writer::of(text_at(self.body, &["AuthToken"]).unwrap_or_default(), state, ctx),
        }
    }

    /// Returns the rows that the write names, and the number of its operations.
    fn rows(&self) -> (BTreeSet<Row>, usize) {
        let key = |op: &KvOp| Row::Key(Arc::clone(&op.key));
        let node = |id: &str| Row::Node(id.into());
        let rows: Vec<Row> = match self.command {
            Command::VarApply(apply) => {
                apply.ops.iter().map(|op| Row::Variable(Arc::clone(&op.namespace), Arc::clone(&op.path))).collect()
            }
            Command::KvApply(op) => vec![key(op)],
            Command::KvTxn { ops } | Command::KvTransact { ops } | Command::KvBatch { ops } => {
                ops.iter().map(key).collect()
            }
            Command::KvSessionCreate(spec)
            | Command::KvSessionOpen { spec, .. }
            | Command::KvSessionBind { spec, .. } => {
                vec![Row::Session(Arc::clone(&spec.id))]
            }
            Command::NodeRegister { node: raw } => vec![node(text_at(&raw.0, &["ID"]).unwrap_or_default())],
            Command::NodeUpdateStatus { node_id, .. } | Command::NodeUpdateDrain { node_id, .. } => vec![node(node_id)],
            Command::CatalogRegister { .. } | Command::CatalogRegisterDefined { .. } | Command::CatalogBatch { .. } => {
                let registrations = self.command.catalog_registrations();
                registrations.map(|it| Row::Agentless(it.node.to_ascii_lowercase().into())).collect()
            }
            Command::NodeEmitEvents { events } => events.keys().map(|id| node(id)).collect(),
            Command::Enrol { enrolment, .. }
            | Command::EnrolReplacing { enrolment, .. }
            | Command::MachineProfileEnrol { enrolment, .. }
                if self.purpose() == Purpose::Nodes =>
            {
                vec![Row::Enrolment(enrolment.id.as_str().into())]
            }
            _ => vec![Row::Settings],
        };
        let operations = rows.len();
        (rows.into_iter().collect(), operations)
    }
}
