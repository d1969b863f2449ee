//! `holdfast` under the name `consul`. `tests/consul commands` compares it with Consul's own program.

use std::io::Read;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use holdfast::internal::wire::archive;
use ring::digest::{SHA256, digest};

use crate::rig::cli::{self, Ran};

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
