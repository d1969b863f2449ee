//! Tests of what the agent publishes about several checks, the node's checks and its own conditions.

use super::*;
use crate::base::service::{CheckDefinition, CheckKind, CheckStatus, Definition};
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::PublishedChecks;

fn check(name: &str, url: &str) -> CheckDefinition {
    let probe = Probe::Http(url.to_owned(), Box::default());
    let check = Check { probe, interval: seconds(3600), timeout: seconds(8), failures: 1, successes: 1 };
    CheckDefinition { name: name.to_owned(), ..CheckDefinition::new(CheckKind::Probe(check)) }
}

impl Rig {
    fn last_checks(&self) -> PublishedChecks {
        self.sent::<ServicePublishRequest>("Holdfast.ServicePublish").pop().unwrap().checks.unwrap()
    }
}

#[test]
fn older_servers_get_the_sum_of_the_instances_and_the_nodes_checks() {
    let checks = vec![check("app", "http://u:hunter2@a/up?key=hunter2"), check("db", "http://b")];
    let instances = vec![Arc::new(Definition { name: "web".into(), checks, ..Definition::default() })];
    let setup = NodeSetup { services: Vec::new(), instances, checks: vec![check("disk", "http://c")], ..setup() };
    for (failing, passing, reason) in [(0, true, ""), (3, false, "db: status 503"), (1, false, "node check disk")] {
        let mut rig = Rig::new(setup.clone());
        rig.probe = None;
        for ticket in 1..=3 {
            rig.run(seconds(1));
            assert!(failing > 0 || rig.healths().pop() == Some(None), "passes before the result {ticket}");
            let result = if ticket == failing { (CheckStatus::Critical, "status 503\nbody") } else { PASSED };
            rig.step(|agent, step| agent.on_probed(step, ticket, result));
        }
        rig.run(seconds(1));
        let (summary, checks) = (rig.published().pop().unwrap(), rig.last_checks());
        assert_eq!((summary.passing, summary.reason.as_str()), (Some(passing), reason));
        assert_eq!(checks.node.checks.worst() == CheckStatus::Critical, failing == 1);
        let shown: Vec<_> = checks.instances[0].iter().map(|one| (one.number, one.target, one.output)).collect();
        assert_eq!(
            shown,
            [(1, "http://a/up", ""), (2, "http://b/", if failing == 3 { "status 503\nbody" } else { "" })]
        );
    }
}

#[test]
fn checks_are_published_again_until_the_servers_store_them() {
    let mut rig = Rig::new(setup());
    rig.answers.insert("Holdfast.ServicePublish", Some(Ok(ServicePublishResponse::default().to_bytes())));
    rig.run(seconds(200));
    rig.calls.clear();
    rig.recover();
    rig.run(seconds(31));
    assert_eq!((rig.published().len(), rig.registrations().len()), (1, 0));
}

#[test]
fn conditions_that_flap_are_published_at_a_bounded_rate_and_keep_the_health_current() {
    let mut rig = Rig::settled();
    for nth in 0..20 {
        rig.agent.set_conditions(vec![HealthCondition { name: nth.to_string(), ..Default::default() }]);
        assert!(rig.agent.ping(false).has_published);
        rig.run(seconds(1));
    }
    rig.run(seconds(5));
    assert!((4..=6).contains(&rig.published().len()), "{}", rig.published().len());
    assert_eq!(rig.last_checks().node.conditions[0].name, "19");
}
