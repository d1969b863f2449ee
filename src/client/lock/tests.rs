//! Tests of the errors that lose a lock, of acquisitions that a stopping server interrupts, and of lock IDs.

use super::*;
use crate::client::tests::fake::{FakeAction, reply, serve};
use crate::client::{Settings, Speech};
use crate::wire::body::var::VariablesApplyResponse;
use crate::wire::msgpack::Msg;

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

/// Waits for a lock at a server that refuses the first `count` calls of `method` with `error`, and all later ones with
/// `then`, if there is one. Returns whether the lock was acquired, and the writes that the server has seen.
fn acquire_despite(
    (method, count): (&'static str, usize),
    error: &'static str,
    then: Option<&'static str>,
) -> (bool, Vec<VariablesApplyRequest>) {
    let calls = Arc::new(Mutex::new((0, Vec::new())));
    let seen = Arc::clone(&calls);
    let address = serve(None, move |called, body| {
        let (refused, writes) = &mut *seen.lock().unwrap();
        writes.extend(VariablesApplyRequest::from_bytes(body).ok().filter(|_| called == "Variables.Apply"));
        *refused += usize::from(called == method);
        match if *refused <= count { Some(error) } else { then }.filter(|_| called == method) {
            Some(error) => FakeAction::Refuse(error),
            None => reply(&VariablesApplyResponse { result: "ok".to_owned(), ..Default::default() }),
        }
    });
    let client = Client::new(Settings { speech: Speech::Plain, waits_for_leader: false, ..Settings::new(address) });
    let options = LockOptions { wait: Duration::from_secs(20), ..LockOptions::default() };
    let guard = Variables::new(&client, Scope::default()).lock("p", options);
    let writes = calls.lock().unwrap().1.clone();
    (guard.is_ok_and(|guard| guard.is_some()), writes)
}

#[test]
fn a_grant_whose_renewal_is_refused_is_asked_for_again() {
    let (is_acquired, writes) = acquire_despite(("Variables.RenewLock", 2), "No cluster leader", None);
    assert!(is_acquired && writes.len() > 1);
    assert!(writes.iter().all(|write| write.op == "lock-acquire" && write.var == writes[0].var), "{writes:?}");
}

#[test]
fn a_lock_that_an_earlier_attempt_may_have_got_is_released() {
    let (is_acquired, writes) = acquire_despite(("Variables.Apply", 1), "outcome unknown", Some("Permission denied"));
    let ops: Vec<&str> = writes.iter().map(|write| write.op.as_str()).collect();
    assert_eq!((is_acquired, ops), (false, vec!["lock-acquire", "lock-acquire", "lock-release"]));
}
