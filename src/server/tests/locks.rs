//! Tests of locks, tokens and the audit log on a server without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use super::rig::{Log, Rig, query_options, settings, write};
use crate::base::id::{ConnId, Index, ReplicaId, Term};
use crate::base::metric::Id;
use crate::base::time::Instant;
use crate::consensus::{Leadership, Notice};
use crate::server::io::Input;
use crate::state::State;
use crate::state::events::Events;
use crate::wire::body::acl::{AclPolicy, AclToken};
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::body::var::{
    LockReadRequest, LockReadResponse, Variable, VariableLock, VariablesApplyRequest, VariablesApplyResponse,
    VariablesListResponse, VariablesRenewLockRequest, VariablesRenewLockResponse,
};
use crate::wire::entry::var::{VarApply, VarOp, VarOpKind};
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::Msg;
use crate::wire::rpc::RequestHead;
use crate::wire::streaming::EventStreamWrapper;

const TTL: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_secs(2);

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap()
}

fn apply(op: &str, lock_id: &str, wait: Duration) -> VariablesApplyRequest {
    let lock = VariableLock { id: lock_id.to_owned(), ttl: nanos(TTL), lock_delay: nanos(DELAY) };
    let var = Variable { path: "lock".to_owned(), lock: Some(lock), ..Variable::default() };
    let (op, var, wait_time) = (op.to_owned(), Some(var), nanos(wait));
    VariablesApplyRequest { op, var, wait_time, write: write(), ..VariablesApplyRequest::default() }
}

fn acquire(rig: &mut Rig, lock_id: &str, wait: u64) -> ConnId {
    rig.call("Variables.Apply", &apply("lock-acquire", lock_id, Duration::from_secs(wait)))
}

fn release(rig: &mut Rig, lock_id: &str) {
    let conn = rig.call("Variables.Apply", &apply("lock-release", lock_id, Duration::ZERO));
    assert_eq!(result(rig, conn).as_deref(), Some("ok"));
}

/// Returns a call's result, if it has been answered.
fn result(rig: &mut Rig, conn: ConnId) -> Option<String> {
    let bytes = rig.received(conn);
    if bytes.is_empty() {
        return None;
    }
    let mut d = crate::wire::msgpack::Decoder::new(&bytes);
    let head = crate::wire::rpc::ReplyHead::decode(&mut d).unwrap();
    Some(match head.error.as_str() {
        "" => VariablesApplyResponse::decode(&mut d).unwrap().result,
        error => error.to_owned(),
    })
}

fn locked(count: usize) -> State {
    let mut state = State::new();
    let op = |n: usize| VarOp {
        kind: VarOpKind::LockAcquire,
        namespace: "default".into(),
        path: format!("p{n}").into(),
        lock_id: format!("id{n}"),
        ttl: nanos(TTL),
        lock_delay: nanos(DELAY),
        ..VarOp::default()
    };
    for n in 0..count {
        let command = Command::VarApply(VarApply { ops: vec![op(n)] });
        let entry = Entry { time_unix_nanos: 1_795_261_300_000_000_000, session: None, command };
        state.apply(Index(n as u64 + 1), Term(1), &entry);
    }
    state
}

fn expiries(rig: &Rig) -> Vec<usize> {
    let names = |command: &Command| match command {
        Command::LocksExpire { locks } => Some(locks.len()),
        _ => None,
    };
    rig.proposed.iter().filter_map(names).collect()
}

// R8.3: at its time and its delay, not before; whoever waited has it then.
#[test]
fn lock_expires_after_its_ttl_and_delay() {
    let mut rig = Rig::new();
    let first = acquire(&mut rig, "one", 0);
    assert_eq!(result(&mut rig, first).as_deref(), Some("ok"));
    let second = acquire(&mut rig, "two", 60);
    rig.wait(TTL + DELAY - Duration::from_millis(50));
    assert_eq!((result(&mut rig, second), expiries(&rig)), (None, vec![]));
    rig.wait(Duration::from_millis(60));
    assert_eq!(result(&mut rig, second).as_deref(), Some("ok"));
    assert_eq!((expiries(&rig), rig.server.metrics().counter(Id::LocksExpired)), (vec![1], 1));
}

