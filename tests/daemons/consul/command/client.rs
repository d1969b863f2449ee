//! `holdfast` under the name `consul`. `tests/consul commands` compares it with Consul's own program.

use std::io::Read;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use holdfast::internal::wire::archive;
use ring::digest::{SHA256, digest};

use crate::rig::cli::{self, Ran};
use crate::rig::issuer::Issuer;

use super::*;

fn consul(address: SocketAddr, line: &str) -> Command {
    let mut command = cli::program();
    command.arg0("/usr/local/bin/consul").args(line.split(' ')).env("CONSUL_HTTP_ADDR", address.to_string());
    command
}

fn ran(command: &mut Command) -> Ran {
    Ran::of(command.output().unwrap())
}

#[test]
fn a_script_bootstraps_acls_and_uses_keys_until_it_leaves() {
    let setup = Setup::new("");
    let acl = "-hcl=acl { enabled = true default_policy = \"deny\" }";
    let mut agent = start(own_address(), setup.folder(), &["-dev", acl, "-node-meta=rack:r1"]);
    let address = Consul::of(&agent).address;
    let secret = |token: serde_json::Value| token["SecretID"].as_str().unwrap().to_owned();
    let root = secret(ran(&mut consul(address, "acl bootstrap -format=json")).json());
    let as_root = |line: &str| ran(consul(address, line).env("CONSUL_HTTP_TOKEN", &root));
    let meta = |token: &str| Consul::at(address).with_token(token).get("agent/self").json()["Meta"].clone();
    assert_eq!([meta(&root), meta(""), meta("unknown")], [json!({ "rack": "r1" }), json!({}), json!({})]);
    as_root("acl policy create -name=app -rules=key_prefix\t\"app/\"{policy=\"write\"}").ok();
    let app = secret(as_root("acl token create -policy-name=app -format=json").json());
    assert_eq!(as_root(&format!("kv put -token={app} app/a 1")).ok(), "Success! Data written to: app/a\n");
    assert!(as_root(&format!("kv put -token={app} db 1")).failed(1).contains("403"));
    assert_eq!(as_root("kv get app/a").ok(), "1\n");
    assert_eq!(as_root(r#"kv import [{"key":"/b"}]"#).ok(), "Imported: b\n");
    assert!(!as_root(r#"kv import {"key":"b","value":"c2VjcmV0"}"#).failed(1).contains("c2VjcmV0"));
    assert!(as_root("members").ok().lines().nth(1).unwrap().contains("alive   server"));
    assert_eq!(as_root("members -status=failed").status, Some(2));
    let file = setup.folder().join("acl.snap");
    as_root(&format!("snapshot save {}", file.display())).ok();
    let held = agent.holdfast(&["operator", "snapshot", "inspect", "--json", file.to_str().unwrap()]).json();
    assert!(["consul_tokens", "consul_policies"].iter().all(|it| held["holds"][it].as_u64() >= Some(1)), "{held}");
    assert!(as_root("monitor").failed(127).contains("holdfast monitor"));
    assert_eq!(as_root("leave").ok(), "Graceful leave complete\n");
    assert!(agent.exit().success());
}

#[test]
fn a_script_registers_services_lists_them_and_takes_them_out_of_service() {
    let setup = Setup::new("");
    let agent = start(own_address(), setup.folder(), &["-dev", "-node-meta=rack:r1"]);
    let run = |line: &str| ran(consul(Consul::of(&agent).address, line).current_dir(setup.folder()));
    let shows = |line: &str, text: &str| eventually(line, || (run(line).out == text).then_some(()));
    let web = "services register -name=web -id=web1 -port=80 -tag=b -tag=a -meta=k=v -tagged-address=lan=[::1]:81";
    assert_eq!(run(web).ok(), "Registered service: web\n");
    let stored = Consul::of(&agent).get("agent/service/web1").json();
    assert_eq!([&stored["Port"], &stored["Meta"]], [&json!(80), &json!({ "k": "v" })]);
    assert_eq!(stored["TaggedAddresses"]["lan"], json!({ "Address": "::1", "Port": 81 }));
    let db = r#"service { name = "db" port = 5432 check { ttl = "3h" } checks = [{ ttl = "1h" }, { ttl = "2h" }] }"#;
    fs::write(setup.folder().join("db.hcl"), db).unwrap();
    assert_eq!(run("services register db.hcl").ok(), "Registered service: db\n");
    assert_eq!(Consul::of(&agent).get("agent/checks").json().as_object().unwrap().len(), 3);
    assert!(run("services register -name=web db.hcl").failed(1).contains("either"));

    shows("catalog services -tags", "consul      \ndb          \nweb         a,b\n");
    assert_eq!(run("catalog datacenters").ok(), "dc1\n");
    let nodes = run("catalog nodes -service=web -detailed -node-meta=rack=r1").ok();
    assert!(nodes.starts_with("Node ") && nodes.contains("rack=r1"), "{nodes}");
    let node = nodes.lines().nth(1).unwrap().split(' ').next().unwrap();
    assert_eq!(run(&format!("catalog services -node={node}")).ok(), "consul\ndb\nweb\n");
    let none = run("catalog nodes -node-meta=rack=r2");
    assert!(none.status == Some(0) && none.out.is_empty() && none.err.starts_with("No nodes"), "{none:?}");
    let peers = run("operator raft list-peers").ok();
    assert!(peers.lines().nth(1).is_some_and(|row| row.starts_with(node) && row.contains(" leader  true ")), "{peers}");

    assert_eq!(
        run("maint -enable -service=web1 -reason=a&b").ok(),
        "Service maintenance is now enabled for \"web1\"\n"
    );
    assert_eq!(run("maint").ok(), "Service:\n  ID:     web1\n  Reason: a&b\n\n");
    assert!(run("maint -disable -service=absent").failed(1).contains("404"));
    assert_eq!(run("services deregister -id=web1").ok(), "Deregistered service: web1\n");
    assert_eq!(run("services deregister db.hcl").ok(), "Deregistered service: db\n");
    shows("catalog services", "consul\n");
    run("maint -enable -reason=disk").ok();
    assert_eq!(run("maint").ok(), format!("Node:\n  Name:   {node}\n  Reason: disk\n\n"));
    assert_eq!(run("maint -disable").ok() + &run("maint").ok(), "Node maintenance is now disabled\n");
}

#[test]
fn a_job_logs_in_with_a_method_and_a_rule_that_a_script_has_made() {
    let (setup, issuer) = (Setup::new(""), Issuer::start(None));
    let acl = r#"-hcl=acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    let agent = start(own_address(), setup.folder(), &["-dev", acl]);
    let run = |line: &str, (name, value): (&str, &str)| {
        ran(consul(Consul::of(&agent).address, line).env(name, value).current_dir(setup.folder()))
    };
    let as_root = |line: &str| run(line, ("CONSUL_HTTP_TOKEN", "root"));
    let as_job = |line: &str| run(line, ("CONSUL_HTTP_TOKEN_FILE", "new/token"));
    eventually("the token", || (as_root("acl auth-method list").status == Some(0)).then_some(()));
    let config = &issuer.method()[0]["Config"];
    assert!(as_root("acl auth-method create -name=jobs").failed(1).contains("'-type'"));
    assert!(!as_root(r#"acl auth-method create -name=a -type=jwt -config="hunter2""#).failed(1).contains("hunter2"));
    as_root(&format!("acl auth-method create -name=jobs -type=jwt -max-token-ttl=1h -config={config}")).ok();
    let fields = "Name:          jobs\nType:          jwt\nDescription:   CI\nMaxTokenTTL:   1h0m0s\n";
    assert_eq!(
        as_root("acl auth-method update -name=jobs -description=CI").ok(),
        format!("{fields}Config:\n{config:#}\n")
    );
    assert_eq!(as_root("acl auth-method list").ok(), "jobs:\n   Type:         jwt\n   Description:  CI\n\n");
    let rule = as_root("acl binding-rule create -method=jobs -bind-name=x -selector=value.job==db -format=json").json();
    let id = rule["ID"].as_str().unwrap();

    fs::write(setup.folder().join("jwt"), format!("{}\n", issuer.login(0, "web")["BearerToken"].as_str().unwrap()))
        .unwrap();
    let (login, sink) = (
        "login -method=jobs -bearer-token-file=jwt -token-sink-file=new/token -meta=a=b",
        setup.folder().join("new/token"),
    );
    assert!(as_job(login).failed(1).contains("403") && !sink.exists());
    as_root(&format!("acl binding-rule update -id={} -no-merge -bind-name=${{value.job}}", &id[..8])).ok();
    assert!(as_root("acl binding-rule list -method=jobs").ok().starts_with(&format!("{id}:\n   AuthMethod:   jobs\n")));
    assert_eq!(as_job(login).ok(), "");
    assert_eq!(sink.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let token = as_job("acl token read -self").ok();
    assert!(token.contains(r#"{"a":"b"}"#) && token.contains("   web (Datacenters: all)"), "{token}");
    assert_eq!(as_job("logout").ok(), "");
    assert!(as_job("acl token read -self").failed(1).contains("403"));
    assert_eq!(
        as_root(&format!("acl binding-rule delete -id={id}")).ok(),
        format!("Binding rule {id:?} deleted successfully\n")
    );
    assert_eq!(as_root("acl auth-method delete -name=jobs").ok(), "Auth method \"jobs\" deleted successfully\n");
    assert!(as_root("acl auth-method read -name=jobs").failed(1).contains("404"));
}

/// Returns an archive with the files and the metadata that Consul 1.16.4 writes.
fn archive_of_consul() -> Vec<u8> {
    let meta = json!({ "Version": 1, "ID": "2-18-1799510400000", "Index": 18, "Term": 2, "Peers": null, "Size": 5 });
    let mut files =
        vec![("meta.json".to_owned(), meta.to_string().into_bytes()), ("state.bin".into(), b"state".into())];
    let sum = |bytes| String::from_iter(digest(&SHA256, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")));
    let sums = String::from_iter(files.iter().map(|(name, bytes)| format!("{}  {name}\n", sum(bytes))));
    files.push(("SHA256SUMS".to_owned(), sums.into_bytes()));
    archive::pack(&files, 0).unwrap()
}

#[test]
fn a_backup_job_saves_a_snapshot_that_rebuilds_a_container() {
    let (first, second) = (Setup::new(""), Setup::new(""));
    let acl = r#"-hcl=acl { enabled = true default_policy = "deny" tokens { initial_management = "root" } }"#;
    let flags = ["-server", "-bootstrap", acl];
    let run = |agent: &Daemon, line: &str| {
        ran(consul(Consul::of(agent).address, line).env("CONSUL_HTTP_TOKEN", "root").current_dir(first.folder()))
    };
    let old = start(own_address(), first.folder(), &flags);
    let put = |agent: &Daemon, line: &str| eventually("a write", || (run(agent, line).status == Some(0)).then_some(()));
    // The archive is larger than any other body that this port takes.
    let noise: Vec<u8> = (0..100_000_u64).flat_map(|nth| nth.pow(3).to_le_bytes().into_iter().take(4)).collect();
    fs::write(first.folder().join("noise"), noise).unwrap();
    for line in ["kv put app/a kept", "kv put b @noise", "kv put c @noise", "kv put d @noise"] {
        put(&old, line);
    }
    assert!(run(&old, "snapshot save -token=anonymous refused.snap").failed(1).contains("403"));
    assert!(!first.folder().join("refused.snap").exists());
    let saved = run(&old, "snapshot save -append-filename=dc backup.snap").ok();
    let index = run(&old, "snapshot inspect -format=json backup-dc1.snap").json()["Meta"]["Index"].clone();
    assert_eq!(saved, format!("Saved and verified snapshot to index {index}\n"));
    assert!(run(&old, "snapshot inspect backup-dc1.snap").ok().contains(&format!("\n Index        {index}\n")));
    let mut own = old.cli();
    own.args(["operator", "snapshot", "save", "/dev/stdout"]).env("HOLDFAST_TOKEN", "root");
    let [dash, device] =
        ["-", "/dev/stdout"].map(|it| consul(Consul::of(&old).address, &format!("snapshot save {it}")));
    for mut command in [own, dash, device] {
        let output = command.env("CONSUL_HTTP_TOKEN", "root").current_dir(first.folder()).output().unwrap();
        fs::write(first.folder().join("piped.snap"), output.stdout).unwrap();
        run(&old, "snapshot inspect piped.snap").ok();
    }
    let response = Consul::of(&old).with_token("root").get("snapshot?stale");
    assert_eq!((response.status, response.header("x-consul-knownleader")), (200, Some("true")));
    drop(old);

    let new = start(own_address(), second.folder(), &flags);
    put(&new, "kv put app/a replaced");
    assert!(run(&new, "snapshot restore -token=anonymous backup-dc1.snap").failed(1).contains("403"));
    let restored = run(&new, "snapshot restore backup-dc1.snap");
    assert_eq!(restored.out, "Restored snapshot\n", "{restored:?}");
    assert_eq!(run(&new, "kv get app/a").ok(), "kept\n");
    let way_back = restored.err.split_once("holdfast operator ").unwrap().1.trim_end().replace("--", "-");
    let taken_back = run(&new, &way_back);
    assert_eq!((taken_back.status, taken_back.out.as_str()), (Some(0), "Restored snapshot\n"), "{taken_back:?}");
    assert_eq!(run(&new, "kv get app/a").ok(), "replaced\n");

    let of_consul = first.folder().join("consul.snap");
    fs::write(&of_consul, archive_of_consul()).unwrap();
    let refusal = Consul::of(&new).with_token("root").request("PUT", "snapshot", fs::read(&of_consul).unwrap());
    assert!(String::from_utf8_lossy(&refusal.body).contains("holdfast consul import"), "{}", refusal.status);
    for verb in ["restore", "inspect"] {
        assert!(
            run(&new, &format!("snapshot {verb} {}", of_consul.display())).failed(1).contains("holdfast consul import")
        );
    }
}

#[test]
fn each_spelling_of_true_keeps_the_token_inside_tls() {
    let port = TcpListener::bind(own_address()).unwrap();
    for spelling in ["True", "TRUE", "t", "1"] {
        let mut command = consul(port.local_addr().unwrap(), "kv get a");
        command.envs([("CONSUL_HTTP_SSL", spelling), ("CONSUL_HTTP_SSL_VERIFY", "false"), ("CONSUL_HTTP_TOKEN", "t")]);
        let mut child = command.stderr(Stdio::null()).spawn().unwrap();
        let mut first = [0];
        port.accept().unwrap().0.read_exact(&mut first).unwrap();
        assert_eq!((first, child.wait().unwrap().code()), ([0x16], Some(1)), "{spelling}");
    }
}

#[test]
fn validate_fails_for_a_misspelt_setting_and_warns_of_a_lost_one() {
    let setup = Setup::new("");
    let file = setup.folder().join("consul.hcl");
    let validate = |text: &str| {
        fs::write(&file, text).unwrap();
        ran(consul(own_address(), "validate").arg(&file))
    };
    let valid = validate("locality { zone = \"a\" }\nservice { name = \"web\" }");
    assert!(valid.status == Some(0) && valid.err.contains("locality"), "{valid:?}");
    for (text, part) in [
        ("\nretry_jion = [\"a\"]", "consul.hcl:2"),
        ("acl { enable = true }", "acl.enable"),
        ("{", "line 1"),
        ("encrypt = \"!\"", "encrypt"),
    ] {
        let error = validate(text).failed(1);
        assert!(error.contains(part), "{error}");
    }
}
