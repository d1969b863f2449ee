//! Builds the bodies of the agent's calls, and decodes their replies.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::agent::io::NodeSetup;
use crate::api::service::write::instance_id;
use crate::base::service::Definition;
use crate::conn::Refusal;
use crate::state::node::NodeStatus;
use crate::wire::body::node_agent::{AGENT_VERSION, BOOT_ID, Claimant, NodeHolderRequest, PINGS};
use crate::wire::body::node_call::{AgentFields, NodeArgument, NodeHead, NodeRegisterRequest, NodeUpdateStatusRequest};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::body::service::ServicePublishRequest;
use crate::wire::class::Class;
use crate::wire::msgpack::{Msg, Raw};
use crate::wire_structs;

/// The attribute `nomad.version`, from which servers conclude what an agent supports. Those of 1.10 accept calls,
/// authenticate with their secret and take no signed identity.
const NOMAD_VERSION: &str = concat!("1.10.0+holdfast.", env!("CARGO_PKG_VERSION"));

wire_structs! {
    /// A node as the agent registers it.
    pub struct OwnNode {
        meta: BTreeMap<String, String> = "Meta",
        resources: Resources = "NodeResources",
        // The `nomad` CLI expects this field to be present.
        reserved: Resources = "ReservedResources",
        tls_enabled: bool = "TLSEnabled",
        ..head: NodeHead,
    }
    /// Nomad's `NodeResources`.
    pub struct Resources {
        cpu: Cpu = "Cpu",
        memory: Memory = "Memory",
        disk: Disk = "Disk",
    }
    /// The processors of a node.
    pub struct Cpu {
        mhz: u64 = "CpuShares",
        cores: u32 = "TotalCpuCores",
    }
    /// The memory of a node.
    pub struct Memory {
        mib: u64 = "MemoryMB",
    }
    /// The disk space for allocations, of which there is none.
    pub struct Disk {
        mib: u64 = "DiskMB",
    }
}

/// Decodes the reply to a call. A malformed reply counts as a broken call.
pub(super) fn decode<T: Msg>(result: Result<&[u8], &Refusal>) -> Result<T, Refusal> {
    T::from_bytes(result.map_err(Refusal::clone)?).map_err(|error| Refusal::own(Class::Broken, error))
}

/// Returns the ID by which Consul's API shows an instance on the node with this setup and address.
pub(super) fn consul_id(instance: &Definition, setup: &NodeSetup, node_address: Option<IpAddr>) -> String {
    instance.registered_id().map_or_else(|| long_id(instance, setup, node_address), str::to_owned)
}

/// Returns the ID that the servers derive for an instance, which Nomad's API shows.
pub(super) fn long_id(instance: &Definition, setup: &NodeSetup, node_address: Option<IpAddr>) -> String {
    let Definition { namespace, name, address, port, .. } = instance;
    let address = address.or(node_address).map(|address| address.to_string()).unwrap_or_default();
    instance_id(&setup.id, instance.registered_id(), namespace, name, &address, *port)
}

/// The settings of the relay that describe its node. They change only with a restart.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostSettings {
    pub(crate) region: String,
    pub(crate) datacenter: String,
    pub(crate) version: String,
    pub(crate) http_port: u16,
    pub(crate) has_https: bool,
}

/// All that the agent says about its machine.
#[derive(Clone, Copy)]
pub(super) struct HostInfo<'a> {
    pub(super) settings: &'a HostSettings,
    pub(super) setup: &'a NodeSetup,
    pub(super) address: IpAddr,
}

impl HostInfo<'_> {
    /// Returns the options of a write. It is marked as forwarded, so that the server does not tie the connection, which
    /// the relay's clients share, to this node.
    fn write(self, token: &str) -> WriteRequest {
        let region = self.settings.region.clone();
        WriteRequest { region, auth_token: token.to_owned(), forwarded: true, ..WriteRequest::default() }
    }

    fn agent(self) -> AgentFields {
        AgentFields { boot_id: self.setup.boot_id.clone(), ..AgentFields::default() }
    }

    fn node(self) -> OwnNode {
        let HostInfo { settings, setup, address } = self;
        let mut attributes = setup.attributes.clone();
        let own = [
            ("nomad.version", NOMAD_VERSION.to_owned()),
            (AGENT_VERSION, settings.version.clone()),
            (PINGS, "true".to_owned()),
            (BOOT_ID, setup.boot_id.clone()),
            ("unique.network.ip-address", address.to_string()),
        ];
        attributes.extend(own.into_iter().filter(|(_, value)| !value.is_empty()).map(|(key, it)| (key.to_owned(), it)));
        let head = NodeHead {
            id: setup.id.clone(),
            secret_id: setup.secret.0.clone(),
            datacenter: settings.datacenter.clone(),
            name: setup.name.clone(),
            http_addr: SocketAddr::new(address, settings.http_port).to_string(),
            attributes,
            node_pool: setup.pool.clone(),
            node_class: setup.class.clone(),
            // A new node begins with this status. A known one keeps its own, and its drain and eligibility too.
            status: NodeStatus::Ready.as_str().to_owned(),
        };
        let (cpu, memory) = (Cpu { mhz: setup.cpu_mhz, cores: setup.cpu_cores }, Memory { mib: setup.memory_mib });
        let resources = Resources { cpu, memory, disk: Disk::default() };
        OwnNode {
            meta: setup.meta.clone(),
            resources,
            reserved: Resources::default(),
            tls_enabled: settings.has_https,
            head,
        }
    }

    /// Returns the body of Node.Register.
    pub(super) fn registration(self, token: &str, takes_over: bool) -> Arc<[u8]> {
        let node = NodeArgument { head: None, raw: Raw(self.node().to_shared()) };
        let agent = AgentFields { takes_over, ..self.agent() };
        NodeRegisterRequest { node, write: self.write(token), agent, ..NodeRegisterRequest::default() }.to_shared()
    }

    /// Returns the body of Node.UpdateStatus.
    pub(super) fn heartbeat(self, leaving: bool) -> Arc<[u8]> {
        self.status_update(AgentFields { leaving, ..self.agent() })
    }

    /// Returns the body of the Node.UpdateStatus that removes the node.
    pub(super) fn departure(self) -> Arc<[u8]> {
        self.status_update(AgentFields { leaving: true, departs: true, ..self.agent() })
    }

    fn status_update(self, agent: AgentFields) -> Arc<[u8]> {
        let request = NodeUpdateStatusRequest {
            node_id: self.setup.id.clone(),
            status: NodeStatus::Ready.as_str().to_owned(),
            write: self.write(&self.setup.secret.0),
            agent,
            ..NodeUpdateStatusRequest::default()
        };
        request.to_shared()
    }

    pub(super) fn claimant(self) -> Claimant {
        Claimant { boot_id: self.setup.boot_id.clone(), address: self.address.to_string() }
    }

    /// Returns the body of Holdfast.NodeHolder.
    pub(super) fn holder_query(self) -> Arc<[u8]> {
        let (region, auth_token) = (self.settings.region.clone(), self.setup.secret.0.clone());
        let query = QueryOptions { region, auth_token, forwarded: true, ..QueryOptions::default() };
        NodeHolderRequest { node_id: self.setup.id.clone(), claimant: self.claimant(), query }.to_shared()
    }

    /// Returns a publication without instances and tokens.
    pub(super) fn publication(self) -> ServicePublishRequest {
        let (node_id, write) = (self.setup.id.clone(), self.write(&self.setup.secret.0));
        ServicePublishRequest { node_id, write, agent: self.agent(), ..ServicePublishRequest::default() }
    }
}
