//! The cluster's own CA, its join tokens, and the keys that are enrolled with it. Times are in seconds since the Unix
//! epoch.
//!
//! An enrolment is independent of the tables of servers and nodes, so that a machine can return after any absence. A
//! revoked one stays as long as a certificate of it can be valid.
//!
//! A CA whose key is lost cannot sign its successor. A *handover* then lasts as long as it is trusted: the servers keep
//! its certificates, so that the other machines still recognize them and can fetch the new CA.
//!
//! **Invariant:** the CA's key is a digest here, and its copy is encrypted under the key ring.

mod administrators;
mod admission;
mod departures;
pub(super) mod details;
mod grants;
mod names;
mod origin;
mod replay;
pub(super) mod rows;

use std::sync::Arc;

use crate::base::id::Index;
use crate::state::table::{EntryPosition, Table};
use crate::state::watch::WatchKey;
use crate::state::{Applied, State, refused};
use crate::wire::body::acl::AclPolicy;
use crate::wire::certificate::inspect_first;
use crate::wire::entry::enrolment::{EnrolledRole, Enrolment, JoinTokenRecord, NewAuthority, Renewal};
use crate::wire_structs;

pub(crate) use self::administrators::ADMINISTRATOR_PREFIX;
pub(crate) use self::admission::{JoinTokenStatus, common_name};
use self::details::DetailTables;
pub(crate) use self::grants::machine_accessor;
pub(crate) use self::origin::Origin;

const DAY: i64 = 86_400;
/// The lifetimes that the CA can give its certificates, in seconds.
pub(crate) const LIFETIMES: std::ops::RangeInclusive<i64> = 5..=366 * DAY;
/// Number of replaced CAs from which a machine can still follow to the present one.
const REPLACED_MAX: usize = 4;
/// Maximum number of join tokens.
const JOIN_TOKENS_MAX: usize = 10_000;
/// Time for which an expired join token stays, so that its user is told why it is refused.
const EXPIRED_KEPT: i64 = 7 * DAY;

wire_structs! {
    /// One CA.
    pub struct Authority {
        /// As in [`NewAuthority`].
        certificate: String = "c",
        /// As in [`NewAuthority`].
        cross_certificate: String = "x",
        /// For a replaced CA, the time at which its last certificate expires.
        trusted_until: Option<i64> = "t",
    }

    /// The present CA and those that it has replaced.
    pub struct Authorities {
        /// The CAs, the present one first; never empty.
        all: Vec<Authority> = "a",
        /// Digest of the present CA's key.
        key: String = "k",
        /// Lifetime of new certificates, in seconds.
        lifetime_secs: i64 = "l",
        /// Index of the last change, which tells machines that their certificates are outdated.
        generation: u64 = "g",
    }
}

impl Authority {
    /// Returns the end of the CA's validity in seconds since the Unix epoch, or 0 if its certificate cannot be read.
    pub(crate) fn expiry(&self) -> i64 {
        inspect_first(&self.certificate).map_or(0, |(_, validity)| validity.ends)
    }
}

/// The change to a CA that its predecessor has not signed.
pub(crate) struct Handover<'a> {
    /// The CAs from which no chain leads to the present one.
    pub(crate) from: &'a [Authority],
    /// The last time at which one of them is trusted, unless they are retired earlier.
    pub(crate) until: i64,
}

impl Authorities {
    /// Returns the certificates of the CAs that are trusted at the time `now`, the present one first.
    pub(crate) fn trusted(&self, now: i64) -> String {
        let trusted = self.all.iter().filter(|authority| authority.trusted_until.is_none_or(|until| now <= until));
        trusted.map(|authority| authority.certificate.as_str()).collect()
    }

    /// Whether one more CA would end a handover, because its lost CA would be forgotten.
    pub(crate) fn would_end_handover(&self, now: i64) -> bool {
        self.all.len() > REPLACED_MAX && self.handover(now).is_some_and(|handover| handover.from.len() == 1)
    }

    /// Returns the handover that is in progress at the time `now`.
    pub(crate) fn handover(&self, now: i64) -> Option<Handover<'_>> {
        let unsigned = self.all.iter().position(|authority| authority.cross_certificate == authority.certificate)?;
        let from = self.all.get(unsigned + 1..)?;
        let until = from.first()?.trusted_until.filter(|until| now <= *until)?;
        Some(Handover { from, until })
    }
}

/// The tables of the CA, the join tokens and the enrolments.
#[derive(Clone, Debug, Default)]
pub(super) struct Enrolments {
    authorities: Option<Arc<Authorities>>,
    origin: Option<Arc<Origin>>,
    join_tokens: Table<JoinTokenRecord>,
    /// The enrolments by ID. This table's index stands for all three.
    rows: Table<Enrolment>,
    pub(super) details: DetailTables,
}

