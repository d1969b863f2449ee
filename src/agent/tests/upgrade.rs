//! Tests of the mark by which an agent says that the servers have only the summaries of its checks.

use super::*;
use crate::agent::io::Permissions;
use crate::wire::body::node_agent::SUMMARIZED;

impl Rig {
    /// Runs against servers that send this reply. Returns for each new registration whether it has the mark.
    fn marks_after(&mut self, stores_checks: bool, lacks_room: bool) -> Vec<bool> {
        let reply = AgentPublicationReply { stores_checks, lacks_room, ..Default::default() };
        self.answers.insert(PUBLISH, Some(Ok(reply.to_bytes())));
        self.run(seconds(31));
        let registrations = self.calls.drain(..).filter(|(method, _)| *method == REGISTER);
        registrations.map(|(_, body)| String::from_utf8_lossy(&body).contains(SUMMARIZED)).collect()
    }
}

#[test]
fn the_mark_stays_from_an_older_servers_reply_until_the_checks_are_stored() {
    let mut rig = Rig::new(setup());
    assert_eq!(rig.marks_after(false, true), [false]);
    assert_eq!(rig.log.iter().filter(|line| line.contains("leave out new checks")).count(), 1);
    assert_eq!(rig.marks_after(false, false), [true]);
    assert!(rig.marks_after(false, true).is_empty());
    assert_eq!(rig.marks_after(true, false), [false]);
}

#[test]
fn only_an_upgraded_agent_starts_with_the_mark() {
    for (has_run_before, has_permissions, marks) in
        [(true, false, &[true, false][..]), (true, true, &[false]), (false, false, &[false])]
    {
        let settings = HostSettings { has_run_before, ..HostSettings::default() };
        let agent = Agent::new(Instant::ZERO, settings, Arc::new(setup()), Checks::default());
        let agent = agent.with_permissions(has_permissions.then(|| Permissions(Box::default())));
        assert_eq!(Rig { agent, ..Rig::new(setup()) }.marks_after(true, false), marks);
    }
}

#[test]
fn an_agent_without_checks_never_has_the_mark() {
    let (settings, mut unchecked) = (HostSettings { has_run_before: true, ..HostSettings::default() }, setup());
    unchecked.services[0].check = None;
    let agent = Agent::new(Instant::ZERO, settings, Arc::new(unchecked), Checks::default()).with_permissions(None);
    assert_eq!(Rig { agent, ..Rig::new(setup()) }.marks_after(false, false), [false]);
}
