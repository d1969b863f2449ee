//! The replicated state: tables in persistent maps, and [`State::apply`], the only function that changes them.
//!
//! In a server, only the consensus thread applies entries. Other threads read immutable clones of the state.
//!
//! `snapshot/sections.rs` lists the tables and explains how to add one.
//!
//! The state has no clock: all time comes from the entries. The same entries produce the same state, and the same
//! snapshot bytes, on every server. `offsets.rs` explains the two kinds of index and of time.

mod absent_servers;
pub(crate) mod acl;
mod check_and_set;
pub(crate) mod enrolment;
pub(crate) mod events;
pub(crate) mod first_index;
pub(crate) mod fnv;
mod guard;
pub(crate) mod history;
pub(crate) mod keyring;
pub(crate) mod kv;
pub(crate) mod liveness;
mod namespaces;
pub(crate) mod node;
pub(crate) mod offsets;
mod operator;
mod recovery;
pub(crate) mod restore;
pub(crate) mod retired_keys;
pub(crate) mod secret;
mod section;
mod servers;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod site;
pub(crate) mod snapshot;
pub(crate) mod table;
mod tombstones;
pub(crate) mod var;
mod vital;
pub(crate) mod watch;
pub(crate) mod weight;

use std::sync::Arc;

use ring::digest;
use smallvec::SmallVec;

use crate::base::id::{Index, Term};
use crate::state::table::{Span, SpanRows};
use crate::wire::body::kv::KvTxnOutcome;
use crate::wire::entry::restore::Scope;
use crate::wire::entry::{Command, Entry};

use self::absent_servers::AbsentServers;
use self::acl::tokens::AclTables;
use self::enrolment::Enrolments;
use self::events::Events;
use self::history::History;
use self::keyring::{SigningKey, SigningKeys};
use self::kv::Kv;
use self::kv::batches::Batches;
use self::liveness::Liveness;
use self::namespaces::Namespaces;
use self::node::Node;
use self::node::pools::NodePools;
use self::node::table::{DrainUpdate, Nodes, StatusUpdate};
use self::offsets::Offsets;
use self::operator::Operator;
use self::recovery::Recovery;
use self::restore::Restore;
use self::restore::rebuilds::Rebuilds;
use self::retired_keys::RetiredKeys;
use self::secret::copies::SecretCopies;
pub(crate) use self::secret::same_secret_bytes;
use self::servers::Servers;
use self::service::Services;
use self::session::results::StoredResult;
use self::session::{SequenceStatus, Sessions};
use self::table::EntryPosition;
use self::var::VarOutcome;
use self::var::table::Vars;
use self::watch::{Touched, WatchKey};

/// The replicated state at one log index. Cloning is cheap, and a clone is unaffected by later entries.
#[derive(Clone, Default)]
pub struct State {
    index: Index,
    time_unix_nanos: i64,
    /// See `vital.rs`. `None` until an entry has been applied.
    access_index: Option<Index>,
    nodes: Nodes,
    signing_keys: SigningKeys,
    retired_keys: RetiredKeys,
    vars: Vars,
    history: History,
    key_history: History,
    acl: AclTables,
    namespaces: Namespaces,
    node_pools: NodePools,
    operator: Operator,
    servers: Servers,
    sessions: Sessions,
    restore: Restore,
    offsets: Offsets,
    batches: Batches,
    kv: Kv,
    services: Services,
    secret_copies: SecretCopies,
    liveness: Liveness,
    enrolments: Enrolments,
    recovery: Recovery,
    absent_servers: AbsentServers,
    rebuilds: Rebuilds,
    sites: site::Sites,
    queries: site::prepared::Queries,
}

/// The effects of applying an entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Applied {
    /// Result for the proposer.
    pub result: ApplyResult,
    /// The data that changed, for waking parked queries.
    pub touched: Touched,
    /// Events for event streams. All carry the entry's API index.
    pub events: Events,
}

