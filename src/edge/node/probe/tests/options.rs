//! The probes that only programs can register: with a method, a body, warnings and redirects, and over gRPC.

use super::*;
use crate::base::host::Host;
use crate::base::service::{HttpOptions, Trust};
use crate::wire::crypto;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

impl Rig {
    fn registered(&self, probe: Probe, timeout: Duration) -> String {
        let node = Config::parse("f", "data_dir = '/d'", &Overrides::default(), "h").unwrap().node;
        let tls = CheckTls::read(&node, None).unwrap().with_registered(None).of(&probe);
        self.prober.probe(0, probe, timeout, tls).map_or_else(|why| why, |()| self.result())
    }

    fn http(&self, url: &str, options: HttpOptions) -> String {
        self.registered(Probe::Http(url.to_owned(), Box::new(options)), LONG)
    }
}

fn options(method: &str, body: &str) -> HttpOptions {
    let (method, body) = (method.to_owned(), body.to_owned());
    HttpOptions { method, body, follows_redirects: true, warns: true, trust: Trust::Any, ..HttpOptions::default() }
}

fn with_secrets(method: &str) -> HttpOptions {
    let headers = [("X-Key", "hunter1"), ("Host", "shop")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    HttpOptions { headers: headers.into(), server_name: Host::parse("shop"), ..options(method, r#"{"a":"hunter2"}"#) }
}

fn redirect(status: u16, location: &str) -> String {
    format!("HTTP/1.1 {status} Moved\r\nlocation: {location}\r\nContent-Length: 2\r\n\r\nno")
}

fn read_with_body(stream: &mut impl Read) -> String {
    let mut request = read_request(stream);
    let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    stream.take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();
    request
}

/// A server that gives its responses in turn, and leaves it to the probe to close each connection.
struct Site {
    listener: TcpListener,
    address: SocketAddr,
}

impl Site {
    fn new() -> Site {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Site { address: listener.local_addr().unwrap(), listener }
    }

    /// Returns the requests.
    fn answer(&self, responses: Vec<String>) -> Receiver<String> {
        let (listener, (sender, requests)) = (self.listener.try_clone().unwrap(), crossbeam_channel::unbounded());
        thread::spawn(move || {
            for response in responses {
                let mut stream = listener.accept().unwrap().0;
                let _ = sender.send(read_with_body(&mut stream));
                let _ = stream.write_all(response.as_bytes());
                read_request(&mut stream);
            }
        });
        requests
    }
}

/// Returns the server's side of a TLS connection, with a self-signed certificate.
fn tls_server(protocols: &[&str]) -> ServerConnection {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate = rcgen::CertificateParams::new(["shop".to_owned()]).unwrap().self_signed(&key).unwrap();
    let builder = ServerConfig::builder_with_provider(crypto::provider());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let mut config = builder.with_single_cert(vec![certificate.der().clone()], key).unwrap();
    config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    ServerConnection::new(Arc::new(config)).unwrap()
}

#[test]
fn the_method_and_the_body_are_sent() {
    let (rig, site) = (Rig::new(), Site::new());
    let url = format!("http://{}/a", site.address);
    for (method, body, end) in [
        ("POST", "\u{e9}", "close\r\nContent-Length: 2\r\n\r\n\u{e9}"),
        ("PUT", "", "close\r\nContent-Length: 0\r\n\r\n"),
        ("OPTIONS", "", "close\r\n\r\n"),
    ] {
        let requests = site.answer(vec![OK.to_owned()]);
        assert_eq!(rig.http(&url, options(method, body)), "passes");
        let request = requests.recv().unwrap();
        assert!(request.starts_with(&format!("{method} /a HTTP/1.1\r\n")) && request.ends_with(end), "{request}");
    }
    site.answer(vec!["HTTP/1.1 503 No\r\nContent-Length: 9\r\n\r\n".to_owned()]);
    assert_eq!(rig.http(&url, options("HEAD", "")), "status 503");
}

#[test]
fn a_check_can_neither_remove_the_mark_nor_add_a_request_without_it() {
    let (rig, site) = (Rig::new(), Site::new());
    let url = format!("http://{}", site.address);
    let header =
        |name: &str, value: &str| HttpOptions { headers: vec![(name.into(), value.into())], ..options("", "x") };
    let requests = site.answer(vec![OK.to_owned()]);
    assert_eq!(rig.http(&url, header("Holdfast-Check", "")), "passes");
    assert_eq!(requests.recv().unwrap().lines().nth(2), Some("holdfast-check: 1"));
    assert_eq!(rig.http(&url, options("PUT / HTTP/1.0\n\nGET", "")), "the method must be one word");
    assert!(rig.http(&url, header("Content-Length", "0")).ends_with("cannot be set"));
}

#[test]
fn status_429_warns_only_if_the_check_says_so() {
    let (rig, site) = (Rig::new(), Site::new());
    for (status, warns, result) in
        [(429, true, "warning: status 429\nbusy"), (429, false, "status 429\nbusy"), (503, true, "status 503\nbusy")]
    {
        site.answer(vec![format!("HTTP/1.1 {status} No\r\nContent-Length: 4\r\n\r\nbusy")]);
        assert_eq!(rig.http(&format!("http://{}", site.address), HttpOptions { warns, ..options("", "") }), result);
    }
}

#[test]
fn only_307_and_308_keep_the_method_and_the_body() {
    let (rig, site) = (Rig::new(), Site::new());
    for (status, method, next) in
        [(301, "POST", "GET"), (302, "PUT", "GET"), (303, "HEAD", "HEAD"), (307, "POST", "POST"), (308, "PUT", "PUT")]
    {
        let requests = site.answer(vec![redirect(status, "../c?d"), OK.to_owned()]);
        assert_eq!(rig.http(&format!("http://u:p@{}/a/b/", site.address), with_secrets(method)), "passes");
        let request = requests.iter().nth(1).unwrap();
        assert!(request.starts_with(&format!("{next} /a/c?d HTTP/1.1\r\nHost: shop\r\n")), "{request}");
        assert!(request.contains("X-Key: hunter1") && request.contains("Basic dTpw"), "{request}");
        assert_eq!(request.contains("hunter2"), status > 303, "{request}");
    }
}

#[test]
fn no_secret_follows_a_redirect_to_another_host_or_port_or_back() {
    let (rig, first, second) = (Rig::new(), Site::new(), Site::new());
    let (url, port) = (format!("http://u:p@{}", first.address), first.address.port());
    let bare = |host: &str| {
        let headers = "holdfast-check: 1\r\nUser-Agent: holdfast-check\r\nAccept: */*\r\nConnection: close";
        format!("POST / HTTP/1.1\r\nHost: {host}\r\n{headers}\r\nContent-Length: 0\r\n\r\n")
    };
    let at_first = first.answer(vec![redirect(307, &format!("//{}", second.address)), OK.to_owned()]);
    let at_second = second.answer(vec![redirect(308, &format!("http://{}", first.address))]);
    assert_eq!(rig.http(&url, with_secrets("POST")), "passes");
    assert_eq!(at_second.recv().unwrap(), bare(&second.address.to_string()));
    assert_eq!(at_first.iter().nth(1).unwrap(), bare(&first.address.to_string()));

    let requests = first.answer(vec![redirect(307, &format!("http://two:{port}")), OK.to_owned()]);
    assert_eq!(rig.http(&url, with_secrets("POST")), "passes");
    assert_eq!(requests.iter().nth(1).unwrap(), bare(&format!("two:{port}")));
}

#[test]
fn a_redirect_leads_to_https_without_secrets_or_the_server_name() {
    let (Site { listener, address }, (sender, seen)) = (Site::new(), crossbeam_channel::bounded(1));
    thread::spawn(move || {
        let mut plain = listener.accept().unwrap().0;
        read_with_body(&mut plain);
        plain.write_all(redirect(307, &format!("https://{address}/")).as_bytes()).unwrap();
        let mut stream = StreamOwned::new(tls_server(&[]), listener.accept().unwrap().0);
        let request = read_with_body(&mut stream);
        sender.send((request, stream.conn.server_name().map(str::to_owned))).unwrap();
        stream.write_all(OK.as_bytes()).unwrap();
    });
    assert_eq!(Rig::new().http(&format!("http://u:p@{address}"), with_secrets("POST")), "passes");
    let (request, name) = seen.recv().unwrap();
    assert!(!["hunter", "shop", "Basic"].iter().any(|secret| request.contains(secret)), "{request}");
    assert_eq!(name, None);
}

#[test]
fn redirects_are_limited_in_number_and_share_the_timeout() {
    let (rig, site) = (Rig::new(), Site::new());
    let url = format!("http://{}", site.address);
    for (last, result) in [(OK.to_owned(), "passes"), (redirect(302, "/"), "stopped after 10 redirects")] {
        let requests = site.answer([vec![redirect(302, "/"); 9], vec![last]].concat());
        assert_eq!(rig.http(&url, options("", "")), result);
        assert_eq!(requests.iter().count(), 10);
    }
    thread::spawn(move || {
        for mut stream in site.listener.incoming().flatten().take(10) {
            read_request(&mut stream);
            thread::sleep(Duration::from_millis(200));
            let _ = stream.write_all(redirect(302, "/").as_bytes());
        }
    });
    let probe = Probe::Http(url, Box::new(options("", "")));
    assert_eq!(rig.registered(probe, Duration::from_millis(300)), "no answer within 300ms");
}

#[test]
fn a_redirect_that_is_not_followed_fails() {
    let (rig, site) = (Rig::new(), Site::new());
    let invalid = "status 302 with an invalid Location: must be a URL that begins with http:// or https://";
    for (response, follows_redirects, result) in [
        (redirect(302, "/"), false, "status 302\nno"),
        (redirect(302, ""), true, "status 302\nno"),
        (redirect(300, "/"), true, "status 300\nno"),
        (redirect(302, "ftp://u:hunter2@two/"), true, invalid),
        (redirect(302, "//unknown/"), true, "cannot resolve the host name"),
        (redirect(302, &format!("/a#{:02048}", 0)), true, "status 302 with a Location of more than 2048 bytes"),
    ] {
        site.answer(vec![response]);
        let options = HttpOptions { follows_redirects, ..options("", "") };
        assert_eq!(rig.http(&format!("http://{}", site.address), options), result);
    }
}

#[test]
fn no_output_shows_a_secret_of_the_body_or_of_a_location() {
    let (rig, site) = (Rig::new(), Site::new());
    let location = format!("http://u:hunter3@{}/t/hunter4?k=hunter%35#f=hunter6", site.address);
    let text = format!("{location} hunter1 hunter2 hunter5");
    let echo = |status| format!("HTTP/1.1 {status} No\nLocation: {location}\nContent-Length: {}\n\n{text}", text.len());
    let shown = format!("http://u:***@{}/***?k=***#f=*** *** *** ***", site.address);
    let url = format!("http://{}", site.address);
    site.answer(vec![echo(302)]);
    let unfollowed = HttpOptions { follows_redirects: false, ..with_secrets("POST") };
    assert_eq!(rig.http(&url, unfollowed), format!("status 302\n{shown}"));
    site.answer(vec![redirect(302, &location), echo(500).replacen("Location", "Other", 1)]);
    assert_eq!(rig.http(&url, with_secrets("POST")), format!("status 500\n{shown}"));
    site.answer(vec![echo(500).replacen("?k=", &format!("?{}k=", "abc&".repeat(600)), 1)]);
    assert_eq!(rig.http(&url, with_secrets("POST")), "status 500");
}

#[test]
fn probes_that_have_reported_do_not_pile_up() {
    let (rig, site) = (Rig::new(), Site::new());
    let mut streams = Vec::new();
    for _ in 0..=DRAINING_MAX {
        rig.prober.probe(0, Probe::Http(format!("http://{}", site.address), Box::default()), LONG, None).unwrap();
        let mut stream = site.listener.accept().unwrap().0;
        read_request(&mut stream);
        stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        assert_eq!(rig.result(), "passes");
        streams.push(stream);
    }
    streams[0].set_read_timeout(Some(LONG / 2)).unwrap();
    assert_eq!(streams[0].read(&mut [0]).unwrap(), 0);
}

#[test]
fn a_grpc_probe_offers_h2_and_its_server_name() {
    let (sender, seen) = crossbeam_channel::bounded(1);
    let port = serve(move |stream| {
        let mut stream = StreamOwned::new(tls_server(&["http/1.1", "h2"]), stream);
        let preface = read_request(&mut stream);
        let protocol = String::from_utf8_lossy(stream.conn.alpn_protocol().unwrap());
        sender.send(format!("{} {protocol} {}", preface.trim(), stream.conn.server_name().unwrap())).unwrap();
        stream.write_all(OK.as_bytes()).unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let probe = Probe::Grpc(format!("two:{port}/a/b"), Some(Box::new(with_secrets(""))));
    assert_eq!(Rig::new().registered(probe, LONG), "the answer is not HTTP/2");
    assert_eq!(seen.recv().unwrap(), "PRI * HTTP/2.0 h2 shop");
}

#[test]
fn a_tls_probe_passes_only_after_a_handshake() {
    let probe = |port| Probe::Tls(format!("two:{port}"), Box::new(with_secrets("")));
    let secure = serve(|stream| _ = StreamOwned::new(tls_server(&[]), stream).read_to_end(&mut Vec::new()));
    assert_eq!(Rig::new().registered(probe(secure), LONG), "passes");
    let plain = serve(|mut stream| {
        stream.write_all(OK.as_bytes()).unwrap();
        let _ = stream.read_to_end(&mut Vec::new());
    });
    assert_eq!(Rig::new().registered(probe(plain), LONG), "the answer is not TLS");
}
