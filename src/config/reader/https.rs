//! Checks the further names of HTTPS, and the keys for a certificate from a public CA.

use super::Reader;
use crate::base::host::Host;
use crate::config::consul::ConsulTls;
use crate::config::https::{FILE_KEYS, is_role_name};

const NAMES: &str = "tls.http_names";
/// Maximum number of further names. The CA takes 32 hosts, including a server's name and advertised addresses.
const NAMES_MAX: usize = 24;

impl Reader {
    /// Checks that the keys would have an effect, and that no name claims a role. With `signs_itself`, Consul's HTTPS
    /// port needs no files.
    pub(super) fn check_https(&mut self, signs_itself: bool) {
        let mut faults = Vec::new();
        let (names, has_https) = (self.values.list(NAMES), self.values.flag("tls.http"));
        for (key, other) in FILE_KEYS.into_iter().zip(FILE_KEYS.into_iter().rev()) {
            if self.values.path(key).is_some() && (!has_https || self.values.path(other).is_none()) {
                faults.push((key, format!("needs {other} and tls.http = true")));
            }
        }
        if !names.is_empty() && (!has_https || self.values.path("enrolment.dir").is_none()) {
            faults
                .push((NAMES, "needs enrolment.dir and tls.http = true; only the cluster's own CA adds names".into()));
        }
        let lacks_file = !signs_itself && ConsulTls::KEYS[..2].iter().any(|key| self.values.path(key).is_none());
        if lacks_file && !self.values.listens("listen.consul_https").is_empty() && !self.is_refused(&ConsulTls::KEYS) {
            faults.push(("listen.consul_https", "needs consul.cert_file and consul.key_file".into()));
        }
        if names.len() > NAMES_MAX {
            faults.push((NAMES, format!("must not have more than {NAMES_MAX} names; found: {}", names.len())));
        }
        for (position, name) in (1..).zip(&names) {
            let fault = match Host::parse(name) {
                None => "is not a host name or an IP address; write it without a port",
                Some(Host::Name(name)) if is_role_name(&name) => "ends in .nomad or .holdfast, and would claim a role",
                Some(_) => continue,
            };
            faults.push((NAMES, format!("item {position} {fault}")));
        }
        if !self.is_refused(&FILE_KEYS) && !self.is_refused(&["tls.http", "enrolment.dir"]) {
            for (key, what) in faults {
                self.error(self.values.last_line(&[key]), key, what);
            }
        }
    }
}
