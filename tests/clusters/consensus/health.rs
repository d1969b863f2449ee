//! Health of real servers during outages, and a proof that the rig's invariant about health can fail.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::thread;

use crate::rig::cluster::{Caller, Cluster};
use crate::rig::eventually;

/// Returns the names of a server's conditions.
fn conditions(cluster: &Cluster, at: usize) -> Vec<String> {
    let health = Caller::default().get(cluster.http(at), "/v1/holdfast/health").unwrap().json();
    health["Conditions"].as_array().unwrap().iter().map(|one| one["Name"].as_str().unwrap().to_owned()).collect()
}

#[test]
#[ignore = "takes long"]
fn a_server_without_a_majority_says_so_everywhere_and_recovers() {
    let mut cluster = Cluster::three();
    let status = |cluster: &Cluster, path| Caller::default().get(cluster.http(0), path).unwrap().status;
    assert_eq!(conditions(&cluster, 0), [""; 0]);
    cluster.kill(1);
    cluster.kill(2);
    // No client calls it meanwhile.
    cluster.daemon(0).log.until("health condition began: name=no_leader severity=unavailable");
    assert_eq!(conditions(&cluster, 0), ["no_leader"]);
    assert_eq!(["/readyz", "/v1/agent/health", "/livez"].map(|path| status(&cluster, path)), [503, 500, 200]);
    assert_eq!(cluster.daemon(0).metric("holdfast.health"), 2.0);
    let shown = cluster.daemon(0).holdfast(&["server", "health"]);
    assert!(shown.out.contains("s1 is unavailable (no_leader): no leader\n  Remedy: start"), "{}", shown.out);
    assert!(shown.out.contains("; awaited: 127."), "{}", shown.out);
    assert_ne!(shown.status, Some(0));

    cluster.run(1);
    cluster.until_ready();
    cluster.daemon(0).log.until("health condition ended: name=no_leader");
    assert_eq!(cluster.daemon(0).log.count("health condition began: name=no_leader"), 1);
    // The server was killed, and that is all that happened to it.
    let alarms = ["Corruption", "Truncating", "unreadable"].map(|word| cluster.daemon(1).log.count(word));
    assert_eq!(alarms, [0; 3], "{:#?}", cluster.daemon(1).log.lines());
}

#[test]
#[should_panic(expected = "reports no condition, though calls have failed")]
fn the_rig_objects_to_a_server_that_fails_calls_and_reports_no_condition() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<String> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let is_health = head.first().is_some_and(|line| line.contains("/health"));
            let (status, body) = if is_health { (200, r#"{"Status":"ok"}"#) } else { (500, "No cluster leader") };
            let length = body.len();
            let _ =
                write!(stream, "HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}");
        }
    });
    eventually("an objection", || {
        crate::rig::quiet_for(std::time::Duration::from_millis(100));
        Caller::default().get(address, "/v1/var/a").ok().filter(|response| response.status == 200)
    });
}
