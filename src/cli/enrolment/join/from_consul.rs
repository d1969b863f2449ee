//! `holdfast join --from-consul`: turns the settings of Consul's agent into a plan. Everything here comes before the
//! join uses its token or changes a file.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use crate::base::host::Host;
use crate::base::network::Network;
use crate::base::suggest::{shell_path, shell_word};
use crate::cli::args::JoinArgs;
use crate::cli::enrolment::agent_settings::{AgentSettings, Lent};
use crate::cli::enrolment::config_file::DEFAULT_DATACENTER;
use crate::cli::enrolment::machine::{ConsulPort, Machine, Plan};
use crate::cli::{Failure, output};
use crate::config::consul::ConsulTls;
use crate::config::recursion::RecursionOptions;
use crate::console::log_line;
use crate::edge::consul::settings::{CONSUL_UDP_ANSWER_LIMIT, ConsulSettings, Finding, Mode, Verdict};
use crate::edge::enrolment::store::Credentials;
use crate::edge::net::own_address::{machine_addresses, route_source};
use crate::edge::node::services_dir;

use super::handover::Inheritance;

const STILL_LENT: &str = "every program on this machine gets the default token at the agent's own port, which none did in \
                          Consul; to end that, set consul.token_only_for_https = true, and restart the agent";

/// Consul's settings, and the command line that they complete.
pub(super) struct TakeOver {
    /// The arguments, with Consul's name of the node unless they have one.
    pub(super) args: JoinArgs,
    /// Whether the name is from Consul's files.
    has_consuls_name: bool,
    pub(super) dir: PathBuf,
    pub(super) consul: ConsulSettings,
    warnings: Vec<String>,
    /// A message for each protection that is lost.
    protections: Vec<String>,
}

/// Takes an address other than loopback out of `--advertise`, and leaves its port there.
fn take_node_address(advertise: &mut Option<String>) -> Option<IpAddr> {
    let text = advertise.as_deref()?;
    match Host::parse(text).map(|host| (host, None)).or_else(|| Host::parse_with_port(text))? {
        (Host::Address(ip), port) if !ip.is_loopback() && !ip.is_unspecified() => {
            *advertise = port.map(|port| format!("127.0.0.1:{port}"));
            Some(ip.to_canonical())
        }
        _ => None,
    }
}

/// Returns the settings for Consul's recursors. If Consul has none, those of an editor or of `--resolver` stay.
fn recursion(of_consul: &RecursionOptions, present: &RecursionOptions, is_edited: bool) -> RecursionOptions {
    if of_consul.recursors.is_empty() && (is_edited || present.is_for_targets_only()) {
        return present.clone();
    }
    RecursionOptions { forward_for: present.forward_for.clone().filter(|_| is_edited), ..of_consul.clone() }
}

