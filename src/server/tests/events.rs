//! Tests of event streams on a server without I/O.

use std::collections::BTreeMap;

use super::rig::{Rig, query_options};
use crate::base::id::Index;
use crate::consensus::Notice;
use crate::forward::resumable::beginning;
use crate::server::io::Input;
use crate::state::events::Events;
use crate::state::watch::Touched;
use crate::wire::body::acl::AclPolicy;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::CallerInfo;
use crate::wire::entry::Command;
use crate::wire::msgpack::{Msg, Raw};
use crate::wire::patch::{Patch, patched};

// R8.6. The consensus thread publishes an installed snapshot before the event loop hears of it.
#[test]
fn subscriber_between_a_snapshot_and_its_notice_gets_a_gap() {
    let mut rig = Rig::new();
    let upsert = |name: &str| Command::AclUpsertPolicies {
        policies: vec![AclPolicy { name: name.to_owned(), ..AclPolicy::default() }],
    };
    let (old, applied) = rig.apply(upsert("old"));
    rig.feed(Input::Notices(vec![Notice::Applied { index: old, touched: applied.touched, events: applied.events }]));
    // The snapshot holds three entries whose events this server never sees.
    for name in ["a", "b", "c"] {
        rig.apply(upsert(name));
    }
    let (first, last) = (old.0 + 1, old.0 + 3);

    let gap = |from: u64| Some(format!("\"Gap\":{{\"From\":{from},\"To\":{last}}}"));
    let cases =
        [(0, gap(first)), (old.0 as i64, gap(first)), (last as i64, gap(last)), (last as i64 + 1, None), (-1, None)];
    let subscribers = cases.map(|(index, gap)| {
        let query = query_options();
        let topics = BTreeMap::from([("*".to_owned(), vec!["*".to_owned()])]);
        (index, gap, rig.stream("Event.Stream", &EventStreamRequest { topics, index, query }))
    });
    let touched = Touched { everything: true, ..Touched::default() };
    rig.feed(Input::Notices(vec![Notice::Applied { index: Index(last), touched, events: Events::new() }]));

    for (index, gap, conn) in subscribers {
        let received = String::from_utf8_lossy(&rig.received(conn)).into_owned();
        assert!(!received.contains("resubscribe"), "from {index}: {received}");
        match gap {
            Some(gap) => assert!(received.contains(&gap), "from {index}: {received}"),
            None => assert!(!received.contains("Gap"), "from {index}: {received}"),
        }
    }
}

#[test]
fn a_resumed_stream_starts_below_the_requested_index_only_if_the_server_lags() {
    let mut rig = Rig::new();
    // This entry has no events.
    let applied = rig.apply(Command::Noop).0.0;
    for wanted in [applied + 1, applied + 9] {
        let request = EventStreamRequest { index: i64::try_from(wanted).unwrap(), ..EventStreamRequest::default() };
        let note = CallerInfo { resumes: true, ..CallerInfo::default() };
        let body = patched(&request.to_bytes(), &Patch { caller: Some(&note), ..Patch::default() }).unwrap();
        let conn = rig.stream("Event.Stream", &Raw(body.into()));
        assert_eq!(rig.received(conn), *beginning(applied));
    }
}
