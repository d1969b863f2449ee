//! The ID of a node identity, its `jti` claim, which also carries the index at which the node was registered.
//!
//! Nomad's clients expect Nomad's claims and no others. The ID is a UUID of version 8 (RFC 9562, section 5.8) whose
//! first twelve and last four digits are the index. The IDs of earlier builds are of version 4, and wholly random.

use crate::base::rng::Rng;

/// Returns the ID of an identity for a node that was registered at index `registered`.
pub(super) fn token_id(registered: u64, seed: u64) -> String {
    let (index, random) = (format!("{registered:016x}"), Rng::from_seed(seed).uuid());
    format!("{}-{}-8{}{}", &index[..8], &index[8..12], &random[15..32], &index[12..])
}

/// Returns the registration index in an identity's ID, if it has one.
pub(super) fn registration_in(id: &str) -> Option<u64> {
    if id.len() != 36 || id.get(13..15)? != "-8" {
        return None;
    }
    u64::from_str_radix(&[id.get(..8)?, id.get(9..13)?, id.get(32..)?].concat(), 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::uuid::is_uuid;

    #[test]
    fn an_id_is_a_uuid_that_gives_its_index_back() {
        for index in [1, 0x1_0000, (1 << 32) + 7, u64::MAX] {
            let id = token_id(index, 1);
            assert!(is_uuid(&id) && id != token_id(index, 2), "{id}");
            assert_eq!(registration_in(&id), Some(index));
        }
        assert_eq!(registration_in("00000001-0000-8abc-9def-012345670007"), Some((1 << 32) + 7));
        for other in [Rng::from_seed(1).uuid(), String::new(), "é".repeat(18)] {
            assert_eq!(registration_in(&other), None, "{other}");
        }
    }
}
