//! Refuses the rows that a restore refuses, and counts the others, without keeping them.
//!
//! A table whose rows stand alone is read by its own `restore_row`, a batch at a time. The checks of rows that refer to
//! other tables are repeated here, with [`References`] in place of those tables. A test compares the two verdicts.

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::acl::consul_tables::rows::{ROW_POLICY, ROW_TOKEN};
use crate::state::kv::checks::{self as bindings, Binding};
use crate::state::kv::rows::{ROW_KEY, ROW_SESSION};
use crate::state::kv::ties::Tie;
use crate::state::kv::{KvRow, KvSession};
use crate::state::liveness::LivenessRow;
use crate::state::section::{Section, fields, tag};
use crate::state::service::checks::{self, ChecksRow};
use crate::state::service::details::DetailsRow;
use crate::state::service::instance_key;
use crate::state::service::rows::PublisherRow;
use crate::state::service::unconfirmed::UnconfirmedRow;
use crate::state::var::table::key_of;
use crate::state::{State, namespaces};
use crate::wire::body::acl::AclRole;
use crate::wire::body::namespace::Namespace;
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::references::{Kind, References};
use super::summary::{Summary, TOKENS_MAX};

/// One pass over the rows of a snapshot.
pub(super) struct RowChecker {
    summary: Summary,
    references: References,
    /// The latest rows of the current table.
    batch: State,
    batch_bytes: usize,
    batch_bytes_max: usize,
    /// The last name in the current table, if its order is checked here. Consul's sessions have their own.
    last: Option<Arc<str>>,
    last_session: Option<Arc<str>>,
}

/// Makes `name` the last one. Returns whether it follows the one before.
fn follows(last: &mut Option<Arc<str>>, name: &Arc<str>) -> bool {
    last.replace(Arc::clone(name)).is_none_or(|before| before < *name)
}

/// Returns a decoder at the first field of a row that is an array.
fn first_field<'a>(row: &Decoder<'a>) -> Decoded<Decoder<'a>> {
    let mut d = row.clone();
    d.array()?;
    Ok(d)
}

impl RowChecker {
    pub(super) fn new(mut references: References, batch_bytes_max: usize) -> RowChecker {
        references.define(Kind::Namespace, namespaces::DEFAULT);
        let (summary, batch, last, last_session) = Default::default();
        RowChecker { summary, references, batch, batch_bytes: 0, batch_bytes_max, last, last_session }
    }

    /// Checks and counts a row. The keyring and the offsets go into `head`.
    pub(super) fn add_row(&mut self, section: &Section, head: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
        *self.summary.rows.entry(section.tag).or_default() += 1;
        let start = d.clone();
        let (is_valid, otherwise) = match section.tag {
            tag::SIGNING_KEYS | tag::OFFSETS | tag::KV_BATCHES => return (section.restore_row)(head, d),
            tag::KV => {
                (self.add_consul_row(section, d)?, "a row of the keys and their sessions is unknown or out of order")
            }
            tag::KV_TIES => {
                let Tie { session, .. } = Tie::decode(d)?;
                let is_valid = follows(&mut self.last, &session) && !self.references.lacks(Kind::KvSession, &session);
                (is_valid, "the node of a Consul session is out of order, or the session is unknown")
            }
            tag::KV_CHECKS => {
                let Binding { session, .. } = Binding::decode(d)?;
                let is_valid = follows(&mut self.last, &session) && !self.references.lacks(Kind::KvSession, &session);
                (is_valid, bindings::MALFORMED)
            }
            tag::SERVICES => (
                self.add_publisher(&PublisherRow::decode(d)?),
                "a row of the services is empty, out of order, or of an unknown node or namespace",
            ),
            tag::SERVICE_DETAILS => {
                let key = instance_key(&DetailsRow::decode(d)?.name);
                let is_valid =
                    !self.references.lacks(Kind::Instance, &key) && self.references.define(Kind::InstanceDetails, &key);
                (is_valid, "a row of the services' details is repeated, or of an unknown instance")
            }
            tag::UNCONFIRMED => {
                let key = instance_key(&UnconfirmedRow::decode(d)?.name);
                let is_valid = !self.references.lacks(Kind::Instance, &key)
                    && self.references.define(Kind::UnconfirmedInstance, &key);
                (is_valid, "a row of the unconfirmed instances is repeated, or of an unknown instance")
            }
            tag::CHECKS => {
                let row = ChecksRow::decode(d)?;
                let (owner, kind, key) = match &row.instance {
                    Some(name) => (Kind::Instance, Kind::InstanceChecks, instance_key(name)),
                    None => (Kind::Node, Kind::NodeReport, row.node_id.to_string()),
                };
                let is_valid =
                    !row.is_empty() && !self.references.lacks(owner, &key) && self.references.define(kind, &key);
                (is_valid, checks::MALFORMED)
            }
            tag::LIVENESS => {
                let id = LivenessRow::decode(d)?.agent.node_id;
                let is_valid = follows(&mut self.last, &id) && !self.references.lacks(Kind::Node, &id);
                (is_valid, "a row of the agents' liveness is out of order, or of an unknown node")
            }
            tag::RECORDED_FENCES => {
                let (key, _) = fields(d, 2, |d| Ok((Arc::<str>::decode(d)?, d.u64()?)))?;
                let is_valid = follows(&mut self.last, &key) && !self.references.lacks(Kind::Variable, &key);
                (is_valid, "a recorded fence is of no variable, or out of order")
            }
            _ => return self.add_to_batch(section, d),
        };
        if is_valid { Ok(()) } else { Err(start.error(otherwise)) }
    }

