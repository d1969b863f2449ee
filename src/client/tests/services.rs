//! Tests of the watch of a service against a fake server.

use super::*;
use crate::wire::body::query::QueryMeta;
use crate::wire::body::service::{ServiceByNameRequest, ServiceByNameResponse, ServiceRegistration};

#[test]
fn a_watch_asks_the_leader_instead_of_going_back_with_a_lagging_server() {
    let address = serve(None, |_, body| {
        let query = ServiceByNameRequest::from_bytes(body).unwrap().query;
        let index = match (query.allow_stale, query.min_query_index) {
            (true, 0) => 20,
            (true, _) => 10,
            (false, _) => 30,
        };
        let services = vec![ServiceRegistration { modify_index: index, ..ServiceRegistration::default() }];
        reply(&ServiceByNameResponse { services, meta: QueryMeta { index, ..QueryMeta::default() } })
    });
    let watch = Services::new(&client(address), Scope::default()).watch("web");
    let seen: Vec<u64> = watch.take(2).map(|state| state.unwrap()[0].modify_index).collect();
    assert_eq!(seen, [20, 30]);
}