// R8.3, R8.22: one grace when it begins to lead, before anything is ended; then entries of bounded size.
#[test]
fn new_leader_grants_grace_then_expires_locks_in_bounded_batches() {
    let mut rig = Rig::on(locked(1500), BTreeMap::new());
    assert!(matches!(rig.proposed.first(), Some(Command::KvGrace { grace: 10_000_000_000 })));
    assert_eq!(rig.server.metrics().counter(Id::LockGraces), 1);
    rig.wait(Duration::from_secs(3600));
    rig.wait_in_steps(20, Duration::from_millis(25));
    assert_eq!((rig.current_state.load().lock_count(), expiries(&rig)), (0, vec![256, 256, 256, 256, 256, 220]));
}

#[test]
fn lost_grace_entry_is_proposed_again_before_any_expiry() {
    let mut rig = Rig::with(settings(), locked(1), BTreeMap::new());
    // Another leadership, whose first entries are lost.
    let lost = Leadership { term: Term(3), ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Leadership(lost)]));
    rig.proposed.clear();
    rig.log = Log::Loses;
    rig.wait(Duration::from_secs(3600));
    assert!(rig.proposed.is_empty(), "who does not lead ends nothing");
    rig.lead(4);
    rig.wait(Duration::from_secs(2));
    assert!(expiries(&rig).is_empty());
    rig.log = Log::Applies;
    rig.wait(Duration::from_secs(2));
    let graces = rig.proposed.iter().filter(|command| matches!(command, Command::KvGrace { .. })).count();
    assert!(graces >= 2, "{graces}");
    assert_eq!(rig.server.metrics().counter(Id::LockGraces), 2);
}

#[test]
fn log_time_that_lags_causes_no_flood_of_expiries() {
    let mut rig = Rig::new();
    acquire(&mut rig, "one", 0);
    rig.wait(TTL);
    rig.log_lag = TTL / 2;
    rig.wait(TTL);
    assert_eq!((rig.current_state.load().lock_count(), expiries(&rig)), (0, vec![1, 1]));
}

// R8.3: a renewal that waited while this server was stalled is read after the lock's time, and counts all the same.
#[test]
fn server_stall_does_not_expire_a_renewed_lock() {
    let mut rig = Rig::new();
    let first = acquire(&mut rig, "one", 0);
    assert_eq!(result(&mut rig, first).as_deref(), Some("ok"));
    rig.wait(TTL / 2);
    rig.now += Duration::from_secs(60);
    let renewal = VariablesRenewLockRequest { path: "lock".to_owned(), lock_id: "one".to_owned(), write: write() };
    for _ in 0..2 {
        let conn = rig.call("Variables.RenewLock", &renewal);
        rig.answer::<VariablesRenewLockResponse>(conn).unwrap();
        rig.wait(TTL / 2);
    }
    assert!(expiries(&rig).is_empty());
    // Who says nothing loses it, a while later than usual.
    rig.now += Duration::from_secs(60);
    rig.wait(Duration::from_secs(11) + DELAY);
    assert_eq!(expiries(&rig), [1]);
}

