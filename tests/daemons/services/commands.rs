//! Nodes by name and their services, through the command line and the client library. The tests play the nodes over
//! raw RPC.

use std::time::Duration;

use holdfast::client::{Client, Scope, Services, Settings, Watch};
use holdfast::wire::body::service::ServiceRegistration;

use crate::rig::cli::Ran;
use crate::rig::rpc::call_once;
use crate::rig::{Daemon, HttpClient, Setup, TIMEOUT, Value, eventually, json, nodes, own_address};

const LONG_TTL: &str = "[heartbeat]\nmin_ttl = \"10m\"\nfailover_ttl = \"10m\"";
const ESCAPE: &str = "\u{1b}[2J";

/// A ready node whose ID and secret begin with the two given digits.
struct Node {
    id: String,
    secret: String,
}

impl Node {
    fn register(server: &Daemon, digits: &str, name: &str) -> Node {
        let (id, secret) = (format!("{digits}{}", &nodes::id(1)[2..]), format!("{digits}{}", &nodes::SECRET[2..]));
        let attributes = json!({ "nomad.version": "2.0.5", "os.name": "debian", "cpu.numcores": "4", "memory.totalbytes": "8589934592" });
        let node = json!({
            "ID": id, "SecretID": secret, "Datacenter": "dc1", "Name": name, "Status": "ready",
            "HTTPAddr": "127.0.0.7:4646", "Attributes": attributes,
        });
        call_once(server.rpc, "Node.Register", &json!({ "Region": "global", "Node": node })).ok();
        Node { id, secret }
    }

    fn publish(&self, server: &Daemon, token: &str, services: &[Value]) {
        let body = json!({
            "Region": "global", "AuthToken": self.secret, "NodeID": self.id, "ServiceToken": token, "Services": services,
        });
        assert_eq!(call_once(server.rpc, "Holdfast.ServicePublish", &body).ok()["Refused"], json!([]));
    }
}

/// Returns an instance of `NAMESPACE/NAME`, which fails if it has a reason.
fn instance(service: &str, port: u16, reason: &str) -> Value {
    let (namespace, name) = service.split_once('/').unwrap();
    json!({
        "Namespace": namespace, "Name": name, "Address": "127.0.0.7", "Port": port, "Tags": ["v1"],
        "Passing": reason.is_empty(), "Reason": reason,
    })
}

fn run(server: &Daemon, line: &str) -> Ran {
    server.holdfast(&line.split(' ').collect::<Vec<_>>())
}

fn complete(server: &Daemon, line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split(' ').collect();
    let mut shell = server.cli();
    shell.env("HOLDFAST_COMPLETE", "bash").env("_CLAP_IFS", "\n");
    shell.env("_CLAP_COMPLETE_INDEX", words.len().to_string()).args(["--", "holdfast"]).args(words);
    Ran::of(shell.output().unwrap()).ok().lines().filter(|word| !word.starts_with('-')).map(str::to_owned).collect()
}

