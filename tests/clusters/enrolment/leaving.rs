//! Machines that take themselves out of a cluster from `holdfast init`.

use super::*;

/// Runs `holdfast leave` as somebody without a profile.
pub fn leave(machine: &Machine, options: &[&str]) -> Ran {
    let mut command = Fleet::default().cli();
    Ran::of(command.args(["leave", "--dir"]).arg(machine.dir()).args(options).output().unwrap())
}

#[test]
fn an_agent_leaves_with_its_own_key_and_the_last_server_stays() {
    let (fleet, hf1) = Fleet::init(&[]);
    let mut web = fleet.join("web", &fleet.agent_token);
    web.register("shop", 200);
    let token = fleet.ok(&["profile", "show", "--token"]);
    let consul = web.consul().with_token(token.trim());
    assert_eq!(consul.request("PUT", &format!("agent/join/{}", hf1.rpc), "").status, 403);
    assert_eq!(web.consul().with_token("").request("PUT", "agent/leave", "").status, 403);
    assert_eq!(consul.request("PUT", "agent/leave", "").status, 200);
    web.log().until("stopped: status=4");
    assert_eq!(fleet.json(&["node", "list"]), serde_json::json!([]));
    web.kill();
    web.start();
    web.until_found("shop");

    for _ in 0..2 {
        let ran = leave(&web, &[]);
        assert!(ran.status == Some(0) && ran.out.contains("agent web has left"), "{ran:?}");
        assert_eq!(fleet.json(&["node", "list"]), serde_json::json!([]));
        assert_eq!(fleet.status_of("web"), "revoked");
    }
    assert!(leave(&hf1, &["--yes"]).failed(1).contains("last server"));
    assert!(leave(&Machine::new("new"), &[]).failed(1).contains("has no server or agent"));
    fleet.ok(&["var", "put", "still", "here=yes"]);
}

#[test]
#[ignore = "takes long"]
fn servers_leave_one_after_another_and_the_leader_hands_over_first() {
    let (fleet, [mut hf1, mut hf2, _hf3]) = Fleet::of_three(&[]);
    fleet.until_voters(3);
    fleet.become_independent();
    fleet.ok(&["var", "put", "kept", "k=v"]);
    assert!(leave(&hf1, &[]).failed(2).contains("survive no failure"));
    fleet.until_voters(3);
    for (machine, name, voters) in [(&mut hf1, "hf1", 2), (&mut hf2, "hf2", 1)] {
        let ran = leave(machine, &["--yes"]);
        assert!(ran.status == Some(0) && ran.err.contains("still has the cluster's data"), "{ran:?}");
        machine.kill();
        fleet.until_voters(voters);
        assert!(fleet.enrolments().iter().any(|row| row["name"] == name && row["status"] == "revoked"));
    }
    assert_eq!(fleet.ok(&["var", "get", "--item", "k", "kept"]), "v");
}
