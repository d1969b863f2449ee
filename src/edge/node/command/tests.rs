//! Tests of real commands.

use std::fs;

use super::*;

const LONG: Duration = Duration::from_secs(30);

fn run(command: &[&str], timeout: Duration) -> String {
    run_as(None, command, timeout)
}

fn run_as(user: Option<&str>, command: &[&str], timeout: Duration) -> String {
    let (sender, results) = crossbeam_channel::unbounded();
    let (commands, command) = (Commands::default(), command.iter().map(ToString::to_string).collect());
    commands.run((7, command, timeout), user, move |input| sender.send(input).is_ok()).unwrap();
    match results.recv_timeout(2 * LONG).unwrap() {
        NodeInput::Passed { ticket: 7, output } => format!("passes: {output}"),
        NodeInput::Probed { ticket: 7, result } => result.unwrap_err(),
        NodeInput::Warned { ticket: 7, output } => format!("warning: {output}"),
        other => panic!("{other:?}"),
    }
    .replace(SANDBOX, "")
}

fn until_gone(pid: &str) {
    let deadline = Instant::now() + LONG;
    // A zombie has no command line.
    while !fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty() {
        assert!(Instant::now() < deadline, "{pid} still runs");
        thread::sleep(FIRST_PAUSE);
    }
}

#[test]
fn the_exit_status_decides_and_the_output_explains() {
    for (script, result) in [
        ("echo fine", "passes: fine"),
        ("echo slow; exit 1", "warning: exit status 1: slow"),
        ("echo a; echo b >&2; exit 2", "exit status 2: a\nb"),
        ("kill -s KILL $$", "killed by signal 9"),
        ("head -c 1000000 /dev/zero | tr '\\0' ' '", "passes: "),
        ("cat; pwd; exit 3", "exit status 3: /"),
    ] {
        assert_eq!(run(&["sh", "-c", script], LONG), result, "{script}");
    }
    assert!(run(&["absent"], LONG).starts_with("cannot run absent: No such file"));
    let long = run(&["sh", "-c", "yes | head -c 1000000; exit 2"], LONG);
    assert!((OUTPUT_BYTES_MAX..OUTPUT_BYTES_MAX + 20).contains(&long.len()), "{long}");
}

#[test]
fn the_output_has_no_argument() {
    let repeats = ["sh", "-c", "echo \"failed: $1\"; exit 2", "curl", "--password=hunter2"];
    assert_eq!(run(&repeats, LONG), "exit status 2: failed: ***");
    for line in ["PGPASSWORD=hunter2 psql", "PGPASSWORD='a hunter2' psql", "psql\thunter2", "https://u:hunter2@db"] {
        let output = run(&[line], LONG);
        assert!(output.starts_with("cannot run ") && !output.contains("hunter2"), "{output}");
    }
}

#[test]
fn a_command_does_not_run_without_its_user() {
    assert_eq!(run_as(Some("no-such-user"), &["true"], LONG), "node.command_user: there is no user no-such-user");
    let as_root = run_as(Some("root"), &["true"], LONG);
    assert_eq!(as_root.contains("only an agent that runs as root"), !geteuid().is_root(), "{as_root}");
}

#[test]
#[ignore = "needs root"]
fn root_runs_a_command_as_the_configured_user() {
    assert!(geteuid().is_root(), "SKIP: needs root");
    let ServiceUser { uid, gids, .. } = service_user::by_name("nobody").unwrap();
    let output = run_as(Some("nobody"), &["sh", "-c", "echo $USER $(id -u) $(id -ru) $(id -G); exit 2"], LONG);
    assert_eq!(output, format!("exit status 2: nobody {uid} {uid} {}", gids[0]));
    assert_eq!(run(&["sh", "-c", "id -u; exit 2"], LONG), "exit status 2: 0");
}

#[test]
fn a_command_gets_only_the_harmless_variables() {
    let output = run(&["sh", "-c", "tr '\\0' '\\n' </proc/$$/environ | cut -d= -f1; exit 2"], LONG);
    let names: Vec<&str> = output.strip_prefix("exit status 2: ").unwrap().lines().collect();
    assert!(names.contains(&MARK) && names.iter().all(|it| *it == MARK || INHERITED.contains(it)), "{names:?}");
}

#[test]
#[ignore = "needs setsid"]
fn no_process_outlasts_the_timeout_or_the_end_of_its_command() {
    let output = run(&["sh", "-c", "sleep 99 & echo $!; setsid sleep 99 & echo $!; wait"], Duration::from_secs(3));
    let pids: Vec<&str> = output.strip_prefix("timed out after 3s: ").unwrap().lines().collect();
    assert_eq!(pids.len(), 2);
    pids.into_iter().for_each(until_gone);
    until_gone(run(&["sh", "-c", "sleep 99 & echo $!; exit 2"], LONG).strip_prefix("exit status 2: ").unwrap());
    let escaping = "setsid sleep 99 & echo $!; until [ $(cut -d' ' -f6 /proc/$!/stat) = $! ]; do :; done; exit 2";
    until_gone(run(&["sh", "-c", escaping], LONG).strip_prefix("exit status 2: ").unwrap());
    let silent = escaping.replace("99", "99 >/dev/null 2>&1");
    until_gone(run(&["sh", "-c", &silent], LONG).strip_prefix("exit status 2: ").unwrap());
}

#[test]
fn a_command_waits_for_no_other() {
    let ((sender, results), commands) = (crossbeam_channel::unbounded(), Commands::default());
    for ticket in (0..=100).rev() {
        let (sender, seconds) = (sender.clone(), if ticket == 0 { "0" } else { "999" });
        let job = (ticket, vec!["sleep".to_owned(), seconds.to_owned()], 10 * LONG);
        commands.run(job, None, move |input| sender.send(input).is_ok()).unwrap();
    }
    assert_eq!(results.recv_timeout(LONG), Ok(NodeInput::Passed { ticket: 0, output: String::new() }));
    commands.cancel(9);
    assert!(matches!(results.recv_timeout(LONG), Ok(NodeInput::Probed { ticket: 9, .. })));
}

#[test]
fn a_line_for_a_shell_is_told_from_a_missing_program() {
    assert!(
        run(&["/bin/echo all good"], LONG)
            .starts_with("cannot run /bin/echo: the first item of the command has a space")
    );
}
