//! A relay with the certificates of `holdfast tls`, in front of a server with mutual TLS.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::TempDir;

use crate::rig::cli::{Ran, program};
use crate::rig::nodes::{id, registration};
use crate::rig::peer::Peer;
use crate::rig::rpc::RpcConn;
use crate::rig::{Daemon, Setup, Value, eventually, json};

const TRUST: &str = "trusted_relays = [\"relay.global.nomad\"]";

/// A CA, a certificate of each kind, and an empty revocation list.
struct Certificates(TempDir);

impl Certificates {
    fn new() -> Certificates {
        let certificates = Certificates(tempfile::tempdir().unwrap());
        for line in ["ca", "cert --server", "cert --client", "cert --cli", "cert --relay", "crl"] {
            certificates.tls(line);
        }
        certificates
    }

    fn tls(&self, line: &str) {
        Ran::of(program().current_dir(self.0.path()).arg("tls").args(line.split(' ')).output().unwrap()).ok();
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    /// Returns the lines that name a certificate and its key.
    fn pair(&self, stem: &str) -> String {
        let (cert, key) = (self.path(&format!("{stem}.pem")), self.path(&format!("{stem}-key.pem")));
        format!("cert_file = {cert:?}\nkey_file = {key:?}")
    }

    fn server(&self, tls: &str) -> Daemon {
        let (ca, crl, audit, own) =
            (self.path("ca.pem"), self.path("crl.pem"), self.path("audit"), self.pair("server"));
        Daemon::start(&format!(
            "[audit]\nfile = {audit:?}\n[tls]\nrpc = true\nca_file = {ca:?}\ncrl_file = {crl:?}\n{own}\n{tls}"
        ))
    }

    /// Returns a relay that listens with the certificate `listens`, and has more lines in `[relay]`.
    fn relay(&self, server: SocketAddr, listens: &str, relay: &str) -> Setup {
        let (ca, unix, own) = (self.path("ca.pem"), self.path("relay.sock"), self.pair(listens));
        Setup::new(&format!(
            "role = \"relay\"\nname = \"web1\"\n[listen]\nunix = {unix:?}\n[relay]\nservers = [\"{server}\"]\n{relay}\n\
             [tls]\nrpc = true\nca_file = {ca:?}\n{own}\n"
        ))
    }

    /// Connects with the certificate `stem`, from an address that is neither the relay's nor the server's.
    fn dial(&self, to: SocketAddr, stem: &str, first: u8) -> RpcConn {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(self.path("ca.pem")).unwrap()).unwrap();
        let chain = vec![CertificateDer::from_pem_file(self.path(&format!("{stem}.pem"))).unwrap()];
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{stem}-key.pem"))).unwrap();
        let builder = ClientConfig::builder_with_provider(crate::rig::tls::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
        let config = Arc::new(builder.with_client_auth_cert(chain, key).unwrap());
        let peer = Peer::dial_from([127, 0, 0, 7].into(), to).unwrap();
        RpcConn::over(peer.secure(&config, "localhost").unwrap(), first)
    }
}

/// Returns the error of a call, which is empty on success.
fn error_of(mut conn: RpcConn, method: &str, body: &Value) -> String {
    let stream = conn.open();
    conn.call(stream, method, body).error.replace("rpc error: ", "")
}

fn dial_unix(file: &Path) -> RpcConn {
    let socket = std::os::fd::OwnedFd::from(UnixStream::connect(file).unwrap());
    RpcConn::over(Peer::over_unix(socket), 6)
}

/// Runs `holdfastd -t`. Returns whether it succeeded, and what it printed.
fn check(setup: &Setup) -> (bool, String) {
    let output = setup.command().arg("-t").output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn callers_get_the_same_verdict_through_a_relay_with_any_certificate() {
    let certificates = Certificates::new();
    let (own, none) = (certificates.pair("relay-client"), String::new());
    for (trust, listens, dials, warning) in [
        (TRUST, "relay", &own, None),
        ("", "relay", &own, None),
        ("", "client", &none, Some("agents cannot use this relay")),
        ("", "server", &none, Some("can join the cluster")),
    ] {
        certificates.tls("cert --client --name stolen --force");
        let server = certificates.server(trust);
        let setup = certificates.relay(server.rpc, listens, dials);
        let (passes, output) = check(&setup);
        assert!(
            passes && warning.map_or(!output.contains("tls cert"), |text| output.contains(text)),
            "{listens}: {output}"
        );
        let relay = setup.start();
        relay.reload();

        let register =
            |stem: &str| error_of(certificates.dial(relay.rpc, stem, 6), "Node.Register", &registration(&id(1)));
        let list = json!({ "Region": "global" });
        assert_eq!(register("cli"), "Permission denied", "{listens}");
        assert_eq!(error_of(certificates.dial(relay.rpc, "cli", 6), "Node.List", &list), "");
        let local = || dial_unix(&certificates.path("relay.sock"));
        assert_eq!(error_of(local(), "Node.Register", &registration(&id(1))), "Permission denied", "{listens}");
        assert_eq!(error_of(local(), "Node.List", &list), "");
        assert_eq!((register("client"), register("stolen")), Default::default(), "{listens}");

        // Only the server has the revocation list.
        let mut events = certificates.dial(relay.rpc, "stolen", 6);
        let stream = events.open_kind(5);
        for part in [json!({ "Method": "Event.Stream" }), json!({ "Region": "global", "Topics": { "Node": ["*"] } })] {
            events.send(stream, &crate::rig::msgpack::pack(&part));
        }
        assert_eq!(events.value(stream)["Error"], "");
        assert_eq!(events.value(stream)["Error"], Value::Null);
        certificates.tls("crl --revoke stolen.pem");
        server.reload();
        assert_eq!((register("client").as_str(), register("stolen").as_str()), ("", "Permission denied"), "{listens}");
        let error =
            eventually("the stream's end", || Some(events.value(stream)["Error"].clone()).filter(Value::is_object));
        assert!(error.to_string().contains("Permission denied"), "{error}");

        let line = eventually("the audit line", || {
            let text = fs::read_to_string(certificates.path("audit")).ok()?;
            serde_json::from_str::<Value>(text.lines().rfind(|line| line.contains("\"refused\""))?).ok()
        });
        let is_trusted = trust == TRUST || listens == "server";
        assert_eq!(line["peer"].as_str().unwrap().starts_with("127.0.0.7:"), is_trusted, "{line}");
        assert_eq!(line["relay_name"] == "web1", is_trusted, "{line}");
        fs::remove_file(certificates.path("audit")).unwrap();
    }
}

#[test]
fn the_certificate_that_a_relay_listens_with_proves_no_membership() {
    let certificates = Certificates::new();
    let (passes, output) = check(&certificates.relay(([127, 0, 0, 1], 1).into(), "relay", ""));
    assert!(!passes && output.contains("relay.cert_file"), "{output}");

    let (ca, own) = (certificates.path("ca.pem"), certificates.pair("relay"));
    let tls = format!("[tls]\nrpc = true\nca_file = {ca:?}");
    let joining = |other: &Daemon, own: &str| {
        let config = format!("[cluster]\nbootstrap_expect = 2\njoin = [\"{}\"]\n{tls}\n{own}", other.rpc);
        Setup::new(&config).without_leader().start()
    };
    let waiting =
        |own: &str| Setup::new(&format!("[cluster]\nbootstrap_expect = 2\n{tls}\n{own}")).without_leader().start();
    let impostor = waiting(&own);
    joining(&impostor, &certificates.pair("server")).log.until("the peer's certificate is a relay's");
    let server = waiting(&certificates.pair("server"));
    let _impostor = joining(&server, &own);
    server.log.until("failed TLS handshake");
}
