//! The conditions that a cluster must meet before a relay follows it.

use crate::api::operator::status::gossip_proof;
use crate::base::rng::Rng;
use crate::server::io::Settings;
use crate::wire::body::status::ServersResponse;
use crate::wire::raft::KeyFile;

/// A relay's conditions.
#[derive(Debug, Default)]
pub(in crate::server) struct Terms {
    /// The datacenter that the servers must have, if any.
    pub(super) datacenter: Option<String>,
    /// The secret that the servers must prove, if any, and the challenge for them.
    pub(super) secret: Option<(KeyFile, String)>,
    /// Whether the cluster's own CA vouches for every server, so that a rebuilt cluster is known by its addresses.
    pub(super) is_enrolled: bool,
}

impl Terms {
    pub(in crate::server) fn of(settings: &Settings) -> Terms {
        let is_client = settings.like_consul.has_consul_membership;
        let secret = Some(settings.cluster_secrets.given.clone()).filter(|secret| is_client && !secret.0.is_empty());
        Terms {
            datacenter: is_client.then(|| settings.datacenter.clone()),
            secret: secret.map(|secret| (secret, Rng::from_seed(!settings.seed).uuid())),
            is_enrolled: settings.enrolment.is_some(),
        }
    }

    /// Returns these conditions, with a demand for this datacenter.
    pub(super) fn in_datacenter(&self, datacenter: &str) -> Terms {
        Terms { datacenter: Some(datacenter.to_owned()), secret: self.secret.clone(), ..*self }
    }

    /// Returns the challenge for a query, which is empty if no proof is needed.
    pub(super) fn challenge(&self) -> String {
        self.secret.as_ref().map(|(_, challenge)| challenge.clone()).unwrap_or_default()
    }

    /// Returns the reason, if any, not to follow a table's cluster. `was_member` says that the relay has followed it before.
    pub(super) fn objection(&self, table: &ServersResponse, was_member: bool) -> Option<String> {
        // Only Nomad's servers name no datacenter.
        let is_nomad = table.datacenter.is_empty();
        let other = self.datacenter.as_ref().filter(|own| !is_nomad && !own.eq_ignore_ascii_case(&table.datacenter));
        if let Some(own) = other.filter(|_| !was_member) {
            let its: String = table.datacenter.chars().take(64).collect();
            return Some(format!("its datacenter is {its:?}, and this agent's is {own:?}"));
        }
        let (secret, challenge) = self.secret.as_ref()?;
        (table.proof != gossip_proof(secret, challenge, &table.cluster))
            .then(|| "it does not have this agent's key in encrypt".to_owned())
    }
}
