//! Reads Consul's address, credentials and TLS settings from the environment variables of Consul's own command line.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::ClientConfig;
use rustls::client::danger::ServerCertVerifier;
use rustls_pki_types::ServerName;

use crate::base::secret;
use crate::base::service::Trust;
use crate::client::TlsSettings;
use crate::config::consul::parse_flag;
use crate::config::node::url::CheckUrl;
use crate::edge::node::{server_verifier, verifier_of};
use crate::edge::storage::files::read_whole;
use crate::wire::pem::{self, PemError};

use super::http::{ANSWER_TIMEOUT, Consul};
use crate::wire::crypto;

const DEFAULT_ADDRESS: &str = "127.0.0.1:8500";
/// Maximum size of a token's file, in bytes.
const TOKEN_BYTES_MAX: u64 = 4096;
/// Maximum number of files that are read from `CONSUL_CAPATH`.
const CA_FILES_MAX: usize = 1024;

/// Returns the value of an environment variable, unless it is empty.
trait Lookup: Fn(&str) -> Option<String> {}
impl<F: Fn(&str) -> Option<String>> Lookup for F {}

/// Returns the client that the variables describe. No error repeats a value that may be secret.
pub(super) fn consul(lookup: impl Fn(&str) -> Option<String>) -> Result<Consul, String> {
    let given = lookup("CONSUL_HTTP_ADDR").unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
    let scheme = if flag(&lookup, "CONSUL_HTTP_SSL")? == Some(true) { "https" } else { "http" };
    let socket = given.strip_prefix("unix://");
    let url = match given.strip_prefix("http://").unwrap_or(&given) {
        _ if socket.is_some() => format!("{scheme}://localhost"),
        url if url.contains("://") => url.to_owned(),
        rest => format!("{scheme}://{rest}"),
    };
    // People copy the address at which the agent listens, and Go dials this machine for it.
    let url = url
        .replacen("://:", "://0.0.0.0:", 1)
        .replacen("://0.0.0.0", "://127.0.0.1", 1)
        .replacen("://[::]", "://[::1]", 1);
    let url = CheckUrl::parse(&url).map_err(|why| format!("CONSUL_HTTP_ADDR: {why}"))?;
    let address = match socket {
        Some(path) if path.starts_with('/') => path.to_owned(),
        Some(_) => return Err("CONSUL_HTTP_ADDR: the path of a socket must be absolute".to_owned()),
        None => format!("{}:{}", url.host, url.port),
    };
    let token = token(&lookup)?;
    let with_colon = |auth: String| if auth.contains(':') { auth } else { auth + ":" }.into_bytes();
    let auth = lookup("CONSUL_HTTP_AUTH").map(with_colon).or(url.credentials).map(|bytes| STANDARD.encode(bytes));
    Ok(Consul {
        tls: url.is_https.then(|| tls(&lookup, &url.host.to_string())).transpose()?,
        prefix: url.path.trim_end_matches('/').to_owned(),
        authority: url.authority,
        auth: auth.unwrap_or_default(),
        origin: lookup("CONSUL_HTTP_ADDR").map_or("the built-in default", |_| "CONSUL_HTTP_ADDR"),
        address,
        token,
        answer_timeout: ANSWER_TIMEOUT,
        needs_all: true,
        parameters: "consistent".to_owned(),
    })
}

fn flag(lookup: &impl Lookup, name: &str) -> Result<Option<bool>, String> {
    lookup(name).map(|value| parse_flag(&value).ok_or_else(|| format!("{name} must be true or false"))).transpose()
}

fn token(lookup: &impl Lookup) -> Result<String, String> {
    let read = lookup("CONSUL_HTTP_TOKEN_FILE").map(|file| read_whole(Path::new(&file), TOKEN_BYTES_MAX)).transpose();
    // The variable may have the token itself by mistake, so the error does not name the file.
    let bytes = read.map_err(|error| format!("CONSUL_HTTP_TOKEN_FILE cannot be read: {error}"))?.unwrap_or_default();
    let (name, text) = match bytes.trim_ascii() {
        [] => ("CONSUL_HTTP_TOKEN", lookup("CONSUL_HTTP_TOKEN").unwrap_or_default()),
        bytes => ("CONSUL_HTTP_TOKEN_FILE", String::from_utf8_lossy(bytes).into_owned()),
    };
    match text.trim() {
        token if token.contains(char::is_control) => Err(format!("{name} must contain only the token, on one line")),
        token => Ok(token.to_owned()),
    }
}

