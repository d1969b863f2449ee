//! Runs probes against servers on loopback.

mod options;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use rustls_pki_types::PrivateKeyDer;

use super::*;
use crate::config::{Config, Overrides};
use crate::wire::crypto;

/// A timeout that no test reaches.
const LONG: Duration = Duration::from_secs(60);

struct Rig {
    prober: Prober,
    results: Receiver<NodeInput>,
}

/// Stands in for the system's resolver. Nothing listens at the first address of `two`.
fn resolve(name: &str) -> Addresses {
    Ok(match name {
        "two" => vec![([127, 0, 0, 2], 0).into(), ([127, 0, 0, 1], 0).into()],
        "unknown" => return Err("no such host".to_owned()),
        _ => {
            thread::sleep(LONG);
            Vec::new()
        }
    })
}

impl Rig {
    fn new() -> Rig {
        let (sender, results) = crossbeam_channel::unbounded();
        let prober = Prober::with_resolver(Box::new(move |input| sender.send(input).is_ok()), resolve).unwrap();
        Rig { prober, results }
    }

    /// Runs a probe of a URL or an address, and returns `passes` or the reason. No other probe may end meanwhile.
    fn run(&self, target: &str, timeout: Duration) -> String {
        let probe =
            if target.contains("://") { Probe::Http(target.into(), Box::default()) } else { Probe::Tcp(target.into()) };
        self.prober.probe(0, probe, timeout, None).unwrap();
        self.result()
    }

    /// Runs the probe of a check with these keys.
    fn check(&self, keys: &str) -> String {
        let text = format!("data_dir = '/d'\n[[node.service]]\nname = 'a'\nport = 1\n[node.service.check]\n{keys}");
        let node = Config::parse("f", &text, &Overrides::default(), "h").unwrap().node;
        let probe = node.services[0].checks[0].probe().unwrap().probe.clone();
        let tls = CheckTls::read(&node, None).unwrap().of(&probe);
        self.prober.probe(0, probe, LONG, tls).unwrap();
        self.result()
    }

    fn result(&self) -> String {
        match self.results.recv_timeout(LONG / 2).unwrap() {
            NodeInput::Probed { ticket: 0, result } => result.err().unwrap_or_else(|| "passes".to_owned()),
            NodeInput::Warned { ticket: 0, output } => format!("warning: {output}"),
            other => panic!("{other:?}"),
        }
    }
}

/// Serves one connection, and returns the port.
fn serve(handle: impl FnOnce(TcpStream) + Send + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || handle(listener.accept().unwrap().0));
    port
}

fn read_request(stream: &mut impl Read) -> String {
    let (mut request, mut byte) = (Vec::new(), [0]);
    while !request.ends_with(b"\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
        request.extend(byte);
    }
    String::from_utf8(request).unwrap()
}

#[test]
fn a_tcp_probe_passes_if_any_address_accepts() {
    let rig = Rig::new();
    assert_eq!(rig.run(&format!("127.0.0.1:{}", serve(drop)), LONG), "passes");
    assert_eq!(rig.run(&format!("two:{}", serve(drop)), LONG), "passes");
    let unused = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    unused.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    assert_eq!(rig.run(&unused.local_addr().unwrap().as_socket().unwrap().to_string(), LONG), "connection refused");
    assert_eq!(rig.run("unknown:1", LONG), "cannot resolve the host name");
}