impl Applied {
    /// Returns the effects of an entry that changes only the data that `key` watches.
    fn touching(key: WatchKey) -> Applied {
        Applied { touched: [key].into(), ..Applied::default() }
    }

    /// Adds the effects of one step of a command, apart from its result.
    fn absorb(&mut self, step: Applied) {
        let Touched { keys, names, vars, everything } = step.touched;
        self.touched.keys.extend(keys);
        self.touched.names.extend(names);
        self.touched.vars.extend(vars);
        self.touched.everything |= everything;
        self.events.extend(step.events);
    }
}

/// Returns the effects of a refused entry.
fn refused(why: impl Into<String>) -> Applied {
    Applied { result: ApplyResult::Refused(why.into()), ..Applied::default() }
}

/// Result of an entry, for its proposer. A refused entry uses up an index and changes nothing.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ApplyResult {
    /// Done, at the entry's index.
    #[default]
    Done,
    /// A drain was set on a node that has nothing to move. The leader must propose its completion.
    DrainStarted,
    /// Refused, with the text that the caller sees (`node not found`).
    Refused(String),
    /// One outcome for each write of a [`Command::VarApply`].
    Vars(SmallVec<VarOutcome, 1>),
    /// A check-and-set of a configuration failed because the ModifyIndex differed.
    NoMatch,
    /// The write was already applied at an earlier index and was not applied again (R2.24).
    Repeated(Arc<StoredResult>),
    /// The session rejected the write, for the given reason. Nothing was applied.
    OutOfPlace(String),
    /// The outcome of a [`Command::KvTxn`].
    KvTxn(Arc<KvTxnOutcome>),
    /// The outcome of a [`Command::KvTransact`].
    KvResults(Arc<kv::txn::KvResults>),
    /// The outcome of a [`Command::KvBatch`]. The entry's API index is that of the last write.
    KvBatch {
        /// The number of writes.
        count: u8,
        /// Has bit N set if the condition of write N did not hold.
        unmet: u64,
    },
}

impl ApplyResult {
    /// Returns whether the write was refused and therefore changed nothing.
    pub fn is_refusal(&self) -> bool {
        match self {
            ApplyResult::Done | ApplyResult::DrainStarted | ApplyResult::KvBatch { .. } => false,
            ApplyResult::Refused(_) | ApplyResult::NoMatch | ApplyResult::OutOfPlace(_) => true,
            ApplyResult::Vars(outcomes) => !outcomes.iter().all(|outcome| matches!(outcome, VarOutcome::Ok(_))),
            ApplyResult::KvTxn(outcome) => outcome.error.is_some(),
            ApplyResult::KvResults(outcome) => !outcome.errors.is_empty(),
            ApplyResult::Repeated(answered) => answered.result.is_refusal(),
        }
    }
}

impl PartialEq for State {
    /// Compares the snapshot bytes, which reads both states in full.
    fn eq(&self, other: &State) -> bool {
        self.index == other.index && self.digest() == other.digest()
    }
}

impl std::fmt::Debug for State {
    /// Shows only the index, never the contents.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "State(index {})", self.index())
    }
}

impl State {
    /// Returns the state before the first entry.
    pub fn new() -> State {
        State::default()
    }

