//! Tests of the revocation and the removal of ephemeral agents.

use super::*;
use crate::base::id::{Index, Term};
use crate::base::time::WallTime;
use crate::server::tests::rig::node_id;
use crate::state::snapshot;
use crate::wire::body::acl::AclToken;
use crate::wire::body::node::go_time;
use crate::wire::entry::Entry;
use crate::wire::entry::enrolment::{Grant, JoinTerms, JoinTokenRecord, NewAuthority, Renewal};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::msgpack::{Msg, Raw};

const MINUTE: Duration = Duration::from_secs(60);
const START: i64 = 1_795_261_300;
const NANOS: i64 = 1_000_000_000;

/// A server with a `heartbeat.purge_after` of 30 minutes, certificates that live 100, and the join tokens "ephemeral"
/// and "lasting".
struct Cluster {
    state: State,
    watch: DepartureWatch,
    elapsed: Duration,
    /// The error of the wall clock, in seconds.
    ahead: i64,
    is_leader: bool,
    has_leader: bool,
}

fn token(id: &str) -> Box<AclToken> {
    Box::new(AclToken { accessor_id: id.into(), secret_id: format!("secret-{id}"), ..AclToken::default() })
}

impl Cluster {
    fn new() -> Cluster {
        let (state, watch, elapsed) = (State::new(), DepartureWatch::new(30 * MINUTE), Duration::ZERO);
        let mut cluster = Cluster { state, watch, elapsed, ahead: 0, is_leader: true, has_leader: true };
        cluster.write(Command::CalendarSet { offset: 0 });
        cluster.rotate(100);
        for id in ["ephemeral", "lasting"] {
            let (digest, role, expires) = (id.into(), EnrolledRole::Agent, i64::MAX);
            let token = JoinTokenRecord { digest, role, is_reusable: true, expires, ..JoinTokenRecord::default() };
            let terms =
                Box::new(JoinTerms { id: id.into(), grant: Some(Grant::default()), is_ephemeral: id == "ephemeral" });
            cluster.write(Command::JoinTokenAddWithTerms { token, policy: None, terms });
        }
        cluster
    }

    fn seconds(&self) -> i64 {
        START + i64::try_from(self.elapsed.as_secs()).unwrap()
    }

    fn write(&mut self, command: Command) {
        let entry = Entry { time_unix_nanos: self.seconds() * NANOS, session: None, command };
        let result = self.state.apply(Index(self.state.index().0 + 1), Term(1), &entry).result;
        assert!(!result.is_refusal(), "{result:?}");
    }

    fn rotate(&mut self, minutes: i64) {
        let replaces = self.state.authorities().map_or(0, |present| present.generation);
        self.write(Command::AuthorityReplace(NewAuthority {
            lifetime_secs: 60 * minutes,
            replaces,
            ..Default::default()
        }));
    }

    fn join(&mut self, node: u64, join_token: &str) {
        let row = |id: String, role, machine_id| {
            let (name, accessor_id, join_token) = (id.clone(), id.clone(), join_token.into());
            Box::new(Enrolment { id, role, name, machine_id, accessor_id, join_token, ..Enrolment::default() })
        };
        let enrolment = row(node.to_string(), EnrolledRole::Agent, node_id(node));
        self.write(Command::Enrol { token: Some(token(&enrolment.id)), enrolment });
        let enrolment = row(format!("p{node}"), EnrolledRole::Profile, node.to_string());
        self.write(Command::MachineProfileEnrol { token: token(&enrolment.id), enrolment });
    }

    fn register(&mut self, node: u64, status: &str) {
        let fields = [
            ("ID", node_id(node)),
            ("SecretID", format!("of-{node}")),
            ("Status", status.into()),
            ("Datacenter", "dc1".into()),
            ("Name", node.to_string()),
            ("NodePool", "default".into()),
        ];
        let fields = BTreeMap::from(fields.map(|(name, value)| (name.to_owned(), value)));
        self.write(Command::NodeRegister { node: Raw(fields.to_shared()) });
    }

    fn set_contact(&mut self, node: u64, contact: Contact) {
        let node_index = self.state.node(&node_id(node)).unwrap().create_index;
        let update = LivenessUpdate { node_id: node_id(node).into(), node_index, contact, ..Default::default() };
        self.write(Command::LivenessSetAny { updates: vec![update] });
    }

    /// Runs the task, and returns the numbers of enrolments in force and of revoked ones. A machine has two.
    fn after(&mut self, minutes: u32) -> (usize, usize) {
        let end = self.elapsed + minutes * MINUTE;
        while self.elapsed < end {
            let (now, mut actions) = (Instant::ZERO + self.elapsed, TaskActions::new());
            let at = TaskContext {
                now,
                wall: WallTime::from_unix_nanos((self.seconds() + self.ahead) * NANOS),
                read_until: now,
                state: &self.state,
                is_leader: self.is_leader,
                has_leader: self.has_leader,
                is_ready: true,
                watches_agents: false,
                has_acl: true,
                may_reencrypt: false,
                keeps_recovery_key: false,
                retention: None,
            };
            self.watch.check(&at, &mut actions);
            if let Some(TaskAction::Propose(command, _)) = actions.pop_front() {
                self.write(command);
                self.watch.on_settled(&self.state, &mut actions);
            }
            self.elapsed = self.watch.next().unwrap().since(Instant::ZERO).min(end);
        }
        let revoked = self.state.enrolments().filter(|row| row.revoked_at.is_some()).count();
        (self.state.enrolments().count() - revoked, revoked)
    }
}