// R8.28
#[test]
fn lock_waiters_acquire_in_arrival_order() {
    let mut rig = Rig::new();
    let first = acquire(&mut rig, "0", 0);
    assert_eq!(result(&mut rig, first).as_deref(), Some("ok"));
    let waiting: Vec<ConnId> = (1..=5).map(|n| acquire(&mut rig, &n.to_string(), 250)).collect();
    let entries = rig.proposed.len();
    let request = LockReadRequest { path: "lock".to_owned(), query: query_options() };
    let conn = rig.call("Holdfast.LockRead", &request);
    assert_eq!(rig.answer::<LockReadResponse>(conn).unwrap().lock.unwrap().waiters, 5);
    let conn = rig.call("Holdfast.LockList", &GenericRequest { query: request.query });
    assert_eq!(rig.answer::<crate::wire::body::var::LockListResponse>(conn).unwrap().locks[0].waiters, 5);
    // The lock is given back, and somebody asks for it before this server is told of that.
    let op = VarOp {
        kind: VarOpKind::LockRelease,
        namespace: "default".into(),
        path: "lock".into(),
        lock_id: "0".to_owned(),
        ..VarOp::default()
    };
    let (index, applied) = rig.apply(Command::VarApply(VarApply { ops: vec![op] }));
    let late = acquire(&mut rig, "late", 250);
    assert_eq!(rig.proposed.len() - entries, 1, "the first in line asks, and nobody else");
    assert_eq!((result(&mut rig, late), result(&mut rig, waiting[0]).as_deref()), (None, Some("ok")));
    rig.feed(Input::Notices(vec![Notice::Applied { index, touched: applied.touched, events: Events::new() }]));
    // The third goes away; the others have their turns, one at a time, and the late one last.
    rig.feed(Input::Failed { conn: waiting[2], error: "reset".to_owned() });
    let mut holder = "1".to_owned();
    for (conn, id) in [(waiting[1], "2"), (waiting[3], "4"), (waiting[4], "5"), (late, "late")] {
        let entries = rig.proposed.len();
        release(&mut rig, &holder);
        assert_eq!(result(&mut rig, conn).as_deref(), Some("ok"), "{id}");
        assert_eq!(rig.proposed.len() - entries, 2, "a release and one acquire");
        holder = id.to_owned();
    }
}

// R8.28: a wait ends at its time, and when the server is about to end; both say what stands in the way.
#[test]
fn lock_wait_conflicts_at_its_timeout_or_on_shutdown() {
    let mut rig = Rig::new();
    acquire(&mut rig, "0", 0);
    let (short, long) = (acquire(&mut rig, "1", 3), acquire(&mut rig, "2", 250));
    rig.wait(Duration::from_secs(2));
    assert_eq!(result(&mut rig, short), None);
    rig.wait(Duration::from_millis(1100));
    assert_eq!((result(&mut rig, short).as_deref(), result(&mut rig, long)), (Some("conflict"), None));
    rig.feed(Input::Stop);
    assert_eq!(result(&mut rig, long).as_deref(), Some("conflict"));
}

// R8.28: the time counts from when the caller asked, also while nobody leads.
#[test]
fn lock_wait_time_includes_time_without_a_leader() {
    let mut rig = Rig::new();
    acquire(&mut rig, "0", 0);
    let lost = Leadership { term: Term(3), leader: Some(ReplicaId(2)), ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Leadership(lost)]));
    let conn = acquire(&mut rig, "1", 5);
    rig.wait(Duration::from_secs(3));
    rig.lead(4);
    rig.wait(Duration::from_millis(1_500));
    assert_eq!(result(&mut rig, conn), None);
    rig.wait(Duration::from_secs(1));
    assert_eq!(result(&mut rig, conn).as_deref(), Some("conflict"));
}

// R8.28: at the end of its time a caller asks once more, to be refused, and gets nothing that others wait for.
#[test]
fn timed_out_waiter_does_not_overtake_the_first_waiter() {
    let mut rig = Rig::new();
    acquire(&mut rig, "0", 0);
    let (first, second) = (acquire(&mut rig, "1", 250), acquire(&mut rig, "2", 3));
    rig.wait(Duration::from_millis(2_990));
    // The lock is given back, and the time of the second is over before that is in the log.
    let conn = rig.dial(1);
    let head = RequestHead { seq: 1, service_method: "Variables.Apply".to_owned() };
    let body = apply("lock-release", "0", Duration::ZERO);
    rig.hand_in(Input::Received { conn, bytes: &[head.to_bytes(), body.to_bytes()].concat() });
    rig.now += Duration::from_millis(20);
    rig.hand_in(Input::Timeout);
    rig.wait(Duration::from_millis(100));
    assert_eq!(result(&mut rig, first).as_deref(), Some("ok"));
    assert_eq!(result(&mut rig, second).as_deref(), Some("conflict"));
}

