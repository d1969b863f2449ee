//! Sites that `retry_join_wan` links, and prepared queries that fail over between them.

use super::membership::{Container, OTHER_KEY};
use super::*;
use crate::rig::dns::dig_for;

const NXDOMAIN: Result<Vec<u8>, u8> = Err(3);
const SERVFAIL: Result<Vec<u8>, u8> = Err(2);

fn site(name: &str, flags: &[&str]) -> Container {
    let name = format!("-datacenter={name}");
    let server = Container::at(own_address(), &[&["-server", "-bootstrap", &name], flags].concat());
    server.consul().with_token("root").ready();
    server
}

fn wan(server: &Container) -> String {
    format!("-retry-join-wan={}", server.daemon.rpc)
}

#[track_caller]
pub(super) fn until_linked(member: &Container, site: &str) {
    until("the link", || {
        let reply = member.consul().with_token("root").get(&format!("catalog/nodes?dc={site}"));
        require(reply.status == 200, reply.text())
    });
}

#[track_caller]
fn register(consul: &Consul, site: &str, address: &str, status: &str) {
    let check = json!({ "CheckID": "web", "ServiceID": "web", "Status": status });
    let node = json!({ "Node": "n", "Address": address, "Service": { "ID": "web", "Service": "web" }, "Check": check });
    let reply = consul.request("PUT", &format!("catalog/register?dc={site}"), node.to_string());
    assert_eq!(reply.status, 200, "{}", reply.text());
}

#[test]
fn sites_without_acls_share_everything_and_a_query_fails_over_to_those_that_live() {
    let first = site("dc1", &[KEY]);
    let (mut second, third) = (site("dc2", &[KEY, &wan(&first)]), site("dc3", &[KEY, &wan(&first)]));
    site("dc4", &[OTHER_KEY, &wan(&first)]).daemon.log.until("has no link");
    let client = Container::at(own_address(), &[&format!("-retry-join={}", first.daemon.rpc)]);
    let consul = client.consul().ready();
    [(&client, "dc2"), (&client, "dc3"), (&third, "dc2")].into_iter().for_each(|(from, to)| until_linked(from, to));
    assert_eq!(consul.get("catalog/datacenters").json(), json!(["dc1", "dc2", "dc3"]));
    assert!(second.holdfast(&["site", "unlink", "dc1"]).failed(1).contains("retry_join_wan"));

    assert!(consul.put("k?dc=dc2", "old"));
    assert_eq!([consul.get("kv/k").status, consul.get("kv/k?dc=dc9").status], [404, 500]);
    let index = second.consul().get("kv/k").json()[0]["ModifyIndex"].clone();
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| consul.get(&format!("kv/k?dc=dc2&raw&index={index}&wait=20s")).text());
        assert!(second.consul().put("k", "new"));
        assert_eq!(waiter.join().unwrap(), "new");
    });
    assert_ne!(consul.request("PUT", "session/create?dc=dc2", "").status, 200);

    let dig = |name: &str| dig_for(&client.daemon, &format!("{name}.consul"));
    let until_digs = |name: &str, wanted| until(name, || require(dig(name) == wanted, dig(name)));
    (1..=3).for_each(|nth| register(&consul, &format!("dc{nth}"), &format!("10.0.0.{nth}"), "passing"));
    assert_eq!(["web.service.dc2", "n.node.dc3", "web.service.dc9"].map(dig), [Ok(vec![2]), Ok(vec![3]), NXDOMAIN]);
    let service = json!({ "Service": "${name.suffix}", "Failover": { "Datacenters": ["dc9", "dc2", "dc3"] } });
    let query = json!({ "Name": "geo-", "Template": { "Type": "name_prefix_match" }, "Service": service });
    assert_eq!(consul.request("POST", "query", query.to_string()).status, 200);
    let executed = || {
        let reply = consul.get("query/geo-web/execute").json();
        json!([reply["Datacenter"], reply["Failovers"], reply["Nodes"][0]["Node"]["Datacenter"]])
    };
    assert_eq!((dig("geo-web.query"), executed()), (Ok(vec![1]), json!(["dc1", 0, "dc1"])));
    register(&consul, "dc1", "10.0.0.1", "critical");
    assert_eq!(executed(), json!(["dc2", 1, "dc2"]));
    until_digs("geo-web.query", Ok(vec![2]));
    assert_eq!(dig("geo-absent.query"), NXDOMAIN);

    second.daemon.stop();
    until_digs("geo-web.query", Ok(vec![3]));
    assert_eq!(executed(), json!(["dc3", 2, "dc3"]));
    assert_eq!([dig("other.service.dc2"), dig("geo-other.query")], [SERVFAIL, SERVFAIL]);
    assert_eq!(consul.get("health/service/other?dc=dc2").status, 500);
    second.start_again();
    until_digs("geo-web.query", Ok(vec![2]));
}

