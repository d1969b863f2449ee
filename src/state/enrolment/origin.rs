//! The record of how `holdfast init` began a cluster, from which a later rebuild learns. No log command writes it.

use std::sync::Arc;

use crate::state::State;
use crate::state::enrolment::Authority;
use crate::wire::entry::enrolment::Enrolment;
use crate::wire_structs;

wire_structs! {
    /// The last founding or rebuild of a cluster.
    pub struct Origin {
        /// The region in the names of all certificates.
        region: String = "r",
        /// Time of the founding, in seconds since the Unix epoch.
        at: i64 = "t",
        /// As [`State::cas_retired_before`], for the snapshot and the former data from which the cluster was rebuilt.
        cas_retired_before: i64 = "b",
        /// Generation of the snapshot's CA.
        restored_generation: u64 = "g",
        /// Whether that CA was retired, so that the rebuild has ended all enrolments.
        is_ca_retired: bool = "c",
        /// The enrolments that the rebuild has ended because they had been revoked or replaced.
        revoked: Vec<String> = "v",
    }
}

impl Origin {
    /// Whether the rebuild has ended an enrolment only because its CA was retired.
    pub(crate) fn has_outdated(&self, row: &Enrolment) -> bool {
        self.is_ca_retired && row.revoked_at == Some(self.at) && !self.revoked.contains(&row.id)
    }
}

impl State {
    pub(crate) fn origin(&self) -> Option<&Origin> {
        self.enrolments.origin.as_deref()
    }

    /// Returns the date before which the CAs that this cluster has dropped expire. Each CA expires after the one that it
    /// replaces, so the oldest one that is kept stands for all that are gone, unless it has replaced none.
    pub(crate) fn cas_retired_before(&self) -> i64 {
        let oldest = self.authorities().and_then(|present| present.all.last());
        let own = oldest.filter(|oldest| !oldest.cross_certificate.is_empty()).map_or(0, Authority::expiry);
        own.max(self.origin().map_or(0, |origin| origin.cas_retired_before))
    }

    /// Records the origin of a state that no server has yet. The holders of the snapshot's CA count as having the present
    /// one, which differs only in its generation.
    pub(crate) fn set_origin(&mut self, origin: Origin) {
        let generation = self.authorities().map_or(0, |present| present.generation);
        let is_current = |row: &Enrolment| row.generation == origin.restored_generation;
        self.enrolments.rows.rewrite(|_, row| is_current(row).then(|| Enrolment { generation, ..row.clone() }));
        self.enrolments.origin = Some(Arc::new(origin));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::tests::enrolment::with_agent;
    use crate::state::snapshot;
    use crate::wire::msgpack::Msg;

    /// Origins as they are stored, each with its `cas_retired_before`.
    const STORED: [(&[u8], i64); 2] = [
        (b"\x86\xa1r\xa2eu\xa1t\x05\xa1k\xa1d\xa1g\x07\xa1c\xc3\xa1v\x91\xa1a", 0),
        (b"\x86\xa1r\xa2eu\xa1t\x05\xa1b\x09\xa1g\x07\xa1c\xc3\xa1v\x91\xa1a", 9),
    ];

    #[test]
    fn a_stored_origin_opens_and_outlasts_a_snapshot() {
        for (stored, cas_retired_before) in STORED {
            let (region, revoked) = ("eu".to_owned(), vec!["a".to_owned()]);
            let mut state = with_agent(true);
            state.set_origin(Origin::from_bytes(stored).unwrap());
            let read = snapshot::read(&snapshot::write(&state).flatten().collect::<Vec<u8>>()).unwrap();
            let origin =
                Origin { region, at: 5, cas_retired_before, restored_generation: 7, is_ca_retired: true, revoked };
            assert_eq!(read.origin(), Some(&origin));
        }
    }
}
