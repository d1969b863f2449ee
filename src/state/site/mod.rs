//! The links to other sites, and the key by which those know this one. `prepared` has the queries that fail over to them.
//!
//! **Invariants:** the key's seed is a digest here, and its copy is encrypted under the key ring. No two links have the
//! same key.

pub(super) mod prepared;

use std::sync::Arc;

use crate::base::id::Index;
use crate::wire::body::site::DEFAULT_GRANT;
use crate::wire::entry::CommandTag;
use crate::wire::entry::site::{LinkStage, SiteIdentity, SiteLink, SitesChange};
use crate::wire::msgpack::{Decoder, Msg, Result as Decoded};

use super::acl::rules::Rules;
use super::operator::row;
use super::section::{Rows, Section, fields, tag};
use super::table::{EntryPosition, Table};
use super::watch::WatchKey;
use super::{Applied, State, refused};

const CHANGED_MEANWHILE: &str = "the links have been changed meanwhile; try again";

/// A link with its grant, which is parsed once.
#[derive(Clone, Debug)]
pub(crate) struct LinkRow {
    pub(crate) link: SiteLink,
    pub(crate) grant: Arc<Rules>,
}

impl LinkRow {
    fn new(link: SiteLink) -> Arc<LinkRow> {
        let grant = Arc::new(Rules::parse_stored(link.grant.as_deref().unwrap_or(DEFAULT_GRANT)));
        Arc::new(LinkRow { link, grant })
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sites {
    identity: Option<Arc<SiteIdentity>>,
    /// The rows by [`SiteLink::id`]. The table's index stands for the whole.
    rows: Table<LinkRow>,
    /// The date of the last change that has given or taken access, in nanoseconds; it never falls. 0 before the first.
    decided_at: i64,
    /// The key that the site had at the first such change. It tells the site's snapshots from those of others.
    first_key: String,
}

impl Sites {
    /// Applies `SitesChange`.
    pub(super) fn change(&mut self, at: EntryPosition, change: &SitesChange) -> Applied {
        let index_of = |id: &str| self.rows.row(id).map_or(0, |row| row.link.modify_index);
        let has_one_key = self.identity.is_some() != change.identity.is_some() || change.stored.is_empty();
        if !has_one_key || change.expected.iter().any(|(id, index)| index_of(id) != *index) {
            return refused(CHANGED_MEANWHILE);
        }
        self.identity = self.identity.take().or_else(|| change.identity.clone().map(Arc::new));
        change.removed.iter().for_each(|id| _ = self.rows.remove(at.index, id));
        for link in &change.stored {
            let create_index = if link.create_index == 0 { at.index.0 } else { link.create_index };
            let is_former = |other: &SiteLink| !link.is_pending() && !other.is_pending() && other.key == link.key;
            self.remove_where(at.index, is_former);
            self.put(at.index, SiteLink { create_index, ..link.clone() });
        }
        self.remove_where(at.index, |link| link.is_pending() && link.expires < at.date_unix_nanos / 1_000_000_000);
        self.changed(at, change.is_decision)
    }

    /// Applies `SiteGrant`.
    pub(super) fn grant(&mut self, at: EntryPosition, id: &str, rules: Option<&str>) -> Applied {
        let Some(row) = self.rows.row(id) else { return refused(CHANGED_MEANWHILE) };
        self.put(at.index, SiteLink { grant: rules.map(str::to_owned), ..row.link.clone() });
        self.changed(at, true)
    }

    /// Applies `SitesEnd`.
    pub(super) fn end(&mut self, at: EntryPosition) -> Applied {
        self.end_links(at.index);
        self.changed(at, true)
    }

    fn end_links(&mut self, index: Index) {
        self.identity = None;
        self.remove_where(index, SiteLink::is_pending);
        for row in self.rows.clone().rows() {
            // An intruder may have changed a grant. Without one, a link by `retry_join_wan` may allow everything.
            let grant = row.link.grant.clone().filter(|_| row.link.is_wan);
            self.put(index, SiteLink { stage: LinkStage::Ended, grant, ..row.link.clone() });
        }
    }

    fn put(&mut self, index: Index, link: SiteLink) {
        self.rows.put(index, link.id().into(), LinkRow::new(SiteLink { modify_index: index.0, ..link }));
    }

    fn remove_where(&mut self, index: Index, is_doomed: impl Fn(&SiteLink) -> bool) {
        for row in self.rows.clone().rows().filter(|row| is_doomed(&row.link)) {
            self.rows.remove(index, &row.link.id());
        }
    }

    fn turn_off(&mut self, index: Index) {
        self.remove_where(index, SiteLink::is_pending);
        for row in self.rows.clone().rows() {
            let stage = if row.link.stage == LinkStage::Linked { LinkStage::Off } else { row.link.stage };
            self.put(index, SiteLink { stage, ..row.link.clone() });
        }
    }

    fn changed(&mut self, at: EntryPosition, is_decision: bool) -> Applied {
        if is_decision {
            if let Some(identity) = self.identity.as_ref().filter(|_| self.decided_at == 0) {
                self.first_key.clone_from(&identity.key);
            }
            self.decided_at = at.date_unix_nanos.max(self.decided_at.saturating_add(1));
        }
        self.rows.touch(at.index);
        Applied::touching(WatchKey::sites())
    }
}

impl State {
    /// Returns this site's key, once it has one.
    pub(crate) fn site_identity(&self) -> Option<&SiteIdentity> {
        self.sites.identity.as_deref()
    }

    /// Returns the links and the steps towards them, in the order of their IDs.
    pub(crate) fn site_links(&self) -> impl Iterator<Item = &SiteLink> {
        self.sites.rows.rows().map(|row| &row.link)
    }

    /// Returns the row with this [`SiteLink::id`].
    pub(crate) fn site_link(&self, id: &str) -> Option<&SiteLink> {
        self.sites.rows.row(id).map(|row| &row.link)
    }

    /// Returns the link to the site with this key, in any stage from [`LinkStage::Linked`] on.
    pub(crate) fn site_with_key(&self, key: &str) -> Option<&LinkRow> {
        self.sites.rows.rows().map(Arc::as_ref).find(|row| !row.link.is_pending() && row.link.key == key)
    }

    /// Returns the names of the other sites, also of those whose links do not work.
    pub(crate) fn site_names(&self) -> Vec<String> {
        self.site_links().filter(|link| !link.is_pending()).map(|link| link.name.clone()).collect()
    }

    /// Returns the index of the last change to the links or the key, or 0 if there was none.
    pub(crate) fn sites_index(&self) -> Index {
        self.sites.rows.index()
    }

    /// Gives a snapshot, from which a cluster is to be rebuilt, the links of a `later` state of the same site.
    pub(crate) fn take_later_links(&mut self, later: &State) {
        let (saved, later) = (&mut self.sites, &later.sites);
        if later.decided_at <= saved.decided_at || later.first_key != saved.first_key {
            return;
        }
        (saved.rows, saved.decided_at) = (later.rows.clone(), later.decided_at);
        // The snapshot may lack the encryption key of a later site key, so that is not taken over.
        let key_of = |sites: &Sites| sites.identity.as_ref().map(|own| own.key.clone());
        if key_of(saved) != key_of(later) {
            saved.end_links(later.rows.index());
        }
    }

    /// Tells the operator who has restored this state about the links that are off, if there are any.
    pub(crate) fn links_off_notice(&self) -> Option<String> {
        let off: Vec<_> = self.site_links().filter(|it| it.stage == LinkStage::Off).map(|it| &*it.name).collect();
        (!off.is_empty()).then(|| {
            format!(
                "the links to other sites are off, because this cluster may be a copy: {}. If it replaces the \
                 original, run \"holdfast site link --resume\"",
                off.join(", ")
            )
        })
    }
}

/// Tags of rows. Never reuse one.
const ROW_DECIDED: u64 = 1;
const ROW_IDENTITY: u64 = 2;
const ROW_LINK: u64 = 3;
const ROW_FIRST_KEY: u64 = 4;

pub(super) const SECTION: Section = Section {
    tag: tag::SITES,
    name: "sites",
    introduced_with: Some(CommandTag::SitesEnd),
    index: State::sites_index,
    rows,
    restore_row,
    restore_index: |state, index| state.sites.rows.touch(index),
    reconcile: |_, _, _| {},
    on_restore,
    lower_indexes: |state, most| state.sites.rows.lower(most, |_| None),
    listed_rows: |_| 0,
    nomad_rows: None,
};

fn rows(state: &State) -> Rows<'_> {
    let Sites { decided_at, first_key, .. } = &state.sites;
    let decided = (*decided_at != 0).then(|| [row(ROW_DECIDED, decided_at), row(ROW_FIRST_KEY, first_key)]);
    let identity = state.site_identity().map(|identity| row(ROW_IDENTITY, identity));
    Box::new(decided.into_iter().flatten().chain(identity).chain(state.site_links().map(|link| row(ROW_LINK, link))))
}

fn restore_row(state: &mut State, d: &mut Decoder<'_>) -> Decoded<()> {
    let (malformed, sites) = (d.error("a row of the sites is malformed or out of order"), &mut state.sites);
    let is_in_order = fields(d, 2, |d| {
        Ok(match d.u64()? {
            ROW_DECIDED => std::mem::replace(&mut sites.decided_at, d.i64()?) == 0,
            ROW_FIRST_KEY => std::mem::replace(&mut sites.first_key, String::decode(d)?).is_empty(),
            ROW_IDENTITY => sites.identity.replace(Arc::new(SiteIdentity::decode(d)?)).is_none(),
            ROW_LINK => {
                let link = SiteLink::decode(d)?;
                let is_last = sites.rows.last().is_none_or(|(last, _)| **last < *link.id());
                sites.rows.put(Index(0), link.id().into(), LinkRow::new(link));
                is_last
            }
            _ => false,
        })
    })?;
    if is_in_order { Ok(()) } else { Err(malformed) }
}

/// Keeps the running cluster's links, unless it has never had any, or the snapshot knows later decisions of the same
/// site. The snapshot's links are then off.
fn on_restore(restored: &mut State, current: &State, index: Index) {
    let (saved, own) = (&mut restored.sites, &current.sites);
    let has_key = saved.identity.is_some() || own.identity.is_some();
    if saved.decided_at > own.decided_at && (own.decided_at == 0 || saved.first_key == own.first_key) {
        saved.turn_off(index);
    } else {
        let former = std::mem::replace(saved, own.clone());
        // A site that has lost its data has been linked again by `retry_join_wan`, without its grants.
        for row in own.rows.rows().filter(|row| row.link.is_wan && row.link.grant.is_none()) {
            if let Some(grant) = former.rows.row(&row.link.id()).and_then(|former| former.link.grant.clone())
                && former.first_key != own.first_key
            {
                saved.put(index, SiteLink { grant: Some(grant), ..row.link.clone() });
            }
        }
    }
    if has_key {
        restored.match_copies(current);
    }
}
