//! What an operator sees while the data fills the memory, and whether the remedies work as they are printed.

use serde_json::Value;

use crate::rig::consul::{Consul, LISTEN};
use crate::rig::{Daemon, eventually};

fn config(mib: u64) -> String {
    format!("limits.memory = \"{mib}MiB\"\n{LISTEN}")
}

/// Returns the number that follows `at least` in a remedy.
fn advised_mib(text: &str) -> u64 {
    text.split("at least ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok()).expect(text)
}

fn restarted(mut daemon: Daemon, mib: u64) -> Daemon {
    daemon.stop();
    let daemon = daemon.setup.clone().config(&config(mib)).start();
    Consul::of(&daemon).ready();
    daemon
}

/// Returns the notice from a `holdfast server health` that has succeeded.
fn notice(daemon: &Daemon) -> Option<Value> {
    let ran = eventually("health", || {
        Some(daemon.holdfast(&["server", "health", "--json"])).filter(|it| it.status == Some(0))
    });
    ran.json()["conditions"].as_array().unwrap().iter().find(|one| one["name"] == "memory_filling").cloned()
}

#[test]
fn a_notice_precedes_the_refusal_of_a_restore_and_both_remedies_work() {
    let daemon = Daemon::start(&config(64));
    let consul = Consul::of(&daemon).ready();
    // Each key takes 2 % of the memory available for data.
    let fill =
        |keys: std::ops::Range<u32>| keys.for_each(|nth| assert!(consul.put(&format!("k{nth}"), vec![0; 503_000])));
    fill(0..29);
    assert_eq!(notice(&daemon), None);
    fill(29..31);
    assert_eq!(notice(&daemon).unwrap()["severity"], "notice");
    assert_eq!(daemon.http("GET /readyz").text().trim(), "ok");
    assert!((0.62..0.63).contains(&daemon.metric("holdfast.data.fill")));
    assert!(daemon.holdfast(&["status"]).ok().contains("Data     62 % full: 14.9 MiB of 24.0 MiB"));
    assert_eq!(daemon.holdfast(&["status", "--json"]).json()["data"]["room_bytes"], 24 << 20);

    fill(31..37);
    let file = daemon.setup.folder().join("fresh.snap").display().to_string();
    daemon.holdfast(&["operator", "snapshot", "save", &file]).ok();
    let refusal = daemon.holdfast(&["operator", "snapshot", "restore", &file]).failed(1);
    assert!(refusal.contains("MiB plus three times the snapshot's size"), "{refusal}");
    let for_restore = advised_mib(&refusal) + 3 * (std::fs::metadata(&file).unwrap().len() >> 20);
    let for_notice = advised_mib(notice(&daemon).unwrap()["remedy"].as_str().unwrap());

    let daemon = restarted(daemon, for_restore);
    daemon.holdfast(&["operator", "snapshot", "restore", &file]).ok();
    assert_eq!(notice(&restarted(daemon, for_notice)), None);
}
