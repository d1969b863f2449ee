//! Consul's routes that depend on which server leads, and on whether one does.

use crate::relay::clients::relay_to;
use crate::rig::cluster::{Cluster, Shape};
use crate::rig::consul::{Consul, LISTEN};
use crate::rig::eventually;

#[test]
fn the_leadership_is_shown_and_transferred() {
    let cluster = Cluster::start(Shape::of(3).direct().tables(LISTEN));
    let servers = [0, 1, 2].map(|at| Consul::of(cluster.daemon(at)).ready());
    let leader = || {
        let leads = |at: &usize| servers[*at].get("agent/self").json()["Stats"]["consul"]["leader"] == "true";
        eventually("one leader", || <[usize; 1]>::try_from(Vec::from_iter((0..3).filter(leads))).ok())[0]
    };
    let first = leader();
    let id = cluster.id_of(first, first);
    let state = eventually("three voters", || {
        Some(servers[0].get("operator/autopilot/state").json()).filter(|state| state["FailureTolerance"] == 1)
    });
    assert!(state["Leader"] == id && state["Servers"][&id]["Status"] == "leader", "{state}");
    let peers = servers[0].get("operator/raft/configuration").json();
    assert!(peers["Servers"].as_array().unwrap().iter().all(|it| it["LastIndex"].as_u64() > Some(0)), "{peers}");

    let transfer = |query: &str| servers[0].request("POST", &format!("operator/raft/transfer-leader{query}"), "");
    assert_eq!(transfer("?id=absent").status, 400);
    assert_eq!(transfer("").text(), r#"{"Success":true}"#);
    eventually("another leader", || (leader() != first).then_some(()));
    eventually("the way back", || (transfer(&format!("?id={id}")).status == 200 && leader() == first).then_some(()));
}

#[test]
fn no_result_is_older_than_max_stale() {
    let mut cluster = Cluster::start(Shape::of(3).direct().tables(&format!("{LISTEN}[rpc]\nhold_timeout = \"1s\"\n")));
    let follower = cluster.running_but(cluster.until_leader())[0];
    let relay = relay_to(&cluster, &format!("{LISTEN}[rpc]\nhold_timeout = \"1s\"\n"));
    let [server, relay] = [cluster.daemon(follower), &relay].map(|daemon| Consul::of(daemon).ready());
    let status = |caller: &Consul, age: &str| caller.get(&format!("health/service/web?max_stale={age}")).status;
    // Only the leader's own state is that recent.
    for caller in [&server, &relay] {
        for wait in ["", "&index=1&wait=300ms"] {
            let read = caller.get(&format!("health/service/web?max_stale=1ns{wait}"));
            assert_eq!((read.status, read.header("x-consul-lastcontact")), (200, Some("0")), "{}", read.text());
        }
        assert_eq!(["1h", "soon"].map(|age| status(caller, age)), [200, 400]);
    }

    cluster.running_but(follower).into_iter().for_each(|at| cluster.kill(at));
    assert_eq!(["1ns", "1h"].map(|age| status(&server, age)), [500, 200]);
    cluster.kill(follower);
    assert_eq!(["1h", "1ns"].map(|age| status(&relay, age)), [200, 500]);
}