impl TakeOver {
    /// Reads Consul's directory.
    ///
    /// # Errors
    /// The machine is to be a server, the agent cannot read a file, or a value that matters cannot be taken over.
    pub(super) fn read(machine: &Machine, args: &JoinArgs, dir: &Path) -> Result<TakeOver, Failure> {
        if machine.is_server {
            let why = "--from-consul makes an agent, but this token is for a server; join with it alone, and then \
                       with --from-consul and a token from \"holdfast join-token --agent\"";
            return Err(Failure::Usage(why.to_owned()));
        }
        // Collecting the components drops a final slash, which would count as a change.
        let dir: PathBuf = std::path::absolute(dir).map_err(|error| Failure::in_file(dir, error))?.iter().collect();
        let paths = machine.list_for_agent(&dir)?;
        let (mut args, mut consul) = (args.clone(), ConsulSettings::read(Mode::Join, &paths));
        let address = take_node_address(&mut args.machine.advertise);
        let is_overridden = |loss: &Finding| match &*loss.place.subject {
            "node_name" => args.machine.name.is_some(),
            "advertise_addr" | "bind_addr" => address.is_some(),
            _ => false,
        };
        let (mut refusals, mut protections, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
        for loss in consul.losses().filter(|loss| !is_overridden(loss)) {
            match loss.verdict {
                Verdict::Refused => refusals.push(loss.message()),
                Verdict::Protection => protections.push(loss.message()),
                _ => warnings.push(loss.message()),
            }
        }
        if !refusals.is_empty() {
            return Err(Failure::Other(output::clean(&format!("in {}: {}", shell_path(&dir), refusals.join("; ")))));
        }
        if !paths.iter().any(|path| services_dir::is_consuls(path)) {
            warnings.push(format!("{} has no .json or .hcl file, so Consul's defaults apply", shell_path(&dir)));
        }
        if consul.is_server {
            let text = "these are the files of a Consul server, but this machine joins as an agent; keep a majority \
                        of Consul's servers running until no program asks them";
            warnings.push(text.to_owned());
        }
        consul.has_address_template &= address.is_none();
        consul.address = address.or(consul.address);
        let has_consuls_name = args.machine.name.is_none() && consul.name.is_some();
        args.machine.name = args.machine.name.or(consul.name.take());
        Ok(TakeOver { args, has_consuls_name, dir, consul, warnings, protections })
    }

    /// Returns the networks of `--local-networks` or else the `present` ones, and the addresses at which the machine's own
    /// programs may call Consul's API.
    fn local_networks(&self, present: &[Network], warnings: &mut Vec<String>) -> Result<Vec<Network>, Failure> {
        let parse = |text: &str| {
            let wrong = format!("--local-networks: {text:?} is no address or network, such as 172.17.0.0/16");
            Network::parse(text).map_err(|_| Failure::Usage(output::clean(&wrong)))
        };
        let given = self.args.local_networks.iter().map(|text| parse(text)).collect::<Result<Vec<_>, _>>()?;
        let mut networks = if given.is_empty() { present.to_vec() } else { given };
        let open: Vec<IpAddr> = self
            .consul
            .http
            .iter()
            .chain(&self.consul.https)
            .map(SocketAddr::ip)
            .filter(|ip| !ip.is_loopback())
            .collect();
        let has_wildcard = open.iter().any(IpAddr::is_unspecified);
        // Many IPv6 addresses are temporary.
        for own in machine_addresses().into_iter().filter(|own| open.contains(own) || (has_wildcard && own.is_ipv4())) {
            if !networks.iter().any(|network| network.contains(own)) {
                networks.push(parse(&own.to_string())?);
            }
        }
        if !open.is_empty() && self.args.local_networks.is_empty() && present.is_empty() {
            let text = "containers and other machines find no service through Consul's API without a token; \
                        --local-networks lets them in as local programs";
            warnings.push(text.to_owned());
        }
        Ok(networks)
    }

    /// Puts the settings into the plan, and prints the warnings. `kept` is the enrolment that the machine keeps.
    ///
    /// # Errors
    /// The agent could not run with them, or would lose something that it has.
    pub(super) fn apply(
        &self,
        machine: &Machine,
        kept: Option<&Credentials>,
        (region, servers): (&str, &[String]),
        plan: &mut Plan,
    ) -> Result<Inheritance, Failure> {
        if let Some(name) = kept.map(|it| &it.record.name).filter(|name| self.has_consuls_name && **name != plan.name) {
            return Err(Failure::Other(output::clean(&format!(
                "this machine is enrolled as {name}, but Consul's node_name is {}; keep the former with --name {}, or \
                 give a token and add --reset",
                plan.name,
                shell_word(name)
            ))));
        }
        let (consul, mut warnings) = (&self.consul, self.warnings.clone());
        let has_moved = kept.is_some() && plan.agent.services_dir.as_ref() == Some(&self.dir);
        warnings.extend(self.lost_protections(has_moved)?);
        // The programs of a machine that has moved may depend on the token by now.
        let token_only_for_https = consul.guards_api && (!has_moved || plan.agent.token_only_for_https);
        warnings.extend((consul.guards_api && !token_only_for_https).then(|| STILL_LENT.to_owned()));
        let mut further = |port: ConsulPort, addresses: &[SocketAddr]| {
            machine.further_addresses(plan, port, addresses, self.args.side_by_side, &mut warnings)
        };
        let (http, dns) = (further(ConsulPort::Http, &consul.http)?, further(ConsulPort::Dns, &consul.dns)?);
        let https = further(ConsulPort::Https, &consul.https)?;
        let tls = self.certificate(machine, &plan.agent, &mut warnings)?;
        let inherited = Inheritance::read(machine, self, kept.is_some(), plan, &mut warnings)?;
        let local_networks = match machine.is_edited() && self.args.local_networks.is_empty() {
            true => plan.agent.local_networks.clone(),
            false => self.local_networks(&plan.agent.local_networks, &mut warnings)?,
        };
        // A template is evaluated only now. An agent without an address finds this one itself, also after it has changed.
        let routed = servers.iter().filter_map(|server| route_source(server.parse::<SocketAddr>().ok()?.ip()).ok());
        let is_routed = consul.has_address_template && routed.into_iter().any(|own| Some(own) == consul.address);
        let mut zone = consul.zone.clone();
        // An editor need not repeat a mere default of Consul's.
        if machine.is_edited() && zone.udp_answer_limit == CONSUL_UDP_ANSWER_LIMIT {
            zone.udp_answer_limit = plan.agent.zone.udp_answer_limit;
        }
        // The default stands for the servers' datacenter, which an editor may have in the file already.
        match consul.datacenter.as_deref().unwrap_or(DEFAULT_DATACENTER) {
            DEFAULT_DATACENTER if machine.is_edited() => {}
            name => name.clone_into(&mut plan.datacenter),
        }
        plan.agent = AgentSettings {
            zone,
            switched_on: consul.switched_on.clone(),
            recursion: recursion(&consul.recursion, &plan.agent.recursion, machine.is_edited()),
            address: if is_routed && !machine.is_edited() { None } else { consul.address.or(plan.agent.address) },
            meta: consul.meta.clone(),
            services_dir: Some(self.dir.clone()),
            allows_commands: consul.allows_commands,
            command_user: plan.agent.command_user.clone(),
            local_networks,
            consul: http,
            https,
            tls,
            lent: self.without_unserved_dns(inherited.lent(machine, &plan.agent), token_only_for_https),
            token_only_for_https: token_only_for_https || (machine.is_edited() && plan.agent.token_only_for_https),
            dns,
        };
        if self.args.side_by_side && machine.is_edited() {
            let text = "the configuration has been edited, so a later join cannot add Consul's ports; add them to \
                        listen.consul and listen.dns yourself once Consul has stopped";
            warnings.push(text.to_owned());
        }
        machine.check_edited(plan)?;
        machine.check_default_services(&self.dir)?;
        warnings.extend(machine.check_services(plan, region)?);
        warnings.iter().for_each(|text| log_line(&format!("warning: {}", output::clean(text))));
        Ok(inherited)
    }

    /// Returns a warning for each protection that is lost.
    ///
    /// # Errors
    /// There is one, the machine has not moved yet, and the operator has not accepted the loss.
    fn lost_protections(&self, has_moved: bool) -> Result<impl Iterator<Item = String>, Failure> {
        if !self.protections.is_empty() && !has_moved && !self.args.accept_lost_protections {
            return Err(Failure::Other(output::clean(&format!(
                "nothing was changed, because a protection would be lost: in {}: {}; to join without it, add \
                 --accept-lost-protections",
                shell_path(&self.dir),
                self.protections.join("; ")
            ))));
        }
        Ok(self.protections.iter().map(|text| format!("this protection is lost: {text}")))
    }

    /// Lends no token to DNS if Consul served neither that nor its API to every local program.
    fn without_unserved_dns(&self, [api, dns]: [Lent; 2], is_guarded: bool) -> [Lent; 2] {
        [api, if is_guarded && self.consul.dns.is_empty() { Lent::Anonymous } else { dns }]
    }

    /// Returns the files of the HTTPS port. Side by side they stay as they are, and a fault is only a warning.
    fn certificate(
        &self,
        machine: &Machine,
        present: &AgentSettings,
        warnings: &mut Vec<String>,
    ) -> Result<ConsulTls, Failure> {
        let tls = &self.consul.tls;
        match machine.check_certificate(tls) {
            Err(Failure::Other(why) | Failure::Usage(why)) if self.args.side_by_side => warnings.push(why),
            checked => checked?,
        }
        Ok(if self.args.side_by_side { &present.tls } else { tls }.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consuls_recursors_forward_and_those_of_the_resolver_option_stay_without_them() {
        let [local, consuls] = [[127, 0, 0, 1], [10, 0, 0, 2]].map(|ip| vec![SocketAddr::from((ip, 53))]);
        let of_resolver = RecursionOptions { recursors: local, forward_for: Some(Vec::new()), ..Default::default() };
        let forwarding = RecursionOptions { recursors: consuls, ..Default::default() };
        let none = RecursionOptions::default();
        assert_eq!(recursion(&none, &of_resolver, false), of_resolver);
        assert_eq!(recursion(&forwarding, &of_resolver, false), forwarding);
        assert_eq!(recursion(&forwarding, &of_resolver, true).forward_for, of_resolver.forward_for);
        assert_eq!(recursion(&none, &forwarding, false), RecursionOptions::default());
        assert_eq!(recursion(&none, &forwarding, true), forwarding);
    }
}