fn seconds(at: EntryPosition) -> i64 {
    at.date_unix_nanos / 1_000_000_000
}

impl Enrolments {
    /// Returns the number of enrolments and join tokens.
    pub(super) fn row_count(&self) -> usize {
        self.rows.len() + self.join_tokens.len()
    }

    /// Applies `AuthorityReplace`.
    pub(super) fn replace_authority(&mut self, at: EntryPosition, new: &NewAuthority) -> Applied {
        let old = self.authorities.as_deref().cloned().unwrap_or_default();
        if old.generation != new.replaces {
            return refused("the CA has been changed meanwhile; try again");
        }
        let last_expiry = self.rows.rows().map(|row| row.expires).fold(seconds(at) + old.lifetime_secs, i64::max);
        let replaced = old
            .all
            .into_iter()
            .take(REPLACED_MAX)
            .map(|authority| Authority { trusted_until: authority.trusted_until.or(Some(last_expiry)), ..authority });
        let NewAuthority { certificate, cross_certificate, key, lifetime_secs, .. } = new.clone();
        let all = [Authority { certificate, cross_certificate, trusted_until: None }].into_iter().chain(replaced);
        self.set_authorities(at.index, Authorities { all: all.collect(), key, lifetime_secs, generation: 0 })
    }

    /// Applies `AuthoritiesRetire`. The join tokens go too, because they name a retired CA.
    pub(super) fn retire_authorities(&mut self, at: EntryPosition) -> Applied {
        let Some(mut authorities) = self.authorities.as_deref().cloned() else { return Applied::default() };
        authorities.all.truncate(1);
        self.join_tokens.rewrite(|_, token| Some(JoinTokenRecord { is_revoked: true, ..token.clone() }));
        self.set_authorities(at.index, authorities)
    }

    fn set_authorities(&mut self, index: Index, authorities: Authorities) -> Applied {
        self.authorities = Some(Arc::new(Authorities { generation: index.0, ..authorities }));
        self.rows.touch(index);
        Applied::touching(WatchKey::authority())
    }

    /// Applies `JoinTokenRevoke`.
    pub(super) fn revoke_join_token(&mut self, at: EntryPosition, id: &str) -> Applied {
        let Some(token) = self.join_tokens.row(id) else { return refused(format!("there is no join token {id:?}")) };
        self.put_join_token(at.index, JoinTokenRecord { is_revoked: true, ..JoinTokenRecord::clone(token) });
        Applied::default()
    }

    /// Applies `EnrolmentRenew`.
    pub(super) fn renew(&mut self, at: EntryPosition, renewal: &Renewal) -> Applied {
        // The renewals of servers are few, and never stop.
        if !renewal.server_id.is_empty() {
            self.prune(at);
        }
        if let Some(row) = self.rows.row(&renewal.id).filter(|row| row.revoked_at.is_none()) {
            let machine_id = if renewal.server_id.is_empty() { &row.machine_id } else { &renewal.server_id }.clone();
            let Renewal { expires, generation, .. } = *renewal;
            self.put(at.index, Enrolment { machine_id, expires, generation, ..Enrolment::clone(row) });
        }
        Applied::default()
    }

    fn put(&mut self, index: Index, row: Enrolment) {
        self.rows.put(index, row.id.as_str().into(), Arc::new(row));
    }

    fn put_join_token(&mut self, index: Index, token: JoinTokenRecord) {
        self.join_tokens.put(index, token.id().into(), Arc::new(token));
        self.rows.touch(index);
    }

    fn remove_join_tokens(&mut self, index: Index, is_doomed: impl Fn(&JoinTokenRecord) -> bool) {
        for token in self.join_tokens.clone().rows().filter(|token| is_doomed(token)) {
            self.join_tokens.remove(index, token.id());
        }
    }

    /// Removes the revoked enrolments whose certificates have all expired. A server stays, since it can sign new ones.
    fn prune(&mut self, at: EntryPosition) {
        let is_over = |row: &&Arc<Enrolment>| {
            row.role != EnrolledRole::Server && row.revoked_at.is_some_and(|time| time + LIFETIMES.end() < seconds(at))
        };
        for row in self.rows.clone().rows().filter(is_over) {
            self.remove(at.index, &row.id);
        }
    }

    fn remove(&mut self, index: Index, id: &str) {
        self.rows.remove(index, id);
        self.details.rows.remove(index, id);
    }
}

