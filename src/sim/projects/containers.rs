//! The containers of the projects: their names, addresses and volumes, and the settings of their processes.

use std::net::SocketAddr;
use std::time::Duration;

use crate::api::auth::secrets::Entropy;
use crate::config::{Admit, Config, LikeConsul};
use crate::server::io::{ClusterSecrets, KnownServers, Relay, Settings};
use crate::sim::host::machine::{Host, replica_id, server_id};
use crate::sim::options::{ELECTION_TIMEOUT, relay_of};

use super::{Network, ProjectMutant};

/// Number of addresses of the network. It is small, so that they are soon reused.
const ADDRESSES: u8 = 16;
pub(super) const PORT: u16 = 8300;

/// A container with a server and its agent, or with only an agent. Its number is that of its volume's server.
#[derive(Default)]
pub(super) struct Container {
    pub(super) project: usize,
    pub(super) name: String,
    pub(super) is_server: bool,
    /// Whether the operator wants it to run.
    pub(super) is_wanted: bool,
    /// The last byte of its address, while it runs.
    pub(super) ip: Option<u8>,
    pub(super) volume: Host,
    pub(super) known_servers: KnownServers,
    /// An address that a server once had, and that the operator has written beside the names.
    pub(super) fixed_address: Option<u8>,
}

pub(super) fn address(ip: u8) -> SocketAddr {
    ([10, 0, 0, ip], PORT).into()
}

impl Network {
    pub(super) fn free_ip(&mut self) -> Option<u8> {
        let free: Vec<u8> = (1..=ADDRESSES).filter(|ip| self.containers.iter().all(|it| it.ip != Some(*ip))).collect();
        // Docker gives out the lowest free address.
        free.get(if self.rng.chance(1, 2) { 0 } else { self.rng.below(free.len() as u64) as usize }).copied()
    }

    /// Returns the addresses that a name stands for now.
    pub(super) fn resolve(&self, from: usize, to: &str) -> Vec<u8> {
        match to.parse::<SocketAddr>() {
            Ok(to) if to.ip().is_loopback() => self.containers[from].ip.into_iter().collect(),
            Ok(to) => (1..=ADDRESSES).filter(|ip| address(*ip) == to).collect(),
            Err(_) => {
                let names = |it: &Container| [it.name.clone(), format!("tasks.project{}", it.project)];
                let is_meant = |it: &&Container| names(it).iter().any(|name| format!("{name}:{PORT}") == to);
                self.containers.iter().filter(|it| it.is_server).filter(is_meant).filter_map(|it| it.ip).collect()
            }
        }
    }

    fn join_list(&self, project: usize) -> Vec<String> {
        match self.projects[project].has_tasks_name {
            true => vec![format!("tasks.project{project}:{PORT}")],
            false => (0..3).map(|nth| format!("server{nth}.project{project}:{PORT}")).collect(),
        }
    }

    fn common_settings(&mut self, number: usize, ip: u8) -> Settings {
        let (seed, container) = (self.rng.next_u64(), &self.containers[number]);
        let has_consul_membership = self.mutant != Some(ProjectMutant::AnyDatacenter);
        let base = Settings::for_tests();
        Settings {
            config: Config {
                name: container.name.clone(),
                datacenter: format!("dc{}", container.project),
                election_timeout: ELECTION_TIMEOUT,
                counts_any: true,
                admit: Admit::All,
                like_consul: LikeConsul { has_consul_membership, ..LikeConsul::default() },
                ..base.config
            },
            advertise_rpc: address(ip).to_string(),
            entropy: Entropy(std::array::from_fn(|nth| seed.to_le_bytes()[nth % 8])),
            seed,
            ..base
        }
    }

    pub(super) fn server_settings(&mut self, number: usize, ip: u8) -> Settings {
        let (common, container) = (self.common_settings(number, ip), &self.containers[number]);
        let bootstrap_expect = match self.projects[container.project].has_tasks_name {
            true => 3,
            false => u64::from(container.name.starts_with("server0")),
        };
        let asks_nobody = self.mutant == Some(ProjectMutant::FoundAtOnce) && bootstrap_expect == 1;
        let hours = if self.mutant == Some(ProjectMutant::KeepDeadVoters) { 0 } else { 72 };
        Settings {
            server_id: server_id(number),
            replica: replica_id(number),
            cluster: container.volume.cluster.clone(),
            cluster_secrets: ClusterSecrets { kept: container.volume.secret.clone(), ..ClusterSecrets::default() },
            ..common
        }
        .with(|it| {
            it.bootstrap_expect = bootstrap_expect;
            it.join = if asks_nobody { Vec::new() } else { self.join_list(container.project) };
            it.dead_server_after = Duration::from_secs(hours * 3600);
        })
    }

    pub(super) fn agent_settings(&mut self, number: usize, ip: u8) -> Settings {
        let (common, server_id) = (self.common_settings(number, ip), self.rng.uuid());
        let container = &self.containers[number];
        let own_server = container.is_server.then(|| (address(ip).to_string(), ([127, 0, 0, 1], PORT).into()));
        let relay = match &own_server {
            Some((advertised, _)) => relay_of(vec![advertised.clone()]),
            None => {
                let fixed = container.fixed_address.map(|ip| address(ip).to_string());
                let servers = fixed.into_iter().chain(self.join_list(container.project)).collect();
                Relay { known_servers: Some(container.known_servers.clone()), ..relay_of(servers) }
            }
        };
        Settings { server_id, relay: Some(relay), advertise_rpc: "127.0.0.1:1".to_owned(), ..common }
            .with(|it| it.own_server = own_server)
    }
}
