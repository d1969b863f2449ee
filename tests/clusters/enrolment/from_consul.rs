//! `holdfast join --from-consul`. The script `tests/consul/move` has the parts that need Consul and systemd.

use std::fs;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::fleet::{Fleet, Machine};
use crate::rig::cli::Ran;
use crate::rig::consul::Consul;
use crate::rig::tls::{Authority, Files};
use crate::rig::{HttpClient, Peer, TIMEOUT, Value, http, json, own_address, require, until};

/// The directory and the ports of a Consul agent.
struct ConsulDir {
    folder: TempDir,
    http: SocketAddr,
    dns: SocketAddr,
}

impl ConsulDir {
    fn new(settings: &str) -> ConsulDir {
        let consul = ConsulDir { folder: tempfile::tempdir().unwrap(), http: own_address(), dns: own_address() };
        let (ip, http, dns) = (consul.http.ip(), consul.http.port(), consul.dns.port());
        let ports = format!("client_addr = \"{ip}\"\nports {{ http = {http} dns = {dns} }}");
        consul.write("consul.hcl", &format!("{ports}\nencrypt = \"hunter2\"\n{settings}"));
        consul.write("data.hcl", &format!("data_dir = {:?}", consul.folder.path()));
        consul.write("web.json", r#"{"service": {"name": "web", "port": 80}}"#);
        consul
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.folder.path().join(name)).unwrap();
    }

    fn command(&self, fleet: &Fleet, machine: &Machine, more: &[&str]) -> Command {
        let mut command = fleet.cli();
        command.args(["join", "--json", "--advertise", &machine.rpc.to_string(), "--dir"]).arg(machine.dir());
        command.arg("--from-consul").arg(self.folder.path()).args(more);
        command
    }

    fn join(&self, fleet: &Fleet, machine: &Machine, more: &[&str]) -> Ran {
        let ran = Ran::of(self.command(fleet, machine, more).output().unwrap());
        assert!(!format!("{ran:?}").contains("hunter2"), "{ran:?}");
        ran
    }
}

/// Waits until a DNS port answers a name with one address, and returns that record's TTL.
fn until_resolved(server: SocketAddr, name: &str, address: [u8; 4]) -> u8 {
    let labels = name.split('.').chain([""]).flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    let question: Vec<u8> =
        [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0].into_iter().chain(labels).chain([0, 1, 0, 1]).collect();
    let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    until(name, || {
        socket.send_to(&question, server).unwrap();
        let length = socket.recv(&mut response).unwrap();
        require(response[..length].ends_with(&address), response[..length].to_vec()).map(|()| response[length - 7])
    })
}

/// Returns the output of a join that has succeeded, whatever it has said beside that.
fn printed(ran: &Ran) -> Value {
    assert_eq!(ran.status, Some(0), "{ran:?}");
    serde_json::from_str(&ran.out).unwrap()
}

fn get(server: SocketAddr, target: &str) -> Value {
    http::try_once(server, "GET", target, &[], b"", TIMEOUT).unwrap().json()
}

