//! Tests of whose versions go when the history lacks room.

use super::*;
use crate::server::tests::large_calls::with_settings;

fn small() -> Api {
    Api::with(Settings { memory_bytes: 16 << 20, ..roomy() })
}

fn large() -> Value {
    json!({ "k": "v".repeat(60_000) })
}

impl Api {
    fn has_notice(&mut self) -> bool {
        self.0.wait(Duration::from_secs(2));
        self.0.server.health.conditions().iter().any(|condition| condition.name == "history_full")
    }
}

#[test]
fn a_flood_costs_its_own_namespace_and_directory_their_versions() {
    let mut api = small();
    api.ask("PUT /v1/namespace/team", json!({ "Name": "team" }));
    let quiet = ["prod/db", "flat", "ci/db?namespace=team"];
    for path in quiet.repeat(3) {
        api.put(path, json!({ "k": "v" }));
    }
    let rare = [(); 2].map(|()| api.put("ci/rare", large()));
    assert!(!api.has_notice());
    for nth in 0..130 {
        api.put(&format!("ci/{}", nth % 13), large());
    }
    for nth in 0..130 {
        api.put(&format!("dir-{}/a?namespace=team", nth % 13), large());
    }
    assert_eq!(quiet.map(|path| api.column(path, "Version").as_array().unwrap().len()), [3; 3]);
    assert!(api.items("ci/rare", rare[0]).is_ok(), "a variable's newest earlier value goes last");
    assert!(api.has_notice() && api.0.current_state.load().early_drops().count > 100);
    api.0.wait(HOUR);
    assert!(!api.has_notice());
}

#[test]
fn records_of_authors_go_first_and_are_no_loss() {
    let mut api = Api::with(Settings { memory_bytes: 4 << 20, ..roomy() });
    let first = api.put("prod/db", json!({ "k": "v".repeat(20_000) }));
    api.put("prod/db", json!({ "k": "new" }));
    for batch in 0..24 {
        let op = |nth| json!({ "Op": "set", "Var": { "Path": format!("d{batch}/{nth}"), "Items": { "k": "v" } } });
        api.ask("PUT /v1/holdfast/txn", json!({ "Ops": Vec::from_iter((0..64).map(op)) }));
    }
    assert_eq!(api.column("d0/0", "Author"), json!([""]));
    assert!(api.items("prod/db", first).is_ok() && !api.has_notice());
    assert!(api.0.current_state.load().history(Store::Variables).known_from("default", "").index < first);
}

#[test]
fn the_prediction_for_a_tree_holds_beside_a_full_history() {
    for (count, fits) in [(3, true), (12, true), (40, false)] {
        let mut api = small();
        for nth in 0..60 {
            api.put(&format!("ci/{}", nth % 6), large());
        }
        let paths = Vec::from_iter((0..count).map(|nth| format!("shop/{nth}")));
        let numbers = Vec::from_iter(paths.iter().map(|path| api.put(path, large())));
        assert_eq!(api.stat(ROOT, "shop").fits, fits, "{count}");
        paths.iter().for_each(|path| drop(api.ask(&format!("DELETE /v1/var/{path}"), Value::Null)));
        api.0.wait(Duration::from_secs(3));
        assert_eq!(paths.iter().zip(numbers).all(|(path, number)| api.items(path, number).is_ok()), fits, "{count}");
        assert_eq!(api.column("shop/0", "Change") == json!([]), !fits, "a deletion goes with its value");
    }
}

#[test]
fn a_large_history_prevents_no_restore_and_swells_no_snapshot() {
    let mut api = Api(with_settings(Settings { memory_bytes: 16 << 20, ..roomy() }));
    learn_members(&mut api.0);
    for nth in 0..95 {
        api.put(&format!("data/{nth}"), large());
    }
    let archive = api.0.save();
    for nth in 0..95 {
        api.ask(&format!("DELETE /v1/var/data/{nth}"), Value::Null);
    }
    api.0.wait(Duration::from_secs(3));
    assert!(api.0.current_state.load().history_bytes() > 1_900_000);
    assert!(api.0.save().len() < portions::SMALL_HISTORY.of(16 << 20) + 50_000);
    force(&mut api.0, &archive);
    assert_eq!(api.0.current_state.load().var_count(), 95);
}
