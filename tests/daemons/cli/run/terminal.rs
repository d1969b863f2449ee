//! `var lock` and `var exec --watch`, typed into an interactive shell on a pseudo-terminal that script(1) provides.

use std::io::Write;
use std::process::{Command, Stdio};

use super::{HOLDFAST, fresh, is_held, put};
use crate::rig::cli::{Follow, until_gone};
use crate::rig::{Daemon, eventually};

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";
/// A command that reads a line from the terminal. The shell joins `""`, so the echo of typed text matches no marker.
const ASKS: &str = r#"sh -c 'echo as""ks; read line </dev/tty; echo "go""t $line"'"#;

struct Terminal(Follow);

impl Terminal {
    fn open(daemon: &Daemon) -> Terminal {
        let mut script = Command::new("script");
        // A test run in the background may have inherited ignored signals.
        script.args(["-qfec", "exec env --default-signal bash --norc --noediting -ib", "/dev/null"]);
        script.env("HOLDFAST_RPC_ADDR", daemon.rpc.to_string()).env("hf", HOLDFAST).env("SHELL", "/bin/sh");
        script.env("LC_ALL", "C").env("HISTFILE", "/dev/null").current_dir(daemon.setup.folder());
        let mut terminal = Terminal(Follow::start(script.stdin(Stdio::piped())));
        terminal.enter(r#"echo rea""dy"#);
        terminal.sees("ready", 1);
        terminal
    }

    fn press(&mut self, keys: &str) {
        self.0.child.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }

    fn enter(&mut self, line: &str) {
        self.press(&format!("{line}\n"));
    }

    #[track_caller]
    fn sees(&self, text: &str, count: usize) -> String {
        self.0.out.until_count(text, count)
    }

    /// Returns the number at the end of the first line with `text`.
    #[track_caller]
    fn number_after(&self, text: &str) -> u32 {
        self.sees(text, 1).split_whitespace().last().unwrap().parse().unwrap()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the terminal showed:\n{}", self.0.out.lines().join("\n"));
        }
    }
}

