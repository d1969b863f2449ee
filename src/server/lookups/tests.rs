//! Tests of the keys, the limits and the expiry of cached results.

use proptest::prelude::*;

use super::cache::{BYTES_MAX, Cache};
use super::expiry::Expiry;
use super::request::Listing;
use super::*;
use crate::api::auth::identity::base64url;
use crate::api::{self, Caller};
use crate::base::time::WallTime;
use crate::server::tables::parked::Query;
use crate::wire::body::acl::{AuthenticatedIdentity, WhoAmIResponse};
use crate::wire::body::query::{QueryMeta, QueryOptions};
use crate::wire::msgpack::Msg;

const WALL: WallTime = WallTime::from_unix_nanos(0);

fn request(token: usize, certificate: Option<u8>) -> Request {
    let mut caller = Caller::at(([127, 0, 0, 1], 1).into());
    caller.provenance.certificates = certificate.map(|byte| [[byte; 16]].into());
    let body = QueryOptions { auth_token: token.to_string(), ..QueryOptions::default() }.to_shared();
    let method = api::method("ServiceRegistration.List").unwrap();
    Request::of(&Query { method, body, base: 0, caller: Arc::new(caller) }).unwrap()
}

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

#[test]
fn each_certificate_has_its_own_results() {
    assert_eq!(BTreeSet::from([None, Some(1), Some(2)].map(|certificate| request(0, certificate).key)).len(), 3);
}

#[test]
fn results_need_a_known_token_and_end_by_size_and_age() {
    let mut cache = Cache::default();
    let meta = QueryMeta { index: 5, next_token: "x".repeat(1 << 20), ..QueryMeta::default() };
    let listing = Listing::parse(meta.to_shared()).unwrap();
    for nth in 0..20 {
        let (request, now) = (Arc::new(request(nth, None)), at(nth as u64));
        assert!(cache.store(now, &request, &listing, None, usize::MAX) && cache.bytes() <= BYTES_MAX);
        assert!(cache.get(now, WALL, &request.key, 0).is_none());
        cache.set_expiry(&request, Expiry::Never, 1);
    }
    let has = |seconds, nth| cache.get(at(seconds), WALL, &request(nth, None).key, 0).is_some();
    assert_eq!([has(20, 4), has(20, 5), has(3618, 19), has(3619, 19)], [false, true, true, false]);
    assert!(cache.store(at(21), &request(0, None), &listing, None, 256 << 20) && cache.bytes() <= 4 << 20);
}

#[test]
fn a_stale_read_lowers_the_index_only_of_an_expired_result_and_only_with_a_leader() {
    let (mut cache, request) = (Cache::default(), request(0, None));
    let mut store = |seconds, index, known_leader| {
        let listing = Listing::parse(QueryMeta { index, known_leader, ..QueryMeta::default() }.to_shared()).unwrap();
        cache.store(at(seconds), &request, &listing, None, usize::MAX)
    };
    assert!(store(0, 12, true));
    assert_eq!([store(3599, 8, true), store(3600, 8, false), store(3600, 8, true)], [false, false, true]);
}

#[test]
fn a_signed_identity_expires_even_if_the_calendar_is_behind() {
    let reply = WhoAmIResponse { identity: Some(AuthenticatedIdentity::default()), ..Default::default() }.to_bytes();
    let expiry = |claims: &str| Expiry::of(&format!("a.{}.c", base64url(claims.as_bytes())), &reply, at(0), WALL);
    let minute = expiry(r#"{"iat":1000,"exp":1060}"#).unwrap();
    assert_eq!([59, 60].map(|seconds| minute.has_passed(at(seconds), WALL)), [false, true]);
    assert!(minute.has_passed(at(0), WallTime::from_unix_nanos(1_060_000_000_000)));
    assert_eq!([expiry("{}"), expiry(r#"{"exp":"x"}"#), expiry("?")], [Some(Expiry::Never), None, None]);
}

proptest! {
    #[test]
    fn replacing_fields_of_any_bytes_is_idempotent(count in 0..3u8, rest: Vec<u8>) {
        let replace = |body: &[u8]| replace_fields(body, &["a"], &[("a", vec![1])]);
        if let Some(once) = replace(&[&[0x80 | count, 0xa1][..], &rest].concat()) {
            prop_assert_eq!(replace(&once), Some(once));
        }
    }
}
