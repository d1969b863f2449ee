//! Classifies writes by the shortage of disk space from which they are refused.

use crate::api::ServerEntry;
use crate::api::outcome::Finish;
use crate::server::budget::growth::{REMARK_BYTES, may_store_much};
use crate::state::State;
use crate::state::service::catalog::ChangeInPlace;
use crate::state::weight::Weight;
use crate::wire::entry::Command;
use crate::wire::entry::kv::{KvOp, KvVerb};
use crate::wire::entry::service::InstanceSpec;
use crate::wire::entry::site::LinkStage;
use crate::wire::entry::var::VarOpKind;
use crate::wire::raft::DiskStatus;
use crate::wire::raft::disk::Shortage;

use super::is_any_needed;

/// Returns the least shortage at which a command is refused. A command that is not listed may enlarge the state.
pub(in crate::server) fn refused_from(command: &Command) -> Shortage {
    match command.inner() {
        Command::VarApply(apply) => {
            let levels = apply.ops.iter().map(|op| match op.kind {
                VarOpKind::Delete | VarOpKind::DeleteCas => Shortage::Exhausted,
                VarOpKind::LockRelease => Shortage::Critical,
                VarOpKind::Set | VarOpKind::Cas | VarOpKind::LockAcquire => Shortage::Reserve,
            });
            levels.min().unwrap_or(Shortage::Reserve)
        }
        Command::KvApply(op) | Command::KvDeleteTree { op, .. } => kv_refused_from(op),
        Command::KvTxn { ops } | Command::KvTransact { ops } if may_store_much(ops) => Shortage::Reserve,
        Command::KvTxn { ops } | Command::KvTransact { ops } | Command::KvBatch { ops } => {
            ops.iter().map(kv_refused_from).min().unwrap_or(Shortage::Reserve)
        }
        Command::NodeUpdateDrain { meta, .. } if meta.weight() <= REMARK_BYTES => Shortage::Critical,
        Command::LockRenew(_)
        | Command::NodeUpdateEligibility { .. }
        | Command::KvSessionRenew { .. }
        | Command::NodeUpdateStatus { .. }
        | Command::SessionKeepAlive { .. }
        | Command::AuthorityReplace(_)
        | Command::RecoveryKeySet { .. }
        | Command::OneTimeTokenUpsert { .. }
        | Command::OneTimeTokenTake { .. } => Shortage::Critical,
        // A deletion needs a session if it is forwarded, and may need a lock broken first.
        Command::SessionOpen(_)
        | Command::SessionClose { .. }
        | Command::LockBreak { .. }
        | Command::KvSessionDestroy { .. }
        | Command::ServiceDelete(_)
        | Command::CatalogDeregister { .. }
        | Command::FencesForget { .. }
        | Command::HistoryErase { .. }
        | Command::HistoryEraseUpTo { .. }
        | Command::KvHistoryErase { .. }
        | Command::NodeDeregister { .. }
        | Command::NodesPurge { .. }
        | Command::NodePoolDelete { .. }
        | Command::NamespaceDelete { .. }
        | Command::AclDeleteTokens { .. }
        | Command::AclDeletePolicies { .. }
        | Command::AclDeleteRoles { .. }
        | Command::OneTimeTokensExpire
        | Command::JoinTokenRevoke { .. }
        | Command::EnrolmentRevoke { .. }
        | Command::AuthoritiesRetire
        | Command::SitesEnd
        | Command::SiteGrant { .. }
        | Command::QueryDelete { .. }
        | Command::RootKeyDelete { .. } => Shortage::Exhausted,
        Command::SitesChange { change } if change.stored.iter().all(|link| link.stage == LinkStage::Ended) => {
            Shortage::Exhausted
        }
        Command::MachinesGrant { grant, .. } if grant.policies.is_empty() && grant.roles.is_empty() => {
            Shortage::Exhausted
        }
        _ if command.consul_acl_changes().is_some_and(|changes| changes.stored_count() == 0) => Shortage::Exhausted,
        Command::CheckAndSet { write, .. } if write.is_delete() => Shortage::Exhausted,
        _ => Shortage::Reserve,
    }
}

fn kv_refused_from(op: &KvOp) -> Shortage {
    match op.verb {
        // A release stores a value too, so only one without a value is sure not to enlarge the state.
        KvVerb::Unlock if op.encrypted.is_none() => Shortage::Critical,
        verb if verb.writes() => Shortage::Reserve,
        _ => Shortage::Exhausted,
    }
}