#[test]
#[ignore = "needs the program script"]
fn a_command_reads_the_terminal_alone_in_a_pipeline_and_in_a_script() {
    let daemon = fresh();
    put(&daemon, "app", &["k=v"]);
    let script = format!("\"$hf\" var lock p -- {ASKS}\nread more\necho \"then $more\"\n");
    std::fs::write(daemon.setup.folder().join("script"), script).unwrap();
    let mut terminal = Terminal::open(&daemon);
    let lines = [
        format!("$hf var lock p -- {ASKS}"),
        format!("$hf var lock p -- {ASKS} | cat"),
        format!("true | $hf var lock p -- {ASKS}"),
        format!("$hf var lock p -- $hf var exec --watch app -- {ASKS}"),
        "sh script".to_owned(),
    ];
    for (nth, line) in (1..).zip(lines) {
        terminal.enter(&format!(r#"{line}; echo "sta""tus $?""#));
        terminal.sees("asks", nth);
        terminal.enter(&format!("answer{nth}"));
        terminal.sees(&format!("got answer{nth}"), 1);
        if line == "sh script" {
            terminal.enter("the script");
            terminal.sees("then the script", 1);
        }
        terminal.sees("status 0", nth);
        assert!(!is_held(&daemon, "p"), "{line}");
    }
}

#[test]
#[ignore = "needs the program script"]
fn a_pager_gets_the_terminal_back_from_the_command() {
    let daemon = fresh();
    let mut terminal = Terminal::open(&daemon);
    let command = r#"sh -c 'read line; echo $line; while [ ! -e done ]; do sleep 0.05; done'"#;
    let pager = r#"sh -c 'read a; echo "pi""ped $a"; read b </dev/tty; echo "pa""ged $b"; touch done'"#;
    terminal.enter(&format!(r#"$hf var lock p -- {command} | {pager}; echo "sta""tus $?""#));
    terminal.enter("one");
    terminal.sees("piped one", 1);
    terminal.enter("two");
    terminal.sees("paged two", 1);
    terminal.sees("status 0", 1);
}

/// Waits until a process has become sleep(1), and its parent waits for it. Until then, INT need not kill them:
/// timeout(1) exits with status 130 if the signal arrives before its fork has returned, and a shell's loop goes on.
fn until_asleep(pid: u32) {
    let stat = |pid: &str| std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    eventually("a command that sleeps", || {
        let own = stat(&pid.to_string());
        let parent = own.split_once("(sleep) S ")?.1.split(' ').next()?;
        stat(parent).contains(") S ").then_some(())
    });
}

#[test]
#[ignore = "needs the program script"]
fn ctrl_c_ends_the_command_and_the_loop_around_it() {
    let daemon = fresh();
    let mut terminal = Terminal::open(&daemon);
    let sleeps = r#"sh -c 'echo "sle""eps $$"; exec sleep 1000'"#;
    let lines = [
        format!("$hf var lock p -- {sleeps}"),
        format!("$hf var lock p -- {sleeps} </dev/null"),
        // timeout(1) moves to a process group of its own.
        format!("$hf var lock p -- timeout 1000 {sleeps} </dev/null"),
    ];
    for (nth, line) in (1..).zip(lines) {
        terminal.enter(&format!(r#"for n in 1 2; do {line}; echo "went ""on"; done"#));
        let pid = terminal.sees("sleeps", nth).split_whitespace().last().unwrap().parse().unwrap();
        until_asleep(pid);
        terminal.press(CTRL_C);
        until_gone(pid);
        terminal.enter(r#"echo "sta""tus $?""#);
        terminal.sees("status 130", nth);
        assert!(!is_held(&daemon, "p"), "{line}");
    }
    assert_eq!(terminal.0.out.count("went on"), 0);
}

#[test]
#[ignore = "needs the program script"]
fn ctrl_z_suspends_the_job_and_fg_continues_it() {
    let daemon = fresh();
    let mut terminal = Terminal::open(&daemon);
    terminal.enter(&format!("$hf var lock --ttl 5m p -- {ASKS}"));
    terminal.sees("asks", 1);
    terminal.press(CTRL_Z);
    terminal.sees("a suspended job does not renew its lock", 1);
    terminal.sees("Stopped", 1);
    // In the background it stops again, because it reads.
    terminal.enter("bg");
    terminal.sees("Stopped", 2);
    assert!(is_held(&daemon, "p"));
    terminal.enter(r#"fg; echo "sta""tus $?""#);
    terminal.enter("answer");
    terminal.sees("got answer", 1);
    terminal.sees("status 0", 1);

    // A stopped job ends by the shell's kill.
    terminal.enter(&format!("$hf var lock --ttl 5m p -- {ASKS} &"));
    terminal.sees("Stopped", 3);
    terminal.enter("kill %%");
    eventually("the release", || (!is_held(&daemon, "p")).then_some(()));
}

// R8.2
#[test]
#[ignore = "needs the program script"]
fn a_job_that_stays_suspended_loses_its_command_before_its_lock() {
    let daemon = fresh();
    let mut terminal = Terminal::open(&daemon);
    let ignores = r#"sh -c '(trap "" TSTP; exec sh -c "echo ru\"\"ns \$\$; exec sleep 1000") & wait'"#;
    terminal.enter(&format!("$hf var lock --ttl 2s --delay 1s --kill-after 500ms p -- {ignores}"));
    let pid = terminal.number_after("runs");
    terminal.press(CTRL_Z);
    terminal.sees("Stopped", 1);
    let gone = format!("! grep -qs '^State:.[RST]' /proc/{pid}/status");
    daemon.holdfast(&["var", "lock", "--wait", "40s", "p", "--", "sh", "-c", &gone]).ok();
    terminal.enter(r#"fg; echo "sta""tus $?""#);
    terminal.sees("status 76", 1);
}

// R8.2
#[test]
#[ignore = "needs the program script"]
fn the_job_of_an_interactive_shell_ends_with_the_lock() {
    let daemon = fresh();
    let mut terminal = Terminal::open(&daemon);
    terminal.enter("$hf var lock --ttl 2s --delay 1s --kill-after 500ms p -- bash --norc --noediting -i");
    terminal.enter(r#"sh -c 'trap "" HUP; echo "ru""ns $$"; exec sleep 1000'"#);
    let pid = terminal.number_after("runs");
    daemon.holdfast(&["var", "lock", "break", "p"]).ok();
    until_gone(pid);
}