fn load<T>(name: &str, path: &Path, parse: fn(&[u8]) -> Result<T, PemError>) -> Result<T, String> {
    let bytes = read_whole(path, pem::FILE_BYTES_MAX).map_err(|error| pem::unread(path, &error));
    bytes.and_then(|bytes| parse(&bytes)).map_err(|error| format!("{name}: {}", error.in_file(path)))
}

fn verifier(lookup: &impl Lookup) -> Result<Arc<dyn ServerCertVerifier>, String> {
    if flag(lookup, "CONSUL_HTTP_SSL_VERIFY")? == Some(false) {
        return server_verifier(&Trust::Any, None);
    }
    let (name, trusted) = match (lookup("CONSUL_CACERT"), lookup("CONSUL_CAPATH")) {
        (Some(file), _) => ("CONSUL_CACERT", load("CONSUL_CACERT", Path::new(&file), pem::certificates)?),
        (None, Some(folder)) => {
            let folder = Path::new(&folder);
            let listed =
                fs::read_dir(folder).map_err(|why| format!("CONSUL_CAPATH: {}: {why}", secret::path(folder)))?;
            let files = listed.flatten().take(CA_FILES_MAX).map(|entry| entry.path()).filter(|path| path.is_file());
            ("CONSUL_CAPATH", files.flat_map(|path| load("", &path, pem::certificates)).flatten().collect())
        }
        (None, None) => {
            let none = "the system has no CAs: set CONSUL_CACERT";
            return server_verifier(&Trust::System, None).map_err(|_| none.to_owned());
        }
    };
    verifier_of(trusted).ok_or_else(|| format!("{name} has no valid certificate"))
}

fn tls(lookup: &impl Lookup, host: &str) -> Result<TlsSettings, String> {
    let builder = ClientConfig::builder_with_provider(crypto::provider());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| error.to_string())?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier(lookup)?);
    let config = match (lookup("CONSUL_CLIENT_CERT"), lookup("CONSUL_CLIENT_KEY")) {
        (None, None) => builder.with_no_client_auth(),
        (Some(cert), Some(key)) => {
            let chain = load("CONSUL_CLIENT_CERT", Path::new(&cert), pem::certificates)?;
            let key = load("CONSUL_CLIENT_KEY", Path::new(&key), pem::private_key)?;
            let config = builder.with_client_auth_cert(chain, key);
            config.map_err(|error| format!("CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY cannot be used: {error}"))?
        }
        _ => return Err("CONSUL_CLIENT_CERT and CONSUL_CLIENT_KEY need each other".to_owned()),
    };
    let name = lookup("CONSUL_TLS_SERVER_NAME").unwrap_or_else(|| host.to_owned());
    // Consul's clients drop a port from the name.
    let name = name.rsplit_once(':').filter(|(host, _)| !host.contains(':')).map_or(&*name, |(host, _)| host);
    let name = ServerName::try_from(name.trim_matches(['[', ']']).to_owned());
    let name = name.map_err(|_| "CONSUL_TLS_SERVER_NAME must be a host name or an IP address")?;
    Ok(TlsSettings::from_config(config, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<Consul, String> {
        consul(|name| pairs.iter().find(|pair| name.strip_prefix("CONSUL_") == Some(pair.0)).map(|it| it.1.to_owned()))
    }

    #[test]
    fn addresses_have_the_forms_that_consul_takes() {
        for (given, ssl, expected) in [
            ("c1:8500", "0", "c1:8500 c1:8500  false"),
            ("http://c1:8501", "true", "c1:8501 c1:8501  true"),
            ("https://[::1]/consul/", "0", "[::1]:443 [::1] /consul true"),
            ("unix:///run/consul.sock", "0", "/run/consul.sock localhost  false"),
        ] {
            let it = read(&[("HTTP_ADDR", given), ("HTTP_SSL", ssl), ("HTTP_SSL_VERIFY", "false")]).unwrap();
            assert_eq!(format!("{} {} {} {}", it.address, it.authority, it.prefix, it.tls.is_some()), expected);
        }
        assert_eq!(read(&[("HTTP_AUTH", "user")]).unwrap().auth, STANDARD.encode("user:"));
    }

    #[test]
    fn errors_name_the_variable_and_no_secret() {
        for (name, value) in [
            ("HTTP_ADDR", "ftp://u:hunter2@c1"),
            ("HTTP_SSL", "hunter2"),
            ("HTTP_TOKEN", "hunter2\r\nX: y"),
            ("HTTP_TOKEN_FILE", "hunter2"),
            ("CLIENT_KEY", "hunter2"),
        ] {
            let error = read(&[(name, value), ("HTTP_SSL", "1"), ("HTTP_SSL_VERIFY", "0")]).err().unwrap();
            assert!(error.contains(name) && !error.contains("hunter2"), "{error}");
        }
    }
}