    /// Applies one entry. Indexes rise by one from entry to entry.
    ///
    /// Never fails: an entry that cannot be applied is refused in its result, identically on every replica. The term
    /// does not affect the state.
    pub fn apply(&mut self, index: Index, _term: Term, entry: &Entry) -> Applied {
        debug_assert!(index > self.index, "entry {index} came after {}", self.index);
        self.index = self.index.max(index);
        // The leader never gives an entry an earlier time than the last one. If it did, the clock would not go back.
        self.time_unix_nanos = self.time_unix_nanos.max(entry.time_unix_nanos);
        if matches!(entry.command.inner(), Command::KvBatch { .. }) {
            self.take_batch_indexes(entry.command.write_count());
        }
        let at = EntryPosition {
            index: self.api_index(),
            time_unix_nanos: self.time_unix_nanos,
            date_unix_nanos: self.date_unix_nanos(),
        };
        let converted = self.converted_entry(entry);
        let entry = converted.as_ref().unwrap_or(entry);
        let Some(stamp) = &entry.session else { return self.apply_in_full(at, &entry.command) };
        let result = match self.sessions.admit(at, stamp, entry.command.inner().tag()) {
            SequenceStatus::Free => {
                let applied = self.apply_in_full(at, &entry.command);
                self.sessions.store_result(at, stamp, entry.command.inner(), &applied.result);
                return applied;
            }
            SequenceStatus::Answered(answered) => ApplyResult::Repeated(answered),
            SequenceStatus::Refused(why) => ApplyResult::OutOfPlace(why),
        };
        Applied { result, ..Applied::default() }
    }

    /// Applies a command, and the changes to services, to Consul sessions and to the copies of secrets that follow.
    fn apply_in_full(&mut self, at: EntryPosition, command: &Command) -> Applied {
        let (floor, had_mass_silence) = (self.kv.highest_floor(), self.has_mass_silence());
        let troubles = self.node_troubles();
        let (changes_access, access_index) = (self.changes_access(at, command.inner()), self.access_changed_at());
        let mut applied = self.apply_command(at, command);
        let is_vital = applied.touched.everything || (changes_access && !applied.result.is_refusal());
        self.access_index = Some(if is_vital { self.api_index() } else { access_index });
        self.kv.wake_if_floor_rose(floor, &mut applied);
        self.drop_ended_copies(command.inner());
        self.liveness.follow_nodes(at.index, &applied);
        self.review_ties(at, command.inner(), &applied, had_mass_silence);
        let has_followed = matches!(command.inner(), Command::CatalogBatch { .. });
        let mut applied = if has_followed { applied } else { self.follow_nodes(at, applied) };
        self.review_bindings(at, command.inner(), &mut applied);
        self.note_machines(at.index, command.inner(), troubles, &mut applied);
        debug_assert!(
            applied.events.is_empty() || self.events_index() >= at.index,
            "a restart would hide these events"
        );
        applied
    }