#[test]
fn lock_waiters_keep_their_order_across_a_leader_change() {
    let mut rig = Rig::new();
    acquire(&mut rig, "0", 0);
    let waiting: Vec<ConnId> = (1..=3).map(|n| acquire(&mut rig, &n.to_string(), 250)).collect();
    let lost = Leadership { term: Term(3), leader: Some(ReplicaId(2)), ..Leadership::default() };
    rig.feed(Input::Notices(vec![Notice::Leadership(lost)]));
    rig.wait(Duration::from_secs(1));
    rig.lead(4);
    assert!(waiting.iter().all(|conn| result(&mut rig, *conn).is_none()));
    let mut holder = "0".to_owned();
    for (conn, id) in waiting.iter().zip(["1", "2", "3"]) {
        release(&mut rig, &holder);
        assert_eq!(result(&mut rig, *conn).as_deref(), Some("ok"), "{id}");
        holder = id.to_owned();
    }
}

#[test]
fn waiters_over_the_per_lock_limit_are_refused() {
    let mut rig = Rig::new();
    acquire(&mut rig, "0", 0);
    let waiting: Vec<ConnId> = (0..1000).map(|n| acquire(&mut rig, &format!("w{n}"), 250)).collect();
    let over = acquire(&mut rig, "over", 250);
    assert!(result(&mut rig, over).is_some_and(|text| text.contains("1000 is the limit")));
    assert_eq!(result(&mut rig, waiting[999]), None);
}

// R1.87, R1.95: a list waits for its prefix, and is woken when the state is replaced.
#[test]
fn a_list_waits_for_its_prefix() {
    let mut rig = Rig::new();
    let conn = acquire(&mut rig, "0", 0);
    result(&mut rig, conn);
    let list = |rig: &mut Rig, prefix: &str| {
        let query = QueryOptions {
            prefix: prefix.to_owned(),
            min_query_index: rig.current_state.load().vars_index().0,
            ..query_options()
        };
        rig.call("Variables.List", &GenericRequest { query })
    };
    let (of_locks, of_others) = (list(&mut rig, "lo"), list(&mut rig, "other"));
    release(&mut rig, "0");
    assert_eq!(rig.answer::<VariablesListResponse>(of_locks).unwrap().data.len(), 1);
    assert!(rig.received(of_others).is_empty());
}

fn with_acl() -> Rig {
    let mut settings = settings();
    (settings.acl_enabled, settings.audit) = (true, true);
    let mut rig = Rig::with(settings, State::new(), BTreeMap::new());
    let token = AclToken {
        accessor_id: "acce5500-0000-4000-8000-000000000001".to_owned(),
        secret_id: "5ec2e700-0000-4000-8000-000000000001".to_owned(),
        kind: "management".to_owned(),
        global: true,
        ..AclToken::default()
    };
    rig.apply_and_notify(Command::AclUpsertTokens { tokens: vec![token] });
    rig
}

fn subscribe(rig: &mut Rig) -> ConnId {
    let query = QueryOptions { auth_token: "5ec2e700-0000-4000-8000-000000000001".to_owned(), ..query_options() };
    let topics = BTreeMap::from([("*".to_owned(), vec!["*".to_owned()])]);
    let conn = rig.stream("Event.Stream", &EventStreamRequest { topics, index: -1, query });
    let first = EventStreamWrapper::from_bytes(&rig.received(conn)).unwrap();
    assert!(first.error.is_none(), "{first:?}");
    conn
}

// R1.103: a token that is gone ends its subscriptions; R1.95: so does another state.
#[test]
fn subscriptions_end_on_token_deletion_and_on_restore() {
    let mut rig = with_acl();
    let conn = subscribe(&mut rig);
    let closed = "subscription closed by server, client should resubscribe";
    let error = |rig: &mut Rig| EventStreamWrapper::from_bytes(&rig.received(conn)).unwrap().error.unwrap();
    let other = AclToken { accessor_id: "other".to_owned(), kind: "client".to_owned(), ..AclToken::default() };
    rig.apply_and_notify(Command::AclUpsertTokens { tokens: vec![other] });
    let news = rig.received(conn);
    assert!(!String::from_utf8_lossy(&news).contains(closed), "somebody else's token is no reason");
    let accessor_ids = vec!["acce5500-0000-4000-8000-000000000001".to_owned()];
    rig.apply_and_notify(Command::AclDeleteTokens { accessor_ids });
    let failure = error(&mut rig);
    assert_eq!((failure.message.as_str(), failure.code), (closed, Some(500)));

    let mut rig = with_acl();
    let conn = subscribe(&mut rig);
    let replaced = |rig: &mut Rig, index: u64| {
        let touched = crate::state::watch::Touched { everything: true, ..Default::default() };
        rig.feed(Input::Notices(vec![Notice::Applied { index: Index(index), touched, events: Events::new() }]));
    };
    // The subscription began on the new state, which is published before its notice.
    let index = rig.current_state.load().index().0;
    replaced(&mut rig, index);
    let policy = AclPolicy { name: "news".to_owned(), ..AclPolicy::default() };
    rig.apply_and_notify(Command::AclUpsertPolicies { policies: vec![policy] });
    let news = EventStreamWrapper::from_bytes(&rig.received(conn)).unwrap();
    assert!(news.error.is_none(), "{news:?}");
    replaced(&mut rig, index + 2);
    let failure = EventStreamWrapper::from_bytes(&rig.received(conn)).unwrap().error.unwrap();
    assert_eq!((failure.message.as_str(), failure.code), (closed, Some(500)));
}

