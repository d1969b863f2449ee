//! An issuer of JWTs, with its key set and its discovery document on a port of loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

/// What the issuer does.
#[derive(Default)]
pub struct Script {
    /// The number of the only key in the key set.
    pub key: u8,
    /// The whole response to every request, in place of the right one.
    pub response: Option<String>,
    pub requests: usize,
    /// The header `Authorization` of the last request.
    pub authorization: String,
}

pub struct Issuer {
    pub url: String,
    pub script: Arc<Mutex<Script>>,
}

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn serve(mut stream: impl Read + Write, url: &str, script: &Mutex<Script>) {
    let head: Vec<_> =
        BufReader::new(&mut stream).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
    let mut script = script.lock().unwrap();
    script.requests += 1;
    script.authorization = head.iter().find_map(|line| line.strip_prefix("Authorization: ")).unwrap_or_default().into();
    let x = URL_SAFE_NO_PAD.encode(key(script.key).public_key());
    let response = match head.first().and_then(|line| line.split(' ').nth(1)) {
        Some("/keys") => json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": script.key.to_string(), "x": x }] }),
        Some("/moved") => {
            return drop(stream.write_all(b"HTTP/1.1 302 X\r\nLocation: keys\r\nContent-Length: 0\r\n\r\n"));
        }
        _ => json!({ "issuer": url, "jwks_uri": format!("{url}/moved") }),
    };
    let response = script.response.clone().unwrap_or_else(|| format!("HTTP/1.1 200 OK\r\n\r\n{response}"));
    _ = stream.write_all(response.as_bytes()).and_then(|()| stream.flush());
}

impl Issuer {
    /// Starts an issuer whose key set is at `/keys`.
    pub fn start(tls: Option<Arc<ServerConfig>>) -> Issuer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http{}://{}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let issuer = Issuer { url: url.clone(), script: Arc::default() };
        let script = Arc::clone(&issuer.script);
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                match tls.clone() {
                    Some(tls) => serve(StreamOwned::new(ServerConnection::new(tls).unwrap(), socket), &url, &script),
                    None => serve(socket, &url, &script),
                }
            }
        });
        issuer
    }

    /// Returns the body of a login to the method `jobs`, with a JWT that this key has signed.
    pub fn login(&self, number: u8, subject: &str) -> Value {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let claims = json!({ "iss": self.url, "aud": "consul.io", "sub": subject, "iat": now, "exp": now + 3600 });
        let parts = [json!({ "alg": "EdDSA", "kid": number.to_string() }), claims];
        let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let jwt = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(key(number).sign(signed.as_bytes())));
        json!({ "AuthMethod": "jobs", "BearerToken": jwt, "Meta": { "requested_by": subject } })
    }

    /// Returns the method `jobs`, and its rule, which binds the service that the subject names.
    pub fn method(&self) -> [Value; 2] {
        let config = json!({
            "JWKSURL": format!("{}/keys", self.url), "BoundAudiences": ["consul.io"], "ClaimMappings": { "sub": "job" },
        });
        [
            json!({ "Name": "jobs", "Type": "jwt", "MaxTokenTTL": "1h0m0s", "Config": config }),
            json!({ "AuthMethod": "jobs", "BindType": "service", "BindName": "${value.job}", "Selector": "job in value" }),
        ]
    }
}