    /// Passes a command to the table that it changes.
    ///
    /// The match must have no wildcard arm, so that a command without an arm fails to compile.
    #[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
    fn apply_command(&mut self, at: EntryPosition, command: &Command) -> Applied {
        match command {
            Command::Noop | Command::DigestMark => Applied::default(),
            Command::Guarded(guarded) => self.apply_guarded(at, guarded),

            Command::NodeRegister { node } => self.nodes.register(at, &node.0),
            Command::NodeUpdateStatus {
                node_id,
                status,
                event,
                updated_at,
                identity_signing_key_id,
                expected_modify_index,
            } => {
                let update = StatusUpdate {
                    status,
                    event: event.as_ref(),
                    updated_at: *updated_at,
                    identity_signing_key_id,
                    expected_modify_index: *expected_modify_index,
                };
                self.nodes.update_status(at, node_id, &update)
            }
            Command::NodeDeregister { node_ids } => self.nodes.deregister(at, node_ids),
            Command::NodesPurge { nodes } => self.purge_nodes(at, nodes),
            Command::NodeUpdateDrain { node_id, strategy, mark_eligible, meta, accessor_id } => {
                let update =
                    DrainUpdate { strategy: strategy.as_ref(), mark_eligible: *mark_eligible, meta, accessor_id };
                self.nodes.update_drain(at, node_id, &update)
            }
            Command::NodeDrainComplete { node_id } => self.nodes.drain_complete(at, node_id),
            Command::NodeUpdateEligibility { node_id, eligibility } => {
                self.nodes.update_eligibility(at, node_id, eligibility)
            }
            Command::NodeEmitEvents { events } => self.nodes.emit_events(at, events),

            Command::SigningKeyAdd { key_id, public_key, create_time } => {
                self.signing_keys.add(at.index, SigningKey::new(key_id, public_key, *create_time, false))
            }
            Command::RootKeyAdd(key) => self.signing_keys.add(at.index, key.into()),
            Command::RootKeyDelete { key_id } => {
                let is_used = self.is_key_used(key_id);
                self.signing_keys.delete(at.index, key_id, is_used)
            }
            Command::RecoveryKeySet { record, replaces } => self.recovery.set(at.index, record, replaces),
            Command::RecoveryKeyReplace { key, record } => self.replace_recovery_key(at.index, key, record),
            Command::KeysRetire { key_ids } => self.retired_keys.add(at.index, key_ids),

            Command::VarApply(body) => self.apply_unversioned(at, &body.ops),
            Command::VarReseal { items } => self.vars.reencrypt(items),
            Command::Versioned(versioned) => self.apply_versioned(at, versioned),
            Command::VersionedFairly(versioned) => self.apply_versioned_fairly(at, versioned),
            Command::HistoryTrim { bytes_max } => self.trim_history(at, *bytes_max),
            Command::HistoryExpire { bytes_max, expired } => self.history.expire(at, *bytes_max, *expired),
            Command::HistoryErase { namespace, path, is_prefix } => self.history.erase(at, namespace, path, *is_prefix),
            Command::HistoryEraseUpTo { namespace, path, up_to } => {
                self.erase_history_up_to(at, namespace.as_deref(), path, *up_to)
            }
            Command::HistoryReseal { items } => self.history.reencrypt(items),
            Command::LockRenew(name) => self.vars.renew(at, name),
            Command::LocksExpire { locks } => self.vars.expire(at, locks),
            Command::LocksGrace { grace } => self.vars.grace(at, *grace),
            Command::LockBreak { namespace, path } => self.vars.break_lock(at, namespace, path),
            Command::FencesForget { namespace } => self.vars.forget_fences(namespace),
            Command::FencesExemptHeld => self.vars.exempt_held(at.index),

            Command::AclBootstrap { token, reset_index } => self.acl.bootstrap(at, token, *reset_index),
            Command::AclUpsertTokens { tokens } => self.acl.upsert_tokens(at, tokens),
            Command::AclDeleteTokens { accessor_ids } => self.acl.delete_tokens(at, accessor_ids, |_| true),
            Command::AclExpireTokens { accessor_ids } => {
                let date = at.date_unix_nanos.saturating_sub(self.untrusted_step(at.time_unix_nanos));
                self.acl.delete_tokens(at, accessor_ids, |token| token.is_expired(date))
            }
            Command::AclUpsertPolicies { policies } => self.acl.upsert_policies(at, policies),
            Command::AclMigratePolicies => self.acl.migrate_policies(at.index, self.policy_rewrite()),
            Command::AclDeletePolicies { names } => self.acl.delete_policies(at, names),
            Command::AclUpsertRoles { roles } => self.acl.upsert_roles(at, roles),
            Command::AclWriteRoles { roles } => self.acl.write_roles(at, roles),
            Command::AclDeleteRoles { ids } => self.acl.delete_roles(at, ids),
            Command::ConsulAclWrite { changes, must_exist } => self.acl.write_consul(at, changes, *must_exist),
            Command::ConsulAuthWrite { changes, must_exist } => self.acl.write_consul_auth(at, changes, *must_exist),
            Command::ConsulProtectedWrite { changes, must_exist } => self.write_protected(at, changes, *must_exist),
            Command::ConsulUrlsProtect => self.protect_urls(at.index),
            Command::ConsulLogin { token, method_index } => self.acl.log_in(at, token, *method_index),
            Command::ConsulKeysSet { method, method_index, keys } => self.acl.set_keys(at, method, *method_index, keys),
            Command::OneTimeTokenUpsert { token } => self.acl.one_time.upsert(at, token),
            Command::OneTimeTokenTake { secret_id } => self.acl.one_time.take(at, secret_id),
            Command::OneTimeTokensExpire => self.acl.one_time.expire(at),

            Command::NamespaceUpsert { namespaces } => self.namespaces.upsert(at, namespaces),
            Command::NamespaceDelete { names } => self.delete_namespaces(at, names),
            Command::CheckAndSet { check_index, write } => self.check_and_set(at, *check_index, write),

            Command::NodePoolUpsert { pools } => self.node_pools.upsert(at, pools),
            Command::NodePoolDelete { names } => self.node_pools.delete(at, names),

            Command::AutopilotSet { config, cas } => self.set_autopilot(at, config, *cas),
            Command::SchedulerSet { config, cas } => self.set_scheduler(at, config, *cas),
            Command::RestoreBegin(begin) => self.restore.begin(begin),
            Command::RestoreChunk(chunk) => self.restore.add_chunk(chunk),
            Command::RestoreEnd(end) => self.end_restore(end),
            Command::RestoreFinish { end, min_index } => self.finish_restore(at, end, *min_index, Scope::All),
            Command::RestoreOwn { end, min_index } => self.finish_restore(at, end, *min_index, Scope::Data),
            Command::RestoreKeepingAcls { end, min_index } => {
                self.finish_restore(at, end, *min_index, Scope::DataAndHistory)
            }
            Command::RestoreScoped { end, min_index, scope, cluster } => {
                self.finish_scoped_restore(at, end, *min_index, *scope, cluster)
            }
            Command::AclDeletionsRecord => {
                self.acl.deletions.start(at.index);
                Applied::default()
            }
            Command::IndexRaise { min_index } => self.raise_index(at, *min_index),
            Command::IndexSkip { min_index } => {
                let applied = self.raise_index(at, *min_index);
                self.offsets.record_skipped(at.index.0..self.api_index().0);
                applied
            }
            Command::CalendarSet { offset } => self.offsets.set_calendar(at, *offset),

            Command::ServerUpsert(record) => self.servers.put(at, record),
            Command::ServerRemove { id } => self.servers.remove(at, id),
            Command::ServersMayReturn { ids } => self.absent_servers.set(at.index, ids),

            Command::SessionOpen(open) => self.sessions.open(at, open),
            Command::SessionKeepAlive { id } => self.sessions.keep_alive(at, *id),
            Command::SessionClose { id } => self.sessions.close(at, *id),
            Command::SessionsExpire { ids } => self.sessions.expire(at, ids),
            Command::KvApply(_)
            | Command::KvBatch { .. }
            | Command::KvTxn { .. }
            | Command::KvTransact { .. }
            | Command::KvDeleteTree { .. } => self.write_keys_unversioned(at, command),
            Command::KvVersioned(write) => self.write_keys_versioned(at, &write.command, &write.terms),
            Command::KvHistoryTrim { bytes_max } => self.trim_key_history(at, *bytes_max),
            Command::KvHistoryExpire { bytes_max, expired } => self.key_history.expire(at, *bytes_max, *expired),
            Command::KvHistoryErase { key, is_prefix } => self.erase_key_history(at, key, *is_prefix),
            Command::KvHistoryReseal { items } => self.key_history.reencrypt(items),
            Command::KvSessionCreate(spec) => self.kv.create_session(at, spec),
            Command::KvSessionRenew { id } => self.kv.renew_session(at, id),
            Command::KvSessionDestroy { id } => self.kv.destroy_session(at, id),
            Command::KvSessionsExpire { ids } => self.expire_kv_sessions(at, ids),
            Command::KvSessionsEndWithNodes { ids } => self.end_kv_sessions_with_nodes(at, ids),
            Command::KvGrace { grace } => {
                self.kv.grace(at, *grace);
                self.vars.grace(at, *grace)
            }
            Command::KvReseal { items } => self.kv.reencrypt(items),
            Command::KvTombstonesStart => self.kv.start_tombstones(at.index),
            Command::KvSessionOpen { spec, node_id } => self.open_kv_session(at, spec, node_id.as_ref()),
            Command::KvSessionBind { spec, checks, is_tied } => self.bind_kv_session(at, spec, checks, *is_tied),

            Command::ServicesUpdate(update) => self.update_services(at, update, None, None),
            Command::ServicesRegister { update, details } => self.update_services(at, update, Some(details), None),
            Command::ServicesCheck { update, details, checks, report } => {
                let details = Some(details).filter(|details| !details.is_empty());
                self.update_services(at, update, details, Some((checks, report.as_deref())))
            }
            Command::CatalogRegister { registration, namespace, permitted } => {
                self.register_in_catalog(at, (registration, &[]), namespace, permitted.as_deref())
            }
            Command::CatalogRegisterDefined { registration, namespace, permitted, definitions } => {
                self.register_in_catalog(at, (registration, definitions), namespace, permitted.as_deref())
            }
            Command::CatalogBatch { steps, namespace, permitted } => {
                self.apply_catalog_batch(at, (steps, service::catalog::Limits::BATCH), namespace, permitted.as_deref())
            }
            Command::Extended(extended) => {
                let Command::CatalogBatch { steps, namespace, permitted } = &*extended.0 else {
                    return self.apply_command(at, &extended.0);
                };
                let limits = service::catalog::Limits::EXTENDED;
                self.apply_catalog_batch(at, (steps, limits), namespace, permitted.as_deref())
            }
            Command::CatalogDeregister { removal, permitted } => {
                self.carry_out(at, self.plan_removal(removal), permitted.as_deref())
            }
            Command::ServiceDelete(name) => self.delete_instance(at, name),
            Command::LivenessSet { updates } => self.set_liveness(at, updates, Node::sends_pings),
            Command::LivenessSetAny { updates } => self.set_liveness(at, updates, |_| true),
            Command::LivenessSetUnconfirmed { updates } => self.set_liveness_unconfirmed(at, updates),

            Command::AuthorityReplace(new) => self.enrolments.replace_authority(at, new),
            Command::AuthoritiesRetire => self.enrolments.retire_authorities(at),
            Command::JoinTokenAdd { token, policy } => self.add_join_token(at, token, policy.as_deref()),
            Command::JoinTokenRevoke { id } => self.enrolments.revoke_join_token(at, id),
            Command::Enrol { enrolment, token } => self.enrol(at, enrolment, token.as_deref()),
            Command::EnrolmentRenew(renewal) => self.enrolments.renew(at, renewal),
            Command::EnrolmentRevoke { id } => self.revoke_enrolment(at, id),
            Command::EnrolReplacing { enrolment, token, replaces } => {
                self.enrol_replacing(at, enrolment, token.as_deref(), replaces)
            }
            Command::EnrolmentTokenReplace { id, join_token, token } => {
                self.replace_enrolment_token(at, id, join_token, token)
            }
            Command::JoinTokenAddWithTerms { token, policy, terms } => {
                self.add_join_token_with_terms(at, token, policy.as_deref(), terms)
            }
            Command::MachineProfileEnrol { enrolment, token } => self.enrol_machine_profile(at, enrolment, token),
            Command::MachinesGrant { join_token, agents, grant } => self.grant_machines(at, join_token, agents, grant),
            Command::ExpiringProfileEnrol { enrolment, token } => self.enrol_expiring_profile(at, enrolment, token),
            Command::EnrolmentsDepart { departures } => self.apply_departures(at, departures),

            Command::SitesChange { change } => self.sites.change(at, change),
            Command::SiteGrant { id, rules } => self.sites.grant(at, id, rules.as_deref()),
            Command::SitesEnd => self.sites.end(at),
            Command::QuerySet { query, replaces } => self.queries.set(at, query, *replaces),
            Command::QueryDelete { id } => self.queries.delete(at, id),
            Command::SecretsConvert => self.convert_secrets(at.index),
            Command::SecretsReseal { copies } => self.keep_copies(copies),
            Command::WithSecrets(with) => {
                let applied = self.apply_command(at, &with.command);
                self.keep_copies(&with.copies);
                applied
            }
        }
    }