impl State {
    /// Applies `JoinTokenAdd`. An existing policy of that name stays, because an operator may have edited it.
    pub(super) fn add_join_token(
        &mut self,
        at: EntryPosition,
        token: &JoinTokenRecord,
        policy: Option<&AclPolicy>,
    ) -> Applied {
        if self.enrolments.join_tokens.row(token.id()).is_some() {
            return refused("a join token with this ID exists already");
        }
        let is_forgotten = |token: &JoinTokenRecord| token.expires.saturating_add(EXPIRED_KEPT) < seconds(at);
        if self.join_tokens().filter(|token| !is_forgotten(token)).count() >= JOIN_TOKENS_MAX {
            return refused(format!("there are {JOIN_TOKENS_MAX} join tokens already; use a reusable one for agents"));
        }
        self.enrolments.remove_join_tokens(at.index, is_forgotten);
        self.enrolments.put_join_token(at.index, token.clone());
        let new = policy.filter(|policy| self.policy(&policy.name).is_none());
        new.map_or_else(Applied::default, |policy| self.acl.upsert_policies(at, std::slice::from_ref(policy)))
    }

    /// Applies `EnrolmentRevoke`, which also removes the holder's ACL token and an agent's node.
    pub(super) fn revoke_enrolment(&mut self, at: EntryPosition, id: &str) -> Applied {
        let Some(row) = self.enrolment(id).cloned() else { return refused(format!("there is no enrolment {id:?}")) };
        if row.revoked_at.is_some() {
            return Applied::default();
        }
        let mut applied = self.end_enrolment(at, &row);
        if row.role == EnrolledRole::Agent && self.node(&row.machine_id).is_some() {
            applied.absorb(self.nodes.deregister(at, std::slice::from_ref(&row.machine_id)));
        }
        applied
    }

    /// Ends the enrolments that a snapshot has revoked. The restore of that snapshot then leaves out their nodes.
    pub(super) fn take_revocations(&mut self, at: EntryPosition, snapshot: &State) {
        for revoked in snapshot.enrolments().filter(|row| row.revoked_at.is_some()) {
            if let Some(row) = self.enrolment(&revoked.id).filter(|row| row.revoked_at.is_none()).cloned() {
                self.end_enrolment(at, &row);
            }
        }
    }

    /// Marks an enrolment as revoked, and deletes its ACL token. The profile of an agent's machine ends with it.
    fn end_enrolment(&mut self, at: EntryPosition, row: &Enrolment) -> Applied {
        self.enrolments.put(at.index, Enrolment { revoked_at: Some(seconds(at)), ..row.clone() });
        let mut applied = self.acl.delete_tokens(at, std::slice::from_ref(&row.accessor_id), |_| true);
        self.drop_copies_of_token(&row.accessor_id);
        applied.touched.keys.push(WatchKey::revocations());
        if let Some(profile) = self.machine_profile(&row.id).cloned() {
            applied.absorb(self.end_enrolment(at, &profile));
        }
        applied
    }

    /// Returns the cluster's own CA, if it has one.
    pub(crate) fn authorities(&self) -> Option<&Authorities> {
        self.enrolments.authorities.as_deref()
    }

    /// Returns the join tokens in ID order.
    pub(crate) fn join_tokens(&self) -> impl Iterator<Item = &JoinTokenRecord> {
        self.enrolments.join_tokens.rows().map(Arc::as_ref)
    }

    /// Returns the join token whose secret has this digest.
    pub(crate) fn join_token(&self, digest: &str) -> Option<&JoinTokenRecord> {
        let token = self.enrolments.join_tokens.row(JoinTokenRecord::id_of(digest))?;
        (token.digest == digest).then_some(token)
    }

    /// Returns the enrolments in ID order, the revoked ones included.
    pub(crate) fn enrolments(&self) -> impl Iterator<Item = &Enrolment> {
        self.enrolments.rows.rows().map(Arc::as_ref)
    }

    /// Like [`State::enrolments`], from this ID on.
    pub(crate) fn enrolments_from<'a>(&'a self, id: &str) -> impl Iterator<Item = &'a Enrolment> + use<'a> {
        self.enrolments.rows.rows_from(id).map(Arc::as_ref)
    }

    pub(crate) fn enrolment(&self, id: &str) -> Option<&Enrolment> {
        self.enrolments.rows.row(id).map(Arc::as_ref)
    }

    /// Returns the enrolment of the cluster's first server. Its ID identifies the cluster, since a server's row is never
    /// removed, and outlasts both a new CA and a rebuild.
    pub(crate) fn founder(&self) -> Option<&Enrolment> {
        self.enrolments().filter(|row| row.role == EnrolledRole::Server).min_by_key(|row| row.enrolled_at)
    }

    /// Returns the index of the last change to the CA, a join token or an enrolment, or 0 if there was none.
    pub(crate) fn enrolments_index(&self) -> Index {
        self.enrolments.rows.index()
    }
}
