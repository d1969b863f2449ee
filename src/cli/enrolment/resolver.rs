//! `join --resolver`: has the machine's resolver forward the agent's zone, and checks that programs get its names.
//! The agent in turn asks that resolver for the targets of CNAME records.
//!
//! The package's script `packaging/resolver` makes the change, because the package's removal must undo it.

use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::process::Stdio;
use std::time::Duration;

use crate::base::service::zone::LINK_ADDRESS;
use crate::cli::args::JoinArgs;
use crate::cli::{Failure, config_source, output};
use crate::config::LISTENS_MAX;
use crate::config::recursion::{RecursionOptions, parse_recursor};
use crate::console::log_line;
use crate::edge::sys::child;

use super::machine::{Machine, Plan};
use super::wait_within;

const SCRIPT: &str = "/usr/share/holdfast/resolver";
/// Time after which no further lookup through the changed resolver is begun.
const CHECK_WAIT: Duration = Duration::from_secs(10);

/// The zone that an agent serves.
struct Zone {
    domain: String,
    /// The address to which the resolver forwards.
    server: SocketAddr,
    /// The first address of `listen.dns`, which the zone gives for its name server unless it is a wildcard.
    first: SocketAddr,
}

/// Refuses `--resolver` where it cannot work, before anything has changed.
pub(super) fn check_option(args: &JoinArgs, machine: &Machine) -> Result<(), Failure> {
    if args.resolver && (machine.is_server || !machine.has_unit()) {
        return Err(Failure::Usage(
            "--resolver is only for the package's agent under systemd, without --dir".to_owned(),
        ));
    }
    if args.resolver && args.side_by_side {
        let why = "add --resolver once Consul has stopped: Consul could take the address of a new link for its own";
        return Err(Failure::Usage(why.to_owned()));
    }
    Ok(())
}

/// Whether the machine's resolver is systemd-resolved, which gets a network link for the zone.
fn uses_link() -> bool {
    child::command(SCRIPT).arg("needs-link").stdin(Stdio::null()).output().is_ok_and(|ended| ended.status.success())
}

/// Whether a configuration that `join` writes is to have a listener on the link. Before version 252.3, systemd-resolved
/// sends a link's queries out of that link, even those for 127.0.0.1.
pub(super) fn needs_link_listener(args: &JoinArgs, machine: &Machine, plan: &Plan) -> bool {
    let has_one = plan.agent.dns.iter().any(|address| address.ip() == LINK_ADDRESS);
    !machine.is_edited() && (has_one || (args.resolver && uses_link()))
}

/// Adds that listener, with the port of the agent's own, unless `listen.dns` is full.
pub(super) fn add_link_listener(plan: &mut Plan) {
    let own = plan.listen.get(3).filter(|_| plan.agent.dns.len() + 1 < LISTENS_MAX);
    plan.agent.dns.extend(own.map(|own| SocketAddr::new(LINK_ADDRESS.into(), own.port())));
}

/// Has the agent ask the machine's resolver for the targets of CNAME records, which dnsmasq does not follow. For an
/// edited configuration, only says how.
pub(super) fn add_recursor(machine: &Machine, plan: &mut Plan) {
    let printed = child::command(SCRIPT).arg("address").stdin(Stdio::null()).output().map(|ended| ended.stdout);
    // Without a resolver that the script knows, `set_up` reports the failure.
    let Some(address) = parse_recursor(String::from_utf8_lossy(&printed.unwrap_or_default()).trim()) else { return };
    if !machine.is_edited() {
        plan.agent.recursion = with_recursor(&plan.agent.recursion, address);
    } else if plan.agent.recursion.recursors.is_empty() {
        log_line(&format!(
            "warning: the configuration has been edited; for services that are registered under a host name, write \
             recursors = [\"{address}\"] and forward_for = [] under [dns] there, and reload the agent"
        ));
    }
}

/// Returns the settings that use a resolver for the targets of CNAME records, and forward nothing. Recursors that
/// forward are Consul's, and stay.
fn with_recursor(present: &RecursionOptions, resolver: SocketAddr) -> RecursionOptions {
    if !present.recursors.is_empty() && !present.is_for_targets_only() {
        return present.clone();
    }
    RecursionOptions { recursors: vec![resolver], forward_for: Some(Vec::new()), timeout: present.timeout }
}