#[test]
fn a_copy_displaces_no_site_and_a_restore_after_a_lost_volume_brings_its_grants_back() {
    let mut first = site("dc1", &[KEY]);
    let second = site("dc2", &[KEY, &wan(&first)]);
    until_linked(&second, "dc1");
    assert!(first.consul().put("secret", "kept"));
    let read = || second.consul().get("kv/secret?dc=dc1").status;
    assert_eq!(read(), 200);
    first.holdfast(&["site", "grant", "--default", "dc2"]).ok();
    assert_eq!(read(), 403);
    site("dc1", &[KEY, &wan(&second)]).daemon.log.until("linked to another site named dc1");

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("saved").display().to_string();
    assert_eq!(first.holdfast(&["operator", "snapshot", "save", &file]).status, Some(0));
    first.daemon.stop();
    first = Container::at(first.daemon.rpc, &["-server", "-bootstrap", KEY]);
    eventually("the new link", || (read() == 404).then_some(()));
    assert_eq!(first.holdfast(&["operator", "snapshot", "restore", &file]).status, Some(0));
    assert_eq!((first.consul().get("kv/secret?raw").text().as_str(), read()), ("kept", 403));
}

#[test]
fn with_acls_a_caller_gets_what_both_its_rules_for_that_site_and_the_grant_allow() {
    const ACL: &str = "-hcl=acl { enabled = true default_policy = \"deny\" tokens { initial_management = \"root\" } }";
    let first = site("dc1", &[KEY, ACL]);
    let second = site("dc2", &[KEY, ACL, &wan(&first)]);
    until_linked(&first, "dc2");
    let [here, there] = [&first, &second].map(|it| it.consul().with_token("root"));
    register(&there, "dc2", "10.0.0.2", "passing");
    assert!(there.put("app/a", "a") && there.put("db/a", "a"));
    let token = |name: &str, sites: &[&str]| {
        let rules = r#"service "web" { policy = "read" } node_prefix "" { policy = "read" }
                       key_prefix "" { policy = "write" }"#;
        here.request("PUT", "acl/policy", json!({ "Name": name, "Rules": rules, "Datacenters": sites }).to_string());
        here.request("PUT", "acl/token", json!({ "SecretID": name, "Policies": [{ "Name": name }] }).to_string());
        here.with_token(name)
    };
    let callers = [token("both", &[]), token("home", &["dc1"]), token("away", &["dc2"]), first.consul()];
    let sees_web = |caller: &Consul| caller.get("health/service/web?dc=dc2").json() != json!([]);
    assert_eq!(callers.each_ref().map(sees_web), [true, false, true, false]);
    assert_eq!(here.get("kv/app/a?dc=dc2").status, 403);

    second.daemon.holdfast_as("root", &["site", "grant", "--read-keys", "app/", "dc1"]).ok();
    assert_eq!(callers.each_ref().map(|it| it.get("kv/app/a?dc=dc2").status), [200, 403, 200, 403]);
    assert_eq!(callers[0].get("kv/?keys&dc=dc2").json(), json!(["app/a"]));
    assert_eq!(callers[0].request("PUT", "kv/app/a?dc=dc2", "b").status, 403);
    assert_ne!(here.get("acl/tokens?dc=dc2").status, 200);
}
