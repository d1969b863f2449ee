//! The configuration that `init` and `join` write, and the test of whether a file may be replaced.

use std::net::SocketAddr;
use std::path::Path;

use crate::base::crc32c::crc32c;
use crate::edge::consul::settings::quoted;
use crate::edge::enrolment::store::{AUTHORITIES, CERTIFICATE, KEY, TOKEN};

use super::agent_settings::{AgentSettings, Lent, list};

/// The default of `datacenter`, in holdfast as in Consul.
pub(super) const DEFAULT_DATACENTER: &str = "dc1";
/// The start of the last line, which has a checksum of the others.
const CHECKSUM_MARK: &str = "# holdfast replaces this file only while it is unedited: ";
/// The package's configuration. An upgrade replaces an earlier one that is unedited.
const PACKAGED: &str = include_str!("../../../packaging/holdfastd.toml");
/// The comment with which `packaging/configure` marks the line that it comments out.
const UPGRADE_MARK: &str = "; off since an upgrade";

/// Whether a file has nothing that an operator has written, not even a comment: it is the package's, or one from here.
pub(super) fn is_replaceable(text: &str) -> bool {
    let as_packaged = |line| str::strip_suffix(line, UPGRADE_MARK).and_then(|it| it.strip_prefix('#')).unwrap_or(line);
    text.trim().is_empty()
        || text.lines().map(as_packaged).eq(PACKAGED.lines())
        || text.rsplit_once(CHECKSUM_MARK).is_some_and(|(body, _)| with_checksum(body) == text)
}

fn with_checksum(body: &str) -> String {
    format!("{body}{CHECKSUM_MARK}{:08x}\n", crc32c(body.as_bytes()))
}

/// Returns the line that gives a process this datacenter.
pub(super) fn datacenter_setting(name: &str) -> String {
    format!("datacenter = {}", quoted(name))
}

fn path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

/// The settings that servers and agents share.
pub(super) struct Common<'a> {
    pub(super) name: &'a str,
    pub(super) region: &'a str,
    pub(super) datacenter: &'a str,
    /// A server's data directory, or an agent's state directory.
    pub(super) data_dir: &'a Path,
    pub(super) enrolment_dir: &'a Path,
}