#[test]
fn only_the_final_status_decides() {
    let rig = Rig::new();
    for (response, result) in [
        ("HTTP/1.1 200 OK\r\n\r\n", "passes"),
        ("HTTP/1.0 204\r\n\r\n", "passes"),
        ("HTTP/1.1 103 Early Hints\r\nLink: a\r\n\r\nHTTP/1.1 503 No\r\n\r\ndb down\r\n", "status 503\ndb down"),
        ("HTTP/1.1 500 No\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nab\r\n1\r\nc\r\n0\r\n\r\n", "status 500\nabc"),
        ("HTTP/1.1 302 Found\r\nLocation: /\r\n\r\n", "status 302"),
        ("HTTP/1.1 2000 OK\r\n\r\n", "the answer is not HTTP"),
        ("SSH-2.0\r\n", "the answer is not HTTP"),
        ("HTTP/1.1 20", "the answer is incomplete"),
        ("HTTP/1.1 200 OK\r\nServer: a", "the answer is incomplete"),
        ("HTTP/1.1 100 Continue\n\nHTTP/1.1 200 OK\n\n", "passes"),
        ("HTTP/1.x 200 OK\r\n\r\n", "the answer is not HTTP"),
        ("HTTP/1.1 +20 OK\r\n\r\n", "the answer is not HTTP"),
        ("HTTP/1.1 200 OK\r\nContent-Length: 1, 2\r\n\r\n", "the answer has an invalid Content-Length"),
    ] {
        let port = serve(move |mut stream| {
            read_request(&mut stream);
            stream.set_nodelay(true).unwrap();
            let _ = response.bytes().try_for_each(|byte| stream.write_all(&[byte]));
        });
        assert_eq!(rig.run(&format!("http://127.0.0.1:{port}"), LONG), result, "{response}");
    }
}

#[test]
fn the_request_has_the_host_and_the_credentials() {
    let (sender, requests) = crossbeam_channel::bounded(1);
    let port = serve(move |mut stream| sender.send(read_request(&mut stream)).unwrap());
    let reason = Rig::new().run(&format!("http://u:p@two:{port}/health?a=b#c"), LONG);
    assert_eq!(reason, "connection closed without an answer");
    let request = requests.recv_timeout(LONG).unwrap();
    assert!(request.starts_with(&format!("GET /health?a=b HTTP/1.1\r\nHost: two:{port}\r\n")), "{request}");
    assert!(request.ends_with("\r\nAuthorization: Basic dTpw\r\n\r\n"), "{request}");
}

#[test]
fn a_response_that_repeats_the_request_shows_none_of_its_secrets() {
    for header in ["X-Key = 'hunter2'", "Authorization = 'Bearer hunter2='", "Cookie = 'a=hunter2; b=c'"] {
        let port = serve(|mut stream| {
            let request = read_request(&mut stream);
            write!(stream, "HTTP/1.1 401 No\r\n\r\n{request}wrong: hunter2, hunter3, hunter4 and hunte").unwrap();
        });
        let output =
            Rig::new().check(&format!("http = 'http://u:hunter3@127.0.0.1:{port}/a?k=hunter%34'\nheaders.{header}"));
        assert!(output.starts_with("status 401\nGET /a?k=*** HTTP/1.1\n"), "{output}");
        assert!(!output.contains("hunt") && !output.contains("dTpodW50"), "{output}");
    }
}