#[test]
fn an_agent_runs_beside_consul_and_then_takes_its_ports() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let consul = ConsulDir::new(
        "node_name = \"web-7\"\nnode_meta { rack = \"r4\" }\ndatacenter = \"east\"\ndomain = \"shop.\"\n\
         bind_addr = \"0.0.0.0\"\nadvertise_addr = \"192.0.2.7\"\nenable_local_script_checks = true\n\
         dns_config { service_ttl { \"*\" = \"9s\" } }",
    );
    consul.write("db.hcl", "service { name = \"db\" check { args = [\"true\"] interval = \"100ms\" } }");
    let with_keys = fleet.token(&["--agent", "--consul-keys"]);
    let (mut web, token) = (Machine::new(""), with_keys.as_str());
    let own_dns = SocketAddr::new(web.rpc.ip(), web.rpc.port() + 6);
    let running_consul = TcpListener::bind(consul.http).unwrap();
    assert_eq!(consul.join(&fleet, &web, &["--side-by-side", token]).json()["name"], "web-7");
    web.start();
    assert_eq!(until_resolved(own_dns, "db.service.east.shop", [192, 0, 2, 7]), 9);
    assert!(consul.join(&fleet, &web, &[]).failed(1).contains(&format!("{} is taken; stop Consul", consul.http)));

    drop(running_consul);
    let moved = printed(&consul.join(&fleet, &web, &[]));
    assert_eq!([&moved["changed"], &moved["restart"]], [true, true]);
    assert_eq!([&moved["consul"], &moved["dns"]], [&json!(consul.http), &json!(consul.dns)]);
    web.kill();
    web.start();
    for (server, name) in [(consul.dns, "web.service.shop"), (own_dns, "web-7.node.east.shop")] {
        until_resolved(server, name, [192, 0, 2, 7]);
    }
    let row = &get(consul.http, "/v1/catalog/service/web?dc=east")[0];
    let shown = [&row["Node"], &row["Address"], &row["Datacenter"], &row["NodeMeta"]["rack"]];
    assert_eq!(shown, ["web-7", "192.0.2.7", "east", "r4"]);
    assert_eq!(get(consul.http, "/v1/agent/self")["Member"]["Addr"], "192.0.2.7");

    // Each form of `join` is idempotent, so a provisioning playbook can repeat it.
    let config = fs::read_to_string(web.config()).unwrap();
    web.name = "web-7".to_owned();
    assert_eq!(web.holdfast(&fleet, &["join", token]).json()["changed"], false);
    for more in [&["--side-by-side", token][..], &[token], &[]] {
        assert_eq!(consul.join(&fleet, &web, more).json()["changed"], false, "{more:?}");
    }
    assert_eq!(fs::read_to_string(web.config()).unwrap(), config);

    // An edited configuration stays, and is accepted while it agrees with Consul's files.
    let edited = format!("{config}# a note\n");
    fs::write(web.config(), &edited).unwrap();
    assert_eq!(consul.join(&fleet, &web, &[]).json()["changed"], false);
    consul.write("z.hcl", "datacenter = \"west\"");
    assert!(consul.join(&fleet, &web, &[]).failed(1).contains("restart the agent: datacenter = \\\"west\\\""));
    assert_eq!(fs::read_to_string(web.config()).unwrap(), edited);
}

#[test]
fn a_refusal_names_its_remedy_and_leaves_the_token_and_the_machine_alone() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let (consul, web, token) = (ConsulDir::new(""), Machine::new(""), fleet.token(&["--agent"]));
    let refused = |status: i32, text: &str| {
        let said = consul.join(&fleet, &web, &[&token]).failed(status);
        assert!(said.contains(text), "{said}");
    };
    let taken = UdpSocket::bind(consul.dns).unwrap();
    refused(1, "or add --side-by-side");
    drop(taken);
    for (name, text, remedy) in [
        ("z.hcl", "client_addr = \"{{ hunter2 }}\"", "z.hcl:1: client_addr: the template uses a function"),
        ("z.hcl", "node_name = \"a b\"", "node_name: name takes no such value"),
        ("z.json", "{\"node_name\": ", "correct the file"),
        ("z.toml", "port = 1", "z.toml:1: name: "),
    ] {
        consul.write(name, text);
        refused(1, remedy);
        consul.remove(name);
    }
    assert!(consul.join(&fleet, &web, &[&fleet.server_tokens[0]]).failed(2).contains("join-token --agent"));
    assert!(fleet.holdfast(&["join", "--side-by-side", &token]).failed(2).contains("--from-consul"));

    // Root reads every file unless it gives up its capabilities.
    let secret = consul.folder.path().join("web.json");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o000)).unwrap();
    let mut join = consul.command(&fleet, &web, &[&token]);
    if fs::metadata(&secret).unwrap().uid() == 0 {
        let mut limited = Command::new("setpriv");
        limited.args(["--bounding-set=-all", "--inh-caps=-all"]).arg(join.get_program()).args(join.get_args());
        join = limited;
    }
    let said = Ran::of(join.output().unwrap()).failed(1);
    assert!(said.contains(&format!("may not read {}; run ", secret.display())) && said.contains("setfacl"), "{said}");
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    assert_eq!(fs::read_dir(web.dir()).unwrap().count(), 0);

    let (services, ssh) = (web.dir().join("services.d"), "name = 'ssh'\nport = 22");
    fs::create_dir(&services).and_then(|()| fs::write(services.join("ssh.toml"), ssh)).unwrap();
    refused(1, "would no longer publish the services in");
    consul.write("ssh.toml", ssh);
    assert_eq!(printed(&consul.join(&fleet, &web, &[&token]))["changed"], true);
    consul.write("z.hcl", "node_name = \"renamed\"");
    refused(1, "Consul's node_name is renamed; keep the former with --name");
}

