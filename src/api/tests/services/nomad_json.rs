//! Tests of the lists that the handlers write as JSON.

use super::*;
use crate::api::http::{HttpInfo, Plan, plan, render};
use crate::wire::body::query::without_zeros_and;
use crate::wire::http::HttpRequest;
use crate::wire::json::var::LIST_AS_JSON;
use crate::wire::msgpack::Raw;
use crate::wire::patch::has_field;

#[test]
fn lists_in_json_are_the_same_as_those_converted_from_msgpack() {
    let mut world = World::with_node().for_services();
    let others = [within("shop", service("web", 82, &["c"])), failing("refused", service("db", 1, &[]))];
    for tags in [&["b", "é=\"\\<"][..], &["changed"]] {
        world.publish(&[[service("web", 80, tags), service("web", 81, &[])], others.clone()].concat());
        compare_lists(&mut world);
        assert!(world.state.service("default", "web").unwrap().lookup.get().is_some());
    }
    world.call("Node.UpdateStatus", &heartbeat(NODE, "down", SECRET));
    compare_lists(&mut world);
}

fn compare_lists(world: &mut World) {
    for path in ["/v1/services", "/v1/service/web", "/v1/service/db"] {
        for query in ["", "namespace=*", "per_page=1", "choose=1|k", "filter=Port==81", "prefix=none", "pretty"] {
            let (method, path, query) = ("GET".to_owned(), path.to_owned(), query.to_owned());
            let request = HttpRequest { method, path, query, ..HttpRequest::default() };
            let Plan::Call { method, body, view, .. } = plan(&request, &HttpInfo::default()) else { panic!("no call") };
            let plain = without_zeros_and(&body, [LIST_AS_JSON]).unwrap();
            let [direct, converted] = [body, plain].map(|body| world.call_bytes(method.name, &body).body::<Raw>().0);
            assert!(has_field(&direct, LIST_AS_JSON) && !has_field(&converted, LIST_AS_JSON));
            let [direct, converted] =
                [direct, converted].map(|reply| render(&view, &ReplyResult::Body(reply), None, ""));
            assert_eq!(direct, converted, "{}?{}", request.path, request.query);
        }
    }
}
