//! A daemon that is configured by `--set` alone, as in a container.

use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;

use crate::rig::cli::Ran;
use crate::rig::daemon::{Log, SERVING, Setup, program};
use crate::rig::{self, Daemon};

const ANY_PORTS: [&str; 2] = ["listen.rpc=127.0.0.1:0", "listen.http=127.0.0.1:0"];

fn with_set(mut command: Command, keys: &[&str]) -> Command {
    command.args(ANY_PORTS.iter().chain(keys).flat_map(|key| ["--set", key]));
    command
}

/// Starts the daemon in a folder of its own. The file of the [`Setup`] is not used.
fn start(mut command: Command) -> Daemon {
    let (setup, nowhere) = (Setup::new(""), ([127, 0, 0, 1], 0).into());
    let mut child = command.current_dir(setup.folder()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let log = Log::read(child.stderr.take().unwrap());
    let mut daemon = Daemon { setup, child, log, rpc: nowhere, http: nowhere, start_time: Duration::ZERO };
    daemon.take_ports();
    daemon
}

#[test]
fn a_server_and_a_relay_run_reload_and_hand_over_without_a_file() {
    let server = start(with_set(program(), &["data_dir=data", "name=box", "variables.max_size=1KiB"]));
    server.log.until(SERVING);
    let server = server.with_keys();
    server.reload();
    let servers = format!("relay.servers={}", server.rpc);
    let mut relay = start(with_set(program(), &["role=relay", &servers]));
    assert!(relay.holdfast(&["var", "put", "a", &format!("k={}", "v".repeat(2000))]).failed(1).contains("1KiB"));
    relay.reload();
    relay.signal(Signal::USR2);
    assert_eq!(relay.exit().code(), Some(0));
    let shown = relay.holdfast(&["server", "members"]);
    // The successor is no child of this test.
    relay.holdfast(&["operator", "drain"]).ok();
    relay.log.until_end();
    assert!(shown.ok().contains("box.global"));
}

#[test]
fn a_placeholder_is_named_by_the_test_the_doctor_and_the_log() {
    let (keys, warning) = (["data_dir=${STATE}/data"], "data_dir contains ${...}, which is not expanded");
    let tested = Ran::of(with_set(program(), &keys).arg("-t").output().unwrap());
    assert_eq!((tested.status, tested.out.as_str()), (Some(0), "command line: ok\n"));
    assert!(tested.err.contains(warning), "{}", tested.err);
    let daemon = start(with_set(program(), &keys));
    daemon.log.until(warning);
    let mut doctor = rig::cli::program();
    doctor.arg("doctor").current_dir(daemon.setup.folder());
    let report = Ran::of(with_set(doctor, &keys).output().unwrap());
    assert!(report.out.contains(warning), "{report:?}");
}

#[test]
fn a_wrong_assignment_is_refused_without_its_secret() {
    for line in [
        &["--set", "cluster.postgres.uri=postgres://u:hunter2@db/x"][..],
        &["--set", "cluster.postgres.url", "postgres://u:hunter2@db/x"],
        &["--sett=cluster.postgres.url=postgres://u:hunter2@db/x"],
    ] {
        let output = Ran::of(program().arg("-t").args(line).output().unwrap()).failed(1);
        assert!(!output.contains("hunter2"), "{output}");
    }
}

#[test]
#[ignore = "needs root, to make a namespace"]
fn a_wildcard_is_never_advertised_without_a_default_route() {
    let link = "ip link add here type veth peer name there && ip link set here up && ip addr add 10.9.0.2/24 dev here";
    let second = format!("{link} && ip addr add 10.8.0.2/24 dev here");
    for (network, advertised) in [
        ("true", "127.0.0.1:4647, which other machines cannot reach"),
        (link, "10.9.0.2:4647, the only address"),
        (second.as_str(), "10.8.0.2:4647, the lowest of several"),
    ] {
        let mut command = Command::new("unshare");
        let script = format!("ip link set lo up && {network} && exec \"$@\"");
        command.args(["--net", "sh", "-c", &script, "sh"]).arg(program().get_program());
        let works = Command::new("unshare").args(["--net", "sh", "-c", network]).status();
        assert!(works.is_ok_and(|status| status.success()), "SKIP: a network namespace needs root, `unshare` and `ip`");
        command.env_remove("RUST_LOG");
        let daemon = start(with_set(command, &["data_dir=data", "listen.rpc=0.0.0.0:4647"]));
        daemon.log.until(&format!("advertise.rpc is not set: advertising {advertised}"));
    }
}
