//! Tests of the removal of readable secrets from a replica's disk.

use super::*;

fn write(rig: &mut Rig, command: Command) {
    rig.input(Input::Propose(vec![Proposal { command, ..proposal(1, 0) }]));
    rig.settle();
}

/// Returns a command whose secret is only in the log.
fn with_secret() -> Command {
    Command::OneTimeTokenTake { secret_id: "secret".to_owned() }
}

#[test]
fn a_replica_that_never_stored_a_secret_purges_nothing() {
    let mut rig = Rig::one(limits());
    write(&mut rig, Command::SecretsConvert);
    assert!(!rig.snapshot() && rig.purge_steps.is_empty());
}

#[test]
fn secrets_are_erased_after_a_snapshot_that_follows_the_last_of_them() {
    let mut rig = Rig::one(limits());
    write(&mut rig, with_secret());
    assert!(!rig.snapshot());
    write(&mut rig, Command::SecretsConvert);
    write(&mut rig, with_secret());
    assert!(rig.snapshot());
    assert_eq!(rig.purge_steps, ["mark"]);
    assert!(rig.snapshot());
    assert_eq!(rig.purge_steps, ["mark", "erase"]);
    assert!(rig.disk.entries.is_empty() && !rig.snapshot());
    for is_spare_due in [true, false] {
        write(&mut rig, Command::Noop);
        assert_eq!(rig.snapshot(), is_spare_due);
    }
}

#[test]
fn the_marker_resumes_a_purge_that_ended_after_its_snapshot() {
    let mut rig = Rig::one(limits());
    write(&mut rig, with_secret());
    write(&mut rig, Command::SecretsConvert);
    rig.disk.snapshots.extend(rig.pending_snapshot.take());
    let mut rig = Rig::start(1, limits(), rig.disk, None);
    assert!(rig.purge_steps.is_empty());
    rig.input(io::Input::SecretsMarked.into());
    assert_eq!(rig.purge_steps, ["mark", "erase"]);
}
