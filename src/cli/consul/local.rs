//! Asks the Consul agent of this machine about its tokens and its instances, at the address in its files.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use serde_json::{Value, json};

use super::http::Consul;
use super::{Fields, environment, items, text};
use crate::base::ascii::path_segment;
use crate::cli::Failure;
use crate::edge::consul::settings::ConsulSettings;
use crate::edge::net::own_address::machine_addresses;
use crate::wire::body::consul_acl::ANONYMOUS_SECRET;

/// Time within which the agent must answer. It is on this machine, and has nothing large to send.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of permissions that Consul judges in one request.
const QUESTIONS_MAX: usize = 64;

/// A running Consul agent.
pub(in crate::cli) struct LocalConsul {
    consul: Consul,
    /// The name of its node, if the caller may read it.
    pub(super) node: Option<String>,
}

/// A permission: the resource, its name, and the access.
pub(super) type Permission<'a> = (&'static str, &'a str, &'static str);

fn reachable(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    address
}

impl LocalConsul {
    /// Finds the agent. Only the token comes from the environment, whose address may be that of another machine.
    ///
    /// # Errors
    /// The reason why Consul cannot be asked.
    pub(in crate::cli) fn find(settings: &ConsulSettings) -> Result<LocalConsul, String> {
        // The files may be a copy of another machine's, which must get no token.
        let own = machine_addresses();
        let is_own = |address: &SocketAddr| address.ip().is_loopback() || own.contains(&address.ip());
        let url = |scheme: &str, all: &[SocketAddr]| {
            Some(format!("{scheme}://{}", all.iter().copied().map(reachable).find(is_own)?))
        };
        let url = url("http", &settings.http).or(settings.socket.clone()).or(url("https", &settings.https));
        let url = url.ok_or("Consul's files give its API no address on this machine")?;
        let file = |path: &Option<std::path::PathBuf>| {
            path.as_ref().filter(|_| settings.tls.client_ca_file.is_some()).map(|it| it.to_string_lossy().into_owned())
        };
        let mut consul = environment::consul(|name| match name {
            "CONSUL_HTTP_ADDR" => Some(url.clone()),
            "CONSUL_HTTP_TOKEN" | "CONSUL_HTTP_TOKEN_FILE" => crate::cli::environment(name),
            // The address is the machine's own, which the certificate need not name.
            "CONSUL_HTTP_SSL_VERIFY" => Some("false".to_owned()),
            "CONSUL_CLIENT_CERT" => file(&settings.tls.cert_file),
            "CONSUL_CLIENT_KEY" => file(&settings.tls.key_file),
            _ => None,
        })?;
        (consul.answer_timeout, consul.needs_all) = (ANSWER_TIMEOUT, false);
        let agent = consul.try_get("agent/self").map_err(|_| format!("no Consul answers at {}", consul.address))?;
        let config = agent.unwrap_or_default().field("Config").clone();
        if text(&config, "Version").contains("holdfast") {
            return Err(format!("holdfast has taken Consul's place at {}", consul.address));
        }
        Ok(LocalConsul { consul, node: config.field("NodeName").as_str().map(str::to_owned) })
    }

    /// Returns the client with this token, or with the caller's for `None`.
    fn with(&self, token: Option<&str>) -> Consul {
        Consul { token: token.unwrap_or(&self.consul.token).to_owned(), ..self.consul.clone() }
    }

    /// Returns the description of a token, or `None` if Consul does not know it. An empty one is the agent's default.
    pub(super) fn token(&self, secret: &str) -> Result<Option<Value>, Failure> {
        const PATH: &str = "acl/token/self";
        match self.with(Some(secret)).try_get(PATH)? {
            Err(refusal) if matches!(refusal.status, 400 | 403) && refusal.text.contains("not found") => Ok(None),
            answer => answer.map(Some).map_err(|refusal| self.consul.refused(PATH, &refusal)),
        }
    }

    /// Returns the secret and the accessor of the token that callers without one get, unless that is the anonymous one.
    pub(in crate::cli) fn default_token(&self) -> Result<Option<(String, String)>, Failure> {
        let token = self.token("")?.unwrap_or_default();
        let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| text(&token, field).to_owned());
        Ok((!["", "<hidden>", ANONYMOUS_SECRET].contains(&&*secret)).then_some((secret, accessor)))
    }

    /// Returns whether a token has each of these permissions.
    pub(super) fn allows(&self, token: Option<&str>, wanted: &[Permission<'_>]) -> Result<Vec<bool>, Failure> {
        let mut found = Vec::new();
        for part in wanted.chunks(QUESTIONS_MAX) {
            let question =
                |(kind, name, access): &Permission<'_>| json!({ "Resource": kind, "Segment": name, "Access": access });
            let answers = self.with(token).ask("internal/acl/authorize", &part.iter().map(question).collect())?;
            found.extend(
                (0..part.len()).map(|nth| items(&answers).get(nth).is_some_and(|it| *it.field("Allow") == true)),
            );
        }
        Ok(found)
    }

    /// Returns the agent's checks by their IDs, as far as the caller may read them.
    pub(super) fn checks(&self) -> Result<Value, Failure> {
        self.consul.get("agent/checks")
    }

    /// Returns the instances that the catalog has on a node, as far as the caller may read them.
    pub(super) fn instances(&self, node: &str) -> Result<Option<Vec<Value>>, Failure> {
        let described = self.consul.get(&format!("catalog/node/{}", path_segment(node)))?;
        let services = described.field("Services").as_object().into_iter().flatten();
        Ok((!described.is_null()).then(|| services.map(|(_, service)| service.clone()).collect()))
    }
}
