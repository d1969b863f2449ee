//! Checks that an enrolled machine works: that its process takes part, and that the servers accept an agent's ACL token.

use std::time::Duration;

use crate::cli::enrolment::{profile_use, wait_within};
use crate::cli::{Failure, output};
use crate::client::{self, Client, Settings};
use crate::edge::enrolment::store::Credentials;
use crate::server::io::RenewalError;
use crate::wire::body::acl::{AclPolicySetRequest, AclToken};
use crate::wire::body::node_call::NodeSpecificRequest;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{ServersRequest, ServersResponse};
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::Raw;
use crate::wire::patch;

use super::Join;

/// Time limit for one call to this machine's process.
const CALL_WAIT: Duration = Duration::from_secs(3);

pub(super) fn query(held: &Credentials, secret: &str) -> QueryOptions {
    QueryOptions { region: held.record.region.clone(), auth_token: secret.to_owned(), ..QueryOptions::default() }
}

impl Join<'_> {
    fn own_process(&self, held: &Credentials) -> Option<Client> {
        if self.machine.is_server {
            return server_at(&self.plan.advertised[0], held);
        }
        Some(Client::new(brief_settings(self.plan.listen[0].to_string())))
    }

    /// Returns this server's own table of servers, if that names a leader. The others may still count a former server
    /// at its address.
    fn own_table(&self, held: &Credentials) -> Option<ServersResponse> {
        let reply = self.own_process(held)?.invoke(methods::HoldfastServers, &ServersRequest::default()).ok()?;
        (!reply.leader.is_empty()).then_some(reply)
    }

    /// Whether the process runs and reaches a leader, in which case it keeps its enrolment current by itself.
    pub(super) fn is_connected(&self, held: &Credentials) -> bool {
        if self.machine.is_server { self.own_table(held).is_some() } else { self.has_ready_node(held) }
    }

    /// Whether the process reaches a leader and, if it is an agent, has a token that the servers accept.
    pub(super) fn is_healthy(&self, held: &Credentials) -> bool {
        let health = || self.own_process(held)?.invoke(methods::HoldfastHealth, &GenericRequest::default()).ok();
        let has_token = || health().is_some_and(|health| health.conditions.iter().all(|one| one.name != "no_session"));
        self.is_connected(held) && (self.machine.is_server || has_token())
    }

    fn has_ready_node(&self, held: &Credentials) -> bool {
        let query = query(held, &self.machine.acl_token().unwrap_or_default());
        let request = NodeSpecificRequest { node_id: held.record.node_id.clone(), query, ..Default::default() };
        let reply =
            self.own_process(held).and_then(|client| client.call::<_, Raw>(methods::NodeGetNode::NAME, &request).ok());
        reply.is_some_and(|reply| patch::text_at(&reply.0, &["Node", "Status"]) == Some("ready"))
    }

    /// Waits until this server votes, or this agent's node is ready.
    pub(super) fn await_process(&self, held: &Credentials) -> Result<(), Failure> {
        let (own, is_server) = (&self.plan.advertised[0], self.machine.is_server);
        let shows_vote = |table: &ServersResponse| table.generation > 0 && table.voters.contains(own);
        // The next command will ask the leader, whose table may change later than this server's.
        let of_leader = |table: ServersResponse| {
            server_at(&table.leader, held)?.invoke(methods::HoldfastServers, &ServersRequest::default()).ok()
        };
        let votes = || self.own_table(held).filter(shows_vote).and_then(of_leader).filter(shows_vote).is_some();
        let works = || if is_server { votes() } else { self.has_ready_node(held) };
        wait_within(self.wait(), || works().then_some(())).ok_or_else(|| {
            self.machine.is_late(&if is_server {
                format!("this server is enrolled, but the others must be able to connect to {own}. It has not become a voter")
            } else {
                "this agent is enrolled, but has not registered its node".to_owned()
            })
        })
    }

    /// Asks the leader about an agent's ACL token. Returns its accessor, or else the reason why it is of no use.
    ///
    /// # Errors
    /// No leader answers.
    pub(super) fn check_acl_token(&self, held: &Credentials, secret: &str) -> Result<Result<String, String>, Failure> {
        if secret.is_empty() {
            return Ok(Err("this agent's ACL token is missing".to_owned()));
        }
        let client = servers_of(held)?;
        let verdict = self.retry(|| match token_verdict(&client, query(held, secret)) {
            Err(error) if error.kind().rejects_token() => Ok(Err("this agent's ACL token has been deleted".to_owned())),
            result => result.map_err(|error| RenewalError::from(error.to_string())),
        });
        verdict.map_err(|error| Failure::Lost(output::clean(&error.text)))
    }

    /// Asks the leader whether a profile's ACL token exists. Its permissions are the administrator's choice.
    ///
    /// # Errors
    /// No leader answers.
    pub(super) fn has_acl_token(&self, held: &Credentials, secret: &str) -> Result<bool, Failure> {
        let (client, request) = (servers_of(held)?, GenericRequest { query: query(held, secret) });
        let exists = self.retry(|| match client.invoke(methods::AclWhoAmI, &request) {
            Err(error) if error.kind().rejects_token() => Ok(false),
            result => result.map(|_| true).map_err(|error| RenewalError::from(error.to_string())),
        });
        exists.map_err(|error| Failure::Lost(output::clean(&error.text)))
    }
}

fn brief_settings(address: String) -> Settings {
    Settings { waits_for_leader: false, timeout: CALL_WAIT, ..Settings::new(address) }
}

fn server_at(address: &str, held: &Credentials) -> Option<Client> {
    Some(Client::new(Settings {
        tls: Some(profile_use::tls_settings(held).ok()?),
        ..brief_settings(address.to_owned())
    }))
}

pub(super) fn servers_of(held: &Credentials) -> Result<Client, Failure> {
    let tls = Some(profile_use::tls_settings(held)?);
    Ok(Client::new(Settings { tls, waits_for_leader: false, ..Settings::new(held.record.servers.join(",")) }))
}

fn token_verdict(client: &Client, query: QueryOptions) -> Result<Result<String, String>, client::Error> {
    let reply = client.invoke(methods::AclWhoAmI, &GenericRequest { query: query.clone() })?;
    let AclToken { accessor_id, policies, roles, .. } = reply.identity.and_then(|it| it.acl_token).unwrap_or_default();
    let names = policies.unwrap_or_default();
    // An administrator who has changed the token's policies or roles has chosen its permissions.
    if let ([name], []) = (&names[..], &roles.unwrap_or_default()[..]) {
        let request = AclPolicySetRequest { names: names.clone(), query };
        let reply = client.invoke(methods::AclGetPolicies, &request);
        // A token has no permission to read a policy that does not exist.
        if reply.as_ref().is_err_and(|error| error.kind().is_denial()) || reply?.policies.is_empty() {
            return Ok(Err(output::clean(&format!("the policy {name} of this agent's ACL token has been deleted"))));
        }
    }
    Ok(Ok(accessor_id))
}