    /// Reads a row of a table that a restore reads without the others, but for the names that are checked here.
    fn add_to_batch(&mut self, section: &Section, d: &mut Decoder<'_>) -> Decoded<()> {
        let (mut row, locks) = (d.clone(), self.batch.lock_count());
        (section.restore_row)(&mut self.batch, d)?;
        self.summary.locks += self.batch.lock_count() - locks;
        self.batch_bytes += d.position();
        let mut may_drop_batch = true;
        match section.tag {
            tag::NODES => drop(self.references.define(Kind::Node, &Arc::<str>::decode(&mut first_field(&row)?)?)),
            tag::VARS => {
                let mut d = first_field(&row)?;
                let (namespace, path) = (Arc::<str>::decode(&mut d)?, Arc::<str>::decode(&mut d)?);
                self.references.define(Kind::Variable, &key_of(&namespace, &path));
            }
            tag::NAMESPACES => {
                let name = Namespace::decode(&mut row.clone())?.name;
                self.references.define(Kind::Namespace, &name);
                // The order of later rows is not compared with this one.
                may_drop_batch = name != namespaces::DEFAULT;
            }
            tag::CONSUL_ACL => match first_field(&row)?.u64()? {
                ROW_POLICY => self.summary.consul_policies += 1,
                ROW_TOKEN => self.summary.consul_tokens += 1,
                _ => {}
            },
            tag::ROLES if !self.references.define(Kind::RoleName, &AclRole::decode(&mut row.clone())?.name) => {
                return Err(row.error("roles are out of order, or two have one name"));
            }
            // The rows of the next three tables depend on all earlier ones. The first two have a limited size.
            tag::FENCES => {
                let key = Arc::<str>::decode(&mut first_field(&row)?)?;
                if !key.ends_with('\0') && self.references.has(Kind::Variable, &key) == Some(true) {
                    return Err(row.error("a fence is not one of a removed variable, or out of order"));
                }
                may_drop_batch = false;
            }
            tag::KV_TOMBSTONES => may_drop_batch = false,
            tag::RESTORE => {
                self.batch.restore.drop_chunks();
                may_drop_batch = false;
            }
            _ => {}
        }
        if may_drop_batch && self.batch_bytes >= self.batch_bytes_max {
            self.drop_batch();
            // The next row must follow this one.
            (section.restore_row)(&mut self.batch, &mut row)?;
        }
        Ok(())
    }

    fn add_consul_row(&mut self, section: &Section, d: &mut Decoder<'_>) -> Decoded<bool> {
        let mut row = d.clone();
        fields(d, 2, |d| match d.u64()? {
            ROW_KEY => {
                let KvRow { key, session, encrypted, .. } = KvRow::decode(d)?;
                self.summary.used_keys.extend(encrypted.map(|encrypted| encrypted.key_id));
                self.summary.consul_keys += 1;
                let has_no_holder = session.is_some_and(|id| self.references.lacks(Kind::KvSession, &id));
                Ok(follows(&mut self.last, &key) && !has_no_holder)
            }
            ROW_SESSION => {
                let id = KvSession::decode(d)?.spec.id;
                self.summary.consul_sessions += 1;
                self.references.define(Kind::KvSession, &id);
                Ok(follows(&mut self.last_session, &id))
            }
            _ => {
                (section.restore_row)(&mut self.batch.clone(), &mut row)?;
                d.skip().map(|()| true)
            }
        })
    }

    fn add_publisher(&mut self, row: &PublisherRow) -> bool {
        self.summary.instances += row.instances.len();
        let names = || row.instances.iter().map(|instance| &instance.spec.name);
        let keys: Vec<String> = names().map(instance_key).collect();
        !keys.is_empty()
            && keys.is_sorted_by(|a, b| a < b)
            && keys.iter().all(|key| self.references.define(Kind::Instance, key))
            && !names().any(|name| self.references.lacks(Kind::Namespace, &name.namespace))
            && follows(&mut self.last, &row.node_id)
            && !self.references.lacks(Kind::Node, &row.node_id)
    }

    fn drop_batch(&mut self) {
        let batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        self.summary.used_keys.extend(batch.key_uses().map(|(key_id, _)| Arc::from(key_id)));
        let own = batch.tokens_from("").map(|token| (&token.body.accessor_id, &token.body.name));
        let of_consul = batch.consul_acl().tokens().map(|token| (&token.body.accessor_id, &token.body.description));
        // Consul's built-in token is in every state.
        let tokens = own.chain(of_consul.filter(|(id, _)| batch.token(id).is_some()));
        let room = TOKENS_MAX.saturating_sub(self.summary.tokens.len());
        self.summary.tokens.extend(tokens.take(room).map(|(id, name)| (id.clone(), name.chars().take(64).collect())));
        self.summary.has_readable_rows |= batch.has_unencrypted_copies() || batch.has_readable_urls();
    }

    pub(super) fn end_table(&mut self, section: &Section, index: Index) {
        self.drop_batch();
        self.last = None;
        if let Some(command) = section.introduced_with.filter(|_| index != Index(0)) {
            self.summary.newest_command = self.summary.newest_command.max(command as u64);
        }
    }

    /// Returns the figures, and the references that are left for another pass.
    pub(super) fn finish(self, head: State, bytes: u64) -> (Summary, Option<References>) {
        (Summary { head, bytes, ..self.summary }, self.references.next_pass())
    }
}
