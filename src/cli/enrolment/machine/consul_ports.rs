//! Chooses the addresses that this machine's agent takes over from Consul's, and checks that it can listen there.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener, UdpSocket};

use crate::base::service::zone::DNS_PORT;
use crate::base::words::words;
use crate::cli::Failure;

use super::{Machine, Plan};

/// The lowest port that every user may open.
const UNPRIVILEGED_PORT: u16 = 1024;

words! {
    #[derive(Clone, Copy, PartialEq, Eq)]
    pub(in crate::cli::enrolment) enum ConsulPort {
        Http = "consul",
        Https = "consul-https",
        Dns = "dns",
    }
    /// Returns the port's name in its socket unit.
    fn name;
}

impl ConsulPort {
    fn bind(self, address: SocketAddr) -> io::Result<()> {
        TcpListener::bind(address)?;
        if self == ConsulPort::Dns { UdpSocket::bind(address).map(drop) } else { Ok(()) }
    }
}

impl Machine {
    /// Returns the addresses that a listener is to have beside the agent's own, given those of Consul.
    ///
    /// With `is_side_by_side`, the listener stays as it is, so that a playbook's repeated first step takes no port from
    /// an agent. A refusal that the later step would meet is then a warning.
    pub(in crate::cli::enrolment) fn further_addresses(
        &self,
        plan: &Plan,
        port: ConsulPort,
        of_consul: &[SocketAddr],
        is_side_by_side: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Vec<SocketAddr>, Failure> {
        let (own, present) = match port {
            ConsulPort::Http => (plan.listen.get(2), &plan.agent.consul),
            ConsulPort::Https => (None, &plan.agent.https),
            ConsulPort::Dns => (plan.listen.get(3), &plan.agent.dns),
        };
        let wanted = of_consul.iter().copied().filter(|address| Some(address) != own).collect();
        match self.check_addresses(port, wanted, is_side_by_side, warnings)? {
            Ok(further) if !is_side_by_side => return Ok(further),
            Err(why) if !is_side_by_side => return Err(Failure::Other(why)),
            checked => warnings.extend(checked.err()),
        }
        Ok(present.clone())
    }

    /// Returns those of the addresses that the agent must open itself, or the reason why it cannot.
    fn check_addresses(
        &self,
        port: ConsulPort,
        wanted: Vec<SocketAddr>,
        is_side_by_side: bool,
        warnings: &mut Vec<String>,
    ) -> Result<Result<Vec<SocketAddr>, String>, Failure> {
        let socket_unit = format!("holdfast-relay-{}.socket", port.name());
        let of_unit = self.unit.map(|unit| unit.socket_addresses(&format!("-{}", port.name()))).unwrap_or_default();
        let running = self.config.as_ref().filter(|_| self.is_running());
        let held = running
            .map(|config| [&config.listen_consul[..], &config.listen_consul_https, &config.listen_dns].concat())
            .unwrap_or_default();
        let mut further = Vec::new();
        for address in wanted.into_iter().filter(|address| !of_unit.contains(address)) {
            let remedy = if address.ip().is_unspecified() { "replace the unit's addresses" } else { "add it" };
            let lacking = format!("{socket_unit} lacks {address}; {remedy} with \"systemctl edit {socket_unit}\"");
            if of_unit.iter().any(|other| other.port() == address.port()) {
                warnings.push(lacking);
                continue;
            }
            further.push(address);
            // Consul may be starting, and must not find its port taken by this test.
            let is_consuls = is_side_by_side && address.port() >= UNPRIVILEGED_PORT;
            if is_consuls || held.iter().any(|own| own.port() == address.port()) {
                continue;
            }
            let Err(error) = self.as_agent(|| port.bind(address))? else { continue };
            match error.kind() {
                ErrorKind::AddrNotAvailable => {
                    warnings
                        .push(format!("this machine has no address {}; it is served once it appears", address.ip()));
                }
                ErrorKind::AddrInUse if is_side_by_side => {}
                _ => return Ok(Err(refusal(port, address, &error))),
            }
        }
        Ok(Ok(further))
    }
}

fn refusal(port: ConsulPort, address: SocketAddr, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => format!(
            "{address} is taken; stop Consul with \"systemctl disable --now consul\", or add --side-by-side to leave \
             its ports alone; \"ss -tulpn\" shows which program has the port"
        ),
        ErrorKind::PermissionDenied if port == ConsulPort::Dns && address.port() == DNS_PORT => format!(
            "the agent's user may not listen at {address}; once Consul has stopped, run \"systemctl stop \
             holdfast-relay && systemctl enable --now holdfast-relay-dns.socket\", and join again"
        ),
        _ => format!("the agent cannot listen at {address}: {error}; choose another port or address in Consul's files"),
    }
}
