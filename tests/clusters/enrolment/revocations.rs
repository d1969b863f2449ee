//! Enrolments that end: by `holdfast enrolment revoke`, or because another machine takes their name.

use super::*;

/// Returns a command that calls only this server, with the certificate and the token of the operator's profile.
fn calling(fleet: &Fleet, server: &Machine, line: &[&str]) -> Command {
    let profile: Value = serde_json::from_slice(&fs::read(&fleet.profile).unwrap()).unwrap();
    let mut command = fleet.cli();
    command.env("HOLDFAST_TOKEN", profile["token"].as_str().unwrap()).args(["--address", &server.rpc.to_string()]);
    for (option, field) in [("--ca-file", "ca"), ("--cert-file", "certificate"), ("--key-file", "key")] {
        let file = fleet.profile.with_file_name(field);
        fs::write(&file, profile[field].as_str().unwrap()).unwrap();
        command.arg(option).arg(file);
    }
    command.args(line);
    command
}

#[test]
#[ignore = "takes long"]
fn a_revoked_server_gets_no_call_and_serves_only_its_health() {
    let (fleet, [mut hf1, mut hf2, mut hf3]) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    fleet.become_independent();
    fleet.ok(&["var", "put", "secret", "k=v"]);
    let read =
        |server: &Machine| Ran::of(calling(&fleet, server, &["var", "get", "--stale", "secret"]).output().unwrap());
    until("a stale read", || require(read(&hf1).status == Some(0), ()));
    let id = fleet.enrolments().into_iter().find(|row| row["name"] == "hf1").unwrap()["id"].clone();
    let events = Follow::start(&mut calling(&fleet, &hf1, &["events", "--topic", "Variable"]));
    until("the stream", || {
        fleet.ok(&["var", "put", "--force", "watched", "k=v"]);
        require(events.out.count("watched") > 0, ())
    });

    // The profile's first server is the one to revoke, and has led until now.
    fleet.ok(&["operator", "raft", "transfer-leadership", &hf2.rpc.to_string()]);
    for name in [&id.as_str().unwrap()[..12], "hf1"] {
        let ran = fleet.holdfast(&["enrolment", "revoke", name]);
        assert!(ran.status == Some(0) && ran.err.contains("knew the CA's key"), "{ran:?}");
        let profile: Value = serde_json::from_slice(&fs::read(&fleet.profile).unwrap()).unwrap();
        assert!(!profile["servers"].to_string().contains(&hf1.rpc.to_string()), "{}", profile["servers"]);
        fleet.ok(&["var", "put", "--force", "next", "k=v"]);
    }
    let audit = fs::read_to_string(hf1.dir().join("audit.json")).unwrap();
    assert!(!audit.contains("EnrolmentRevoke") && !audit.contains("RaftRemovePeer"), "{audit}");

    hf1.log().until("serves only health and metrics");
    assert!(read(&hf1).err.contains("revoked"), "{:?}", read(&hf1));
    until("the end of the stream", || require(!events.err.lines().is_empty(), ()));
    assert!(hf1.holdfast(&fleet, &["init"]).failed(1).contains("has been removed from its cluster"));
    fleet.ok(&["enrolment", "revoke", "server:hf2"]);
    fleet.ok(&["var", "put", "--force", "after-the-leader", "k=v"]);
    // A revoked server remembers its revocation after a restart, even if all other servers are down.
    [&mut hf1, &mut hf2, &mut hf3].into_iter().for_each(Machine::kill);
    hf1.start();
    let refused = read(&hf1);
    assert!(refused.status != Some(0) && refused.err.contains("revoked"), "{refused:?}");
    for (path, text) in [("/v1/holdfast/health", "enrolment_refused"), ("/v1/metrics", "Gauges")] {
        until(path, || {
            let body = https_get(&hf1, path);
            require(body.contains(text), body)
        });
    }
}

#[test]
fn a_revoked_agent_says_so_before_a_held_call_would_end() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let web = fleet.join("web", &fleet.agent_token);
    web.log().until("node registered");
    fleet.ok(&["enrolment", "revoke", "web"]);
    web.log().until("server cannot be reached");
    for path in ["kv/a", "kv/a?stale", "health/service/db"] {
        let answer = web.consul().get(path).text();
        assert!(answer.contains("enrolment is revoked") && !answer.contains("No cluster leader"), "{path}: {answer}");
    }
}

fn https_get(server: &Machine, path: &str) -> String {
    let peer = Peer::dial(SocketAddr::new(server.rpc.ip(), server.rpc.port() - 1));
    let config = trusting(&server.dir().join("enrolment/ca.pem"));
    HttpClient::over(peer.shake_hands(&config, "server.global.nomad").unwrap()).get(path).text()
}

#[test]
#[ignore = "takes long"]
fn a_name_has_one_owner_and_revokes_all_that_share_it() {
    let (fleet, hf1) = Fleet::init(&[]);
    let servers = [Machine::new("twin"), Machine::new("TWIN")];
    assert_eq!(servers[0].holdfast(&fleet, &["join", &fleet.server_tokens[0]]).status, Some(0));
    assert!(servers[1].holdfast(&fleet, &["join", &fleet.server_tokens[1]]).failed(1).contains("has just joined"));
    // A machine can join again under the name that its own earlier join reserved.
    let again = servers[0].holdfast(&fleet, &["join", "--reset", &fleet.server_tokens[1]]);
    assert_eq!(again.status, Some(0), "{again:?}");

    let mut first = fleet.join("twin", &fleet.agent_token);
    first.kill();
    let second = Machine::new("twin");
    assert!(second.holdfast(&fleet, &["join", &fleet.token(&["--agent"])]).failed(1).contains("another token"));
    let taken = second.holdfast(&fleet, &["join", &fleet.agent_token]);
    assert!(taken.status == Some(0) && taken.err.contains("replaces another agent called twin"), "{taken:?}");
    first.start();
    first.log().until("enrolment_refused");

    let in_force = |name: &str| {
        let rows = fleet.enrolments().into_iter().filter(|row| row["name"] == name && row["status"] != "revoked");
        rows.map(|row| row["role"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    for file in ["one.json", "two.json"] {
        fleet.ok(&["profile", "create", "--admin", "--out", hf1.dir().join(file).to_str().unwrap(), "twin"]);
    }
    assert_eq!(in_force("twin"), ["server", "profile", "profile", "agent"]);
    fleet.ok(&["enrolment", "revoke", "agent:twin"]);
    assert_eq!(in_force("twin"), ["server", "profile", "profile"]);
    assert_eq!(fleet.json(&["enrolment", "revoke", "twin"])["revoked"].as_array().unwrap().len(), 3);
    assert!(in_force("twin").is_empty());

    // The caller's own profile is one of two with its name.
    fleet.ok(&["profile", "admin", "--dir", hf1.dir().to_str().unwrap()]);
    assert_eq!(fleet.ok(&["enrolment", "revoke", "admin@hf1"]).lines().count(), 2);
    assert!(fleet.holdfast(&["status"]).failed(1).contains("revoked"));
}
