//! The client library against a real daemon, over real sockets: calls from many threads, watches, locks, events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use crate::rig::{Daemon, Setup, TIMEOUT, eventually, own_address};
use holdfast::client::{
    Class, Client, Demands, Error, Events, Heard, LockOptions, Nodes, Scope, Settings, Speech, Thing, Variables,
    Written,
};
use holdfast::wire::body::query::{GenericRequest, WriteRequest};
use holdfast::wire::body::var::LockBreakRequest;
use holdfast::wire::msgpack::Raw;

const SHORT_LOCKS: &str = "[locks]\nmin_ttl = \"2s\"";

/// A daemon whose address stays when it is started again.
fn started() -> (Daemon, String) {
    let address = own_address().to_string();
    (Setup::new(SHORT_LOCKS).rpc(&address).start(), address)
}

fn client(address: &str) -> Client {
    Client::new(Settings { timeout: TIMEOUT, ..Settings::new(address) })
}

/// Variables that can be written: the key ring is there.
fn variables(client: &Client) -> Variables<Client> {
    let vars = Variables::new(client, Scope::default());
    eventually("a key ring", || vars.put("before", items("x")).ok()?.index());
    vars
}

fn items(value: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("k".to_owned(), value.to_owned())])
}

fn value(var: &holdfast::wire::body::var::Variable) -> String {
    var.items.as_ref().unwrap()["k"].clone()
}

// R2.10, R3.1: one client, many threads, yamux and plain; what is refused costs no connection.
#[test]
fn many_threads_share_a_client() {
    let (_daemon, address) = started();
    for speech in [Speech::Multiplexed, Speech::Plain] {
        let client = Client::new(Settings { timeout: TIMEOUT, speech, ..Settings::new(&*address) });
        let vars = variables(&client);
        let indexes = Mutex::new(BTreeSet::new());
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let (vars, indexes) = (&vars, &indexes);
                scope.spawn(move || {
                    for nth in 0..20 {
                        let path = format!("t/{thread}");
                        let index = vars.put(&path, items(&nth.to_string())).unwrap().index().unwrap();
                        assert!(indexes.lock().unwrap().insert(index));
                        assert_eq!(value(&vars.get(&path).unwrap().unwrap()), nth.to_string());
                    }
                });
            }
        });
        assert_eq!(vars.list("t/").unwrap().len(), 8);
        for _ in 0..50 {
            let refused = vars.put("", items("x")).unwrap_err();
            assert_eq!(refused.class(), Class::Refused, "{refused:?}");
        }
        let counters = client.counters();
        assert!(counters.value("holdfast.pool.open") <= 8, "{counters:?}");
        assert_eq!(counters.iter().filter(|(name, _)| name.contains("discard")).count(), 0, "{counters:?}");
        let there = vars.get("t/0").unwrap().unwrap().modify_index;
        assert!(matches!(vars.put_if("t/0", there + 1, items("y")).unwrap(), Written::Conflict(Some(_))));
        assert!(matches!(vars.delete_if("t/0", there).unwrap(), Written::Done(_)));
        assert_eq!(vars.get("t/0").unwrap(), None);
        assert!(Nodes::new(&client, Scope::default()).list().unwrap().is_empty());
    }
}

// R3.1: a server that was killed and came back costs a read nothing.
#[test]
fn a_server_that_comes_back_is_called_again() {
    let (daemon, address) = started();
    let client = client(&address);
    client.call::<_, Raw>("Status.Ping", &GenericRequest::default()).unwrap();
    let _daemon = daemon.killed_and_again();
    client.call::<_, Raw>("Status.Ping", &GenericRequest::default()).unwrap();
    assert_eq!(client.counters().value("holdfast.pool.check_dead"), 1);
    assert_eq!(client.counters().errors(Class::Broken), 0);
}

#[test]
fn watch_delivers_each_change_and_survives_a_server_restart() {
    let (daemon, address) = started();
    let client = client(&address);
    let vars = variables(&client);
    let mut watch = vars.watch("w");
    assert_eq!(watch.next().unwrap().unwrap(), None);
    vars.put("w", items("1")).unwrap().done().unwrap();
    assert_eq!(value(&watch.next().unwrap().unwrap().unwrap()), "1");
    // A change of something else, and a write of the same, are none of this.
    vars.put("other", items("1")).unwrap().done().unwrap();
    assert_eq!(watch.next_within(Duration::from_millis(300)).unwrap(), None);
    let before = watch.index();
    let _daemon = daemon.killed_and_again();
    let writer = variables(&client);
    writer.put("w", items("2")).unwrap().done().unwrap();
    assert_eq!(value(&watch.next().unwrap().unwrap().unwrap()), "2");
    assert!(watch.index() > before);
    let mut list = vars.watch_list("w");
    assert_eq!(list.next().unwrap().unwrap().len(), 1);
    vars.delete("w").unwrap().done().unwrap();
    assert_eq!(list.next().unwrap().unwrap().len(), 0);
    assert_eq!(watch.next().unwrap().unwrap(), None);
}

