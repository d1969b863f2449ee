//! `holdfast consul check` with a data directory and a mock of the local Consul.

use super::*;
use crate::rig::cli::program;

#[test]
fn the_check_names_each_instance_that_the_move_affects() {
    let (mock, files, data) = (Mock::start(None), tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = |folder: &str, name: &str, file: Value| {
        fs::create_dir_all(data.path().join(folder)).unwrap();
        fs::write(data.path().join(folder).join(name), file.to_string()).unwrap();
    };
    for (name, service, token) in [("a1", "billing", "deleted"), ("a2", "kept", "valid"), ("a3", "narrowed", "narrow")]
    {
        store("services", name, json!({ "Token": token, "Service": { "ID": service, "Service": service } }));
    }
    let check = json!({ "CheckID": "c", "Name": "c", "ServiceID": "shop" });
    store("checks", "b1", json!({ "Token": "deleted", "Check": check, "ChkType": { "TTL": 9_000_000_000_u64 } }));
    let check = json!({ "CheckID": "of-node", "Name": "d" });
    store("checks", "b2", json!({ "Token": "valid", "Check": check, "ChkType": { "TTL": 9_000_000_000_u64 } }));
    mock.set("agent/checks", json!({ "c": { "Status": "critical" }, "of-node": { "Status": "passing" } }));
    let text = format!(
        "node_name = \"n\" data_dir = {:?} ports {{ http = {} }} acl {{ enabled = true }}\n\
         services = [{{ name = \"shop\" }}, {{ name = \"filed\" token = \"deleted\" }}, {{ name = \"new\" }}, {{ name = \"edited\" port = 2 }}]",
        data.path(),
        mock.address.port()
    );
    fs::write(files.path().join("a.hcl"), text).unwrap();
    mock.answer("acl/token/self deleted", 403, "ACL not found");
    mock.set("acl/token/self", json!({ "AccessorID": "of-default", "SecretID": "hunter2" }));
    mock.set("internal/acl/authorize", (0..9).map(|_| json!({ "Allow": true })).collect());
    mock.set("internal/acl/authorize narrow", json!([{ "Allow": false }]));
    let names = ["billing", "kept", "narrowed", "shop", "edited", "elsewhere", "filed", "consul"];
    let services: Value = names.into_iter().map(|name| (name, json!({ "ID": name, "Service": name }))).collect();
    mock.set("catalog/node/n", json!({ "Services": services }));

    let check = || run(program().args(["consul", "check", "--json"]).arg(files.path()));
    let ran = check();
    let report: Value = ran.out.parse().unwrap();
    let effects = report["instances"].as_array().unwrap().iter().map(|it| format!("{} {}", it["id"], it["effect"]));
    let expected = " vanishes, billing vanishes, edited changes, elsewhere vanishes, filed changes, \
                    narrowed vanishes, new appears, shop vanishes";
    assert_eq!(effects.collect::<Vec<_>>().join(", ").replace('"', ""), expected, "{ran:?}");
    assert_eq!((ran.status, &report["lost"]), (Some(1), &json!(6)));
    assert!(report["unchecked"][0].to_string().contains("consul import") && report["unchecked"][1].is_null());
    assert!(report["default_token"].to_string().contains("of-default") && !ran.out.contains("hunter2"), "{ran:?}");

    fs::write(files.path().join("b.hcl"), format!("client_addr = \"{}\"", crate::rig::own_address().ip())).unwrap();
    let report: Value = check().out.parse().unwrap();
    assert!(report["lost"] == 0 && report["unchecked"].to_string().contains("no Consul answers"), "{report}");
}
