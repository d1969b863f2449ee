//! Profiles in automated jobs: passed in an environment variable, used through a tunnel, and used by commands that
//! outlive the servers or the profile.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::{self, Follow, Ran};
use crate::rig::tunnel::Tunnel;
use crate::rig::{Value, daemon, json, require, until};

fn create(fleet: &Fleet, dir: &Path, name: &str, options: &[&str]) -> PathBuf {
    let file = dir.join(format!("{name}.json"));
    fleet.ok(&[&["profile", "create", "--admin", "--out", file.to_str().unwrap(), name], options].concat());
    file
}

fn with(fleet: &Fleet, profile: impl AsRef<std::ffi::OsStr>, line: &[&str]) -> Command {
    let mut command = fleet.cli();
    command.env("HOLDFAST_PROFILE", profile).args(line);
    command
}

fn run(mut command: Command) -> Ran {
    Ran::of(command.output().unwrap())
}

fn stored(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// Returns Base64 in lines, as base64(1) writes it.
fn wrapped(text: &str, line_end: &str) -> String {
    STANDARD.encode(text).as_bytes().chunks(76).map(|line| String::from_utf8_lossy(line) + line_end).collect()
}

/// Asserts that no 20 consecutive letters and digits of a secret, and no UUID in it, were printed.
#[track_caller]
fn assert_hidden(secret: &str, ran: &Ran, line: &[&str]) {
    let printed = format!("{}{}", ran.out, ran.err).to_lowercase();
    let is_random = |piece: &&[u8]| piece.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'-');
    for piece in secret.to_lowercase().as_bytes().windows(20).filter(is_random) {
        assert!(!printed.contains(str::from_utf8(piece).unwrap()), "{line:?}: {ran:?}");
    }
}

#[test]
fn the_time_limit_covers_all_servers_and_the_renewal() {
    let (fleet, hf1) = Fleet::init(&[]);
    fleet.ok(&["var", "put", "a", "k=v"]);
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let silent = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let file = create(&fleet, hf1.dir(), "job", &[]);
    let write_servers = |servers: Value| {
        let mut fields = stored(&file);
        (fields["servers"], fields["advertised"]) = (servers.clone(), servers);
        fs::write(&file, fields.to_string()).unwrap();
    };
    let timed = |timeout: &str, line: &str| {
        let (mut command, began) = (with(&fleet, &file, &["--timeout", timeout]), Instant::now());
        command.args(line.split(' '));
        (run(command), began.elapsed())
    };

    write_servers(json!(silent));
    thread::scope(|scope| {
        for line in
            ["var get a", "var put a k=w", "var lock a -- true", "status", "service list", "events", "profile renew"]
        {
            scope.spawn(move || {
                let (ran, took) = timed("2s", line);
                assert!(took < Duration::from_secs(5), "{line} took {took:?}");
                assert_eq!(ran.status, Some(3), "{line}: {ran:?}");
            });
        }
    });

    write_servers(json!([silent[0], silent[1], hf1.rpc]));
    assert_eq!(timed("4s", "var get --item k a").0.ok().trim(), "v");
}

#[test]
fn the_variable_may_hold_the_content_which_is_never_printed_or_passed_on() {
    let (fleet, hf1) = Fleet::init(&[]);
    fleet.ok(&["var", "put", "a", "k=v"]);
    let plain = fs::read_to_string(create(&fleet, hf1.dir(), "job", &[])).unwrap();
    let windows = format!("\u{feff}{}", plain.replace('\n', "\r\n"));
    for content in [&plain, &windows, &STANDARD.encode(&plain), &wrapped(&plain, "\n"), &wrapped(&windows, "\r\n")] {
        assert_eq!(run(with(&fleet, content, &["var", "get", "--item", "k", "a"])).ok().trim(), "v");
        assert_eq!(run(with(&fleet, content, &["profile", "show", "--json"])).json()["file"], Value::Null);
        for damaged in [&content[..content.len() - 40], &content[40..]] {
            for line in [&["status"][..], &["status", "--json"], &["profile", "show"]] {
                let ran = run(with(&fleet, damaged, line));
                assert_hidden(content, &ran, line);
                assert!(ran.failed(2).contains("nor a whole profile"));
            }
        }
    }

    let new = hf1.dir().join("new");
    for line in [
        &["init", "--dir", new.to_str().unwrap()][..],
        &["profile", "admin", "--dir", hf1.dir().to_str().unwrap()],
        &["ca", "rotate", "--compromised"],
    ] {
        assert!(run(with(&fleet, &plain, line)).failed(2).contains("must name a file"));
    }
    assert!(!new.exists() && fleet.enrolments().len() == 3);

    let (show, out) = (["--", "sh", "-c", "echo \"<$HOLDFAST_PROFILE>\""], hf1.dir().join("out"));
    let watch = ["var", "watch", "--item", "k", "--out", out.to_str().unwrap(), "a"];
    for line in [&["var", "exec", "a"][..], &["var", "exec", "--watch", "a"], &["var", "lock", "l"], &watch] {
        let running = Follow::start(&mut with(&fleet, &plain, &[line, &show].concat()));
        assert_eq!(running.out.until("<"), "<>");
    }
    let named = fleet.ok(&[&["var", "exec", "a"][..], &show].concat());
    assert_eq!(named.trim(), format!("<{}>", fleet.profile.display()));

    let mut without = cli::program();
    without.args(["status", "--address", &hf1.rpc.to_string()]);
    let said = run(without).failed(3);
    assert!(said.contains("you have no profile") && said.contains("holdfast profile admin"), "{said}");
}