#[test]
fn options_win_and_the_join_warns_of_the_losses_that_consul_check_lists() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let consul = ConsulDir::new("node_name = \"a b\"\nbind_addr = \"{{ hunter2 }}\"\nserver = true");
    consul.write("z.hcl", "ports { dns = -1 https = 8501 }\ndns_config { only_passing = true }\nalt_domain = \"b\"");
    let checked = fleet.holdfast(&["consul", "check", "--json", consul.folder.path().to_str().unwrap()]);
    let report: Value = serde_json::from_str(&checked.out).unwrap();
    let lost = report["items"].as_array().unwrap().iter().filter(|item| item["verdict"] == "lost");
    let lost: Vec<&str> = lost.map(|item| item["subject"].as_str().unwrap()).collect();
    assert_eq!(lost, ["node_name", "bind_addr", "ports.https", "alt_domain"]);

    let mut web = Machine::new("");
    web.rpc.set_ip([192, 0, 2, 9].into());
    let ran = consul.join(&fleet, &web, &["--name", "web", &fleet.agent_token]);
    let warned: Vec<&str> = lost.into_iter().filter(|subject| ran.err.contains(subject)).collect();
    assert_eq!((ran.status, warned), (Some(0), vec!["ports.https", "alt_domain"]), "{ran:?}");
    assert!(ran.err.contains("the files of a Consul server"), "{ran:?}");
    let config = fs::read_to_string(web.config()).unwrap();
    let own_dns = format!("\ndns = \"127.0.0.1:{}\"\n", web.rpc.port() + 6);
    for line in ["\nname = \"web\"\n", "\naddress = \"192.0.2.9\"\n", "\nonly_passing = true\n", &own_dns] {
        assert!(config.contains(line), "{line} in {config}");
    }
    assert!(!config.contains("allow_commands"), "{config}");

    // The node's address is kept by a `join` that sets no new one, but dropped when a clone joins with `--reset`.
    web.rpc.set_ip([127, 0, 0, 1].into());
    for (more, keeps) in [
        (&["--name", "web", "--local-networks", "172.17.0.0/16,fd00::/64"][..], true),
        (&["--name", "copy", "--reset", &fleet.agent_token], false),
    ] {
        let ran = consul.join(&fleet, &web, more);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        let config = fs::read_to_string(web.config()).unwrap();
        assert_eq!(config.contains("192.0.2.9"), keeps);
        assert!(config.contains("\nlocal_networks = [\"172.17.0.0/16\", \"fd00::/64\"]\n"), "{config}");
    }
}

/// The tokens in the recorded data directory.
const PROGRAMS: &str = "root-secret";
const DEFAULT: &str = "default-secret";

