//! Adds holdfast's extension fields to an encoded request: a write's session ID and sequence number, or the minimum
//! index that a read must see.

use crate::wire::body::session::WriteStamp;
use crate::wire::patch::{Patch, patched};

/// Returns `body` with the session ID and sequence number added, or `None` if its fields have no names.
pub(crate) fn stamped(body: &[u8], stamp: &WriteStamp) -> Option<Vec<u8>> {
    patched(body, &Patch { stamp: Some(stamp), ..Patch::default() })
}

/// Returns `body` with the minimum index for a read added, or `None` if its fields have no names.
pub(crate) fn with_min_index(body: &[u8], index: u64) -> Option<Vec<u8>> {
    patched(body, &Patch { seen: Some(index), ..Patch::default() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::wire::body::query::{QueryOptions, WriteRequest};
    use crate::wire::body::session::{STAMP, SessionKey};
    use crate::wire::msgpack::{Decoder, Msg};

    // R2.23: what is put in lies beside all that was there, and is read back.
    #[test]
    fn stamping_is_idempotent_and_keeps_other_fields() {
        let write = WriteRequest { region: "global".to_owned(), auth_token: "t".to_owned(), ..WriteRequest::default() };
        let stamp = WriteStamp { id: 7, key: SessionKey(vec![1; 16]), sequence: 2, acknowledged_below: 1 };
        let once = stamped(&write.to_bytes(), &stamp).unwrap();
        let twice = stamped(&once, &stamp).unwrap();
        assert_eq!(once, twice);
        assert_eq!(WriteRequest::from_bytes(&twice), Ok(write));
        let at = once.windows(STAMP.len()).position(|part| part == STAMP.as_bytes()).unwrap();
        let mut d = Decoder::new(&once[at + STAMP.len()..]);
        assert_eq!(WriteStamp::from_bytes(d.raw().unwrap()), Ok(stamp));
        for none in [&b""[..], b"\xc0", b"\x80"] {
            assert!(with_min_index(none, 9).is_some());
        }
        assert_eq!(with_min_index(b"\x91\x01", 9), None);
    }

    proptest! {
        #[test]
        fn adding_a_min_index_keeps_arbitrary_bodies_valid(body in prop::collection::vec(any::<u8>(), 0..60), index: u64) {
            if let Some(out) = with_min_index(&body, index) {
                prop_assert!(Decoder::new(&out).raw().is_ok());
                prop_assert_eq!(with_min_index(&out, index), Some(out.clone()));
                if let Ok(before) = QueryOptions::from_bytes(&body) {
                    prop_assert_eq!(QueryOptions::from_bytes(&out), Ok(before));
                }
            }
        }
    }
}