#[test]
fn a_secret_in_the_wrong_place_is_not_repeated() {
    let (fleet, hf1) = Fleet::init(&[]);
    let (plain, fields) = (fs::read_to_string(&fleet.profile).unwrap(), stored(&fleet.profile));
    let (token, key) = (fields["token"].as_str().unwrap(), fields["key"].as_str().unwrap());
    let lines = [
        "status --region=@",
        "status --token-file=@ --json",
        "status --ca-file=@",
        "var get -- @",
        "var get --namespace=@ a",
        "var put a k=v --in=@",
        "var lock l -- @",
        "acl token info -- @",
        "acl policy info --json -- @",
        "operator snapshot inspect -- @",
        "doctor --config=@",
        "doctor --set=log.filter=a=@",
        "holdfastd --test --config=@",
        "holdfastd --config=@",
        "holdfastd --dev --log=a=@",
    ];
    let names = ["operator debug --out=@", "profile create --admin --out=@ x", "var purge -- @", "kv put -- @ v"];
    for secret in [token, key, &plain, &STANDARD.encode(&plain), &fleet.agent_token] {
        // The ACL token is not tried in place of a name, because it is a UUID and therefore a valid name.
        for line in lines.iter().chain(names.iter().filter(|_| secret != token)) {
            let words: Vec<&str> = line.split(' ').collect();
            let (mut command, words) =
                if words[0] == "holdfastd" { (daemon::program(), &words[1..]) } else { (fleet.cli(), &words[..]) };
            command.current_dir(hf1.dir()).args(words.iter().map(|word| word.replace('@', secret)));
            let ran = run(command);
            assert_ne!(ran.status, Some(0), "{line}: {ran:?}");
            assert_hidden(secret, &ran, words);
        }
    }
}

#[test]
#[ignore = "takes long"]
fn running_commands_follow_new_servers_and_a_new_profile_and_report_a_revoked_one() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let dir = tempfile::tempdir().unwrap();
    fleet.ok(&["var", "put", "a", "k=first"]);
    // The second profile knows only the first server, which is dead by the time that it is used.
    let [file, second] = ["one", "two"].map(|name| create(&fleet, dir.path(), name, &[]));
    let (out, show) = (dir.path().join("out"), "echo \"is $k\"; exec sleep 600");
    let start = |line: &[&str]| Follow::start(&mut with(&fleet, &file, line));
    let watch = start(&["var", "watch", "--item", "k", "--out", out.to_str().unwrap(), "a"]);
    let exec = start(&["var", "exec", "--watch", "a", "--", "sh", "-c", show]);
    let mut events = start(&["events", "--topic", "Variable:mark/*"]);
    let mut monitor = start(&["monitor", "--server", "leader", "--level", "debug"]);
    let reaches_all = |value: &str| {
        for line in [["a", &format!("k={value}")], [&format!("mark/{value}"), "k=v"]] {
            until("a write", || {
                let ran = fleet.holdfast(&[&["var", "put", "--force"][..], &line].concat());
                require(ran.status == Some(0), ran)
            });
        }
        until(value, || require(fs::read_to_string(&out).is_ok_and(|found| found == value), watch.err.lines()));
        exec.out.until(&format!("is {value}"));
        events.out.until(&format!("mark/{value}"));
    };
    reaches_all("alone");

    let _others = [0, 1].map(|nth| fleet.join(&format!("hf{}", nth + 2), &fleet.server_tokens[nth]));
    fleet.until_voters(3);
    hf1.kill();
    reaches_all("moved");

    let times = ["--ttl", "10s", "--delay", "0s", "--kill-after", "1s"];
    let mut lock = start(&[&["var", "lock"][..], &times, &["l", "--", "sh", "-c", show]].concat());
    lock.out.until("is");
    fs::write(&file, fs::read(second).unwrap()).unwrap();
    fleet.ok(&["enrolment", "revoke", "one"]);
    let held = fleet.json(&["var", "lock", "show", "l"]);
    reaches_all("replaced");
    until("a renewal", || {
        require(fleet.json(&["var", "lock", "show", "l"])["until"] != held["until"], lock.err.lines())
    });
    assert_eq!((stored(&file)["name"].as_str(), lock.err.lines()), (Some("two"), Vec::new()));
    assert_eq!(events.out.count("mark/alone"), 1, "{:?}", events.out.lines());

    fleet.ok(&["enrolment", "revoke", "two"]);
    for running in [&watch, &exec, &events, &monitor, &lock] {
        assert!(running.err.until("is revoked").contains("the profile two in "));
    }
    assert_eq!([events.status(), monitor.status(), lock.status()], [Some(1), Some(1), Some(76)]);
    fs::rename(create(&fleet, dir.path(), "three", &[]), &file).unwrap();
    fleet.ok(&["var", "put", "--force", "a", "k=back"]);
    watch.err.until("can be read again");
    exec.out.until("is back");
}

