//! The values of Consul's settings that decide who may call an agent: its ACLs, its tokens and its HTTPS port.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::read::{Given, Reader};
use super::table::{Mode, Verdict};
use crate::base::secret::Token;
use crate::config::consul::{ConsulTls, GivenSecrets, parse_flag};
use crate::edge::workers::reload::TOKEN_BYTES_MAX;

const OWN_PORT: &str = "Consul's API had no port that every program on this machine could use, but the agent's own ports \
                        on loopback take any caller's token, and the anonymous one";

/// The tokens of callers that send none. Each is empty if it is not set. The names are those of Consul's file
/// `acl-tokens.json`. There is no `Debug`, because these are secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LocalTokens {
    pub(crate) default: String,
    pub(crate) dns: String,
}

impl LocalTokens {
    /// Returns these tokens, with those of `other` in the place of the empty ones.
    pub(crate) fn or(&self, other: &LocalTokens) -> LocalTokens {
        let first = |own: &String, other: &String| if own.is_empty() { other } else { own }.clone();
        LocalTokens { default: first(&self.default, &other.default), dns: first(&self.dns, &other.dns) }
    }

    /// Returns the tokens in force once those that were set through the API have replaced these.
    pub(crate) fn in_force(&self, of_api: &LocalTokens) -> LocalTokens {
        let set = of_api.or(self);
        set.or(&LocalTokens { dns: set.default.clone(), ..LocalTokens::default() })
    }
}

/// Whether a token file can hold this secret.
pub(crate) fn is_storable(secret: &str) -> bool {
    (secret.len() as u64) < TOKEN_BYTES_MAX && !secret.contains(char::is_whitespace)
}

/// The settings for ACLs.
#[derive(Default)]
pub(crate) struct Acls {
    /// Whether the settings turn ACLs on.
    pub(super) is_enabled: bool,
    /// Whether they do not, but have values that are of no use without ACLs. These may be on elsewhere: on the command
    /// line, on the servers only, or through `auto_config`.
    pub(crate) is_inferred: bool,
    /// Whether the default policy is `deny`, if the settings tell. A client's need not.
    pub(crate) denies: Option<bool>,
    /// Whether Consul loads the tokens that were set through its API.
    pub(crate) persists_tokens: bool,
    /// The tokens of local callers, as they are written.
    pub(crate) local: LocalTokens,
    /// The other tokens.
    pub(super) secrets: GivenSecrets,
}

impl Acls {
    /// Whether Consul is taken to have had ACLs.
    pub(crate) fn are_on(&self) -> bool {
        self.is_enabled || self.is_inferred
    }
}

impl Reader {
    pub(super) fn acls(&mut self) -> Acls {
        let is_enabled = self.switch("acl.enabled").unwrap_or(self.get("acl_datacenter").is_some());
        let is_auto_off = self.mentioned("auto_config.enabled").any(|text| parse_flag(text) == Some(false));
        let has_hint = self.mentioned("acl.tokens.").next().is_some()
            || (self.mentioned("auto_config").next().is_some() && !is_auto_off);
        let is_deny = |text: &str| ["allow", "deny"].contains(&text).then_some(text == "deny");
        Acls {
            is_enabled,
            is_inferred: !is_enabled && has_hint,
            denies: self.value("acl.default_policy", "allow or deny", is_deny),
            persists_tokens: self.is_on("acl.enable_token_persistence"),
            local: LocalTokens { default: self.token("acl.tokens.default").0, dns: self.token("acl.tokens.dns").0 },
            secrets: GivenSecrets {
                initial: self.token("acl.tokens.initial_management"),
                node: self.token("acl.tokens.config_file_service_registration"),
                agent: self.token("acl.tokens.agent"),
                recovery: self.token("acl.tokens.agent_recovery"),
                ..GivenSecrets::default()
            },
        }
    }

    fn token(&mut self, path: &str) -> Token {
        // `holdfastd agent` keeps its tokens in memory.
        let takes_any = self.mode == Mode::Agent;
        let checked = |text: &str| (takes_any || is_storable(text)).then(|| text.to_owned());
        Token(self.value(path, "a token's secret, without spaces", checked).unwrap_or_default())
    }

    /// Returns the setting that demands a certificate of each client of a port, given the port's own two settings. A
    /// value that is no boolean demands one.
    pub(super) fn demand(&self, own: &str, older: &str) -> Option<Given> {
        let is_on = |given: &Given| parse_flag(&given.text) != Some(false);
        self.get(own).or(self.get(older).filter(is_on)).or(self.get("tls.defaults.verify_incoming")).filter(is_on)
    }

    fn client_demand(&self) -> Option<Given> {
        self.demand("tls.https.verify_incoming", "verify_incoming_https")
    }

    fn file_of(&mut self, given: &Given) -> PathBuf {
        let path = PathBuf::from(&given.text);
        // `holdfastd agent` runs in the directory in which Consul would.
        if path.is_relative() && self.mode == Mode::Join {
            self.lose(given, Verdict::Refused, "the agent runs in another directory than Consul; write the whole path");
        }
        path
    }

    /// Returns the addresses and the files of the HTTPS port, if it is on and can be served as Consul does.
    pub(super) fn https(&mut self) -> Option<(Vec<SocketAddr>, ConsulTls)> {
        let [cert, key, ca] = ["tls.https.cert_file", "tls.https.key_file", "tls.https.ca_file"];
        let addresses = self.listeners("https", 0).addresses;
        let port = self.get("ports.https").filter(|_| !addresses.is_empty())?;
        let pair = self.get(cert).zip(self.get(key));
        // Only `holdfastd agent` takes that setting, and then signs a certificate itself.
        if pair.is_none() && !self.is_on("auto_encrypt.tls") {
            let why = "the port is served only with a certificate in cert_file and key_file";
            let why = if self.mode == Mode::Join { &format!("{why}; auto_encrypt gives none") } else { why };
            self.lose(&port, Verdict::Changed, why);
            return None;
        }
        let client_ca_file = match (self.client_demand(), self.get(ca)) {
            (None, _) => None,
            (Some(_), Some(ca)) => Some(self.file_of(&ca)),
            (Some(demand), None) => {
                let why =
                    "clients' certificates are verified only against ca_file; put the CAs of ca_path into one file";
                self.lose(&demand, Verdict::Refused, why);
                return None;
            }
        };
        let (cert_file, key_file) = pair.map(|(cert, key)| (self.file_of(&cert), self.file_of(&key))).unzip();
        Some((addresses, ConsulTls { cert_file, key_file, client_ca_file }))
    }

    /// Returns whether only a certificate or the mode of a Unix socket let a program call Consul's API, or nothing did.
    /// A join loses that protection, because its agent has ports of its own.
    pub(super) fn guards_api(&mut self, has_http: bool, has_socket: bool) -> bool {
        let has_https = !self.listeners("https", 0).addresses.is_empty();
        if self.mode == Mode::Agent || has_http || (has_https && self.client_demand().is_none()) {
            return false;
        }
        let cause = if has_socket { self.get("addresses.http").or(self.get("client_addr")) } else { None };
        // A template that fails has its own verdict.
        let cause = cause.or(self.get("ports.http").filter(|port| port.text.parse().is_ok_and(|it: i64| it <= 0)));
        cause.inspect(|given| self.lose(given, Verdict::Protection, OWN_PORT)).is_some()
    }
}