/// Like [`refused_from`], for a call. An agent that restarts must register again before it can send heartbeats, so the
/// registration of a known node counts as a heartbeat. So does a publish without more instances, or traffic would keep
/// going to those that have failed or moved. One that only unlists or removes instances counts as a deletion.
pub(in crate::server) fn refused_from_for_call(command: &Command, finish: &Finish, state: &State) -> Shortage {
    let is_new = |spec: &&InstanceSpec| state.instance(&spec.name).is_none();
    let unlists = |spec: &InstanceSpec| state.instance(&spec.name).is_some_and(|it| it.is_only_unlisted_by(spec));
    match (command.inner(), finish) {
        (Command::ServicesUpdate(update), _) if update.put.iter().all(unlists) => Shortage::Exhausted,
        // The handler knew of the shortage, and has kept only failures and removals.
        (_, Finish::ServicePublish(reply)) if reply.lacks_room && reply.own_rights.is_nil() => Shortage::Exhausted,
        (_, Finish::NodeRegister { node_id, .. }) if state.node(node_id).is_some() => Shortage::Critical,
        (
            Command::ServicesUpdate(update)
            | Command::ServicesRegister { update, .. }
            | Command::ServicesCheck { update, .. },
            _,
        ) if update.put.iter().filter(is_new).count() <= update.remove.len() => Shortage::Critical,
        (
            Command::CatalogRegister { .. } | Command::CatalogRegisterDefined { .. } | Command::CatalogBatch { .. },
            _,
        ) => {
            let shortage_of = |registration| match state.change_in_place(registration) {
                Some(ChangeInPlace::Failure) => Shortage::Exhausted,
                Some(ChangeInPlace::Other) => Shortage::Critical,
                None => Shortage::Reserve,
            };
            command.catalog_registrations().map(shortage_of).min().unwrap_or(Shortage::Critical)
        }
        _ => refused_from(command),
    }
}

/// Checks that the leader and a majority have space to restore a state of `bytes`: once in the log, and once more in the
/// snapshot that replaces the log. A small state may be restored while other writes are refused.
///
/// # Errors
/// Names the servers that lack space.
pub(in crate::server) fn check_restore(servers: &[ServerEntry], leader: u64, bytes: u64) -> Result<(), String> {
    let needed = |disk: &DiskStatus| bytes.saturating_mul(2).saturating_add(disk.floor_bytes / 2);
    let lacks = |disk: &DiskStatus| disk.floor_bytes > 0 && disk.usable_bytes() < needed(disk);
    let lacking = || servers.iter().filter_map(|server| Some((server, server.disk.filter(lacks)?)));
    if !is_any_needed(servers, lacks) && lacking().all(|(server, _)| server.replica != leader) {
        return Ok(());
    }
    let figures = |(server, disk): (&ServerEntry, DiskStatus)| {
        format!("{} has {} bytes free and needs {}", server.name, disk.free_bytes, needed(&disk))
    };
    Err(format!("not enough disk space: {}", lacking().map(figures).collect::<Vec<_>>().join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::tests::rig::Rig;
    use crate::wire::entry::catalog::{CatalogCheck, CatalogRegistration};

    #[test]
    fn a_node_without_an_agent_reports_its_checks_during_a_shortage() {
        let command = |checks: &[(&str, &str)]| {
            let check = |&(id, status): &(&str, &str)| CatalogCheck {
                id: id.into(),
                status: status.into(),
                ..Default::default()
            };
            let checks = checks.iter().map(check).collect();
            let [node, node_id, address] = ["db", "db", "192.0.2.1"].map(str::to_owned);
            let registration = Box::new(CatalogRegistration { node, node_id, address, checks, ..Default::default() });
            Command::CatalogRegister { registration, namespace: "default".into(), permitted: None }
        };
        let mut rig = Rig::new();
        rig.apply_and_notify(command(&[("up", "passing"), ("down", "critical")]));
        for (checks, level) in [
            (&[("new", "critical")][..], Shortage::Reserve),
            (&[("up", "warning")], Shortage::Critical),
            (&[("up", "critical"), ("down", "passing")], Shortage::Critical),
            (&[("up", "critical"), ("up", "passing")], Shortage::Critical),
            (&[("up", "critical")], Shortage::Exhausted),
        ] {
            let found = refused_from_for_call(&command(checks), &Finish::WriteMeta, &rig.current_state.load());
            assert_eq!(found, level, "{checks:?}");
        }
    }

    #[test]
    fn failed_checks_count_as_a_deletion_only_if_their_handler_knew_of_the_shortage() {
        let (update, details, checks, report) = Default::default();
        let command = Command::ServicesCheck { update, details, checks, report };
        let levels = [true, false].map(|lacks_room| {
            let reply = crate::wire::body::service::ServicePublishResponse { lacks_room, ..Default::default() };
            refused_from_for_call(&command, &Finish::ServicePublish(Box::new(reply)), &State::new())
        });
        assert_eq!(levels, [Shortage::Exhausted, Shortage::Critical]);
    }
}