impl Common<'_> {
    fn head(&self, role: &str) -> String {
        let datacenter = match self.datacenter {
            DEFAULT_DATACENTER => String::new(),
            name => format!("{}\n", datacenter_setting(name)),
        };
        format!(
            "# The configuration of {role}, written by holdfast. Edit it as you like; all keys are in\n\
             # holdfastd.toml(5), and \"holdfastd -t -c FILE\" checks the result.\n\n\
             name = {}\nregion = {}\n{datacenter}",
            quoted(self.name),
            quoted(self.region)
        )
    }

    /// Returns the table `[enrolment]`, and the start of `[tls]`.
    fn certificates(&self) -> String {
        let [ca, certificate, key] = [AUTHORITIES, CERTIFICATE, KEY].map(|name| path(&self.enrolment_dir.join(name)));
        format!(
            "# The certificate is from the cluster's own CA, and is renewed automatically. The directory\n\
             # also remembers the servers: holdfast-cluster(7).\n\
             [enrolment]\ndir = {}\n\n\
             [tls]\nca_file = {ca}\ncert_file = {certificate}\nkey_file = {key}\n",
            path(self.enrolment_dir)
        )
    }

    /// Returns a server's configuration. The pairs are for RPC and for HTTP.
    pub(super) fn server(
        &self,
        listen: [SocketAddr; 2],
        advertise: &[String; 2],
        audit: &Path,
        backups: &Path,
    ) -> String {
        with_checksum(&format!(
            "{head}data_dir = {data_dir}\n\n\
             [listen]\nrpc = \"{}\"\nhttp = \"{}\"\n\n\
             # The addresses at which the other machines reach this one.\n\
             [advertise]\nrpc = {}\nhttp = {}\n\n\
             {certificates}\
             rpc = true                 # RPC needs a certificate, except to enrol\n\
             http = true                # HTTPS needs only a token\n\n\
             [acl]\nenabled = true\n\n\
             [heartbeat]\npurge_after = \"72h\"        # removes nodes that are down, and keeps their enrolments\n\n\
             [audit]\nfile = {audit}\n\n\
             # Each server takes backups. Copy them elsewhere, and keep the recovery key: holdfast-backup(7).\n\
             [backup]\nevery = \"24h\"\ndir = {backups}\n\n",
            listen[0],
            listen[1],
            quoted(&advertise[0]),
            quoted(&advertise[1]),
            head = self.head("a server"),
            data_dir = path(self.data_dir),
            certificates = self.certificates(),
            audit = path(audit),
            backups = path(backups),
        ))
    }

    /// Returns an agent's configuration. `services` is the directory of its services unless `more` names another.
    pub(super) fn agent(
        &self,
        [rpc, http, consul, dns]: [SocketAddr; 4],
        servers: &[String],
        services: &Path,
        more: &AgentSettings,
    ) -> String {
        let listed = |own: SocketAddr, further: &[SocketAddr]| {
            let further: String = further.iter().filter(|one| **one != own).map(|one| format!(", \"{one}\"")).collect();
            if further.is_empty() { format!("\"{own}\"") } else { format!("[\"{own}\"{further}]") }
        };
        let (consul, dns) = (listed(consul, &more.consul), listed(dns, &more.dns));
        let [of_node, of_dns, of_consul] = ["node.", "dns.", "consul."].map(|table| more.lines_of(table));
        let token = path(&self.enrolment_dir.join(TOKEN));
        let [consul_token, dns_token] = more.lent.each_ref().map(|lent| match lent {
            Lent::Agents => format!("token_file = {token}\n"),
            Lent::Anonymous => String::new(),
            Lent::File(file) => format!("token_file = {}\n", path(file)),
        });
        let callers = match more.lent {
            _ if more.token_only_for_https => {
                "Only local clients of the HTTPS port get the default token, as in Consul."
            }
            [Lent::Agents, _] => {
                "Every local program may look up services, and register those that the agent may publish."
            }
            _ => "Callers without a token get the one in token_file, or else the anonymous token, as in Consul.",
        };
        let https = match more.https[..] {
            [] => String::new(),
            _ => format!("consul_https = {}   # with consul.cert_file\n", list(&more.https)),
        };
        let servers: Vec<String> = servers.iter().map(|address| quoted(address)).collect();
        with_checksum(&format!(
            "{head}role = \"relay\"\n\n\
             # These ports have no TLS, so keep them on loopback.\n\
             [listen]\nrpc = \"{rpc}\"\nhttp = \"{http}\"\nconsul = {consul}\ndns = {dns}\n{https}\n\
             [relay]\nservers = [{servers}]\ntoken_file = {token}\n\n\
             {certificates}\n\
             # This machine's node, and the services that it publishes: holdfast-services(7).\n\
             [node]\nenabled = true\nstate_dir = {state_dir}\nservices_dir = {services}\ntoken_file = {token}\n\
             {of_node}\n\
             # {callers}\n\
             [dns]\n{dns_token}{of_dns}\n\
             [consul]\n{consul_token}{of_consul}\n",
            head = self.head("an agent"),
            servers = servers.join(", "),
            certificates = self.certificates(),
            state_dir = path(self.data_dir),
            services = path(more.services_dir.as_deref().unwrap_or(services)),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Overrides};

    #[test]
    fn only_the_packaged_and_the_unedited_configuration_may_be_replaced() {
        let dir = Path::new("/a \"b\"\\#");
        let common = Common { name: "hf1", region: "global", datacenter: "east", data_dir: dir, enrolment_dir: dir };
        let ports = [4647, 4646, 4650, 4653].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let advertised = ["a:4647".to_owned(), "a:4646".to_owned()];
        let written = [
            common.server([ports[0], ports[1]], &advertised, dir, dir),
            common.agent(ports, &advertised, dir, &AgentSettings::default()),
        ];
        for text in &written {
            let config = Config::parse("", text, &Overrides::default(), "host").unwrap();
            assert_eq!((config.tls.enrolment_dir.as_deref(), config.warnings()), (Some(dir), Vec::new()));
            assert_eq!(config.datacenter, "east");
            assert!(is_replaceable(text) && !is_replaceable(&text.replace("hf1", "hf2")));
            assert!(!is_replaceable(&format!("{text}# a note\n")));
        }
        let without_purging = PACKAGED.replace("\npurge_after", "\n#purge_after");
        let upgraded = without_purging.replace("0s, never", &format!("0s, never{UPGRADE_MARK}"));
        assert!(is_replaceable("") && is_replaceable(PACKAGED) && is_replaceable(&upgraded));
        assert!(include_str!("../../../packaging/configure").contains(UPGRADE_MARK));
        for edited in [
            without_purging,
            PACKAGED.replace("#ui = true", "ui = false"),
            PACKAGED.replace("10.0.0.2", "10.7.0.2"),
            format!("{PACKAGED}# a note\n"),
            "# a note\n".to_owned(),
        ] {
            assert!(!is_replaceable(&edited), "{edited}");
        }
        let open = written[0].replace("enabled = true", "enabled = false");
        let errors = Config::parse("", &open, &Overrides::default(), "host").unwrap_err();
        assert!(errors[0].to_string().contains("acl.enabled: must be true, since enrolment.dir is set"), "{errors:?}");
    }
}
