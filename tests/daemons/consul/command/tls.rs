//! TLS between the members: who is a server, who may connect without a certificate, and renewed files.

use rcgen::SanType;
use tempfile::TempDir;

use super::membership::{Container, OTHER_KEY};
use super::*;
use crate::rig::peer::Read1;
use crate::rig::tls::{Authority, Files, Identity};
use crate::rig::{Peer, RpcConn, default_deadline};

const SERVER: &str = "server.dc1.consul";
const STRICT: &str = "-hcl=verify_incoming_rpc = true verify_outgoing = true";
const NO_SERVER: &str = "a certificate that is not a server's";

/// The files of one member.
struct Secret {
    files: Files,
    _dir: TempDir,
}

impl Secret {
    fn of(authority: &Authority, identity: &Identity) -> Secret {
        let dir = tempfile::tempdir().unwrap();
        Secret { files: Files::write(dir.path(), authority, identity), _dir: dir }
    }

    fn ca(&self) -> String {
        format!("-hcl=ca_file = {:?}", self.files.folder.join("ca.pem"))
    }

    fn flag(&self) -> String {
        let [cert, key] = ["server.pem", "server-key.pem"].map(|name| self.files.folder.join(name));
        format!("{} tls {{ defaults {{ cert_file = {cert:?} key_file = {key:?} }} }}", self.ca())
    }

    fn start(&self, flags: &[&str]) -> Container {
        Container::at(own_address(), &[&[&*self.flag()], flags].concat())
    }
}

fn join(server: &Container) -> String {
    format!("-retry-join={}", server.daemon.rpc)
}

/// Returns the address that the last line about the listeners has under this name.
fn listener(daemon: &Daemon, name: &str) -> SocketAddr {
    let line = daemon.log.until(" dns=");
    line.split(&format!(" {name}=")).nth(1).unwrap().split_whitespace().next().unwrap().parse().unwrap()
}

/// Introduces a client without a certificate, and returns its connection or the reason for its refusal.
fn introduce(server: &Container, authority: &Authority, text: &str) -> Result<Peer, String> {
    let mut peer = Peer::dial(server.daemon.rpc);
    peer.write(&[0xe1]);
    let mut peer = peer.shake_hands(&authority.client(None), SERVER).map_err(|error| error.to_string())?;
    peer.drip(&[&u16::try_from(text.len()).unwrap().to_be_bytes(), text.as_bytes()].concat());
    match peer.read(default_deadline()) {
        Read1::Bytes(answer) if answer == [0, 0] => Ok(peer),
        Read1::Bytes(answer) => Err(String::from_utf8_lossy(&answer[2..]).into_owned()),
        other => Err(format!("{other:?}")),
    }
}

#[test]
fn a_server_needs_the_certificate_of_its_datacenter_and_the_key() {
    let authority = Authority::new();
    let [of_server, of_client] =
        [SERVER, "client.dc1.consul"].map(|name| Secret::of(&authority, &authority.issue(name, 1)));
    let first = of_server.start(&["-server", "-bootstrap", STRICT, KEY]);
    assert!(first.consul().ready().put("a", "kept"));
    let client = of_client.start(&[&join(&first), STRICT]);
    let second = of_server.start(&["-server", &join(&first), STRICT, KEY]);
    for member in [&client, &second] {
        assert_eq!(member.consul().ready().get("kv/a?raw").text(), "kept");
    }
    let external = json!({ "Node": "db", "Address": "10.0.0.9" }).to_string();
    assert_eq!(client.consul().request("PUT", "catalog/register", external).status, 200);
    // A server that does not vote yet must not let a rolling update go on.
    let readiness = || HttpClient::dial(second.consul().address).get("/readyz");
    eventually("a server without a vote", || readiness().text().contains("no vote yet").then_some(()));
    of_server.start(&["-server", &join(&first), STRICT, OTHER_KEY]).daemon.log.until("another server refused this one");

    let only_common_name = authority.issue_with(SERVER, 2, |params| {
        params.subject_alt_names = vec![SanType::DnsName("client.dc1.consul".try_into().unwrap())];
    });
    let others = ["client.dc1.consul", "server.dc2.consul", "server.global.nomad"].map(|name| authority.issue(name, 3));
    for identity in others.iter().chain([&only_common_name]) {
        let mut peer = Peer::dial(first.daemon.rpc).secure(&authority.client(Some(identity)), SERVER).unwrap();
        peer.write(&[2]);
        // An admitted link would wait for the hello for five seconds.
        assert!(matches!(peer.read(std::time::Instant::now() + Duration::from_secs(4)), Read1::End(_)));
    }
    first.daemon.log.until(NO_SERVER);
    assert!(introduce(&first, &authority, "n\n").is_err());
    first.daemon.log.until("does not have auto_encrypt.allow_tls");
    Container::at(own_address(), &[&join(&first)]).daemon.log.until("server cannot be reached");
    first.daemon.log.until("non-TLS connection");
    // The agent's own ports would lend its certificate to every local program.
    for name in ["rpc", "http"] {
        assert!(matches!(Peer::dial(listener(&first.daemon, name)).read(default_deadline()), Read1::End(_)));
    }
    assert_eq!(first.daemon.log.count("can read everything") + first.daemon.log.count("whoever has its key"), 0);
}

