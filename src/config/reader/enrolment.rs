//! Checks the configuration of an enrolled process, whose TLS files are those in `enrolment.dir`.

use super::Reader;
use crate::config::is_relay;

/// The names of the TLS files in `enrolment.dir`.
pub(crate) const KEY: &str = "key.pem";
pub(crate) const CERTIFICATE: &str = "cert.pem";
pub(crate) const AUTHORITIES: &str = "ca.pem";

impl Reader {
    /// Checks the settings on which the security of enrolment depends.
    pub(super) fn check_enrolment(&mut self) {
        let Some(dir) = self.values.path("enrolment.dir") else { return };
        let values = &self.values;
        let is_server = !is_relay(values);
        let files = [("tls.ca_file", AUTHORITIES), ("tls.cert_file", CERTIFICATE), ("tls.key_file", KEY)];
        let files = files
            .map(|(key, name)| (key, values.path(key) == Some(dir.join(name)), format!("be {:?}", dir.join(name))));
        let unset =
            ["tls.crl_file", "relay.cert_file"].map(|key| (key, values.path(key).is_none(), "not be set".to_owned()));
        let switches = [
            ("tls.rpc", values.flag("tls.rpc") == is_server, is_server),
            ("tls.http", is_server || !values.flag("tls.http"), false),
            ("tls.verify_server_hostname", values.set_flag("tls.verify_server_hostname") != Some(false), true),
            ("tls.rpc_upgrade_mode", !values.flag("tls.rpc_upgrade_mode"), false),
            ("acl.enabled", !is_server || values.flag("acl.enabled"), true),
        ];
        let switches = switches.map(|(key, is_right, value)| (key, is_right, format!("be {value}")));
        let is_raft = values.text("cluster.engine").as_deref() != Some("postgres");
        let engine = ("cluster.engine", is_raft, "be \"raft\"".to_owned());
        for (key, is_right, demand) in files.into_iter().chain(unset).chain(switches).chain([engine]) {
            if !is_right && !self.is_refused(&[key]) {
                let line = self.values.last_line(&[key, "enrolment.dir"]);
                self.error(line, key, format!("must {demand}, since enrolment.dir is set"));
            }
        }
    }
}
