//! Tests of what the agent publishes while new aliases settle.

use super::*;
use crate::agent::io::Registrations;
use crate::wire::body::registration::{RegisteredCheck, Registration, ServicePermissions};

/// Starts an agent with so many instances, each of which has an alias of the next. The last one passes.
fn chain(length: usize, has_verdicts: bool) -> Rig {
    let instance = |nth: usize| {
        let (id, alias_service) = (format!("s{nth}"), format!("s{}", nth + 1));
        let alias_readable = has_verdicts.then(|| alias_service.clone());
        let alias = RegisteredCheck { id: id.clone(), alias_service, alias_readable, ..Default::default() };
        let checks = Vec::from_iter((nth < length).then_some(alias));
        Arc::new(Registration { name: id.clone(), id, checks, ..Default::default() })
    };
    let stored = Registrations::new((1..=length).map(instance).collect(), None);
    let checks = Checks::resume(Instant::ZERO, WallTime::from_unix_nanos(0), &stored);
    Rig { agent: Agent::new(Instant::ZERO, HostSettings::default(), Arc::new(setup()), checks), ..Rig::new(setup()) }
}

#[test]
fn no_alias_of_the_longest_chain_fails_at_a_start() {
    let mut rig = chain(crate::base::service::SERVICES_PER_NODE_MAX - 1, true);
    rig.answers.extend([("Holdfast.AgentService", None), ("Holdfast.ServicePublishPart", None)]);
    rig.run(seconds(1));
    assert!(rig.agent.instances().iter().all(|it| !it.is_failing()));
    assert_eq!(rig.log.iter().find(|line| line.contains("check fails")), None);
}

#[test]
fn a_publication_waits_briefly_for_the_verdict_on_a_new_alias() {
    for is_answered in [true, false] {
        let mut rig = chain(2, false);
        rig.answers.insert("Holdfast.AgentService", None);
        rig.run(Duration::from_millis(500));
        assert_eq!((rig.registrations().len(), rig.published().len()), (1, 0));
        if is_answered {
            let permissions = ServicePermissions { readable: vec!["s2".into()], ..Default::default() };
            rig.answer(Channel::Alias, Ok(permissions.to_bytes()));
        }
        rig.run(if is_answered { Duration::ZERO } else { seconds(1) });
        assert_eq!((rig.published().len(), rig.agent.instances()[1].is_failing()), (1, !is_answered));
    }
}
