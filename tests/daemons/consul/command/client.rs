//! `holdfast` under the name `consul`. `tests/consul commands` compares it with Consul's own program.

use std::io::Read;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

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
    assert!(as_root("snapshot save a").failed(127).contains("holdfast operator snapshot"));
    assert_eq!(as_root("leave").ok(), "Graceful leave complete\n");
    assert!(agent.exit().success());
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
