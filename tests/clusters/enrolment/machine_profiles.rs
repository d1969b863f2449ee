//! The permissions of an agent's machine, as the commands on that machine see them.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use super::*;
use crate::rig::cli;

const READ: [&str; 5] = ["var", "get", "--item", "PASSWORD", "app/db"];

/// Starts a cluster with a secret. Returns a join token whose machines may read it.
fn with_secret() -> (Fleet, Machine, String) {
    let (fleet, hf1) = Fleet::init(&[]);
    let rules = hf1.dir().join("web.hcl");
    fs::write(&rules, r#"namespace "default" { variables { path "app/*" { capabilities = ["read"] } } }"#).unwrap();
    fleet.ok(&["acl", "policy", "apply", "web", rules.to_str().unwrap()]);
    until("the key ring", || require(fleet.holdfast(&["var", "put", "app/db", "PASSWORD=one"]).status == Some(0), ()));
    let token = granting(&fleet);
    (fleet, hf1, token)
}

fn granting(fleet: &Fleet) -> String {
    fleet.token(&["--agent", "--reusable", "--policy", "web"])
}

/// Returns a `holdfast` command for the user who owns the machine's directory and has no personal profile.
fn owner(machine: &Machine) -> Command {
    let mut command = cli::program();
    command.env_remove("HOLDFAST_RPC_ADDR").env("XDG_CONFIG_HOME", machine.dir().join("home"));
    command
}

fn on(machine: &Machine, line: &[&str]) -> Ran {
    Ran::of(owner(machine).args(line).output().unwrap())
}

fn try_join(machine: &Machine, more: &[&str]) -> Ran {
    let (rpc, dir) = (machine.rpc.to_string(), machine.dir().to_str().unwrap());
    on(machine, &[&["join", "--json", "--name", &machine.name, "--advertise", &rpc, "--dir", dir], more].concat())
}

/// Runs `holdfast join` as [`owner`]. Returns whether anything changed, and the standard error output.
#[track_caller]
fn join(machine: &Machine, more: &[&str]) -> (bool, String) {
    let ran = try_join(machine, more);
    assert_eq!(ran.status, Some(0), "{ran:?}");
    (serde_json::from_str::<Value>(&ran.out).unwrap()["changed"] == true, ran.err)
}

fn running(name: &str, token: &str) -> Machine {
    let mut machine = Machine::new(name);
    join(&machine, &[token]);
    machine.start();
    machine.log().until("node registered");
    machine
}

fn profile(machine: &Machine) -> PathBuf {
    machine.dir().join("access/profile.json")
}

fn json_in(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

fn edit(file: &Path, change: impl FnOnce(&mut Value)) {
    let mut value = json_in(file);
    change(&mut value);
    fs::write(file, value.to_string()).unwrap();
}

#[track_caller]
fn assert_reads(machine: &Machine) {
    assert_eq!(on(machine, &READ).ok().trim(), "one");
}

#[test]
fn the_owner_has_the_granted_permissions_until_the_machine_is_revoked() {
    let (fleet, _hf1, token) = with_secret();
    let web = running("web", &token);
    assert_reads(&web);
    assert_eq!(fs::metadata(profile(&web)).unwrap().mode() & 0o777, 0o600);
    let write = ["var", "put", "app/new", "a=b"];
    assert!(on(&web, &write).failed(1).contains("the policy web"));

    // An explicit address or the user's own profile takes precedence over the machine's profile.
    let at_agent = on(&web, &[&READ[..], &["--address", &web.rpc.to_string()]].concat());
    assert!(at_agent.failed(1).contains("no token was given"));
    let own = web.dir().join("home/holdfast/profile.json");
    fs::copy(&fleet.profile, &own).unwrap();
    on(&web, &write).ok();
    fs::remove_file(own).unwrap();

    let doctor = || on(&web, &["doctor", "-c", web.config().to_str().unwrap()]).out;
    let report = doctor();
    assert!(report.contains("its checks can use") && !report.contains("profile.json is open"), "{report}");
    fs::set_permissions(profile(&web), fs::Permissions::from_mode(0o644)).unwrap();
    assert!(doctor().contains("profile.json is open"));

    fleet.ok(&["enrolment", "revoke", "web"]);
    for line in [&READ[..], &["service", "list"], &["profile", "renew"]] {
        assert!(on(&web, line).failed(1).contains("must join again"), "{line:?}");
    }
    assert!(join(&web, &[&token]).0);
    assert_reads(&web);
}

#[test]
fn a_repeated_join_adds_keeps_replaces_or_removes_the_profile() {
    let ((fleet, _hf1, token), web) = (with_secret(), Machine::new("web"));
    join(&web, &[&fleet.agent_token]);
    assert!(!profile(&web).exists());
    assert!(join(&web, &[&token]).0);
    let key = json_in(&profile(&web))["key"].take();
    for (token, is_other) in [(&token, false), (&granting(&fleet), true), (&fleet.agent_token, true)] {
        let (has_changed, said) = join(&web, &[token]);
        assert_eq!((has_changed, said.contains("holdfast enrolment grant")), (false, is_other), "{said}");
    }
    assert!(json_in(&profile(&web))["key"] == key);

    let own = on(&web, &["acl", "token", "self", "--json"]).json();
    fleet.ok(&["acl", "token", "delete", own["accessor"].as_str().unwrap()]);
    assert!(join(&web, &[&token]).0);
    assert_reads(&web);
    fs::write(profile(&web), "{").unwrap();
    assert!(join(&web, &[]).1.contains("lost or revoked"));
    assert!(join(&web, &[&token]).0);
    assert_reads(&web);

    assert!(join(&web, &["--reset", &fleet.agent_token]).1.contains("is removed"));
    assert!(!profile(&web).exists());
}

#[test]
fn a_token_for_one_machine_gives_one_profile_and_an_open_file_is_reported() {
    let ((fleet, _hf1, _), web) = (with_secret(), Machine::new("web"));
    let file = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    fs::write(&file, fleet.token(&["--agent", "--policy", "web"])).unwrap();
    let line = [file.path().to_str().unwrap()];
    for (mode, warns) in [(0o600, false), (0o644, true)] {
        fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(join(&web, &line).1.contains("other users can read"), warns);
    }
    assert_reads(&web);
    fs::remove_file(profile(&web)).unwrap();
    assert!(try_join(&web, &line).failed(1).contains("has been used"));
}

#[test]
#[ignore = "needs /etc/machine-id"]
fn a_clone_does_not_use_the_profile_of_its_original() {
    let ((_fleet, _hf1, token), web) = (with_secret(), Machine::new("web"));
    join(&web, &[&token]);
    edit(&web.dir().join("access/machine.json"), |binding| {
        let identifier = binding["machine"].as_object_mut().unwrap().values_mut().next();
        *identifier.expect("SKIP: this machine has no /etc/machine-id") = json!("00");
    });
    assert!(on(&web, &READ).failed(1).contains("a copy of another machine's"));
    assert!(join(&web, &[]).1.contains("is removed") && !profile(&web).exists());
}

#[test]
fn a_downgrade_keeps_the_profile_of_a_newer_version() {
    let ((_fleet, _hf1, token), web) = (with_secret(), Machine::new("web"));
    join(&web, &[&token]);
    let set_format = |format: u32| edit(&web.dir().join("access/machine.json"), |it| it["format"] = json!(format));
    set_format(2);
    for refusal in [on(&web, &READ).failed(1), try_join(&web, &[]).failed(1)] {
        assert!(refusal.contains("machine.json has format 2, which is from a newer version"), "{refusal}");
    }
    set_format(1);
    assert_reads(&web);
    set_format(2);
    join(&web, &["--reset", &token]);
    assert_reads(&web);
}

#[test]
fn a_join_secret_goes_only_to_servers_under_the_tokens_ca() {
    let ((fleet, _hf1), (other, _elsewhere)) = (Fleet::init(&[]), Fleet::init(&[]));
    let web = Machine::new("web");
    join(&web, &[&other.agent_token]);
    // The agent's files lead to the other cluster, list the token's CA too, and lack an ACL token.
    let enrolment = web.dir().join("agent/enrolment");
    fs::write(enrolment.join("ca.pem"), other.ok(&["ca", "show"]) + &fleet.ok(&["ca", "show"])).unwrap();
    fs::remove_file(enrolment.join("token")).unwrap();
    let refusal = try_join(&web, &[&fleet.agent_token]).failed(1);
    assert!(refusal.contains("not a server of this cluster"), "{refusal}");
}

#[test]
#[ignore = "takes long"]
fn the_profile_follows_new_servers_and_cas_and_does_not_block_a_rotation() {
    let (fleet, hf1, token) = with_secret();
    let [web, idle] = ["web", "idle"].map(|name| running(name, &token));
    let gone = json!([Machine::new("gone").rpc.to_string()]);
    edit(&profile(&web), |stored| (stored["servers"], stored["advertised"]) = (gone.clone(), gone));
    fleet.ok(&["ca", "rotate"]);
    assert_eq!(on(&web, &["profile", "renew", "--json"]).json()["servers"], json!([hf1.rpc.to_string()]));

    let generation = || json_in(&web.dir().join("agent/enrolment/enrolment.json"))["generation"].as_u64();
    let before = json_in(&profile(&web))["generation"].as_u64();
    let mut rotation = Follow::start(fleet.cli().args(["ca", "rotate", "--compromised"]));
    until("the agent to follow", || require(generation() > before, ()));
    until("the renewal", || require(on(&web, &["profile", "renew"]).status == Some(0), ()));
    assert_eq!(rotation.status(), Some(0));
    rotation.err.until("the machine profile of idle has not followed");
    assert_reads(&web);
    assert!(on(&idle, &READ).failed(1).contains("must join again"));
    assert!(join(&idle, &[&granting(&fleet)]).0);
    assert_reads(&idle);
}

#[test]
fn a_narrow_profile_sees_the_services_that_the_agent_shows() {
    let (fleet, _hf1, token) = with_secret();
    let web = running("web", &token);
    web.register("shop", 200);
    web.until_found("shop");
    assert_eq!(on(&web, &["service", "list", "--json"]).json(), fleet.json(&["service", "list"]));
    let all = on(&web, &["service", "list", "--namespace", "*"]);
    assert!(all.status == Some(0) && all.out.contains("shop") && all.err.contains("only the namespace"), "{all:?}");
    assert!(!on(&web, &["service", "list", "x"]).ok().contains("shop"));
    assert!(on(&web, &["service", "info", "shp"]).failed(1).contains("did you mean \"shop\""));
    assert!(on(&web, &["service", "list", "--namespace", "other"]).failed(1).contains("Permission denied"));

    let until_same = |status: &str| {
        until(status, || {
            let both =
                [on(&web, &["service", "info", "shop", "--json"]).json(), fleet.json(&["service", "info", "shop"])];
            let fields = ["status", "maintenance", "reason", "address", "port", "node_id", "node_name"];
            let [local, full] = both.map(|all| fields.map(|field| all[0][field].clone()));
            require(local == full && local[0] == status, (&local, &full))
        });
    };
    until_same("passing");
    fleet.ok(&["service", "maintenance", "--enable", "--reason", "new disk", "shop", "web"]);
    until_same("failing");
    fleet.ok(&["service", "maintenance", "--disable", "shop", "web"]);
    fleet.ok(&["node", "drain", "--enable", "web"]);
    until_same("draining");
}

#[test]
#[ignore = "needs root"]
fn the_command_of_another_user_gets_the_items_and_no_credentials() {
    assert!(rustix::process::geteuid().is_root(), "SKIP: only root can change the user");
    let ((fleet, _hf1, token), web) = (with_secret(), Machine::new("web"));
    join(&web, &[&token]);
    assert!(on(&web, &["var", "exec", "--user", "no such", "app/db", "--", "true"]).failed(2).contains("has no user"));
    let report =
        r#"echo "$PASSWORD $(id -un) $USER $LOGNAME $HOME $(id -G) [$HOLDFAST_TOKEN$HOLDFAST_PROFILE$(cat <&7)]""#;
    let start = |options: &[&str], script: &str| {
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec setpriv --groups 54321 "$@" 7<"$HOLDFAST_PROFILE""#, "sh"]);
        command.arg(owner(&web).get_program()).args(["var", "exec", "--user", "daemon"]).args(options);
        command.args(["app/db", "--", "sh", "-c", script]).env_remove("HOLDFAST_RPC_ADDR");
        command.env("HOLDFAST_PROFILE", profile(&web));
        Follow::start(command.env("HOLDFAST_TOKEN", on(&web, &["profile", "show", "--token"]).ok().trim()))
    };
    let account = Ran::of(Command::new("sh").args(["-c", "echo ~daemon $(id -G daemon)"]).output().unwrap()).ok();
    let expected = |value: &str| format!("{value} daemon daemon daemon {} []", account.trim());
    start(&[], report).out.until(&expected("one"));

    let watching =
        start(&["--watch", "--allow", "LD_SHOW_AUXV"], &format!("unset LD_SHOW_AUXV; {report}; exec sleep 600"));
    watching.out.until(&expected("one"));
    // `LD_SHOW_AUXV` makes glibc's loader print the user ID of each program that inherits the variable.
    fleet.ok(&["var", "put", "--force", "app/db", "PASSWORD=two", "LD_SHOW_AUXV=1"]);
    watching.out.until(&expected("two"));
    let users: Vec<String> = watching.out.lines().into_iter().filter(|line| line.starts_with("AT_EUID")).collect();
    assert!(!users.is_empty() && users.iter().all(|line| !line.ends_with(" 0")), "{users:?}");
}

#[test]
fn a_command_that_no_server_answers_names_the_profile_that_has_the_address() {
    let (fleet, mut hf1, token) = with_secret();
    let web = Machine::new("web");
    join(&web, &[&token]);
    hf1.kill();
    let says = |command: &mut Command, end: &str| {
        let text = Ran::of(command.args(READ).output().unwrap()).failed(3);
        let remedy = if end.contains("this machine's") { "join --peer" } else { "profile set-servers" };
        let advice = format!("; if all servers have moved, run \"holdfast {remedy} HOST:PORT\"");
        let rest = if end.ends_with("disables it") { "\n" } else { &advice };
        assert!(text.contains(&format!("the address {} is from {end}{rest}", hf1.rpc)), "{text}");
    };
    let named = format!("the profile {}, which HOLDFAST_PROFILE names", fleet.profile.display());
    says(&mut fleet.cli(), &named);
    assert!(fleet.holdfast(&["profile", "renew"]).failed(3).contains(&named));
    let content = fs::read_to_string(&fleet.profile).unwrap();
    says(fleet.cli().env("HOLDFAST_PROFILE", content), "the profile in HOLDFAST_PROFILE");
    says(&mut owner(&web), &format!("this machine's profile {}", profile(&web).display()));
    let unused = "HOLDFAST_RPC_ADDR; this machine's profile was not used, because HOLDFAST_RPC_ADDR disables it";
    says(owner(&web).env("HOLDFAST_RPC_ADDR", hf1.rpc.to_string()), unused);
    let own = web.dir().join("home/holdfast/profile.json");
    fs::copy(&fleet.profile, &own).unwrap();
    says(&mut owner(&web), &format!("your profile {}", own.display()));
}

#[test]
fn a_grant_reaches_machines_that_joined_with_the_token_of_init() {
    let (fleet, _hf1, _) = with_secret();
    let [web, db, short] = ["web", "db", "short"].map(Machine::new);
    for machine in [&web, &db] {
        join(machine, &[&fleet.agent_token]);
    }
    join(&short, &[&fleet.token(&["--agent", "--ephemeral"])]);
    let grant = |more: &[&str]| fleet.json(&[&["enrolment", "grant"], more].concat())["join"].take();
    assert_eq!(grant(&["--none", "web"]), json!([]));

    let printed = fleet.ok(&["enrolment", "grant", "--read", "app/", "web"]);
    let token = printed.split("holdfast join ").nth(1).unwrap().trim();
    join(&web, &[token]);
    assert_reads(&web);
    assert!(try_join(&db, &[token]).failed(1).contains("has been used"));
    on(&web, &["var", "lock", "jobs/a", "--", "true"]).failed(1);

    let tokens = grant(&["--read", "app/", "--write", "jobs/", "web", "db", "short"]);
    on(&web, &["var", "lock", "jobs/a", "--", "true"]).ok();
    for (nth, machine) in [&db, &short].into_iter().enumerate() {
        assert_eq!(tokens[nth]["agents"], json!([machine.name]));
        join(machine, &[tokens[nth]["token"].as_str().unwrap()]);
        assert_reads(machine);
    }
    let ephemeral = fleet.enrolments().into_iter().filter(|row| row["ephemeral"] == true);
    assert_eq!(ephemeral.map(|row| row["name"].clone()).collect::<Vec<_>>(), ["short"]);
}

#[test]
fn a_grant_to_a_token_without_permissions_reaches_its_machines() {
    let (fleet, _hf1, _) = with_secret();
    let machines = ["web", "db"].map(Machine::new);
    for machine in &machines {
        join(machine, &[&fleet.agent_token]);
    }
    let granted = fleet.json(&["enrolment", "grant", "--read", "app/", "--join-token", &fleet.agent_token]);
    for machine in &machines {
        join(machine, &[granted["join"][0]["token"].as_str().unwrap()]);
        assert_reads(machine);
    }
}

#[test]
fn join_warns_only_of_a_token_that_is_ephemeral() {
    let (fleet, _hf1, lasting) = with_secret();
    let ephemeral = fleet.token(&["--agent", "--ephemeral", "--read", "app/"]);
    for (name, token) in [("web", &lasting), ("short", &ephemeral)] {
        let machine = Machine::new(name);
        join(&machine, &[&fleet.agent_token]);
        let (_, said) = join(&machine, &[token]);
        assert_eq!(said.contains("ephemeral"), name == "short", "{said}");
        assert_reads(&machine);
    }
}