// Whoever wrote is not held up by those who want to hear of it.
#[test]
fn many_subscribers_are_notified_in_batches() {
    let mut rig = with_acl();
    let crowd: Vec<ConnId> = (0..600).map(|_| subscribe(&mut rig)).collect();
    let policy = AclPolicy { name: "p".to_owned(), ..AclPolicy::default() };
    let (index, applied) = rig.apply(Command::AclUpsertPolicies { policies: vec![policy] });
    let news = Notice::Applied { index, touched: applied.touched, events: applied.events };
    let notified = |rig: &Rig| crowd.iter().filter(|conn| !rig.server.to_send(**conn).is_empty()).count();
    rig.hand_in(Input::Notices(vec![news]));
    assert_eq!(notified(&rig), 0);
    for so_far in [256, 512, 600] {
        assert_eq!(rig.server.poll_timeout(), Some(Instant::ZERO), "more is to be done at once");
        rig.hand_in(Input::Timeout);
        assert_eq!(notified(&rig), so_far);
    }
    assert_ne!(rig.server.poll_timeout(), Some(Instant::ZERO));
}

// R8.15
#[test]
fn writes_and_refusals_are_audited_and_reads_are_not() {
    let mut rig = with_acl();
    let conn = acquire(&mut rig, "10c4-secret", 0);
    assert_eq!(result(&mut rig, conn).as_deref(), Some("Permission denied"));
    let mut allowed = apply("lock-acquire", "10c4-secret", Duration::ZERO);
    allowed.write.auth_token = "5ec2e700-0000-4000-8000-000000000001".to_owned();
    let conn = rig.call("Variables.Apply", &allowed);
    assert_eq!(result(&mut rig, conn).as_deref(), Some("ok"));
    let query = QueryOptions { auth_token: allowed.write.auth_token.clone(), ..query_options() };
    rig.call("Node.List", &GenericRequest { query });
    let lines: Vec<serde_json::Value> = rig.audited.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let results: Vec<_> =
        lines.iter().map(|line| (line["result"].as_str().unwrap(), line["accessor"].as_str())).collect();
    let accessor = "acce5500-0000-4000-8000-000000000001";
    assert_eq!(results, [("refused", Some("anonymous")), ("ok", Some(accessor))]);
    assert!(rig.audited.iter().all(|line| !line.contains("10c4-secret") && !line.contains("5ec2e700")));
    assert_eq!(lines[1]["index"].as_u64().unwrap(), rig.current_state.load().index().0);
}

// Whoever reads little would wait for them: the loop serves everybody.
#[test]
fn long_lists_are_read_by_handler_threads_and_not_by_the_loop() {
    let options = query_options();
    for (rows, is_for_threads) in [(10, false), (300, true)] {
        let mut rig = Rig::on(locked(rows), BTreeMap::new());
        // Whatever is handed to them comes back.
        rig.runs = false;
        for method in ["Variables.List", "Holdfast.LockList", "Session.List", "Node.List", "ACL.ListTokens"] {
            let conn = rig.call(method, &options);
            let answer = rig.received(conn);
            let came_back = answer.windows(10).any(|window| window == b"overloaded");
            assert_eq!(came_back, is_for_threads, "{method} of {rows} rows");
        }
    }
}
