//! The mutants of services that alter a server's proposals. The others are in `agents`.

use crate::consensus::Proposal;
use crate::sim::clients::catalog::NODES;
use crate::sim::context::SimContext;
use crate::wire::entry::Command;

use super::fault::Mutant;

/// Mutates proposals as they leave the server.
pub(super) fn proposals(cx: &mut SimContext, proposals: &mut [Proposal]) {
    for Proposal { command, .. } in proposals {
        if let Command::NodeUpdateDrain { node_id, strategy: Some(_), .. } = command.inner()
            && cx.options.agents > 0
            && cx.fault(Mutant::ServiceIgnoreDrain, 100)
        {
            *command =
                Command::NodeUpdateEligibility { node_id: node_id.clone(), eligibility: "ineligible".to_owned() };
        }
        if matches!(command, Command::NodeUpdateStatus { expected_modify_index: Some(_), .. })
            && cx.options.has_catalog
            && cx.fault(Mutant::ServicePurgeAgentless, 30)
        {
            *command = Command::NodeDeregister { node_ids: vec![NODES[0].to_owned()] };
        }
        if let Command::KvSessionBind { spec, .. } = command
            && cx.fault(Mutant::ServiceDropSessionChecks, 100)
        {
            *command = Command::KvSessionCreate(spec.clone());
        }
    }
}
