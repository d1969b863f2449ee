//! Servers that are replaced by machines with other names.

use super::*;

#[test]
fn a_new_server_takes_the_place_of_a_silent_one_which_returns_unless_it_is_revoked() {
    let (fleet, [hf1, mut hf2, mut hf3]) = Fleet::of_three(&[]);
    let web = fleet.join("web", &fleet.agent_token);
    fleet.until_voters(3);
    let replace = |old: &mut Machine, name: &str| {
        old.kill();
        let new = fleet.join(name, &fleet.token(&["--server"]));
        until("the replacement", || {
            let peers = fleet.holdfast(&["operator", "raft", "list-peers", "--json"]).out;
            require(peers.contains(name) && !peers.contains(&old.name), peers)
        });
        fleet.until_voters(3);
        new
    };
    let _new = (replace(&mut hf2, "hf4"), replace(&mut hf3, "hf5"));
    let doctor = Ran::of(fleet.cli().args(["doctor", "-c"]).arg(web.config()).output().unwrap());
    assert_eq!(doctor.status, Some(0), "{doctor:?}");

    fleet.ok(&["enrolment", "revoke", "hf3"]);
    hf3.spawn();
    hf2.start();
    fleet.until_voters(4);
    assert!(!fleet.ok(&["operator", "raft", "list-peers"]).contains("hf3"));
    drop(hf1);
    fleet.ok(&["var", "put", "after", "k=v"]);
}
