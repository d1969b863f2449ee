//! Commands act on the region that was named, and on the server's own if none was.

use crate::rig::rpc::call_once;
use crate::rig::{self, Daemon, Setup, eventually, json};

fn start(region: &str, more: &str) -> Daemon {
    Daemon::start(&format!("region = {region:?}\n{more}"))
}

fn relay_of(server: &Daemon, region: &str) -> Daemon {
    let config = format!("role = \"relay\"\nregion = {region:?}\n[relay]\nservers = [\"{}\"]\n", server.rpc);
    let relay = Setup::new(&config).without_leader().start();
    eventually("a relay that has a server", || (relay.http("GET /readyz").status == 200).then_some(()));
    relay
}

#[test]
fn calls_for_another_region_are_forwarded_or_refused() {
    let west = start("west", "");
    let east = start("east", &format!("[regions]\nwest = [\"{}\"]\n", west.rpc));
    let relay = relay_of(&east, "east");
    for process in [&east, &relay] {
        let members = |line: &[&str]| process.holdfast(&[line, &["--json", "server", "members"]].concat()).json();
        assert_eq!(members(&["--region", "west"])[0]["region"], "west");
        assert_eq!(members(&[])[0]["region"], "east");
        let status = process.holdfast(&["status", "--region", "west"]).ok();
        assert!(status.contains("region west") && !status.contains("region east"), "{status}");
        assert!(process.http("GET /v1/agent/members?region=west").text().contains("\"ServerRegion\":\"west\""));

        let file = process.setup.folder().join("west.snap");
        let saved = process.holdfast(&["operator", "snapshot", "save", "--region", "west", file.to_str().unwrap()]);
        assert_eq!(saved.status, Some(0), "{saved:?}");
        let events = process.follow(&["events", "--region", "west", "--topic", "Variable"]);
        eventually("an event from the other region", || {
            west.holdfast(&["var", "put", "--force", "far", "k=v"]);
            (events.out.count("far") > 0).then_some(())
        });

        for region in ["west", "mars", "global"] {
            for command in ["drain", "connections"] {
                let error = process.holdfast(&["operator", command, "--region", region]).failed(1);
                assert!(error.contains("No path to region") && error.contains("east"), "{error}");
            }
        }
        let response = process.http("PUT /v1/agent/reload?region=west");
        let (status, text) = (response.status, response.text());
        assert!(status == 400 && text.contains("connect to a server of the other region"), "{status} {text}");
        for method in ["AgentSelf", "Drain", "ForceLeave", "Health", "Join", "Relay", "RelayMove", "Reload"] {
            let error = call_once(process.rpc, &format!("Holdfast.{method}"), &json!({ "Region": "west" })).err();
            assert!(error.contains("No path to region"), "{method}: {error}");
        }
        // Released clients send `global` if their user named no region.
        call_once(process.rpc, "Holdfast.Connections", &json!({ "Region": "global" })).ok();
        assert_eq!(process.http("GET /v1/agent/self?region=west").status, 200);
    }
    assert_eq!(east.log.count("configuration reloaded"), 0);
    assert_eq!((east.http("GET /readyz").status, west.http("GET /readyz").status), (200, 200));
}

#[test]
fn without_the_option_a_command_stays_in_the_servers_region() {
    let global = Daemon::start("").with_keys();
    let east = start("east", &format!("[regions]\nglobal = [\"{}\"]\n", global.rpc)).with_keys();
    east.holdfast(&["var", "put", "near", "k=v"]).ok();
    east.holdfast(&["var", "put", "--region", "global", "far", "k=v"]).ok();
    let has = |daemon: &Daemon, path: &str| daemon.http(&format!("GET /v1/var/{path}")).status == 200;
    assert_eq!(
        [has(&east, "near"), has(&east, "far"), has(&global, "near"), has(&global, "far")],
        [true, false, false, true]
    );
    assert!(east.holdfast(&["operator", "drain", "--region", "global"]).failed(1).contains("No path to region"));
}

#[test]
fn the_name_in_the_certificate_follows_the_servers_region() {
    let setup = Setup::new("");
    let at = |file: &str| setup.folder().join(file).to_str().unwrap().to_owned();
    for line in [&["ca"][..], &["cert", "--server", "--region", "east"], &["cert", "--cli", "--region", "east"]] {
        let made = rig::cli::program().arg("tls").args(line).arg("--dir").arg(setup.folder()).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }
    let (ca, cert, key) = (at("ca.pem"), at("cli.pem"), at("cli-key.pem"));
    let files =
        format!("ca_file = {ca:?}\ncert_file = {:?}\nkey_file = {:?}\n", at("server.pem"), at("server-key.pem"));
    let east =
        setup.config(&format!("region = \"east\"\n[tls]\nrpc = true\nverify_server_hostname = true\n{files}")).start();
    let status = ["--ca-file", &ca, "--cert-file", &cert, "--key-file", &key, "status"];
    assert!(east.holdfast(&status).ok().contains("region east"));
    east.holdfast(&[&status[..], &["--region", "west"]].concat()).failed(3);
    // A command that may be meant for a site expects the server's own name.
    let far = east.holdfast(&[&status[..6], &["node", "list", "--region", "west"]].concat()).failed(1);
    assert!(far.contains("No path to"), "{far}");
    // The cause of a failed look-up is reported, and not the name that the default region would have.
    let error = east.holdfast(&["--ca-file", &ca, "var", "put", "a", "k=v"]).failed(3);
    assert!(error.contains("--cert-file") && !error.contains("global"), "{error}");
}
