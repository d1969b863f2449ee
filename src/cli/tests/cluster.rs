//! Tests of the commands that operate on a cluster of several servers.

use super::*;
use crate::wire::body::operator::{
    LeadershipTransferResponse, OperatorHealthReply, RaftConfigurationResponse, RaftIdAddress, RaftPeerByIdRequest,
    RaftPeerRequest, RaftServer, ServerHealth,
};

const ADDRESSES: [&str; 3] = ["10.0.0.1:4647", "10.0.0.2:4647", "10.0.0.3:4647"];

fn member(nth: usize, status: &str) -> Member {
    let mut tags: BTreeMap<String, String> =
        [("port", "4647"), ("dc", "dc1"), ("region", "global"), ("id", IDS[nth]), ("holdfast", "0.1.0")]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into();
    if nth == 2 {
        tags.insert("nonvoter".to_owned(), "1".to_owned());
    }
    Member {
        name: format!("hf{}.global", nth + 1),
        addr: Bytes(vec![10, 0, 0, nth as u8 + 1]),
        port: 4647,
        tags,
        status: status.to_owned(),
        ..Member::default()
    }
}

fn of_three() -> ServerMembersResponse {
    let members = ["alive", "failed", "alive"].iter().enumerate().map(|(nth, status)| member(nth, status)).collect();
    ServerMembersResponse {
        server_name: "hf3".into(),
        server_region: "global".into(),
        server_dc: "dc1".into(),
        members,
    }
}

fn health(nth: usize) -> ServerHealth {
    let healthy = nth != 1;
    ServerHealth {
        id: IDS[nth].into(),
        name: format!("hf{}.global", nth + 1),
        address: ADDRESSES[nth].into(),
        serf_status: if healthy { 1 } else { 4 },
        leader: nth == 0,
        last_contact: [0, i64::MAX, 40_000_000][nth],
        last_term: 3,
        last_index: 70 + nth as u64,
        healthy,
        voter: nth != 2,
        stable_since: go_time(1_700_000_000_500_000_000),
        refuses_writes: if nth == 2 { "hf3 refuses writes: why".into() } else { String::new() },
        free_bytes: 5,
        ..ServerHealth::default()
    }
}

fn cluster() -> String {
    serve(None, |method, body| match method {
        "Status.Members" => reply(&of_three()),
        "Status.Leader" => reply(&ADDRESSES[0].to_owned()),
        "Operator.ServerHealth" => {
            // Only the leader knows.
            assert!(!GenericRequest::from_bytes(body).unwrap().query.allow_stale);
            let servers = (0..3).map(health).collect();
            reply(&OperatorHealthReply { servers, leader: IDS[0].into(), ..OperatorHealthReply::default() })
        }
        "Operator.RaftGetConfiguration" => {
            let server = |nth: usize| RaftServer {
                id: IDS[nth].into(),
                node: format!("hf{}.global", nth + 1),
                address: ADDRESSES[nth].into(),
                leader: nth == 0,
                voter: nth != 2,
                raft_protocol: "3".into(),
                ..RaftServer::default()
            };
            reply(&RaftConfigurationResponse { servers: (0..3).map(server).collect(), index: 0 })
        }
        "Operator.RaftRemovePeerByID" => {
            let id = RaftPeerByIdRequest::from_bytes(body).unwrap().id;
            if id == IDS[1] {
                FakeAction::Reply(vec![0x80])
            } else {
                FakeAction::Refuse("RPC Error:: 400,server cannot be removed")
            }
        }
        "Operator.TransferLeadershipToPeer" => {
            let request = RaftPeerRequest::from_bytes(body).unwrap();
            let nth = (0..3).find(|nth| request.id == IDS[*nth] || request.address == ADDRESSES[*nth]).unwrap();
            let named = |nth: usize| RaftIdAddress { address: ADDRESSES[nth].into(), id: IDS[nth].into() };
            let (from, to) = (named(0), named(nth));
            reply(&LeadershipTransferResponse { from, to, noop: nth == 0, ..Default::default() })
        }
        _ => FakeAction::Refuse("unexpected"),
    })
}

#[test]
fn members_table_shows_status_and_leader() {
    let address = cluster();
    let (exit, out, err) = holdfast(&["server", "members", "--address", &address]);
    assert_eq!((exit, err.as_str()), (Exit::Done, ""));
    let lines: Vec<Vec<&str>> = out.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["Name", "ID", "Address", "Status", "Voter", "Leader", "Datacenter", "Version"]);
    assert_eq!(lines[1], ["hf1.global", IDS[0], ADDRESSES[0], "alive", "yes", "yes", "dc1", "0.1.0"]);
    assert_eq!(lines[2][3..6], ["failed", "yes", "no"]);
    assert_eq!(lines[3][3..6], ["alive", "no", "no"]);
    let (_, out, _) = holdfast(&["server", "members", "--json", "--address", &address]);
    let value: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((&value[0]["leader"], &value[2]["asked"]), (&Value::Bool(true), &Value::Bool(true)));
    assert_eq!((&value[1]["status"], &value[2]["voter"]), (&Value::from("failed"), &Value::Bool(false)));
}

