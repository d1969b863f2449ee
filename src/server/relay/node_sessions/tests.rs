//! Tests of the state machine of one node's session.

use std::sync::Arc;
use std::time::Duration;

use super::session::{ATTEMPT_LIMIT, Action, NO_SERVER_WAIT, NodeSession, RETRY_MAX, RETRY_MIN, STABLE_AFTER, Step};
use crate::api::ProvenNode;
use crate::base::id::ConnId;
use crate::base::rng::Rng;
use crate::base::time::Instant;

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

struct Rig {
    session: NodeSession,
    now: Instant,
    rng: Rng,
    /// The live servers, the preferred one last.
    alive: Vec<Arc<str>>,
}

impl Rig {
    fn new() -> Rig {
        let node = ProvenNode { id: "n".into(), secret_id: "s".into(), abroad: None };
        let (now, alive) = (Instant::ZERO, vec!["c".into(), "b".into(), "a".into()]);
        Rig { session: NodeSession::new(now, node), now, rng: Rng::from_seed(1), alive }
    }

    /// Returns a session that has been open at `a`, on connection 1, for a while.
    fn open() -> Rig {
        let mut rig = Rig::new();
        assert_eq!(rig.next(), ["dial a"]);
        assert_eq!(rig.accept("a", 1), [""; 0]);
        assert_eq!(rig.session.due(), None);
        rig.now += STABLE_AFTER;
        rig
    }

