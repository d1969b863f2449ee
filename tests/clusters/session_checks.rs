//! Consul sessions that name checks, through a rolling upgrade and a change of leader.

use crate::relay::relay_to;
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::nodes::{id, registration};
use crate::rig::rpc::call_once;
use crate::rig::{eventually, json, released};

#[test]
#[ignore = "needs an earlier release"]
fn checks_are_refused_until_the_last_server_is_upgraded_and_then_outlast_a_leader() {
    let previous = released::before_checks();
    let mut cluster = Cluster::prepare(Shape::of(3).direct());
    for at in 0..3 {
        cluster.servers[at].setup = cluster.servers[at].setup.clone().program(Some(&previous));
        cluster.run(at);
    }
    cluster.until_ready();
    call_once(cluster.daemon(0).rpc, "Node.Register", &registration(&id(1))).ok();
    let relay = relay_to(&cluster, LISTEN);
    let consul = Consul::of(&relay).ready();
    let fields = |node: &str| json!({ "Node": node, "NodeChecks": ["up"], "TTL": "1h" }).to_string();
    for at in 0..3 {
        eventually("the refusal", || {
            let response = consul.request("PUT", "session/create", fields(&id(1)));
            assert_eq!(response.status, 500, "{}", response.text());
            response.text().contains("all servers must run this version first").then_some(())
        });
        assert_eq!(cluster.stop(at), Some(0));
        cluster.servers[at].setup = cluster.servers[at].setup.clone().program(None);
        cluster.run(at);
        cluster.until_ready();
    }
    let set_status = |status: &str| {
        let body = json!({ "Node": "rds", "Address": "192.0.2.9", "Check": { "CheckID": "up", "Status": status } });
        let register = || consul.request("PUT", "catalog/register", body.to_string());
        eventually("the registration", || (register().status == 200).then_some(()));
    };
    set_status("passing");
    assert_eq!(consul.get("session/list").json(), json!([]));
    let session = consul.session(&fields("rds"));
    let leader = cluster.until_leader();
    cluster.kill(leader);
    assert_eq!(eventually("a renewal", || Some(consul.renew(&session)).filter(|status| *status != 500)), 200);
    set_status("critical");
    assert_eq!(consul.renew(&session), 404);
}
