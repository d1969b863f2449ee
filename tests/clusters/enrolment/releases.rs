//! Tests of this version on clusters created by an earlier release's `init` and `join`.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::{self, Follow, Ran};
use crate::rig::cluster::clock::{self, unix_seconds};
use crate::rig::daemon::{self, LISTENING, SERVING};
use crate::rig::{Value, released, require, until};

/// The address that `tests/released/enrolment/make` gives its machines. No other test uses it.
const FIXTURE_HOST: [u8; 4] = [127, 250, 0, 1];

/// The unpacked files of a release. Programs use them with the clock set to when they were recorded, so that nothing
/// has expired.
struct Fixture {
    folder: tempfile::TempDir,
    seconds_ahead: i64,
}

impl Fixture {
    fn unpack(archive: &Path) -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let mut tar = Command::new("tar");
        assert!(tar.arg("-xzf").arg(archive).arg("-C").arg(folder.path()).status().unwrap().success());
        for config in ["hf1/holdfastd.toml", "web/relay.toml"].map(|name| folder.path().join(name)) {
            let text = fs::read_to_string(&config).unwrap();
            fs::write(config, text.replace("@FOLDER@", folder.path().to_str().unwrap())).unwrap();
        }
        let written_at: i64 = fs::read_to_string(folder.path().join("written-at")).unwrap().trim().parse().unwrap();
        Fixture { folder, seconds_ahead: written_at + 60 - unix_seconds() }
    }

    fn start(&self, config: &str) -> Follow {
        let mut command = daemon::program();
        clock::run_ahead(&mut command, self.seconds_ahead).arg("-c").arg(self.folder.path().join(config));
        let process = Follow::start(&mut command);
        process.err.until(LISTENING);
        clock::unlink_shared_memory(process.child.id());
        process
    }

    /// Runs a command with the release's profile until it succeeds, and returns its output.
    #[track_caller]
    fn holdfast(&self, line: &[&str]) -> String {
        let mut command = cli::program();
        command.env_remove("HOLDFAST_RPC_ADDR").env("HOLDFAST_PROFILE", self.folder.path().join("profile.json"));
        clock::run_ahead(&mut command, self.seconds_ahead).args(line);
        until("the command", || {
            let ran = Ran::of(command.output().unwrap());
            require(ran.status == Some(0), &ran).map(|()| ran.out)
        })
    }

    #[track_caller]
    fn json(&self, line: &[&str]) -> Value {
        serde_json::from_str(&self.holdfast(&[line, &["--json"]].concat())).unwrap()
    }
}

fn assert_fixture_works(archive: &Path) {
    let fixture = Fixture::unpack(archive);
    let _server = fixture.start("hf1/holdfastd.toml");
    assert_eq!(fixture.holdfast(&["var", "get", "--item", "user", "app/db"]).trim(), "alice");
    let nodes = fixture.json(&["node", "list"]);
    let (node_id, enrolments) = (nodes[0]["id"].as_str().unwrap(), fixture.json(&["enrolment", "list"]));
    assert_eq!(enrolments.as_array().unwrap().len(), 3, "{enrolments}");

    // The servers forget the services, so that they can only come back from the agent's files.
    fixture.holdfast(&["node", "purge", node_id]);
    assert!(!fixture.holdfast(&["service", "list"]).contains("shop"));
    let agent = fixture.start("web/relay.toml");
    until("the services", || {
        let list = fixture.holdfast(&["service", "list"]);
        require(list.contains("shop") && list.contains("cart"), (list, agent.err.lines()))
    });
    let [shop, cart] = ["shop", "cart"].map(|name| fixture.json(&["service", "info", name]).to_string());
    assert!(shop.contains(node_id) && shop.contains("\"fixture\"") && !shop.contains("of the fixture"), "{shop}");
    assert!(cart.contains("of the fixture"), "{cart}");
    Machine { rpc: SocketAddr::from((FIXTURE_HOST, 4657)), process: Some(agent), ..Machine::new("web") }
        .until_found("shop");

    // The release's join token and CA enrol another machine.
    let (db, token) = (Machine::new("db"), fixture.folder.path().join("join-token"));
    let (address, dir) = (db.rpc.to_string(), db.dir().to_str().unwrap());
    fixture.holdfast(&["join", "--name", "db", "--advertise", &address, "--dir", dir, token.to_str().unwrap()]);
}

// R6.20
#[test]
#[ignore = "needs libfaketime"]
fn a_server_an_agent_and_a_profile_work_on_the_files_of_each_release() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/enrolment");
    let latest = &include_str!("../../released/commit")[..7];
    assert!(folder.join(format!("{latest}.tar.gz")).exists(), "run tests/released/enrolment/make {latest}");
    // The fixtures' ports are fixed, so concurrent runs of this test take turns.
    let _turn = until("the address", || {
        TcpListener::bind(SocketAddr::from((FIXTURE_HOST, 4600))).map_err(|why| why.to_string())
    });
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|it| it == "gz")).for_each(|file| assert_fixture_works(&file));
}

/// Runs the `holdfast` beside a release's `holdfastd` with a fleet's profile.
fn released_cli(release: &Path, fleet: &Fleet) -> Command {
    let mut command = cli::program_at(&release.with_file_name("holdfast"));
    command.env_remove("HOLDFAST_RPC_ADDR").env("HOLDFAST_PROFILE", &fleet.profile);
    command
}