    /// Passes an event to the session, and returns the actions as text.
    fn step(&mut self, event: impl FnOnce(&mut NodeSession, &mut Step<'_>)) -> Vec<String> {
        let mut step =
            Step { now: self.now, rng: &mut self.rng, transfer_timeout: TRANSFER_TIMEOUT, actions: Vec::new() };
        event(&mut self.session, &mut step);
        let text = |action| match action {
            Action::Dial(to) => format!("dial {to}"),
            Action::Introduce(conn) => format!("introduce {}", conn.0),
            Action::Close(conn) => format!("close {}", conn.0),
            Action::Retire(conn) => format!("retire {}", conn.0),
            Action::Failed { moving: None, to, .. } => format!("failed at {to}"),
            Action::Failed { moving: Some(moving), to, .. } => format!("failed from {} to {to}", moving.from),
            Action::Arrived { moving, to } => format!("moved from {} to {to}", moving.from),
        };
        step.actions.into_iter().map(text).collect()
    }

    /// Advances to the session's next timeout.
    fn next(&mut self) -> Vec<String> {
        self.now = self.session.due().unwrap();
        let alive = self.alive.clone();
        self.step(|one, step| one.on_due(step, &alive))
    }

    fn connect(&mut self, to: &str, conn: u64) {
        assert_eq!(self.step(|one, step| one.on_dialled(step, to, ConnId(conn))), [""; 0]);
        assert_eq!(self.step(|one, step| one.on_ready(step, ConnId(conn))), [format!("introduce {conn}")]);
    }

    fn answer(&mut self, conn: u64, result: Result<(), &str>) -> Vec<String> {
        self.step(|one, step| one.on_introduced(step, ConnId(conn), result))
    }

    fn accept(&mut self, to: &str, conn: u64) -> Vec<String> {
        self.connect(to, conn);
        self.answer(conn, Ok(()))
    }

    fn leave(&mut self, server: &str) -> Vec<String> {
        self.step(|one, step| one.leave(step, |to| to == server))
    }

    fn lose(&mut self, conn: u64) -> Vec<String> {
        self.step(|one, step| one.on_ended(step, ConnId(conn), "closed"))
    }

    fn server(&self) -> Option<&str> {
        self.session.server().map(|to| &**to)
    }

    fn wait_time(&self) -> Duration {
        self.session.due().unwrap().since(self.now)
    }
}

// R4.21
#[test]
fn a_lost_session_goes_to_another_server_although_its_own_is_still_preferred() {
    let mut rig = Rig::open();
    rig.lose(1);
    assert!(rig.session.is_failing() && rig.wait_time() <= RETRY_MIN);
    assert_eq!(rig.next(), ["dial b"]);
    assert_eq!(rig.step(|one, step| one.on_dial_failed(step, "b", "refused")), ["failed from a to b"]);
    assert_eq!(rig.next(), ["dial c"]);
    assert_eq!(rig.accept("c", 2), ["moved from a to c"]);
    assert_eq!((rig.server(), rig.session.due(), rig.session.is_failing()), (Some("c"), None, false));
}

#[test]
fn a_silent_dial_and_a_silent_introduction_are_given_up() {
    let mut rig = Rig::new();
    assert_eq!(rig.next(), ["dial a"]);
    assert_eq!(rig.wait_time(), ATTEMPT_LIMIT);
    assert_eq!(rig.next(), ["failed at a"]);
    assert_eq!(rig.next(), ["dial b"]);
    // The results of the abandoned dial do not disturb its successor.
    assert_eq!(rig.step(|one, step| one.on_dial_failed(step, "a", "timed out")), [""; 0]);
    assert_eq!(rig.step(|one, step| one.on_dialled(step, "a", ConnId(1))), ["close 1"]);
    rig.connect("b", 2);
    assert_eq!((rig.wait_time(), rig.server()), (ATTEMPT_LIMIT, None));
    assert_eq!(rig.next(), ["close 2", "failed at b"]);
    assert_eq!(rig.answer(2, Ok(())), [""; 0]);
    assert_eq!(rig.next(), ["dial c"]);
    assert_eq!(rig.wait_time(), 2 * ATTEMPT_LIMIT, "the servers may just be slow");
    assert_eq!(rig.accept("c", 3), [""; 0], "a first session is no move");
}

#[test]
fn servers_that_accept_and_close_are_tried_in_turn_and_ever_more_slowly() {
    let mut rig = Rig::new();
    for (conn, to) in (1..=12).zip(["a", "b", "c"].into_iter().cycle()) {
        assert_eq!(rig.next(), [format!("dial {to}")]);
        rig.accept(to, conn);
        rig.lose(conn);
    }
    assert!((RETRY_MAX / 2..=RETRY_MAX).contains(&rig.wait_time()), "{:?}", rig.wait_time());
}

#[test]
fn a_move_lets_go_of_the_old_connection_after_the_introduction_on_the_new_one() {
    let mut rig = Rig::open();
    assert_eq!(rig.leave("b"), [""; 0]);
    assert_eq!(rig.session.due(), None);
    assert_eq!(rig.leave("a"), [""; 0]);
    assert_eq!(rig.next(), ["dial b"]);
    rig.connect("b", 2);
    assert_eq!(rig.answer(2, Err("Permission denied")), ["close 2", "failed from a to b"]);
    assert_eq!((rig.server(), rig.session.is_failing()), (Some("a"), false));
    assert_eq!(rig.next(), ["dial c"]);
    assert_eq!(rig.accept("c", 3), ["retire 1", "moved from a to c"]);
    assert_eq!(rig.lose(1), [""; 0]);
    assert_eq!((rig.server(), rig.session.due()), (Some("c"), None));
}

#[test]
fn a_move_that_finds_no_server_ends_with_the_transfer_timeout_and_keeps_the_session() {
    for alive in [vec!["a".into()], Rig::new().alive] {
        let mut rig = Rig { alive, ..Rig::open() };
        let began = rig.now;
        rig.leave("a");
        let actions: Vec<String> = (0..100).map_while(|_| rig.session.due().map(|_| rig.next())).flatten().collect();
        assert_eq!((rig.now.since(began), rig.server(), rig.session.due()), (TRANSFER_TIMEOUT, Some("a"), None));
        assert_eq!(actions.last().unwrap(), "failed from a to a");
        assert!(!actions.iter().any(|action| action == "dial a" || action.ends_with(" 1")), "{actions:?}");
    }
}

#[test]
fn a_session_that_is_lost_during_a_move_never_gives_up() {
    let mut rig = Rig { alive: Vec::new(), ..Rig::open() };
    rig.leave("a");
    rig.next();
    rig.lose(1);
    for _ in 0..100 {
        assert_eq!(rig.next(), [""; 0]);
        assert_eq!(rig.wait_time(), NO_SERVER_WAIT);
    }
    rig.alive.push("a".into());
    assert_eq!(rig.next(), ["dial a"]);
    assert_eq!(rig.accept("a", 2), ["moved from a to a"]);
}

#[test]
fn an_attempt_at_a_server_that_is_found_dead_ends_at_once() {
    let mut rig = Rig::new();
    rig.next();
    rig.connect("a", 1);
    assert_eq!(rig.leave("a"), ["close 1", "failed at a"]);
    assert_eq!(rig.next(), ["dial b"]);
}

#[test]
fn a_node_that_registers_is_introduced_again_one_call_at_a_time() {
    let mut rig = Rig::open();
    assert_eq!(rig.step(NodeSession::on_registered), ["introduce 1"]);
    assert_eq!(rig.step(NodeSession::on_registered), [""; 0]);
    assert_eq!(rig.answer(1, Ok(())), ["introduce 1"]);
    assert_eq!(rig.answer(1, Ok(())), [""; 0]);
    assert_eq!(rig.session.due(), None);
    rig.step(NodeSession::on_registered);
    assert_eq!(rig.next(), ["retire 1"], "an introduction without an answer");
    assert_eq!(rig.next(), ["dial b"]);
}

#[test]
fn a_secret_replaces_an_identity_at_once_but_not_the_reverse() {
    const SECRET: &str = "00000000-0000-4000-8000-000000000000";
    let mut rig = Rig::new();
    rig.next();
    rig.connect("a", 1);
    rig.answer(1, Err("node secret ID does not match"));
    for (shown, kept, is_due) in
        [("a.newer.identity", "a.newer.identity", false), (SECRET, SECRET, true), ("an.other.identity", SECRET, true)]
    {
        let node = ProvenNode { secret_id: shown.into(), ..rig.session.node.clone() };
        rig.step(|one, step| one.on_proven(step, node));
        assert_eq!((&*rig.session.node.secret_id, rig.wait_time().is_zero()), (kept, is_due));
    }
}
