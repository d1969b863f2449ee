//! The values of Consul's settings for TLS between the members, which only `holdfastd agent` takes.
//!
//! The rules are those of Consul 1.16.4, with two that are stricter. A server's name is verified even without
//! `verify_server_hostname`, and a client without a certificate needs `auto_encrypt.allow_tls` on the servers.

use super::read::{Given, Reader};
use super::table::Verdict;
use super::values::quoted;
use crate::base::host::Host;
use crate::config::AgentTls;

/// The files, by the last part of their names in Consul's settings and in holdfast's keys.
const FILES: [&str; 3] = ["ca_file", "cert_file", "key_file"];
/// Maximum number of hosts that a self-signed certificate gets from the settings.
const HOSTS_MAX: usize = 64;

/// The use of TLS between the members. Each includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Use {
    #[default]
    Off,
    /// A server accepts TLS, but dials without it.
    Offered,
    /// The process dials with TLS. A server still accepts connections without it.
    Dialled,
    /// A server accepts only TLS.
    Required,
}

/// The settings for TLS between the members.
#[derive(Default)]
pub(super) struct MemberTls {
    pub(super) level: Use,
    /// The keys that follow from them, with their values.
    pub(super) keys: Vec<(String, String)>,
    pub(super) agent: AgentTls,
}

/// The facts about the HTTPS port that matter here.
pub(super) struct HttpsPort {
    pub(super) is_served: bool,
    pub(super) has_certificate: bool,
    pub(super) demands_certificates: bool,
}

impl Reader {
    /// Returns the value of a setting for the members. Those below `tls.defaults` have the rows of the HTTPS port.
    fn of_members(&self, name: &str) -> Option<Given> {
        let of_https = format!("tls.https.{name}");
        let shared = self.all(&of_https).into_iter().find(|given| given.path != of_https);
        self.get(&format!("tls.internal_rpc.{name}")).or(shared)
    }

    /// Returns the setting if it is true.
    fn if_on(&mut self, path: &str) -> Option<Given> {
        self.is_on(path).then(|| self.get(path)).flatten()
    }

    /// Returns the use of TLS, and the setting that asks for it.
    fn use_of_tls(&mut self, is_server: bool) -> Option<(Use, Given)> {
        let [auto, allows] = ["auto_encrypt.tls", "auto_encrypt.allow_tls"].map(|path| self.if_on(path));
        let (misplaced, whose) = if is_server { (&auto, "clients") } else { (&allows, "servers") };
        if let Some(given) = misplaced {
            self.lose(given, Verdict::Refused, &format!("is only for {whose}"));
        }
        let verifies =
            ["verify_outgoing", "verify_server_hostname"].map(|it| self.if_on(&format!("tls.internal_rpc.{it}")));
        let dials = verifies.into_iter().flatten().next();
        if !is_server {
            return dials.or(auto).map(|given| (Use::Dialled, given));
        }
        let demand = self.demand("tls.internal_rpc.verify_incoming", "verify_incoming_rpc");
        let has_files = FILES.iter().all(|name| self.of_members(name).is_some());
        let offer = allows.or(self.of_members("cert_file").filter(|_| has_files));
        let all = [(Use::Required, demand), (Use::Dialled, dials), (Use::Offered, offer)];
        all.into_iter().find_map(|(level, given)| Some((level, given?)))
    }

    /// Returns the hosts of a self-signed certificate.
    fn own_hosts(&mut self) -> Vec<String> {
        let mut hosts = Vec::from(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        for given in [self.all("auto_encrypt.dns_san"), self.all("auto_encrypt.ip_san")].concat() {
            match Host::parse(given.text.strip_prefix("*.").unwrap_or(&given.text)) {
                _ if hosts.len() >= HOSTS_MAX => {
                    self.lose(&given, Verdict::Changed, &format!("a certificate gets at most {HOSTS_MAX} hosts"))
                }
                Some(Host::Address(address)) => hosts.push(address.to_string()),
                Some(Host::Name(_)) => hosts.push(given.text),
                None => self.lose(&given, Verdict::Changed, "is left out, since it is no host name or IP address"),
            }
        }
        hosts
    }

    fn needs_tls13(&mut self, version: Option<Given>) -> bool {
        let Some(given) = version else { return false };
        let is_tls13 = ["TLSv1_3", "tls13"].iter().any(|name| name.eq_ignore_ascii_case(&given.text));
        if !is_tls13 && !given.row.is_off(&given.text) {
            self.lose(&given, Verdict::Refused, "must be TLS_AUTO, or a version from TLSv1_0 to TLSv1_3");
        }
        is_tls13
    }

    pub(super) fn member_tls(&mut self, is_server: bool, domain: &str, https: HttpsPort) -> MemberTls {
        let agent = AgentTls {
            watches_files: true,
            self_signed_for: (https.is_served && !https.has_certificate).then(|| self.own_hosts()),
            members_need_tls13: self.needs_tls13(self.of_members("tls_min_version")),
            https_needs_tls13: self.needs_tls13(self.get("tls.https.tls_min_version")),
            shuts_own_ports: https.demands_certificates,
            ..AgentTls::default()
        };
        let files = FILES.map(|name| self.of_members(name));
        let Some((level, cause)) = self.use_of_tls(is_server) else {
            for given in files.iter().flatten().filter(|_| !https.is_served) {
                self.lose(given, Verdict::Lost, "the members use TLS only with verify_outgoing");
            }
            return MemberTls { agent, ..MemberTls::default() };
        };
        let missing = match files.each_ref().map(Option::is_some) {
            [false, ..] => Some("needs ca_file; put the CAs of ca_path into one file"),
            [_, true, true] => None,
            [_, false, false] if !is_server => None,
            _ => Some("needs both cert_file and key_file"),
        };
        missing.into_iter().for_each(|why| self.lose(&cause, Verdict::Refused, why));
        let of_files =
            FILES.iter().zip(&files).filter_map(|(name, given)| Some((*name, quoted(&given.as_ref()?.text))));
        let of_server = [
            ("rpc", true),
            ("rpc_upgrade_mode", level < Use::Required),
            ("verify_server_hostname", level > Use::Offered),
        ];
        let of_server = of_server.into_iter().filter(|_| is_server).map(|(name, is_on)| (name, is_on.to_string()));
        MemberTls {
            level,
            keys: of_files.chain(of_server).map(|(name, value)| (format!("tls.{name}"), value)).collect(),
            agent: AgentTls {
                domain: Some(domain.to_owned()),
                is_only_offered: level == Use::Offered,
                admits_clients: is_server && self.is_on("auto_encrypt.allow_tls"),
                shuts_own_ports: agent.shuts_own_ports || level > Use::Offered,
                ..agent
            },
        }
    }
}