/// Runs a release's `init` or `join` on a new machine, and starts that release there.
fn released_machine(release: &Path, fleet: &Fleet, name: &str, line: &[&str]) -> (Machine, Value) {
    let mut machine = Machine::new(name);
    let own = ["--json", "--name", name, "--advertise", &machine.rpc.to_string(), "--dir"];
    let ran = Ran::of(released_cli(release, fleet).args(line).args(own).arg(machine.dir()).output().unwrap());
    assert_eq!(ran.status, Some(0), "{ran:?}");
    machine.process = Some(Follow::start(daemon::program_at(release).arg("-c").arg(machine.config())));
    machine.log().until(LISTENING);
    (machine, serde_json::from_str(&ran.out).unwrap())
}

/// Stops a machine's daemon gracefully, and starts this version.
fn upgrade(machine: &mut Machine) {
    let mut process = machine.process.take().unwrap();
    process.signal(Signal::TERM);
    assert_eq!(process.status(), Some(0));
    machine.start();
}

#[test]
#[ignore = "needs an earlier release"]
fn the_profile_of_a_server_that_was_revoked_before_the_upgrade_ends() {
    let (release, fleet, root, hf2) = (&released::latest(), Fleet::default(), Fleet::default(), Machine::new("hf2"));
    let (mut hf1, made) = released_machine(release, &fleet, "hf1", &["init"]);
    hf1.log().until(SERVING);
    let run = |user: &Fleet, line: &[&str]| {
        let ran = Ran::of(released_cli(release, user).args(line).output().unwrap());
        assert_eq!(ran.status, Some(0), "{ran:?}");
    };
    let (address, dir, token) = (hf2.rpc.to_string(), hf2.dir().to_str().unwrap(), made["server_tokens"][0].as_str());
    run(&fleet, &["join", "--name", "hf2", "--advertise", &address, "--dir", dir, token.unwrap()]);
    run(&root, &["profile", "admin", "--dir", dir]);
    run(&fleet, &["enrolment", "revoke", "hf2"]);
    upgrade(&mut hf1);
    until("the revocation", || require(fleet.status_of("admin@hf2") == "revoked", hf1.log().lines()));
    root.assert_revoked();
}

// R6.19
#[test]
#[ignore = "needs an earlier release"]
fn a_cluster_from_init_and_its_agent_are_upgraded_machine_by_machine() {
    let release = &released::latest();
    let fleet = Fleet::default();
    let (hf1, made) = released_machine(release, &fleet, "hf1", &["init"]);
    hf1.log().until(SERVING);
    let join = |name, token: &Value| released_machine(release, &fleet, name, &["join", token.as_str().unwrap()]).0;
    let mut servers = [hf1, join("hf2", &made["server_tokens"][0]), join("hf3", &made["server_tokens"][1])];
    let mut web = join("web", &made["agent_token"]);
    fleet.until_voters(3);
    let root = Fleet::default();
    let made_there = released_cli(release, &root).args(["profile", "admin", "--dir"]).arg(servers[2].dir()).output();
    assert_eq!(made_there.unwrap().status.code(), Some(0));

    // Asserts that both versions of the CLI can write, and that the agent can publish and resolve a service.
    let assert_all_work = |web: &Machine, step: &str| {
        for mut command in [released_cli(release, &fleet), fleet.cli()] {
            command.args(["var", "put", "--force", step, "a=b"]);
            until("a write", || {
                let ran = Ran::of(command.output().unwrap());
                require(ran.status == Some(0), ran)
            });
        }
        until("an export", || {
            let ran = fleet.holdfast(&["var", "export"]);
            require(ran.out.contains(step) && fleet.holdfast(&["kv", "export"]).status == Some(0), ran)
        });
        web.register(step, 200);
        web.until_found(step);
    };
    assert_all_work(&web, "released");
    for at in [2, 0, 1] {
        upgrade(&mut servers[at]);
        servers[at].log().until(SERVING);
        fleet.until_voters(3);
        assert_all_work(&web, &servers[at].name);
        if at == 2 {
            // A machine of this version joins while a released server leads.
            fleet.join("db", made["agent_token"].as_str().unwrap()).until_found("released");
        }
    }
    // Machines whose image contains the old release can still join the upgraded cluster.
    join("late", &made["agent_token"]).until_found("released");
    let policy = &fleet.json(&["acl", "policy", "list"])[0]["name"];
    let granting = fleet.token(&["--agent", "--ephemeral", "--policy", policy.as_str().unwrap()]);
    join("image", &granting.into()).until_found("released");
    let image = fleet.enrolments().into_iter().find(|row| row["name"] == "image").unwrap();
    assert!(image["ephemeral"] == true && !image["machine_profile"].is_null(), "{image}");

    upgrade(&mut web);
    assert_all_work(&web, "upgraded");
    web.until_found("released");
    let ids = || fleet.enrolments().iter().map(|row| row["id"].as_str().unwrap().to_owned()).collect::<Vec<_>>();
    let before = ids();
    for (machine, token) in [(&web, &made["agent_token"]), (&servers[1], &made["server_tokens"][0])] {
        let ran = machine.holdfast(&fleet, &["join", token.as_str().unwrap()]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
    }
    assert_eq!(ids(), before, "a repeated join keeps the release's enrolment");

    root.ok(&["var", "get", "upgraded"]);
    assert!(fleet.ok(&["enrolment", "revoke", "hf3"]).contains("admin@hf3"));
    root.assert_revoked();
}