#[test]
fn a_node_is_found_by_name_and_a_change_never_guesses() {
    let server = Daemon::start(LONG_TTL);
    let web = Node::register(&server, "db", "web-03");
    let db = Node::register(&server, "11", "db");
    let twins = ["22", "33"].map(|digits| Node::register(&server, digits, "twin"));
    let odd = Node::register(&server, "44", &format!("a \"b\"{ESCAPE}"));
    for (text, node) in [("web-03", &web), ("db", &db), ("dba", &web), (&format!("a \"b\"{ESCAPE}"), &odd)] {
        assert_eq!(server.holdfast(&["node", "status", "--json", text]).json()["id"], node.id, "{text}");
    }
    let shown = run(&server, "node status web-03").ok();
    assert!(shown.contains("debian") && shown.contains("8.0 GiB") && shown.contains("No path to node"), "{shown}");
    assert!(run(&server, "node status web-3").failed(1).contains("did you mean \"web-03\"?"));

    let before = run(&server, "node ls --json").json();
    for command in ["status", "drain", "purge", "eligibility --disable"] {
        let ran = run(&server, &format!("node {command} twin"));
        let has = |twin: &Node| ran.out.contains(&twin.id[..8]);
        assert!(twins.iter().all(has) && ran.out.contains("ready") && ran.out.contains("127.0.0.7"), "{ran:?}");
        assert!(ran.failed(1).contains("2 nodes match \"twin\""));
    }
    for line in ["monitor --node twin", "events --topic Node:twin", "node purge db"] {
        assert!(run(&server, line).failed(1).contains("2 nodes match"), "{line}");
    }
    server.holdfast(&["node", "purge", ""]).failed(2);
    assert_eq!(run(&server, "node ls --json").json(), before);

    let mark_down = |node: &Node| {
        let body = json!({ "Region": "global", "AuthToken": node.secret, "NodeID": node.id, "Status": "down" });
        call_once(server.rpc, "Node.UpdateStatus", &body).ok();
    };
    mark_down(&twins[0]);
    for line in ["node status --json twin", "node drain --json twin"] {
        assert_eq!(run(&server, line).json()["id"], twins[1].id);
    }
    assert!(run(&server, "node purge twin").failed(1).contains("2 nodes match"));
    mark_down(&twins[1]);
    assert!(run(&server, "node status twin").failed(1).contains("2 nodes match"));

    assert!(run(&server, "monitor --node web-03").failed(1).contains("No path to node"));
    assert!(run(&server, "node eligibility --disable web-03").ok().starts_with("Marked ineligible: node web-03"));
    assert!(run(&server, "node eligibility --disable web-03").ok().starts_with("Already ineligible"));
    assert_eq!(complete(&server, "node drain "), ["db", "twin", "web-03", &odd.id]);
    let removed = run(&server, "node rm 44").ok();
    assert!(removed.contains("registers again") && !removed.contains('\u{1b}'), "{removed}");
    run(&server, &format!("node remove {}", odd.id)).failed(1);
}

#[test]
fn services_are_shown_with_their_health_and_follow_their_node() {
    let server = Daemon::start(LONG_TTL);
    run(&server, "namespace apply shop").ok();
    let node = Node::register(&server, "11", "web-03");
    let failing = instance("default/web", 81, "status 503\u{202e}");
    node.publish(&server, "", &[instance("default/web", 80, ""), failing, instance("shop/cart", 90, "")]);

    for line in ["service ls", "service info web", "node status web-03"] {
        let shown = run(&server, line).ok();
        let row = shown.lines().find(|row| row.contains("127.0.0.7:81")).unwrap_or_default();
        assert!(row.contains("failing") && row.contains("Z  status 503") && row.is_ascii(), "{shown}");
    }
    let all = run(&server, "service list --namespace * --json").json();
    assert_eq!((&all[0]["healthy"], &all[0]["unhealthy_instances"][0]["port"]), (&json!(1), &json!(81)));
    assert_eq!((&all[1]["namespace"], &all[1]["service"]), (&json!("shop"), &json!("cart")));
    assert_eq!(run(&server, "service ls --json x").json(), json!([]));
    assert!(run(&server, "service info wev").failed(1).contains("did you mean \"web\"?"));
    assert!(run(&server, "service info cart").failed(1).contains("did you mean --namespace \"shop\"?"));
    assert_eq!(complete(&server, "service info --namespace shop "), ["cart"]);

    let snapshot = server.setup.folder().join("a.snap").display().to_string();
    run(&server, &format!("operator snapshot save {snapshot}"));
    assert_eq!(
        run(&server, &format!("operator snapshot inspect --json {snapshot}")).json()["holds"]["service_instances"],
        3
    );

    let cart = || run(&server, "service info --namespace * --json cart").json()[0].clone();
    run(&server, "node drain web-03").ok();
    assert_eq!(cart()["status"], "draining");
    assert!(run(&server, "node list").ok().contains("complete"));
    run(&server, "node drain --disable web-03").ok();
    assert_eq!(cart()["status"], "passing");
    assert!(!run(&server, "node list").ok().contains("complete"));
    assert_eq!(run(&server, "node status --json web-03").json()["eligibility"], "eligible");

    let id = cart()["id"].as_str().unwrap().to_owned();
    assert_eq!(complete(&server, "service rm --namespace shop cart "), [id.as_str()]);
    assert!(run(&server, &format!("service rm web {id}")).failed(1).contains("has no instance"));
    run(&server, &format!("service rm --namespace * cart {id}")).failed(2);
    run(&server, &format!("service delete --namespace shop cart {id}")).ok();
    run(&server, "service info --namespace shop cart").failed(1);
    run(&server, "node purge web-03").ok();
    assert_eq!(run(&server, "service ls --json").json(), json!([]));
}

