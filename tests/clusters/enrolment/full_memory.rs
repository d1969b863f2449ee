//! A cluster whose data has filled its memory still admits its administrator, agents and a larger server.

use std::fs;

use super::fleet::Fleet;
use crate::rig::{require, until};

#[test]
fn root_gets_in_and_machines_join_while_the_data_is_full() {
    let (fleet, mut hf1) = Fleet::init(&[]);
    let config = fs::read_to_string(hf1.config()).unwrap();
    hf1.kill();
    fs::write(hf1.config(), format!("{config}\n[limits]\nmemory = \"64MiB\"\n")).unwrap();
    hf1.start();
    fleet.until_voters(1);
    let file = hf1.dir().join("value");
    fs::write(&file, "v".repeat(500_000)).unwrap();
    let put = |nth: usize| fleet.holdfast(&["kv", "put", &format!("ballast/{nth}"), &format!("@{}", file.display())]);
    let refused = (0..100).map(put).find(|ran| ran.status != Some(0)).unwrap();
    assert!(refused.err.contains("writes are refused: the data takes"), "{refused:?}");

    fs::remove_file(&fleet.profile).unwrap();
    fleet.ok(&["profile", "admin", "--dir", hf1.dir().to_str().unwrap()]);
    let _larger = fleet.join("hf2", &fleet.token(&["--server"]));
    let web = fleet.join("web", &fleet.token(&["--agent"]));
    web.register("web", 200);
    web.until_found("web");

    let is_full = || fleet.holdfast(&["server", "health"]).out.contains("must shrink to");
    assert!(is_full());
    (0..6).for_each(|nth| drop(fleet.ok(&["kv", "delete", &format!("ballast/{nth}")])));
    until("the end of the condition", || require(!is_full(), ()));
    assert_eq!(put(100).status, Some(0));
}