    /// Returns the log index of the last applied entry. Clients see [`State::api_index`].
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the log time of the last applied entry, in nanoseconds. Clients see [`State::date_unix_nanos`].
    pub(crate) fn time_unix_nanos(&self) -> i64 {
        self.time_unix_nanos
    }

    /// Returns the node with this ID.
    pub fn node(&self, id: &str) -> Option<&Arc<Node>> {
        self.nodes.table().row(id)
    }

    /// Returns the node with this SecretID; if several share it, the one with the lowest ID. The lookup is by hash, so
    /// its timing reveals nothing about other secrets.
    pub(crate) fn node_by_secret(&self, secret_id: &str) -> Option<&Arc<Node>> {
        self.nodes.by_secret(secret_id)
    }

    /// Returns the nodes whose IDs are in a span.
    pub(crate) fn nodes_in(&self, span: &Span) -> SpanRows<'_, &Arc<Node>> {
        self.nodes.table().rows_in(span)
    }

    /// Returns the nodes in ID order, starting at the first ID at or after `from`.
    pub(crate) fn nodes_from<'a>(&'a self, from: &str) -> impl DoubleEndedIterator<Item = &'a Arc<Node>> + use<'a> {
        self.nodes.table().rows_from(from)
    }

    /// Returns whether a node with this ID prefix may have been written or deleted after the index `seen`.
    pub(crate) fn nodes_changed(&self, prefix: &str, seen: Index) -> bool {
        let mut nodes = self.nodes_from(prefix).take_while(|node| node.id.starts_with(prefix));
        self.nodes.deleted.has_prefix(prefix, seen, |_| true) || nodes.any(|node| node.modify_index > seen.0)
    }

    /// Returns the number of nodes.
    pub fn node_count(&self) -> usize {
        self.nodes.table().len()
    }

    /// Returns the number of nodes whose status is `ready`.
    pub(crate) fn ready_node_count(&self) -> usize {
        self.nodes.ready_count()
    }

    /// Estimates the size of a snapshot in bytes, from counters that are maintained anyway.
    pub(crate) fn bytes_about(&self) -> u64 {
        /// Estimated overhead of a row.
        const ROW_BYTES: u64 = 128;
        let variables: u64 = self.used().map(|(_, used)| used.bytes).sum::<u64>() + self.kv_usage().bytes;
        let copies = self.secret_copies.len() as u64 * 2 * ROW_BYTES;
        let unlisted = self.session_answer_bytes() as u64 + self.restore.staged_bytes() + copies + self.history_bytes();
        let tags: u64 = self.service_namespaces().map(|(_, usage)| usage.tag_bytes as u64).sum();
        variables + tags + unlisted + self.row_count() as u64 * ROW_BYTES + (self.weight() + self.check_bytes()) as u64
    }

    /// Returns the index of the last change to the nodes table, or 0 if it was never written.
    pub(crate) fn nodes_index(&self) -> Index {
        self.nodes.table().index()
    }

    /// Returns the index of the allocations table, which is always 0 because it is never written.
    pub(crate) fn allocs_index(&self) -> Index {
        Index(0)
    }

    /// Returns the public signing keys, newest last.
    pub fn signing_keys(&self) -> &[Arc<SigningKey>] {
        self.signing_keys.all()
    }

    /// Returns the index of the last change to the signing keys, or 0 if there was none.
    pub(crate) fn signing_keys_index(&self) -> Index {
        self.signing_keys.index()
    }

    /// Returns the SHA-256 of the snapshot bytes; replicas with equal digests are identical. Reads the whole state.
    pub fn digest(&self) -> [u8; 32] {
        let mut context = digest::Context::new(&digest::SHA256);
        for chunk in snapshot::write(self) {
            context.update(&chunk);
        }
        let mut bytes = [0; 32];
        bytes.copy_from_slice(context.finish().as_ref());
        bytes
    }
}

#[cfg(test)]
mod tests;
