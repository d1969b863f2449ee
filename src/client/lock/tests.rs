//! Tests of the errors that lose a lock, and of lock IDs.

use super::*;

// R8.2: that nobody leads, or that a token has ended, does not say that somebody else has the lock.
#[test]
fn only_an_answer_about_the_lock_loses_it() {
    for (text, lost) in [
        ("RPC Error:: 404,variable doesn't exist", true),
        ("RPC Error:: 409,variable doesn't hold a lock", true),
        ("RPC Error:: 409,attempting to modify locked variable", true),
        ("No cluster leader", false),
        ("Not ready to serve consistent reads", false),
        ("Permission denied", false),
        ("rpc error: failed to get conn: dial tcp 10.0.0.1:4647: connect: connection refused", false),
    ] {
        assert_eq!(says_lost(&Error::answered(text)), lost, "{text}");
    }
}

#[test]
fn an_id_is_a_random_uuid() {
    let ids = [new_id().unwrap(), new_id().unwrap()];
    assert_ne!(ids[0], ids[1]);
    for id in ids {
        let bytes = id.as_bytes();
        assert_eq!((id.len(), bytes[14]), (36, b'4'), "{id}");
        assert!(matches!(bytes[19], b'8' | b'9' | b'a' | b'b'), "{id}");
        for (at, byte) in bytes.iter().enumerate() {
            assert_eq!(*byte == b'-', [8, 13, 18, 23].contains(&at), "{id}");
        }
    }
}
