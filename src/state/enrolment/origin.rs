//! The record of how `holdfast init` began a cluster, from which a later rebuild learns. No log command writes it.

use std::sync::Arc;

use crate::state::State;
use crate::wire::entry::enrolment::Enrolment;
use crate::wire_structs;

wire_structs! {
    /// The last founding or rebuild of a cluster.
    pub struct Origin {
        /// The region in the names of all certificates.
        region: String = "r",
        /// Time of the founding, in seconds since the Unix epoch.
        at: i64 = "t",
        /// Digest of the key of the snapshot's CA; empty without a snapshot.
        restored_key: String = "k",
        /// Generation of that CA in the snapshot.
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

    /// An origin as it is stored.
    const STORED: &[u8] = b"\x86\xa1r\xa2eu\xa1t\x05\xa1k\xa1d\xa1g\x07\xa1c\xc3\xa1v\x91\xa1a";

    #[test]
    fn a_stored_origin_opens_and_outlasts_a_snapshot() {
        let (region, restored_key, revoked) = ("eu".to_owned(), "d".to_owned(), vec!["a".to_owned()]);
        let mut state = with_agent(true);
        state.set_origin(Origin::from_bytes(STORED).unwrap());
        let read = snapshot::read(&snapshot::write(&state).flatten().collect::<Vec<u8>>()).unwrap();
        assert_eq!(
            read.origin(),
            Some(&Origin { region, at: 5, restored_key, restored_generation: 7, is_ca_retired: true, revoked })
        );
    }
}
