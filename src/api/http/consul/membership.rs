//! Consul's routes that change an agent itself: by which machines join and leave, and get their tokens.

use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::router::PlanResult;
use crate::api::service::agent_call::{AgentCall, TokenOrders};
use crate::base::secret::Token;
use crate::wire::body::agentless::ForceLeaveRequest;
use crate::wire::body::registration::TOKEN_BYTES_MAX;
use crate::wire::methods::{self};

use super::{ConsulRendering, ConsulRequest, registration};

const NO_AGENT: &str = "this process has no node agent; remove a server with \"holdfast leave\" or operator/raft/peer";

impl ConsulRequest<'_> {
    pub(super) fn join(&self) -> PlanResult {
        if self.switch("wan")? {
            return Err(refusal(501, "no route links sites: use retry_join_wan, or \"holdfast site link\""));
        }
        let wrong = || refusal(400, "the address to join must be a host name or an IP address, with or without a port");
        let address = self.info.agent.join_ports.server_address(self.name()).ok_or_else(wrong)?;
        self.call_about_agent(AgentCall::Join(address))
    }

    pub(super) fn leave(&self) -> PlanResult {
        self.call_about_agent(AgentCall::Leave)
    }

    /// Plans a route below `agent/token/`, whose token has this `place` among the orders.
    pub(super) fn set_token(&self, place: fn(&mut TokenOrders) -> &mut Option<Token>) -> PlanResult {
        let mut orders = TokenOrders::default();
        *place(&mut orders) = Some(self.given_token()?);
        self.call_about_agent(AgentCall::SetToken(orders))
    }

    pub(super) fn set_recovery_token(&self) -> PlanResult {
        self.call_about_agent(AgentCall::SetRecoveryToken(self.given_token()?))
    }

    fn given_token(&self) -> Result<Token, Refusal> {
        let token = registration::parse(&self.request.body, |object| object.text("Token"))?;
        if token.len() >= TOKEN_BYTES_MAX || token.contains(char::is_control) {
            return Err(refusal(400, &format!("Token must be one line of less than {TOKEN_BYTES_MAX} bytes")));
        }
        if !self.info.has_node {
            return Err(refusal(
                501,
                "this process has no node agent; its tokens are in consul.token_file and dns.token_file",
            ));
        }
        Ok(Token(token))
    }

    pub(super) fn call_about_agent(&self, call: AgentCall) -> PlanResult {
        if !self.info.has_node {
            return Err(refusal(501, NO_AGENT));
        }
        self.call_agent(self.agent_request(call, self.info.agent.node_name()), ConsulRendering::Agent)
    }

    /// Plans `agent/force-leave/NODE`. The node is always pruned.
    pub(super) fn force_leave(&self) -> PlanResult {
        if self.name().is_empty() {
            return Err(refusal(400, "Missing node name"));
        }
        let arguments = ForceLeaveRequest { node: self.name().to_owned(), write: self.write_with_own_token() };
        self.call(methods::NodeForceLeave, &arguments, ConsulRendering::Empty)
    }
}