#[test]
fn an_address_that_answers_is_kept_and_fixed_ones_are_never_replaced() {
    let (fleet, hf1) = Fleet::init(&[]);
    // Nothing listens at the second address.
    let balancer = Tunnel::balancing(vec![hf1.rpc, Machine::new("dead").rpc]);
    let plain = Tunnel::to(hf1.rpc);
    let (tunnel, advertised) = (plain.address.to_string(), hf1.rpc.to_string());
    let file = create(&fleet, hf1.dir(), "laptop", &[]);
    let servers_after_use = |file: &Path, mut fields: Value| {
        // An outdated CA generation forces a certificate renewal, which also returns the advertised addresses.
        fields["generation"] = 0.into();
        fs::write(file, fields.to_string()).unwrap();
        run(with(&fleet, file, &["var", "list"])).ok();
        assert_ne!(stored(file)["generation"], 0);
        stored(file)["servers"].clone()
    };
    let mut fields = stored(&file);
    fields["servers"] = json!([tunnel]);
    assert_eq!(servers_after_use(&file, fields.clone()), json!([tunnel, advertised]));

    // Version 0.1.1 did not record which addresses were advertised.
    fields.as_object_mut().unwrap().remove("advertised");
    fields["servers"] = json!([advertised, Machine::new("gone").rpc.to_string(), tunnel]);
    assert_eq!(servers_after_use(&file, fields), json!([advertised, tunnel]));

    let fixed = create(&fleet, hf1.dir(), "behind-nat", &["--fixed-address", &tunnel]);
    assert_eq!(servers_after_use(&fixed, stored(&fixed)), json!([tunnel]));
    assert_eq!(stored(&fixed)["format"], 1);
    let balanced = create(&fleet, hf1.dir(), "balanced", &["--fixed-address", &balancer.address.to_string()]);
    for _ in 0..2 {
        run(with(&fleet, &balanced, &["var", "lock", "job", "--", "true"])).ok();
    }

    // A removed server still responds, but a client cannot reach the cluster through it.
    let hf2 = fleet.join("hf2", &fleet.server_tokens[0]);
    let id = until("the second server", || {
        let member = fleet.enrolments().into_iter().find(|row| row["name"] == "hf2" && row["status"] == "running");
        member.map(|row| row["machine_id"].clone()).ok_or_else(String::new)
    });
    fleet.ok(&["operator", "raft", "remove-peer", id.as_str().unwrap()]);
    let (mut fields, both) = (stored(&file), json!([hf2.rpc.to_string(), advertised]));
    (fields["servers"], fields["advertised"]) = (both.clone(), both);
    fs::write(&file, fields.to_string()).unwrap();
    until("the address to be dropped", || {
        let ran = run(with(&fleet, &file, &["var", "list"]));
        require(stored(&file)["servers"] == json!([advertised]), (ran, stored(&file)["servers"].clone()))
    });
}

#[test]
fn set_servers_follows_a_move_and_stores_only_addresses_of_the_cluster() {
    let ((fleet, hf1), (_, foreign)) = (Fleet::init(&[]), Fleet::init(&[]));
    let (gone, new) = ("127.0.0.1:1", hf1.rpc.to_string());
    for (name, options) in [("plain", &[][..]), ("fixed", &["--fixed-address", gone])] {
        let file = create(&fleet, hf1.dir(), name, options);
        let mut before = stored(&file);
        (before["servers"], before["advertised"]) = (json!([gone]), json!([gone]));
        fs::write(&file, before.to_string()).unwrap();
        let list = || run(with(&fleet, &file, &["var", "list"]));
        let set = |address: &str| run(with(&fleet, &file, &["profile", "set-servers", "--json", address]));
        assert!(list().failed(3).contains("holdfast profile set-servers"));
        for wrong in ["127.0.0.1:2".to_owned(), foreign.rpc.to_string()] {
            set(&wrong).failed(3);
            assert!(stored(&file) == before, "{wrong}");
        }
        let shown = set(&new).json();
        assert_eq!((&shown["servers"], &shown["fixed"]), (&json!([new]), &json!(name == "fixed")));
        list().ok();
        let content = fs::read_to_string(&file).unwrap();
        assert!(run(with(&fleet, content, &["profile", "set-servers", &new])).failed(2).contains("must name a file"));
    }
}