#[test]
fn the_probe_closes_a_connection_that_the_server_keeps() {
    let (rig, (sender, closed)) = (Rig::new(), crossbeam_channel::bounded(1));
    let port = serve(move |mut stream| {
        read_request(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").unwrap();
        sender.send(read_request(&mut stream)).unwrap();
    });
    assert_eq!(rig.run(&format!("http://127.0.0.1:{port}"), LONG), "passes");
    assert_eq!(closed.recv_timeout(LONG / 2).unwrap(), "");
}

#[test]
fn an_endless_answer_is_cut_off() {
    let rig = Rig::new();
    for (start, pause_ms, timeout, result) in [
        ("HTTP/1.1 200 OK\r\n\r\n", 0, LONG, "passes"),
        ("HTTP/1.1 100 Continue\r\n", 0, LONG, "the answer is too long"),
        ("HTTP/1.1 100 Continue\r\n", 20, Duration::from_millis(200), "no answer within 200ms"),
    ] {
        let (sender, closed) = crossbeam_channel::bounded(1);
        let port = serve(move |mut stream| {
            let _ = stream.write_all(start.as_bytes());
            while stream.write_all(&[b'x'; 512]).is_ok() {
                thread::sleep(Duration::from_millis(pause_ms));
            }
            sender.send(()).unwrap();
        });
        assert_eq!(rig.run(&format!("http://127.0.0.1:{port}"), timeout), result);
        closed.recv_timeout(LONG / 2).unwrap();
    }
}

#[test]
fn stalled_probes_delay_no_other() {
    let rig = Rig::new();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    for ticket in 1..=256 {
        let url = if ticket % 8 == 0 { format!("http://slow{ticket}") } else { format!("http://{address}") };
        rig.prober.probe(ticket, Probe::Http(url, Box::default()), LONG, None).unwrap();
    }
    assert_eq!(rig.run(&format!("two:{}", serve(drop)), LONG), "passes");
    let short = Duration::from_millis(50);
    assert_eq!(rig.run(&format!("http://{address}"), short), "no answer within 50ms");
    assert_eq!(rig.run("slow8:1", short), "host name not resolved within 50ms");
}

#[test]
fn configured_headers_replace_the_default_ones() {
    let (sender, requests) = crossbeam_channel::bounded(1);
    let port = serve(move |mut stream| sender.send(read_request(&mut stream)).unwrap());
    Rig::new().check(&format!("http = 'http://127.0.0.1:{port}'\nheaders = {{ Accept = ['a', 'b'], host = 'shop' }}"));
    let headers =
        "host: shop\r\nholdfast-check: 1\r\nUser-Agent: holdfast-check\r\nConnection: close\r\nAccept: a\r\nAccept: b";
    assert_eq!(requests.recv_timeout(LONG).unwrap(), format!("GET / HTTP/1.1\r\n{headers}\r\n\r\n"));
}

#[test]
fn an_https_probe_verifies_the_certificate() {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let params = |common_name: &str, name: Option<&str>, until: i32| {
        let mut params = rcgen::CertificateParams::new(Vec::from_iter(name.map(str::to_owned))).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, common_name);
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        params
    };
    let [own, bare, expired] = [(Some("127.0.0.1"), 4000), (None, 4000), (Some("127.0.0.1"), 2000)]
        .map(|(name, until)| params("shop", name, until).self_signed(&key).unwrap());
    let ca = params("ca", None, 4000).self_signed(&key).unwrap();
    let issuer = rcgen::Issuer::new(params("ca", None, 4000), &key);
    let issued = rcgen::CertificateParams::new(["shop".to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
    let named = "tls_server_name = 'shop'";
    for (shown, trusted, keys, result) in [
        (&issued, Some(&ca), named, "passes"),
        (&issued, Some(&ca), "", "the certificate is for another host"),
        (&issued, Some(&own), named, "the certificate is from an unknown CA"),
        (&own, Some(&own), "", "passes"),
        (&own, Some(&own), named, "the certificate is for another host"),
        (&own, Some(&ca), "", "the certificate is from an unknown CA"),
        (&bare, Some(&bare), named, "passes"),
        (&bare, Some(&bare), "", "the certificate is for another host"),
        (&expired, Some(&expired), "", "the certificate has expired"),
        (&expired, None, "tls_skip_verify = true", "passes"),
    ] {
        let builder = ServerConfig::builder_with_provider(crypto::provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let server =
            builder.with_single_cert(vec![shown.der().clone()], PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        let connection = ServerConnection::new(Arc::new(server.unwrap())).unwrap();
        let port = serve(move |stream| {
            let mut stream = StreamOwned::new(connection, stream);
            read_request(&mut stream);
            let _ = stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n");
        });
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut keys = format!("http = 'https://127.0.0.1:{port}'\n{keys}\n");
        if let Some(trusted) = trusted {
            std::fs::write(file.path(), trusted.pem()).unwrap();
            keys += &format!("tls_ca_file = {:?}", file.path());
        }
        assert_eq!(Rig::new().check(&keys), result, "{keys}");
    }
}
