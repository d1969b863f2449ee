//! Tests of what the servers tell of a tree's past.

use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::history::{HistoryStatResponse, PastRequest, PastResponse};
use crate::wire::msgpack::Msg;

use super::*;

pub(super) fn query(token: &str, prefix: &str) -> QueryOptions {
    QueryOptions { auth_token: token.into(), prefix: prefix.into(), region: "global".into(), ..Default::default() }
}

impl Api {
    pub(super) fn stat(&mut self, token: &str, tree: &str) -> HistoryStatResponse {
        self.rpc("Holdfast.VariablesHistoryStat", &GenericRequest { query: query(token, tree) })
    }

    pub(super) fn rpc<R: Msg>(&mut self, method: &str, request: &impl Msg) -> R {
        let conn = self.0.call(method, request);
        self.0.answer(conn).unwrap()
    }

    /// Returns the lines of a plan, and whether the history is complete.
    fn plan(&mut self, token: &str, tree: &str, version: u64) -> (Vec<String>, bool) {
        let query = QueryOptions { per_page: 2, ..query(token, tree) };
        let (mut request, mut lines) = (PastRequest { version, since: 0, query }, Vec::new());
        loop {
            let page: PastResponse = self.rpc("Holdfast.VariablesAt", &request);
            lines.extend(page.variables.iter().map(|one| format!("{} {}", one.action, one.path)));
            if page.meta.next_token.is_empty() {
                return (lines, page.incomplete.is_empty());
            }
            request.query.next_token = page.meta.next_token;
        }
    }
}

#[test]
fn a_plan_has_what_differs_in_the_tree_and_what_the_caller_may_see() {
    let mut api = Api::new();
    let (reader, stranger) = (api.token("reader", &["read"]), api.token("stranger", &["write"]));
    let (old, new) = (json!({ "k": "old" }), json!({ "k": "new" }));
    for path in ["app", "app/back", "app/changed", "app/early", "app/gone", "app/held", "app/job", "app/same", "apple"]
    {
        api.put(path, old.clone());
    }
    api.ask("DELETE /v1/var/app/early", Value::Null);
    api.0.wait(HOUR);
    let version = api.stat(ROOT, "").version;
    for path in ["app", "app/back", "app/brief", "app/changed", "app/held", "app/new", "apple"] {
        api.put(path, new.clone());
    }
    api.put("app/back", old);
    api.put("app/job", json!({ "holdfast_last_run": "2027-01-01T00:00:00Z" }));
    api.ask("PUT /v1/var/app/held?lock-acquire&keep-items", json!({}));
    for path in ["app/brief", "app/gone"] {
        api.ask(&format!("DELETE /v1/var/{path}"), Value::Null);
    }
    let lines = ["revert app/changed", "restore app/gone", "locked app/held", "last-run app/job", "remove app/new"];
    assert_eq!(api.plan(ROOT, "app/", version), (lines.map(String::from).into(), true));
    assert_eq!(api.plan(ROOT, "app", version).0[..2], ["revert app", lines[0]]);
    let since = PastRequest { since: 600_000_000_000, query: query(ROOT, "app/"), version: 0 };
    let by_time: PastResponse = api.rpc("Holdfast.VariablesAt", &since);
    assert_eq!(api.plan(ROOT, "app/", by_time.version).0, lines);
    assert_eq!(json!(by_time.variables[0].items), json!({ "k": "old" }));
    let hidden = PastRequest { query: query(&stranger, "app/"), ..since };
    assert_eq!(api.rpc::<PastResponse>("Holdfast.VariablesAt", &hidden).version, api.stat(ROOT, "").version);
    let denied = api.plan(&reader, "", version).0;
    assert!(denied.len() == 6 && denied.iter().all(|line| line.starts_with("denied app/")), "{denied:?}");
    assert_eq!((api.plan(&stranger, "", version).0.len(), api.stat(&reader, "").earlier), (0, 0));
}

#[test]
fn a_loss_is_known_for_its_directory_and_its_time() {
    let mut api = Api::with(roomy().with(|it| (it.history_versions, it.history_time) = (3, HOUR)));
    let version = ["a/erased", "b/busy", "c/expired"].map(|path| api.put(path, json!({ "k": "0" })))[2];
    api.ask("DELETE /v1/var/a/erased", Value::Null);
    api.ask("DELETE /v1/holdfast/history/a/erased", Value::Null);
    let erased = api.stat(ROOT, "").version;
    for value in ["1", "2", "3"] {
        api.put("b/busy", json!({ "k": value }));
    }
    api.ask("DELETE /v1/var/c/expired", Value::Null);
    assert_eq!([version, erased].map(|it| api.plan(ROOT, "a/", it)), [(vec![], false), (vec![], true)]);
    assert_eq!(api.plan(ROOT, "b", version), (vec!["lost b/busy".to_owned()], true));
    assert_eq!([api.plan(ROOT, "c/", version).1, api.plan(ROOT, "", version).1], [true, false]);
    api.0.wait(HOUR * 2);
    let mut api = api.restarted(roomy());
    assert_eq!(["b/", "c/", "d/"].map(|tree| api.plan(ROOT, tree, version).1), [false, false, true]);
}

#[test]
fn the_record_of_losses_has_a_cap_and_forgets_none() {
    let mut api = Api::new();
    let version = api.put("other/a", json!({ "k": "v" }));
    for op in ["set", "delete"] {
        for batch in 0..65 {
            let op = |nth| json!({ "Op": op, "Var": { "Path": format!("d{batch}-{nth}/a"), "Items": { "k": "v" } } });
            api.ask("PUT /v1/holdfast/txn", json!({ "Ops": Vec::from_iter((0..64).map(op)) }));
        }
    }
    api.ask("DELETE /v1/holdfast/history/d?recursive", Value::Null);
    assert_eq!(["d0-0/", "d64-0/", "other/"].map(|tree| api.plan(ROOT, tree, version).1), [false; 3]);
}

#[test]
fn a_restore_that_replaces_the_history_shows_in_it() {
    let mut api = Api(leader());
    api.put("a", json!({ "k": "sunday" }));
    let monday = api.put("a", json!({ "k": "monday" }));
    let archive = api.0.save();
    let tuesday = api.put("a", json!({ "k": "tuesday" }));
    assert_eq!(api.history("a")["Restored"], 0);
    force(&mut api.0, &archive);
    assert!(api.history("a")["Restored"].as_u64().unwrap() > tuesday);
    assert!(!api.plan("", "", monday).1);
    api.put("b", json!({ "k": "later" }));
    assert_eq!(api.history("b")["Restored"], 0);
}

#[test]
fn a_version_at_the_path_of_the_variable_is_served_or_refused() {
    let mut api = Api::new();
    let line = format!("/v1/var/a?version={}", api.put("a", json!({ "k": "old" })));
    api.put("a", json!({ "k": "new" }));
    assert_eq!(api.ask(&format!("GET {line}"), Value::Null)["Items"]["k"], "old");
    assert_eq!(api.ask_as(ROOT, &format!("DELETE {line}"), &Value::Null), Err(400));
    assert_eq!(api.ask_as(ROOT, &format!("PUT {line}"), &json!({ "Items": { "k": "v" } })), Err(400));
    assert_eq!(api.ask("GET /v1/var/a", Value::Null)["Items"]["k"], "new");
}