// R8.1, R8.2: one holder at a time; who loses it is told.
#[test]
fn lock_is_exclusive_and_its_holder_learns_of_its_loss() {
    let (_daemon, address) = started();
    let client = client(&address);
    let vars = variables(&client);
    let second = Duration::from_secs(1);
    let options = LockOptions { ttl: 3 * second, delay: Duration::ZERO, ..LockOptions::default() };
    vars.put("jobs", items("kept")).unwrap().done().unwrap();
    let guard = vars.lock("jobs", options.clone()).unwrap().unwrap();
    assert!(vars.lock("jobs", options.clone()).unwrap().is_none());
    // Longer than its TTL: it is renewed.
    assert!(!guard.wait_lost(4 * second));
    let first = guard.fence();
    guard.release().unwrap();
    let guard = vars.lock("jobs", options.clone()).unwrap().unwrap();
    assert!(guard.fence() > first);
    drop(guard);
    let waiting = LockOptions { wait: TIMEOUT, ..options.clone() };
    let guard = vars.lock("jobs", options).unwrap().unwrap();
    let next = std::thread::scope(|scope| {
        let next = scope.spawn(|| vars.lock("jobs", waiting).unwrap().unwrap());
        assert!(!guard.is_lost());
        guard.release().unwrap();
        next.join().unwrap()
    });
    let request = LockBreakRequest {
        path: "jobs".to_owned(),
        write: WriteRequest { region: "global".to_owned(), ..WriteRequest::default() },
    };
    client.call::<_, Raw>("Holdfast.LockBreak", &request).unwrap();
    assert!(next.wait_lost(TIMEOUT) && next.is_lost());
    assert!(next.why_lost().unwrap().contains("lock"), "{:?}", next.why_lost());
    assert!(next.release().is_err());
    assert_eq!(value(&vars.get("jobs").unwrap().unwrap()), "kept");
}

#[test]
fn event_stream_resumes_without_duplicates() {
    let (daemon, address) = started();
    let client = client(&address);
    let vars = variables(&client);
    let mut events = Events::new(&client, Scope::default(), &[("Variable", "*")], 0);
    let mut received = |path: &str| {
        let mut indexes = Vec::new();
        loop {
            match events.next().unwrap() {
                Ok(Heard::Events { index, events }) => {
                    indexes.push(index);
                    if events.iter().any(|event| event.to_string().contains(path)) {
                        return indexes;
                    }
                }
                Ok(Heard::Gap { from, to }) => assert!(from <= to),
                Err(error) => assert!(matches!(error, Error::Answered { .. }), "{error:?}"),
            }
        }
    };
    vars.put("e/one", items("1")).unwrap().done().unwrap();
    let first = received("e/one");
    let _daemon = daemon.killed_and_again();
    let vars = variables(&client);
    vars.put("e/two", items("2")).unwrap().done().unwrap();
    let second = received("e/two");
    assert!(second.first() > first.last(), "{first:?} {second:?}: told twice");
}

#[test]
fn holder_writes_under_its_lock_until_a_later_holder_fences_it() {
    let (_daemon, address) = started();
    let client = client(&address);
    let vars = variables(&client);
    let mut events = Events::new(&client, Scope::default(), &[("Variable", "other")], 0);
    let lock = || vars.lock("jobs", LockOptions { ttl: Duration::from_secs(5), ..LockOptions::default() }).unwrap();
    let first = lock().unwrap();
    first.put(items("1")).unwrap().done().unwrap();
    assert!(vars.put("jobs", items("x")).unwrap().done().is_err(), "only its holder writes");
    let (demands, old) = (first.demands(), first.fence());
    vars.put_when("other", &demands, items("1")).unwrap().done().unwrap();
    first.release().unwrap();
    let second = lock().unwrap();
    assert!(second.fence() > old);
    vars.put_when("other", &second.demands(), items("2")).unwrap().done().unwrap();
    let late = vars.put_when("other", &demands, items("late")).unwrap();
    assert!(matches!(late, Written::Conflict(Some(_))), "{late:?}");
    let there = vars.get("other").unwrap().unwrap();
    let index = Demands { index: Some(there.modify_index), ..second.demands() };
    vars.put_when("other", &index, items("3")).unwrap().done().unwrap();
    assert_eq!(vars.put_when("other", &index, items("4")).unwrap().index(), None, "another write came first");

    let event = eventually("an event", || events.next_within(TIMEOUT).unwrap().map(|received| received.happened()));
    let Some(Thing::Variable { path, is_removed: false, .. }) = event.first().map(|one| &one.thing) else {
        panic!("{event:?}")
    };
    assert_eq!(path, "other");
}