#[test]
fn health_names_unhealthy_servers_and_fails() {
    let address = cluster();
    for line in [["server", "health"], ["operator", "health"]] {
        let (exit, out, err) = holdfast(&[line[0], line[1], "--address", &address]);
        assert_eq!((exit, err.as_str()), (Exit::Failed, ""));
        let lines: Vec<Vec<&str>> = out.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(out.starts_with("Healthy: no, failure tolerance: 0\n\n"), "{out}");
        let since = "2023-11-14T22:13:20Z";
        let second = ["hf2.global", ADDRESSES[1], "failed", "no", "no", "yes", "never", "3", "71", since];
        assert_eq!(lines[3], ["hf1.global", ADDRESSES[0], "alive", "yes", "yes", "yes", "0s", "3", "70", since]);
        assert_eq!((&lines[4][..], lines[5][6]), (&second[..], "40ms"));
        assert!(out.ends_with("\n\nhf3 refuses writes: why\n"), "{out}");
    }
    let (exit, out, _) = holdfast(&["server", "health", "--json", "--address", &address]);
    let value: Value = serde_json::from_str(&out).unwrap();
    assert_eq!((exit, &value["servers"][1]["last_contact"]), (Exit::Failed, &Value::Null));
    assert_eq!(value["servers"][0]["status"], "alive");
    assert_eq!(
        (&value["servers"][0]["refuses_writes"], &value["servers"][0]["free_bytes"]),
        (&Value::Null, &Value::from(5))
    );
    assert_eq!(value["servers"][2]["refuses_writes"], "hf3 refuses writes: why");
}

#[test]
fn leadership_is_handed_to_an_id_or_an_address() {
    let address = cluster();
    for (to, text) in [
        (IDS[1], "New leader: 10.0.0.2:4647\n"),
        (ADDRESSES[1], "New leader: 10.0.0.2:4647\n"),
        (IDS[0], "Already the leader: 10.0.0.1:4647\n"),
    ] {
        let (exit, out, err) = holdfast(&["operator", "raft", "transfer-leadership", to, "--address", &address]);
        assert_eq!((exit, out.as_str(), err.as_str()), (Exit::Done, text, ""));
    }
    let (_, out, _) = holdfast(&["operator", "raft", "list-peers", "--address", &address]);
    assert_eq!(out.lines().count(), 4);
}

#[test]
fn remove_peer_reports_success_or_the_servers_error() {
    let address = cluster();
    let (exit, out, _) = holdfast(&["operator", "raft", "remove-peer", IDS[1], "--address", &address]);
    assert_eq!((exit, out), (Exit::Done, format!("Removed {}\n", IDS[1])));
    let (exit, out, err) = holdfast(&["operator", "raft", "remove-peer", "zz", "--address", &address]);
    assert_eq!((exit, out.as_str(), err.as_str()), (Exit::Failed, "", "holdfast: server cannot be removed\n"));
}

#[test]
fn the_next_server_is_asked_when_one_is_down() {
    let down = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let (exit, out, err) = holdfast(&["server", "members", "--address", &format!("{down},{}", cluster())]);
    assert_eq!((exit, out.lines().count(), err.as_str()), (Exit::Done, 4, ""));
    let (exit, _, err) = holdfast(&["server", "members", "--address", " , "]);
    assert_eq!((exit, err.as_str()), (Exit::Usage, "holdfast: --address names no server\n"));
}

#[test]
fn an_expired_token_is_named_and_the_refusals_of_leaderless_servers_read_alike() {
    let expired = serve(None, |method, _| {
        FakeAction::Refuse(if method == "ACL.WhoAmI" { "rpc error: ACL token expired" } else { "Permission denied" })
    });
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token.path(), IDS[0]).unwrap();
    let (exit, _, err) =
        holdfast(&["node", "ls", "--address", &expired, "--token-file", token.path().to_str().unwrap()]);
    assert!(exit == Exit::Failed && err.contains("\nholdfast: the token has expired: get a new one"), "{err}");
    for text in ["rpc error: No cluster leader", "Not ready to serve consistent reads", "node is not the leader"] {
        let address = serve(None, move |_, _| FakeAction::Refuse(text));
        let (exit, _, err) = holdfast(&["namespace", "rm", "web", "--address", &address]);
        assert!(exit == Exit::Failed && err.starts_with("holdfast: No cluster leader; the request was not"), "{err}");
    }
}

#[test]
fn a_write_with_little_time_is_sent_once_there_is_a_leader() {
    use std::sync::atomic::{AtomicUsize, Ordering};
    let requests = AtomicUsize::new(0);
    let address = serve(None, move |method, _| match method {
        "Status.Leader" if requests.fetch_add(1, Ordering::SeqCst) < 2 => reply(&String::new()),
        "Status.Leader" => reply(&ADDRESSES[0].to_owned()),
        _ if requests.load(Ordering::SeqCst) < 3 => FakeAction::Refuse("too early"),
        _ => FakeAction::Reply(vec![0x80]),
    });
    let (exit, _, err) = holdfast(&["namespace", "rm", "web", "--timeout", "5s", "--address", &address]);
    assert_eq!((exit, err.as_str()), (Exit::Done, ""));
}
