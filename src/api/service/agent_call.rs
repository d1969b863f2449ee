//! The calls that Consul's routes make to the node agent of their process. Only a call's question is ever encoded.

use crate::base::secret::Token;
use crate::base::service::CheckStatus;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::registration::{DEREGISTER, PermissionQuery, RegisteredCheck, Registration};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AgentRequest {
    pub(crate) call: AgentCall,
    /// The subject: the ID of a check or of an instance (empty for the node), or the name of a service or of the agent.
    pub(crate) id: String,
    /// Whether the caller has sent no token, so that the one in `query` is that of `consul.token_file`.
    pub(crate) is_token_lent: bool,
    pub(crate) query: QueryOptions,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum AgentCall {
    /// Registers an instance. With `true`, it loses the checks that the registration lacks.
    Register(Box<Registration>, bool),
    Deregister,
    /// Begins a maintenance for this reason, or ends it.
    Maintain(Option<String>),
    AddChecks(Vec<RegisteredCheck>),
    RemoveCheck,
    /// Gives a TTL check this status and this output.
    SetCheck(CheckStatus, String),
    Read(Read),
    /// Reads the files of `node.services_dir` again.
    Reload,
    /// Joins the server at this address.
    Join(String),
    /// Leaves the cluster, and stops the process.
    Leave,
    SetToken(TokenOrders),
    /// Replaces the token `agent_recovery` until the process ends.
    SetRecoveryToken(Token),
    /// Only asks whether the caller may read the metrics of the process.
    #[default]
    ReadMetrics,
    /// Answers with this JSON, which loses its `Meta` unless the caller may read the node or the agent.
    ReadSelf(serde_json::Value),
}

/// The tokens that `agent/token/` sets. An empty one ends an earlier order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenOrders {
    pub(crate) default: Option<Token>,
    pub(crate) dns: Option<Token>,
    /// The token for the services of Consul's files.
    pub(crate) files: Option<Token>,
    /// The token that a client without a certificate shows to the servers.
    pub(crate) agent: Option<Token>,
}

impl TokenOrders {
    /// Returns these orders, and the `earlier` ones for the other tokens.
    pub(crate) fn or(self, earlier: TokenOrders) -> TokenOrders {
        TokenOrders {
            default: self.default.or(earlier.default),
            dns: self.dns.or(earlier.dns),
            files: self.files.or(earlier.files),
            agent: self.agent.or(earlier.agent),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Read {
    Services,
    Checks,
    /// Waits for as long as the instance has this hash of its contents.
    Service(String),
    HealthById,
    HealthByName,
}

impl AgentRequest {
    /// Returns all that the audit log and the servers learn about the call.
    pub(crate) fn question(&self) -> PermissionQuery {
        let action = match self.call {
            AgentCall::Register(..) => "register",
            AgentCall::Deregister => DEREGISTER,
            AgentCall::Maintain(_) => "maintain",
            AgentCall::AddChecks(_) => "add-check",
            AgentCall::RemoveCheck => "remove-check",
            AgentCall::SetCheck(..) => "set-check",
            AgentCall::Read(Read::Services) => "list-services",
            AgentCall::Read(Read::Checks) => "list-checks",
            AgentCall::Read(Read::Service(_)) => "read-service",
            AgentCall::Read(Read::HealthById) => "health-by-id",
            AgentCall::Read(Read::HealthByName) => "health-by-name",
            AgentCall::Reload => "reload",
            AgentCall::Join(_) => "join",
            AgentCall::Leave => "leave",
            AgentCall::SetToken(_) | AgentCall::SetRecoveryToken(_) => "set-token",
            AgentCall::ReadMetrics | AgentCall::ReadSelf(_) => "read-metrics",
        };
        PermissionQuery { action: action.into(), id: self.id.clone(), query: self.query.clone(), ..Default::default() }
    }

    pub(crate) fn registration(&self) -> Option<&Registration> {
        if let AgentCall::Register(registration, _) = &self.call { Some(registration) } else { None }
    }

    /// Whether the call registers an instance or checks.
    pub(crate) fn registers(&self) -> bool {
        matches!(self.call, AgentCall::Register(..) | AgentCall::AddChecks(_))
    }

    pub(crate) fn new_checks(&self) -> &[RegisteredCheck] {
        let of_instance = self.registration().map_or(&[][..], |new| &new.checks);
        if let AgentCall::AddChecks(checks) = &self.call { checks } else { of_instance }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::msgpack::Msg;
    use crate::wire::patch::text_at;

    #[test]
    fn a_question_has_the_names_of_0_1_4_and_no_secret_of_its_call() {
        let call =
            AgentCall::SetToken(TokenOrders { default: Some(Token("the secret".into())), ..TokenOrders::default() });
        let body = AgentRequest { call, id: "n1".into(), ..AgentRequest::default() }.question().to_bytes();
        assert_eq!(["Op", "ID", "NodeID"].map(|name| text_at(&body, &[name])), ["set-token", "n1", ""].map(Some));
        assert!(!String::from_utf8_lossy(&body).contains("the secret"));
    }
}