#[test]
fn a_narrow_token_sees_its_own_services_and_learns_what_it_lacks() {
    let server = Daemon::start(&format!("[acl]\nenabled = true\n{LONG_TTL}"));
    let secret = |ran: Ran| ran.json()["secret"].as_str().unwrap().to_owned();
    let management = secret(run(&server, "acl bootstrap --json"));
    let with = |token: &str, line: &str| server.holdfast_as(token, &line.split(' ').collect::<Vec<_>>());
    let rules = server.setup.folder().join("rules.hcl");
    std::fs::write(&rules, r#"namespace "shop" { capabilities = ["read-job"] }"#).unwrap();
    with(&management, "namespace apply shop").ok();
    with(&management, &format!("acl policy apply shop {}", rules.display())).ok();
    let token = secret(with(&management, "acl token create --policy shop --json"));
    let services = [instance("default/web", 80, ""), instance("shop/cart", 90, "")];
    Node::register(&server, "11", "web-03").publish(&server, &management, &services);

    let shown = with(&token, "service ls --namespace *").ok();
    assert!(shown.contains("cart") && !shown.contains("web"), "{shown}");
    std::fs::write(&rules, r#"node { policy = "read" }"#).unwrap();
    with(&management, &format!("acl policy apply nodes {}", rules.display())).ok();
    for (policies, line) in [("nodes", "none that the token may read"), ("nodes --policy shop", "1: 1 available")] {
        let token = secret(with(&management, &format!("acl token create --policy {policies} --json")));
        let shown = with(&token, "status").ok();
        assert!(shown.contains(line) && shown.contains("lacks read-job"), "{shown}");
    }
    assert_eq!(with(&management, "status --json").json()["services"]["partial"], false);
    assert!(with(&token, "service info web").failed(1).contains("read-job"));
    assert!(with(&token, "node drain web-03").failed(1).contains("node:read"));
    let id = with(&token, "service info --namespace shop --json cart").json()[0]["id"].as_str().unwrap().to_owned();
    assert!(with(&token, &format!("service rm --namespace shop cart {id}")).failed(1).contains("submit-job"));
}

#[test]
fn a_scrape_gets_the_sum_of_the_unhealthy_instances_that_it_may_not_list() {
    let server = Daemon::start(&format!("[acl]\nenabled = true\n{LONG_TTL}"));
    let management = run(&server, "acl bootstrap --json").json()["secret"].as_str().unwrap().to_owned();
    let scrape = |token: &str| -> Vec<String> {
        let header = format!("X-Nomad-Token: {token}");
        let text =
            HttpClient::dial(server.http).request("GET", "/v1/metrics?format=prometheus", &[&header], b"").text();
        assert!(!token.is_empty() || !text.contains("cart"), "{text}");
        let series = text.lines().filter_map(|line| line.strip_prefix("holdfast_service_unlisted_instances"));
        series.map(str::to_owned).collect()
    };
    let series = |namespace, service, count| format!("{{namespace=\"{namespace}\",service=\"{service}\"}} {count}");
    assert_eq!(scrape(""), [series("*", "*", 0)]);
    let services = [("default/cart", 80, "no"), ("default/cart", 81, ""), ("default/web", 90, "no")];
    let services = services.map(|(name, port, failure)| instance(name, port, failure));
    Node::register(&server, "11", "web-03").publish(&server, &management, &services);
    assert_eq!(scrape(""), [series("*", "*", 2)]);
    assert_eq!(scrape(&management), [series("*", "*", 0), series("default", "cart", 1), series("default", "web", 1)]);
}

#[test]
fn lists_longer_than_a_page_are_complete() {
    let server = Daemon::start(LONG_TTL);
    for nth in 0..5 {
        let services: Vec<Value> =
            (1..=201).map(|port| instance(&format!("default/s{nth}-{port}"), port, "no")).collect();
        Node::register(&server, &format!("1{nth}"), "n").publish(&server, "", &services);
    }
    let listed = run(&server, "service ls --json").json();
    let has_instance = |service: &&Value| service["unhealthy_instances"].as_array().unwrap().len() == 1;
    assert_eq!(listed.as_array().unwrap().iter().filter(has_instance).count(), 1005);
    let shown = run(&server, "status").ok();
    assert!(
        shown.contains("1005 unavailable") && shown.contains("and 985 more") && shown.lines().count() < 40,
        "{shown}"
    );
}

fn next_ports(watch: &mut Watch<Vec<ServiceRegistration>>) -> Vec<i64> {
    let next = eventually("a change of the service", || watch.next_within(Duration::from_millis(200)).ok()?);
    next.iter().map(|instance| instance.port).collect()
}

#[test]
fn the_client_watches_a_service_across_a_restart_and_into_a_new_cluster() {
    let address = own_address().to_string();
    let server = Setup::new(LONG_TTL).rpc(&address).start();
    let services =
        Services::new(&Client::new(Settings { timeout: TIMEOUT, ..Settings::new(&*address) }), Scope::default());
    let mut watch = services.watch("web");
    assert!(next_ports(&mut watch).is_empty());
    let node = Node::register(&server, "11", "web-03");
    node.publish(&server, "", &[instance("default/web", 80, ""), instance("default/web", 81, "refused")]);
    assert_eq!(next_ports(&mut watch), [80]);
    assert_eq!(services.instances("web").unwrap().len(), 1);
    assert_eq!(services.list("w").unwrap().iter().map(|one| (one.listed, one.unlisted)).collect::<Vec<_>>(), [(1, 1)]);
    assert!(services.health("web").unwrap().iter().any(|one| one.reason == "refused" && one.node_name == "web-03"));

    let server = server.killed_and_again();
    for port in 82..=99 {
        node.publish(&server, "", &[instance("default/web", port, "")]);
    }
    assert_eq!(next_ports(&mut watch), [99]);

    let before = watch.index();
    drop(server);
    let server = Setup::new(LONG_TTL).rpc(&address).start();
    Node::register(&server, "11", "web-03").publish(&server, "", &[instance("default/web", 70, "")]);
    assert_eq!(next_ports(&mut watch), [70]);
    assert!(watch.index() < before);
}

#[test]
fn a_node_that_was_drained_once_and_is_only_ineligible_now_is_not_shown_as_drained() {
    let server = Daemon::start(LONG_TTL);
    let node = Node::register(&server, "11", "web");
    let views = || {
        let status = run(&server, "node status web").ok();
        let path = format!("/v1/node/{}", node.id);
        [
            run(&server, "node list").ok().contains("complete"),
            status.lines().any(|line| line.starts_with("Drain") && line.contains("complete")),
            HttpClient::dial(server.http).request("GET", &path, &[], b"").json()["HoldfastDrained"] == true,
        ]
    };
    for services in [vec![], vec![instance("default/web", 80, "")]] {
        node.publish(&server, "", &services);
        run(&server, "node drain web").ok();
        eventually("the drain", || (views() == [true; 3]).then_some(()));
        run(&server, "node drain --disable web").ok();
        run(&server, "node eligibility --disable web").ok();
        assert_eq!(views(), [false; 3]);
    }
}