/// Gives Consul a copy of the recorded data directory, with the files that it was recorded with.
fn with_data(consul: &ConsulDir, tokens: [&str; 2]) -> TempDir {
    let (data, recorded) =
        (tempfile::tempdir().unwrap(), Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/consul/data-1.16.4"));
    for folder in ["", "services", "checks", "checks/state"] {
        fs::create_dir_all(data.path().join(folder)).unwrap();
        for file in fs::read_dir(recorded.join(folder)).unwrap().flatten().filter(|it| it.path().is_file()) {
            let text =
                fs::read_to_string(file.path()).unwrap().replace(PROGRAMS, tokens[0]).replace(DEFAULT, tokens[1]);
            // The results must not have expired, whenever the test runs.
            let text = text.replace("\"Expires\":1", "\"Expires\":9");
            fs::write(data.path().join(folder).join(file.file_name()), text).unwrap();
        }
    }
    let files = r#"services = [{ name = "filed" check { id = "filed-ttl" ttl = "1h" } }, { name = "both" port = 82 }]"#;
    consul.write("data.hcl", &format!("data_dir = {:?}\n{files}", data.path()));
    data
}

fn status(consul: &Consul, method: &str, path: &str) -> u16 {
    consul.request(method, path, "").status
}

#[test]
fn programs_keep_their_registrations_and_tokens_and_others_get_the_default_token() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let helper = fleet.join("helper", &fleet.token(&["--agent"]));
    let root = fleet.json(&["acl", "token", "create", "--management"]);
    let admin = helper.consul().with_token(root["secret"].as_str().unwrap());
    let [programs, default] = ["write", "read"].map(|level| {
        let rules = ["service", "node"].map(|kind| format!("{kind}_prefix \"\" {{ policy = {level:?} }}\n")).concat();
        assert_eq!(
            admin.request("PUT", "acl/policy", json!({ "Name": level, "Rules": rules }).to_string()).status,
            200
        );
        let made = admin.request("PUT", "acl/token", json!({ "Policies": [{ "Name": level }] }).to_string());
        made.json()["SecretID"].as_str().unwrap().to_owned()
    });
    let consul = ConsulDir::new("acl { enabled = true default_policy = \"deny\" enable_token_persistence = true }");
    let data = with_data(&consul, [&programs, &default]);
    let mut web = Machine::new("");
    let ran = consul.join(&fleet, &web, &["--name", "web", "--side-by-side", &fleet.agent_token]);
    assert!(!ran.err.contains("the anonymous token") && !ran.err.contains("taking over"), "{ran:?}");
    assert!(fs::read_to_string(web.dir().join("agent/consul-token")).unwrap().trim() == default);
    web.start();
    web.register("stranger", 403);
    let early = json!({ "Name": "resting", "Port": 99 }).to_string();
    assert_eq!(web.consul().with_token(&programs).request("PUT", "agent/service/register", early).status, 200);

    let snapshot = data.path().join("serf/local.snapshot");
    let running = fs::create_dir(data.path().join("serf")).and_then(|()| fs::File::create(snapshot)).unwrap();
    assert!(consul.join(&fleet, &web, &[]).failed(1).contains("Consul still uses"));
    drop(running);
    let ran = consul.join(&fleet, &web, &[]);
    for text in ["\"service:job\" is lost", "\"px\" is lost", "\"job\" stays unlisted", "taking over 4 "] {
        assert!(ran.err.contains(text), "{text} in {}", ran.err);
    }
    let config = fs::read_to_string(web.config()).unwrap();
    assert!([&programs, &default].iter().all(|secret| !format!("{ran:?}{config}").contains(*secret)));
    assert_eq!(printed(&ran)["restart"], true);
    for name in ["consul-token", "dns-token", "from-consul.json"] {
        assert_eq!(fs::metadata(web.dir().join("agent").join(name)).unwrap().mode() & 0o777, 0o600);
    }
    web.kill();
    web.start();
    let (anybody, program) = (Consul::at(consul.http), Consul::at(consul.http).with_token(&programs));
    let checks = until("the checks", || {
        let checks = anybody.get("health/node/web").json_or_null();
        require(checks.to_string().contains("api-ttl"), checks.clone()).map(|()| checks)
    });
    let of = |id: &str| checks.as_array().unwrap().iter().find(|it| it["CheckID"] == id).map(|it| it["Status"].clone());
    let found = ["api-ttl", "cron", "filed-ttl", "_node_maintenance", "_service_maintenance:resting"].map(of);
    assert_eq!(found, ["warning", "passing", "passing", "critical", "critical"].map(|it| Some(json!(it))), "{checks}");
    assert_eq!(
        ["both", "resting"].map(|id| anybody.get(&format!("agent/service/{id}")).json()["Port"].clone()),
        [83, 99]
    );
    web.register("stranger", 403);
    for path in ["check/pass/api-ttl", "check/pass/extra", "maintenance?enable=false", "service/deregister/api-1"] {
        assert_eq!([&anybody, &program].map(|who| status(who, "PUT", &format!("agent/{path}"))), [403, 200], "{path}");
    }

    web.name = "web".to_owned();
    assert_eq!(web.holdfast(&fleet, &["join"]).json()["changed"], false);
    for more in [&["--side-by-side"][..], &[]] {
        assert_eq!(consul.join(&fleet, &web, more).json()["changed"], false, "{more:?}");
    }
    assert_eq!(fs::read_to_string(web.config()).unwrap(), config);
    web.kill();
    web.start();
    assert_eq!(status(&anybody, "GET", "agent/service/api-1"), 404);
    assert_eq!(fs::read_dir(data.path().join("services")).unwrap().count(), 5);

    let file = web.dir().join("agent/consul-token");
    fs::write(&file, &programs).unwrap();
    consul.join(&fleet, &web, &[]).json();
    assert!(fs::read_to_string(&file).unwrap() == programs, "a join has undone the edit of a token file");
}