#[test]
fn a_site_needs_the_certificate_of_a_server_of_its_own_datacenter() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let secret =
        |authority: &Authority, site| Secret::of(authority, &authority.issue(&format!("server.{site}.consul"), 1));
    let own = secret(&authority, "dc1");
    let first = own.start(&["-server", "-bootstrap", STRICT]);
    let wan = format!("-retry-join-wan={}", first.daemon.rpc);
    let (of_stranger, of_second) = (secret(&stranger, "dc3"), secret(&authority, "dc2"));
    of_stranger.start(&["-server", "-bootstrap", "-datacenter=dc3", STRICT, &wan]).daemon.log.until("has no link");
    Container::at(own_address(), &["-dev", "-datacenter=dc4", &wan]).daemon.log.until("has no link");
    let second = of_second.start(&["-server", "-bootstrap", "-datacenter=dc2", STRICT, &wan]);
    sites::until_linked(&first, "dc2");
    sites::until_linked(&second, "dc1");
    assert_eq!(first.consul().get("catalog/datacenters").json(), json!(["dc1", "dc2"]));
}

#[test]
fn a_client_without_a_certificate_needs_a_token_for_its_node() {
    let authority = Authority::new();
    let secret = Secret::of(&authority, &authority.issue(SERVER, 1));
    let acl = |tokens: &str| format!("-hcl=acl {{ enabled = true default_policy = \"deny\" tokens {{ {tokens} }} }}");
    let allows = "-hcl=auto_encrypt { allow_tls = true }";
    let server = secret.start(&["-server", "-bootstrap", STRICT, allows, &acl("initial_management = \"root\"")]);
    let root = server.consul().with_token("root").ready();
    let for_node = json!({ "NodeIdentities": [{ "NodeName": "web", "Datacenter": "dc1" }] }).to_string();
    let made = root.request("PUT", "acl/token", for_node).json();
    let token = made["SecretID"].as_str().unwrap();

    let https = own_address();
    let client = |node: &str, ca: &str| {
        let auto =
            format!("-hcl=auto_encrypt {{ tls = true }} node_name = {node:?} ports {{ https = {} }}", https.port());
        Container::at(own_address(), &[&join(&server), ca, &auto, &acl(&format!("agent = {token:?}"))])
    };
    client("db", &secret.ca()).daemon.log.until("needs a token with node:write");
    let stranger = Authority::new();
    client("web", &Secret::of(&stranger, &stranger.issue(SERVER, 1)).ca()).daemon.log.until("invalid peer certificate");
    let mut web = client("web", &secret.ca());
    assert!(web.consul().with_token("root").ready().put("a", ""));
    eventually("the client's node", || root.get("catalog/node/web").json().is_object().then_some(()));
    let at = SocketAddr::new(web.daemon.rpc.ip(), https.port());
    let error = Peer::dial(at).shake_hands(&authority.client(None), "localhost").err().unwrap();
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");

    for (text, why) in [("web\n", "node:write"), ("web\nguess", "does not know"), ("web", "End"), ("\nroot", "End")] {
        assert!(introduce(&server, &authority, text).err().unwrap().contains(why), "{text}");
    }
    let mut as_server = introduce(&server, &authority, "web\nroot").unwrap();
    as_server.write(&[2]);
    server.daemon.log.until(NO_SERVER);
    let mut conn = RpcConn::over(introduce(&server, &authority, &format!("web\n{token}")).unwrap(), 1);
    let id = "00000000-0000-4000-8000-000000000001";
    let node = json!({ "ID": id, "SecretID": id, "Name": "db", "Datacenter": "dc1", "Attributes": { "a": "b" } });
    let error = conn.call(0, "Node.Register", &json!({ "Node": node, "Region": "global" })).err();
    assert!(error.contains("only the node that it has connected as"), "{error}");

    let next = json!({ "SecretID": "next", "NodeIdentities": [{ "NodeName": "web", "Datacenter": "dc1" }] });
    assert_eq!(root.request("PUT", "acl/token", next.to_string()).status, 200);
    let set_token = |caller: Consul| caller.request("PUT", "agent/token/agent", r#"{"Token": "next"}"#).status;
    assert_eq!([web.consul(), web.consul().with_token("root")].map(set_token), [403, 200]);
    assert_eq!(root.request("DELETE", &format!("acl/token/{}", made["AccessorID"].as_str().unwrap()), "").status, 200);
    web.daemon.stop();
    let stored = fs::read_to_string(web.volume.path().join("holdfast/agent/default-token.json")).unwrap();
    assert_eq!(serde_json::from_str::<serde_json::Value>(&stored).unwrap()["agent_of_api"], "next");
    web.start_again();
    assert!(web.consul().with_token("root").ready().put("a", ""));
    let own = root.with_token("next").get("acl/token/self").json();
    assert_eq!(root.request("DELETE", &format!("acl/token/{}", own["AccessorID"].as_str().unwrap()), "").status, 200);
    web.daemon.log.until("does not know the client's token");
    assert_eq!(server.daemon.log.count(token) + web.daemon.log.count(token), 0);
}

#[test]
fn renewed_files_are_taken_up_and_a_refused_pair_stops_no_start() {
    let authority = Authority::new();
    let [old, new, unrelated] = [1, 2, 3].map(|serial| authority.issue(SERVER, serial));
    let (secret, port) = (Secret::of(&authority, &old), own_address().port());
    let demands = "-hcl=verify_incoming = true tls_min_version = \"TLSv1_3\"";
    let mut server = secret.start(&["-server", "-bootstrap", "-ui", demands, &format!("-https-port={port}")]);
    let (rpc, caller) = (server.daemon.rpc, authority.client(Some(&old)));
    let https = || Peer::dial(SocketAddr::new(rpc.ip(), port));
    let shows = |identity: &Identity| {
        let both = [Peer::dial(rpc).secure(&caller, SERVER), https().shake_hands(&caller, SERVER)];
        both.iter()
            .all(|peer| peer.as_ref().is_ok_and(|peer| peer.server_certificate() == **identity.certificate.der()))
    };
    let health =
        |server: &Container| HttpClient::dial(server.consul().address).get("/ui/api/v1/holdfast/health").text();
    server.consul().ready();
    assert!(shows(&old));
    assert!(https().shake_hands(&authority.client(None), SERVER).unwrap().read_error().is_some());
    let of_tls12 = authority.client_of(Some(&old), &[&rustls::version::TLS12]);
    assert!(https().shake_hands(&of_tls12, SERVER).is_err() && Peer::dial(rpc).secure(&of_tls12, SERVER).is_err());
    secret.files.show(&new);
    eventually("the new certificate", || shows(&new).then_some(()));

    fs::write(secret.files.folder.join("server.pem"), unrelated.certificate.pem()).unwrap();
    eventually("the refusal", || health(&server).contains("certificate_refused").then_some(()));
    assert!(shows(&new));
    server.daemon.stop();
    // Format 1 of the kept pair.
    let [cert, key] = ["server.pem", "server-key.pem"].map(|name| secret.files.folder.join(name));
    let (pem, key_pem) = (new.certificate.pem(), fs::read_to_string(&key).unwrap());
    let kept = format!("format 1 of {} and {}\n{pem}\n{key_pem}", cert.display(), key.display());
    assert!(fs::read_to_string(server.volume.path().join("holdfast/last-tls.pem")).unwrap() == kept);
    server.start_again();
    server.consul().ready();
    server.daemon.log.until("does not match the key");
    assert!(shows(&new));
    secret.files.show(&unrelated);
    eventually("the corrected files", || shows(&unrelated).then_some(()));
    until_healthy(&server.consul());
}

#[test]
fn a_refused_pair_for_https_stops_no_renewal_of_the_members_certificate() {
    let authority = Authority::new();
    let [old, new] = [1, 2].map(|serial| authority.issue(SERVER, serial));
    let [members, https] = [(); 2].map(|()| Secret::of(&authority, &old));
    let [cert, key] = ["server.pem", "server-key.pem"].map(|name| https.files.folder.join(name));
    let own = format!("-hcl=tls {{ https {{ cert_file = {cert:?} key_file = {key:?} }} }}");
    let server =
        members.start(&["-server", "-bootstrap", STRICT, &own, &format!("-https-port={}", own_address().port())]);
    server.consul().ready();
    fs::write(cert, new.certificate.pem()).unwrap();
    server.daemon.log.until("does not match the key");
    members.files.show(&new);
    eventually("the new certificate", || {
        let peer = Peer::dial(server.daemon.rpc).secure(&authority.client(Some(&old)), SERVER).ok()?;
        (peer.server_certificate() == **new.certificate.der()).then_some(())
    });
}

#[test]
fn consuls_reload_closes_the_port_to_members_without_tls() {
    let authority = Authority::new();
    let secret = Secret::of(&authority, &authority.issue(SERVER, 1));
    let file = secret.files.folder.join("verify.hcl");
    fs::write(&file, "verify_outgoing = true").unwrap();
    let server = secret.start(&["-server", "-bootstrap", &format!("-config-file={}", file.display())]);
    server.consul().ready();
    fs::write(&file, "verify_outgoing = true verify_incoming_rpc = true").unwrap();
    server.consul().request("PUT", "agent/reload", "");
    let _client = Container::at(own_address(), &[&join(&server)]);
    server.daemon.log.until("non-TLS connection");
}

#[test]
fn holdfasts_own_keys_reach_both_halves() {
    let authority = Authority::new();
    let secret = Secret::of(&authority, &authority.issue("server.global.nomad", 1));
    let files = [("ca", "ca.pem"), ("cert", "server.pem"), ("key", "server-key.pem")];
    let [ca, cert, key] =
        files.map(|(key, name)| format!("--set=tls.{key}_file={}", secret.files.folder.join(name).display()));
    let server = Container::at(own_address(), &["-dev", "--set=tls.rpc=true", &ca, &cert, &key]);
    server.consul().ready();
    until_healthy(&server.consul());
    assert!(Peer::dial(server.daemon.rpc).secure(&authority.client(None), "server.global.nomad").is_ok());
}

#[test]
fn a_server_that_only_has_files_serves_clients_with_and_without_tls() {
    let authority = Authority::new();
    let secret = Secret::of(&authority, &authority.issue(SERVER, 1));
    let server = secret.start(&["-server", "-bootstrap"]);
    server.consul().ready();
    secret.start(&[&join(&server), "-hcl=verify_outgoing = true"]).consul().ready();
    Container::at(own_address(), &[&join(&server)]).consul().ready();
    // Files that nothing needs stop no start.
    fs::remove_file(secret.files.folder.join("ca.pem")).unwrap();
    secret.start(&["-server", "-bootstrap"]).consul().ready();
}