#[test]
fn a_thousand_vanished_agents_leave_nothing_once_their_certificates_have_expired() {
    let mut cluster = Cluster::new();
    let size = |state: &State| (state.bytes_about(), snapshot::write(state).flatten().count());
    let first = size(&cluster.state);
    (0..1000).for_each(|node| cluster.join(node, "ephemeral"));
    (0..500).for_each(|node| cluster.register(node, "down"));
    assert_eq!([cluster.after(29), cluster.after(3)], [(2000, 0), (0, 2000)]);
    assert_eq!((cluster.state.node_count(), cluster.state.tokens_from("").count()), (0, 0));
    assert_eq!([cluster.after(100), cluster.after(12)], [(0, 2000), (0, 0)]);
    // The indexes in a snapshot have more digits by now.
    let last = size(&cluster.state);
    assert!(last.0 == first.0 && last.1 < first.1 + 32 && cluster.watch.silences.is_empty(), "{first:?} {last:?}");
}

#[test]
fn silence_counts_at_a_follower_but_not_without_a_leader_or_in_a_mass_silence_or_a_stall() {
    let mut cluster = Cluster::new();
    cluster.join(1, "ephemeral");
    cluster.register(2, "ready");
    cluster.is_leader = false;
    cluster.after(15);
    cluster.has_leader = false;
    cluster.after(100);
    (cluster.is_leader, cluster.has_leader) = (true, true);
    cluster.set_contact(2, Contact::MassSilent);
    assert_eq!(cluster.after(100), (2, 0));
    cluster.set_contact(2, Contact::Heard);
    cluster.after(1);
    cluster.elapsed += 100 * MINUTE;
    assert_eq!([cluster.after(12), cluster.after(5)], [(2, 0), (0, 2)]);
}

#[test]
fn a_return_restarts_the_silence_and_a_purge_by_hand_revokes_nothing() {
    let mut cluster = Cluster::new();
    cluster.join(1, "ephemeral");
    cluster.register(1, "ready");
    assert_eq!(cluster.after(100), (2, 0));
    let revoke = vec!["1".to_owned()];
    cluster.write(Command::EnrolmentsDepart { departures: Departures { revoke, ..Departures::default() } });
    cluster.write(Command::NodeDeregister { node_ids: vec![node_id(1)] });
    assert_eq!(cluster.after(25), (2, 0));
    cluster.register(1, "down");
    assert_eq!(cluster.after(25), (2, 0));
    cluster.write(Command::NodeDeregister { node_ids: vec![node_id(1)] });
    assert_eq!([cluster.after(3), cluster.after(4)], [(2, 0), (0, 2)]);
}

#[test]
fn the_last_contact_outlasts_the_node_and_costs_one_entry() {
    let mut cluster = Cluster::new();
    let contact = |it: &Cluster| it.state.last_contact(it.state.enrolment("1").unwrap(), it.seconds()) - START;
    cluster.join(1, "lasting");
    cluster.after(5);
    cluster.register(1, "ready");
    cluster.after(5);
    assert_eq!(contact(&cluster), 600);
    cluster.write(Command::NodeDeregister { node_ids: vec![node_id(1)] });
    let index = cluster.state.index().0;
    assert_eq!((cluster.after(500), contact(&cluster), cluster.state.index().0), ((2, 0), 600, index + 1));
    let (expires, generation) = (cluster.seconds() + 6_000, cluster.state.authorities().unwrap().generation);
    cluster.write(Command::EnrolmentRenew(Renewal { id: "1".into(), expires, generation, ..Renewal::default() }));
    assert_eq!(contact(&cluster), 30_600, "a renewal is a contact");
}

#[test]
fn neither_a_shorter_lifetime_nor_a_wrong_clock_ends_a_record_early() {
    let mut cluster = Cluster::new();
    cluster.join(1, "ephemeral");
    let enrolment = Box::new(Enrolment { id: "guest".into(), accessor_id: "guest".into(), ..Enrolment::default() });
    let token = Box::new(AclToken { expiration_time: Some(go_time((START + 3_000) * NANOS)), ..*token("guest") });
    cluster.write(Command::ExpiringProfileEnrol { enrolment, token });
    cluster.rotate(10);
    assert_eq!(cluster.after(35), (1, 2));
    for ahead in [365 * 86_400, 0] {
        cluster.ahead = ahead;
        cluster.write(Command::CalendarSet { offset: ahead * NANOS });
        assert_eq!(cluster.after(5), (1, 2));
    }
    assert_eq!([cluster.after(55), cluster.after(5)], [(0, 3), (0, 0)]);
}

#[test]
fn a_server_that_purges_nothing_revokes_no_agent_and_says_so() {
    let mut cluster = Cluster::new();
    assert!(cluster.watch.condition(&cluster.state).is_none());
    cluster.watch = DepartureWatch::new(Duration::ZERO);
    cluster.join(1, "ephemeral");
    assert_eq!((cluster.after(100), cluster.watch.condition(&cluster.state).unwrap().name), ((2, 0), "ephemeral_kept"));
}
