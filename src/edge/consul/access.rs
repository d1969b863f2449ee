//! The values of Consul's settings that decide who may call an agent: its HTTPS port, and the tokens of local callers.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::flags::parse_flag;
use super::reader::{Given, Reader};
use crate::config::consul::ConsulTls;
use crate::edge::workers::reload::TOKEN_BYTES_MAX;

/// The tokens of callers that send none. Each is empty if it is not set. The names are those of Consul's file
/// `acl-tokens.json`. There is no `Debug`, because these are secrets.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LocalTokens {
    pub(crate) default: String,
    pub(crate) dns: String,
}

impl LocalTokens {
    /// Returns the tokens in force once those that were set through the API have replaced these.
    pub(crate) fn in_force(&self, of_api: &LocalTokens) -> LocalTokens {
        let first = |all: &[&String]| all.iter().find(|it| !it.is_empty()).map(|it| it.to_string()).unwrap_or_default();
        let default = first(&[&of_api.default, &self.default]);
        LocalTokens { dns: first(&[&of_api.dns, &self.dns, &default]), default }
    }
}

/// Whether a token file can hold this secret.
pub(super) fn is_storable(secret: &str) -> bool {
    (secret.len() as u64) < TOKEN_BYTES_MAX && !secret.contains(char::is_whitespace)
}

/// The settings of an agent with ACLs.
pub(crate) struct Acls {
    pub(crate) tokens: LocalTokens,
    /// Whether the default policy is `deny`, if the files tell. A client's need not.
    pub(crate) denies: Option<bool>,
    /// Whether the files do not turn ACLs on, and only have settings that are of no use without them.
    pub(crate) is_inferred: bool,
    /// Whether Consul loads the tokens that were set through its API.
    pub(crate) persists_tokens: bool,
}

impl Reader {
    pub(super) fn acls(&mut self) -> Option<Acls> {
        let is_enabled = self.get("acl.enabled").map(|given| parse_flag(&given.text) == Some(true));
        let is_inferred = !is_enabled.unwrap_or(self.get("acl_datacenter").is_some());
        if is_inferred && !self.hints_at_acls() {
            return None;
        }
        let mut token = |paths: &[&str]| {
            let given = self.first(paths)?;
            // `holdfastd agent` keeps its tokens in memory.
            if !is_storable(&given.text) && !self.reads_all {
                self.lose(&given, "must be a token's secret, without spaces", true);
            }
            Some(given.text)
        };
        let [default, dns] = [token(&["acl.tokens.default", "acl_token"]), token(&["acl.tokens.dns"])];
        Some(Acls {
            tokens: LocalTokens { default: default.unwrap_or_default(), dns: dns.unwrap_or_default() },
            denies: self.first(&["acl.default_policy", "acl_default_policy"]).map(|it| it.text == "deny"),
            is_inferred,
            persists_tokens: self.flag("acl.enable_token_persistence").is_some(),
        })
    }

    /// Whether ACLs may be on elsewhere: on the command line, on the servers only, or through `auto_config`.
    fn hints_at_acls(&self) -> bool {
        let has_below = |start| self.below(start).iter().any(|(_, given)| !given.text.is_empty());
        let is_auto_off = self.get("auto_config.enabled").is_some_and(|given| parse_flag(&given.text) == Some(false));
        has_below("acl.tokens.")
            || self.first(&["acl_token", "acl_agent_token"]).is_some()
            || (has_below("auto_config.") && !is_auto_off)
    }

    /// Notes the protections that end with a join. `holdfastd agent` does not start with them, as its verdicts say.
    pub(super) fn lose_protections(&mut self) {
        if self.reads_all {
            return;
        }
        let blocked = "this protection is lost: no route can be blocked; use ACLs or a firewall";
        let writers = "this protection is lost: writes are not limited by address; use ACLs or a firewall";
        let lists = "this protection is lost: a token that may read keys may also list them";
        for (given, why) in [
            (self.get("http_config.block_endpoints"), blocked),
            (self.get("http_config.allow_write_http_from"), writers),
            (self.flag("acl.enable_key_list_policy"), lists),
            (self.flag("acl_enable_key_list_policy"), lists),
        ] {
            if let Some(given) = given {
                self.lose(&given, why, false);
            }
        }
    }

    /// Returns the setting of TLS with this name that applies to HTTPS.
    fn of_https(&self, name: &str) -> Option<Given> {
        self.first(&[&format!("tls.https.{name}"), &format!("tls.defaults.{name}"), name])
    }

    /// Returns the setting that demands a certificate of each client of HTTPS. A value that is no boolean demands one.
    fn client_demand(&self) -> Option<Given> {
        let is_on = |given: &Given| parse_flag(&given.text) != Some(false);
        let older = self.get("verify_incoming_https").filter(is_on);
        self.get("tls.https.verify_incoming").or(older).or(self.of_https("verify_incoming")).filter(is_on)
    }

    fn file_of(&mut self, given: &Given) -> PathBuf {
        let path = PathBuf::from(&given.text);
        // `holdfastd agent` runs in the directory in which Consul would.
        if path.is_relative() && !self.reads_all {
            self.lose(given, "the agent runs in another directory than Consul; write the whole path", true);
        }
        path
    }

    /// Returns the addresses and the files of the HTTPS port, if it is on and can be served as Consul does.
    pub(super) fn https(&mut self) -> Option<(Vec<SocketAddr>, ConsulTls)> {
        let addresses = self.listeners("https", 0);
        let port = self.get("ports.https").filter(|_| !addresses.is_empty())?;
        let Some((cert, key)) = self.of_https("cert_file").zip(self.of_https("key_file")) else {
            let why = "the port is served only with a certificate in cert_file and key_file; auto_encrypt gives none";
            self.lose(&port, why, false);
            return None;
        };
        let client_ca_file = match (self.client_demand(), self.of_https("ca_file")) {
            (None, _) => None,
            (Some(_), Some(ca)) => Some(self.file_of(&ca)),
            (Some(demand), None) => {
                let why =
                    "clients' certificates are verified only against ca_file; put the CAs of ca_path into one file";
                self.lose(&demand, why, true);
                return None;
            }
        };
        let (cert_file, key_file) = (Some(self.file_of(&cert)), Some(self.file_of(&key)));
        Some((addresses, ConsulTls { cert_file, key_file, client_ca_file }))
    }
}