#[test]
fn without_acls_an_option_gives_local_programs_keys_but_no_variables_also_over_https() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let (consul, https, authority) = (ConsulDir::new(""), own_address(), Authority::new());
    let (_data, folder) = (with_data(&consul, ["anything", ""]), consul.folder.path());
    let files = format!("cert_file = {:?}\nkey_file = {:?}", folder.join("server.pem"), folder.join("server-key.pem"));
    consul.write("tls.hcl", &format!("ports {{ https = {} }}\n{files}", https.port()));
    let (mut web, token) = (Machine::new(""), fleet.token(&["--agent", "--consul-keys"]));
    assert!(consul.join(&fleet, &web, &[&token]).failed(2).contains("server.pem"));
    Files::write(folder, &authority, &authority.issue("localhost", 1));
    let ran = consul.join(&fleet, &Machine::new(""), &["--name", "other", "--side-by-side", &fleet.agent_token]);
    assert!(ran.err.contains("join-token --agent --consul-keys"), "{ran:?}");
    let ran = consul.join(&fleet, &web, &["--name", "web", &token]);
    assert!(ran.status == Some(0) && !ran.err.contains("--consul-keys") && !ran.err.contains("unlisted"), "{ran:?}");

    web.start();
    let program = Consul::at(consul.http).ready();
    assert!(program.put(&format!("leader?acquire={}", program.session(r#"{"Checks":[],"TTL":"10s"}"#)), "web"));
    for path in ["check/pass/api-ttl", "check/pass/cron", "maintenance?enable=false"] {
        assert_eq!(status(&program, "PUT", &format!("agent/{path}")), 200, "{path}");
    }
    let peer = Peer::dial(https).shake_hands(&authority.client(None), "localhost").unwrap();
    assert_eq!(HttpClient::over(peer).get("/v1/kv/leader?raw").text(), "web");
    let secret = fs::read_to_string(web.dir().join("agent/enrolment/token")).unwrap();
    let (header, own) =
        (format!("X-Nomad-Token: {}", secret.trim()), SocketAddr::new(web.rpc.ip(), web.rpc.port() - 1));
    assert_eq!(HttpClient::dial(own).request("GET", "/v1/var/leader", &[&header], b"").status, 403);
    assert_eq!(consul.join(&fleet, &web, &[]).json()["changed"], false);

    // Version 0.1.2 has left no record, and Consul's data is out of date by now.
    fs::remove_file(web.dir().join("agent/from-consul.json")).unwrap();
    consul.write("z.hcl", "acl { enabled = true }");
    let ran = consul.join(&fleet, &web, &[]);
    assert!(ran.err.contains("an earlier version has lent"), "{ran:?}");
    assert_eq!(printed(&ran)["changed"], false);
}

#[test]
fn a_lost_protection_stops_the_join_and_the_default_token_is_lent_only_where_consul_lent_it() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let root = fleet.json(&["acl", "token", "create", "--management"]);
    let consul = ConsulDir::new(&format!("acl {{ enabled = true tokens {{ default = {} }} }}", root["secret"]));
    consul.write("z.hcl", "addresses { http = \"unix:///nonexistent\" }\nunix_sockets { mode = \"0600\" }");
    assert_eq!(fleet.holdfast(&["consul", "check", consul.folder.path().to_str().unwrap()]).status, Some(1));
    let (mut web, token) = (Machine::new(""), fleet.token(&["--agent"]));
    let said = consul.join(&fleet, &web, &[&token]).failed(1);
    assert!(said.contains("z.hcl:1: addresses.http") && said.contains("--accept-lost-protections"), "{said}");
    assert_eq!(fs::read_dir(web.dir()).unwrap().count(), 0);
    printed(&consul.join(&fleet, &web, &["--accept-lost-protections", &token]));
    web.start();
    assert!(web.consul().with_token(root["secret"].as_str().unwrap()).ready().put("password", "p"));
    assert_eq!(status(&web.consul().with_token(""), "GET", "kv/password"), 403);
    let again = consul.join(&fleet, &web, &[]);
    assert!(printed(&again)["changed"] == false && again.err.contains("this protection is lost"), "{again:?}");
}

#[test]
fn a_reload_takes_a_new_default_token_from_consuls_files_and_the_join_names_every_unlisted_service() {
    let (fleet, _hf1) = Fleet::init(&[]);
    let [old, new] = [(); 2].map(|()| fleet.json(&["acl", "token", "create", "--management"]));
    let consul = ConsulDir::new("");
    let write =
        |token: &Value| consul.write("z.hcl", &format!("acl {{ enabled = true tokens {{ default = {token} }} }}"));
    write(&old["secret"]);
    let _data = with_data(&consul, ["deleted", "deleted"]);
    let mut web = Machine::new("");
    let ran = consul.join(&fleet, &web, &[&fleet.agent_token]);
    let is_named = |name| ran.err.contains(&format!("\"{name}\" stays unlisted"));
    assert!(is_named("api") && is_named("filed") && ran.err.contains("register it again"), "{ran:?}");
    web.start();
    let anybody = Consul::at(consul.http).ready();
    let register = |name: &str| {
        let body = json!({ "Name": name, "Address": "192.0.2.5" }).to_string();
        assert_eq!(anybody.request("PUT", "agent/service/register", body).status, 200);
    };
    assert_eq!(status(&anybody, "PUT", "agent/maintenance?enable=false"), 200);
    register("early");
    write(&new["secret"]);
    assert_eq!(status(&anybody, "PUT", "agent/reload"), 200);
    fleet.holdfast(&["acl", "token", "delete", old["accessor"].as_str().unwrap()]);
    assert_eq!(anybody.get("acl/token/self").json()["AccessorID"], new["accessor"]);
    register("late");
    ["late", "early"]
        .iter()
        .for_each(|name| _ = until_resolved(consul.dns, &format!("{name}.service.consul"), [192, 0, 2, 5]));
}

#[test]
fn the_join_warns_if_callers_without_a_token_gain_rights() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let helper = fleet.join("helper", &fleet.token(&["--agent"]));
    let root = fleet.json(&["acl", "token", "create", "--management"]);
    let made = helper.consul().with_token(root["secret"].as_str().unwrap()).request("PUT", "acl/token", "{}").json();
    let tokens = format!("tokens {{ default = {} }}", made["SecretID"]);
    let denying = format!("acl {{ enabled = true default_policy = \"deny\" {tokens} }}");
    let warnings = |name: &str, settings: &str| {
        let more = ["--name", name, "--side-by-side", &fleet.token(&["--agent"])];
        let ran = ConsulDir::new(settings).join(&fleet, &Machine::new(""), &more);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        ["holds tokens of Consul's", "is taken to have had ACLs", "denied by default"].map(|it| ran.err.contains(it))
    };
    assert_eq!(warnings("a", ""), [true, false, false]);
    assert_eq!(warnings("b", &denying), [false; 3]);
    hf1.restart_with(&["consul.default_policy=allow"]);
    fleet.until_voters(1);
    assert_eq!(warnings("c", &denying), [false, false, true]);
    assert_eq!(warnings("d", &format!("acl {{ {tokens} }}")), [false, true, true]);
    assert_eq!(warnings("e", &denying.replace("deny", "allow")), [false; 3]);
}
