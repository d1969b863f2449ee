//! Decodes membership changes from raft entries. They are protobuf, and may come from other servers.
//!
//! protobuf 2.28 skips unknown groups recursively, one level per byte (RUSTSEC-2024-0437), so a long run of them would
//! overflow the stack. **Invariant:** it is never given more than [`CHANGE_BYTES_MAX`] bytes.

use protobuf::{Message, ProtobufEnum as _};
use raft::eraftpb::{ConfChange, ConfChangeSingle, ConfChangeV2, EntryType};

/// A change of members is at most this long, in bytes. One that replaces all of seven servers takes 140.
const CHANGE_BYTES_MAX: usize = 1024;

/// Decodes the membership change in an entry. Returns `None` for a normal entry.
///
/// # Errors
/// Fails if the change is too long or cannot be decoded.
pub(crate) fn read_change(kind: EntryType, data: &[u8]) -> Result<Option<ConfChangeV2>, String> {
    match kind {
        EntryType::EntryNormal => Ok(None),
        EntryType::EntryConfChange => {
            let ConfChange { change_type, node_id, .. } = read(data)?;
            let single = ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() };
            Ok(Some(ConfChangeV2 { changes: vec![single].into(), ..ConfChangeV2::default() }))
        }
        EntryType::EntryConfChangeV2 => read(data).map(Some),
    }
}

/// Like [`read_change`], but takes the kind as the log stores it.
///
/// # Errors
/// As [`read_change`], and for an unknown kind.
pub(crate) fn read_stored_change(kind: u8, data: &[u8]) -> Result<Option<ConfChangeV2>, String> {
    let kind = EntryType::from_i32(i32::from(kind)).ok_or_else(|| format!("no entry is of kind {kind}"))?;
    read_change(kind, data)
}

fn read<M: Message>(data: &[u8]) -> Result<M, String> {
    if data.len() > CHANGE_BYTES_MAX {
        return Err(format!("a membership change has {} bytes, the limit is {CHANGE_BYTES_MAX}", data.len()));
    }
    M::parse_from_bytes(data).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::ConfChangeType;

    #[test]
    fn single_conf_change_decodes_as_a_change_list() {
        let mut change = ConfChange { node_id: 7, ..ConfChange::default() };
        change.set_change_type(ConfChangeType::RemoveNode);
        let read = read_stored_change(1, &change.write_to_bytes().unwrap()).unwrap().unwrap();
        let changes = read.get_changes();
        assert_eq!((changes.len(), changes[0].node_id), (1, 7));
        assert_eq!(changes[0].get_change_type(), ConfChangeType::RemoveNode);
        assert_eq!(read_stored_change(0, b"any").unwrap(), None);
        assert!(read_stored_change(3, b"").is_err());
    }

    #[test]
    fn the_largest_change_is_short() {
        let mut whole = ConfChangeV2::default();
        for node_id in 0..14 {
            let mut single = ConfChangeSingle { node_id: u64::MAX - node_id, ..ConfChangeSingle::default() };
            single.set_change_type(ConfChangeType::AddLearnerNode);
            whole.mut_changes().push(single);
        }
        assert!(whole.write_to_bytes().unwrap().len() * 4 < CHANGE_BYTES_MAX);
    }

    #[test]
    fn groups_within_groups_are_an_error_and_no_crash() {
        // The byte that begins a group, in a field that no change has.
        for bytes in [CHANGE_BYTES_MAX, 1 << 20] {
            let nested = vec![0x7b; bytes];
            assert!(read_change(EntryType::EntryConfChange, &nested).is_err());
            assert!(read_change(EntryType::EntryConfChangeV2, &nested).is_err());
        }
    }
}