/// Makes the names of a running agent work for every program. Returns whether anything has changed.
pub(super) fn set_up(machine: &Machine) -> Result<bool, Failure> {
    let failed =
        |why: &str| Failure::Other(format!("this machine has joined, but its programs cannot resolve services: {why}"));
    let zone =
        Zone::of(machine).ok_or_else(|| failed("its configuration has an error, or no fixed port in listen.dns"))?;
    if zone.script("has").is_ok() && zone.resolves() {
        return Ok(false);
    }
    let was_set = zone.script("exists").is_ok();
    let added = zone.script("add").and_then(|()| {
        wait_within(CHECK_WAIT, || zone.resolves().then_some(())).ok_or_else(|| {
            format!("ns.{} does not resolve; restart the agent if its configuration has changed", zone.domain)
        })
    });
    let Err(mut why) = added else { return Ok(true) };
    if zone.server.ip() != LINK_ADDRESS && uses_link() {
        why = format!("{why}; systemd before 252.3 needs \"{LINK_ADDRESS}:{}\" in listen.dns", zone.server.port());
    }
    if !was_set && let Err(left) = zone.script("remove") {
        why = format!("{why}; {left}");
    }
    Err(failed(&format!("{why}; {}", zone.by_hand())))
}

/// Prints that the names of an agent resolve, or what to do about them.
pub(super) fn advise(out: &mut dyn Write, machine: &Machine) -> Result<(), Failure> {
    let Some(zone) = Zone::of(machine) else { return Ok(()) };
    let (example, by_hand) = (format!("web.service.{}", zone.domain), zone.by_hand());
    if !machine.has_unit() {
        writeln!(out, "\nFor names such as {example}, {by_hand}.")?;
    } else if zone.script("has").is_ok() {
        writeln!(out, "\nThe machine's resolver asks the agent for names such as {example}.")?;
    } else {
        writeln!(
            out,
            "\nFor names such as {example}, \"holdfast join --resolver\" sets up systemd-resolved or dnsmasq."
        )?;
        writeln!(out, "With another resolver, {by_hand}.")?;
    }
    Ok(())
}

impl Zone {
    /// Returns `None` for a server, and for an agent without a fixed address for DNS.
    fn of(machine: &Machine) -> Option<Zone> {
        let config = config_source(&machine.config_file, &[]).read().ok().filter(|_| !machine.is_server)?;
        let fixed = config.listen_dns.iter().copied().filter(|address| address.port() != 0);
        // Both wildcards receive IPv4.
        let fixed = fixed.map(|it| if it.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, it.port()).into() } else { it });
        let server = fixed.min_by_key(|address| match address.ip() {
            ip if ip == LINK_ADDRESS => {
                if uses_link() {
                    0
                } else {
                    3
                }
            }
            ip if ip.is_loopback() => 1,
            _ => 2,
        })?;
        Some(Zone { server, first: *config.listen_dns.first()?, domain: config.dns_domain })
    }

    fn by_hand(&self) -> String {
        let (ip, port) = (self.server.ip(), self.server.port());
        format!("have the resolver forward the zone {} to {ip}, port {port}: see holdfast-services(7)", self.domain)
    }

    /// Whether the C library gets a name that the agent answers without a token or a server.
    fn resolves(&self) -> bool {
        let found = (format!("ns.{}.", self.domain), 0).to_socket_addrs();
        let first = self.first.ip().to_canonical();
        found.is_ok_and(|mut found| found.any(|address| first.is_unspecified() || address.ip().to_canonical() == first))
    }

    /// Runs the script, whose jobs have the time limits of their units. Fails with its message.
    fn script(&self, verb: &str) -> Result<(), String> {
        let (ip, port) = (self.server.ip().to_string(), self.server.port().to_string());
        let ended = child::command(SCRIPT).args([verb, &self.domain, &ip, &port]).stdin(Stdio::null()).output();
        let ended = ended.map_err(|error| format!("{SCRIPT}: {error}"))?;
        let said = String::from_utf8_lossy(&ended.stderr);
        if ended.status.success() { Ok(()) } else { Err(output::clean(&said.trim().replace('\n', " "))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::enrolment::agent_settings::AgentSettings;

    #[test]
    fn the_machines_resolver_serves_only_targets_and_replaces_no_recursor_of_consuls() {
        let [resolved, dnsmasq] = ["127.0.0.53", "127.0.0.1"].map(|ip| parse_recursor(ip).unwrap());
        let recursion = with_recursor(&with_recursor(&RecursionOptions::default(), resolved), dnsmasq);
        let lines = AgentSettings { recursion, ..AgentSettings::default() }.lines_of("dns.");
        assert_eq!(lines, "recursors = [\"127.0.0.1:53\"]\nforward_for = []\n");
        let of_consul = RecursionOptions { recursors: vec![resolved], ..Default::default() };
        assert_eq!(with_recursor(&of_consul, dnsmasq), of_consul);
    }
}
