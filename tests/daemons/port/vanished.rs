//! Readers that vanish without a word: their machine lost its power, or the way to it is cut. They are dropped within a
//! minute, also when data is on its way to them.
//!
//! Shown with two networks of the test's own and a link between them that is cut. That takes root, and the programs `ip`
//! and `unshare`; elsewhere the test says that it is skipped, and why.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use crate::rig::{self, Daemon, Setup, json, msgpack, nodes, rpc};

/// Set in the test's second process, which has a network of its own.
const INSIDE: &str = "HOLDFAST_TEST_NETWORK";

/// The time in which they are to be gone.
const MINUTE: Duration = Duration::from_secs(60);

const SERVER: &str = "192.0.2.1";

#[test]
#[ignore = "needs root, to make a namespace"]
fn readers_that_vanish_are_dropped_within_a_minute() {
    if std::env::var_os(INSIDE).is_some() {
        return inside();
    }
    let own_network = |program: &mut Command| program.stdout(Stdio::null()).stderr(Stdio::null()).status();
    let works = own_network(Command::new("unshare").args(["--net", "ip", "link", "set", "lo", "up"]));
    let works = works.is_ok_and(|status| status.success());
    assert!(works, "SKIP: a network namespace needs root, `unshare` and `ip`");
    // The thread of a test has its name.
    let name = std::thread::current().name().unwrap().to_owned();
    let mut again = Command::new("unshare");
    again
        .arg("--net")
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--ignored", "--nocapture", &name])
        .env(INSIDE, "1");
    // Its summary would be counted as one more test that passed.
    assert!(again.stdout(Stdio::null()).status().unwrap().success());
}

/// A shell on the other machine.
struct Elsewhere {
    shell: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Elsewhere {
    fn new() -> Elsewhere {
        let mut command = Command::new("unshare");
        command.args(["--net", "bash"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let (input, output) = (shell.stdin.take().unwrap(), BufReader::new(shell.stdout.take().unwrap()));
        let mut elsewhere = Elsewhere { shell, input, output };
        elsewhere.run("true");
        elsewhere
    }

    /// Runs a line, and waits until it has.
    fn run(&mut self, line: &str) {
        writeln!(self.input, "{line}\necho done $?").unwrap();
        let mut response = String::new();
        self.output.read_line(&mut response).unwrap();
        assert_eq!(response, "done 0\n", "{line}");
    }

    /// Opens a connection that says this, and reads nothing by itself.
    fn connect(&mut self, descriptor: u32, port: u16, bytes: &[u8]) {
        self.run(&format!("exec {descriptor}<>/dev/tcp/{SERVER}/{port}"));
        let text: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        self.run(&format!("printf '{text}' >&{descriptor}"));
    }
}

impl Drop for Elsewhere {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
    }
}

fn ip(arguments: &str) {
    assert!(Command::new("ip").args(arguments.split(' ')).status().unwrap().success(), "ip {arguments}");
}

/// Connections that speak this.
fn count(daemon: &Daemon, protocol: &str) -> f64 {
    daemon.metrics().labelled("holdfast.connections", protocol)
}

fn inside() {
    ip("link set lo up");
    let mut elsewhere = Elsewhere::new();
    ip(&format!("link add here type veth peer name there netns {}", elsewhere.shell.id()));
    ip(&format!("address add {SERVER}/24 dev here"));
    ip("link set here up");
    elsewhere.run("ip address add 192.0.2.2/24 dev there && ip link set there up");
    let daemon = Setup::new("").rpc("0.0.0.0:0").start();
    let port = daemon.rpc.port();
    let local = ([127, 0, 0, 1], port).into();
    let register = |number| {
        rpc::call_once(local, "Node.Register", &nodes::registration(&nodes::id(number))).ok();
    };
    register(1);

    let stream = [
        vec![5],
        msgpack::pack(&json!({ "Method": "Event.Stream" })),
        msgpack::pack(&json!({ "Region": "global", "Topics": { "Node": ["*"] } })),
    ];
    let query = json!({ "Region": "global", "MinQueryIndex": 1u64 << 40, "MaxQueryTime": 600_000_000_000u64 });
    let parked = [vec![1], rpc::call_bytes(1, "Node.List", &query)].concat();
    let idle = [vec![1], rpc::call_bytes(1, "Status.Ping", &json!({}))].concat();
    elsewhere.connect(10, port, &stream.concat());
    elsewhere.connect(11, port, &parked);
    elsewhere.connect(12, port, &idle);
    daemon.until_metric("holdfast.parked", 1.0);
    rig::eventually("three connections", || {
        (count(&daemon, "streaming") == 1.0 && count(&daemon, "rpc") == 2.0).then_some(())
    });

    elsewhere.run("ip link set there down");
    let begin = Instant::now();
    // Events are on their way from now on.
    let (mut number, mut gone) = (1, [false; 2]);
    while gone != [true; 2] {
        number += 1;
        register(number);
        rig::quiet_for(Duration::from_millis(500));
        for (gone, protocol) in gone.iter_mut().zip(["streaming", "rpc"]) {
            if !*gone && count(&daemon, protocol) == 0.0 {
                *gone = true;
                let _ = writeln!(std::io::stderr(), "{protocol}: gone after {:?}", begin.elapsed());
            }
        }
        assert!(begin.elapsed() < MINUTE, "still there after a minute: {gone:?}");
    }
}
