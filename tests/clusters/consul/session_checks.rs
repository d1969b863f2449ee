//! Consul sessions that name checks, through a change of leader.

use crate::relay::clients::relay_to;
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{eventually, json};

#[test]
fn a_session_ends_with_its_check_under_the_next_leader() {
    let mut cluster = Cluster::start(Shape::of(3).direct());
    let relay = relay_to(&cluster, LISTEN);
    let consul = Consul::of(&relay).ready();
    let set_status = |status: &str| {
        let body = json!({ "Node": "rds", "Address": "192.0.2.9", "Check": { "CheckID": "up", "Status": status } });
        let register = || consul.request("PUT", "catalog/register", body.to_string());
        eventually("the registration", || (register().status == 200).then_some(()));
    };
    set_status("passing");
    let session = consul.session(&json!({ "Node": "rds", "NodeChecks": ["up"], "TTL": "1h" }).to_string());
    let leader = cluster.until_leader();
    cluster.kill(leader);
    assert_eq!(eventually("a renewal", || Some(consul.renew(&session)).filter(|status| *status != 500)), 200);
    set_status("critical");
    assert_eq!(consul.renew(&session), 404);
}
