//! Controls the systemd unit of the package's server or relay.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;

use crate::cli::Failure;
use crate::edge::sys::child;

/// A unit that systemd knows.
#[derive(Clone, Copy)]
pub(super) struct Unit {
    pub(super) name: &'static str,
    /// Whether it may use another configuration or data directory than the package's.
    pub(super) is_edited: bool,
    /// Whether it is masked, so that nothing can start it.
    pub(super) is_masked: bool,
}

impl Unit {
    /// Returns the unit, if systemd runs and has it. The package's command reads `config_file`.
    pub(super) fn find(name: &'static str, config_file: &Path) -> Option<Unit> {
        let text = Path::new("/run/systemd/system").exists().then(|| systemctl(&["cat", name]).ok())??;
        let is_masked = systemctl(&["show", "--property=LoadState", name]).is_ok_and(|state| state.contains("=masked"));
        Some(Unit { name, is_edited: !is_masked && !uses_packaged_files(&text, config_file), is_masked })
    }

    /// Whether the unit starts at boot.
    pub(super) fn is_enabled(self) -> bool {
        systemctl(&["is-enabled", self.name]).is_ok()
    }

    /// Whether the unit runs or is starting. A server is `activating` until it serves, and between automatic restarts.
    pub(super) fn is_running(self) -> Result<bool, Failure> {
        Ok(["active", "activating", "reloading"].contains(&&*self.state()?))
    }

    /// Returns the socket units that start this one, now or after a boot.
    pub(super) fn sockets(self) -> Vec<String> {
        self.sockets_among(&["", "-http", "-consul"])
    }

    fn sockets_among(self, endings: &[&str]) -> Vec<String> {
        let stem = self.name.trim_end_matches(".service");
        let is_on = |name: &String| ["is-active", "is-enabled"].iter().any(|verb| systemctl(&[verb, name]).is_ok());
        endings.iter().map(|ending| format!("{stem}{ending}.socket")).filter(is_on).collect()
    }

    /// Returns the TCP ports of [`Unit::sockets`].
    pub(super) fn socket_ports(self) -> Vec<u16> {
        let shown = |name: &String| systemctl(&["show", "--property=Listen", name]).unwrap_or_default();
        // A line reads `Listen=127.0.0.1:4650 (Stream)`.
        let port = |line: &str| line.split(' ').next()?.rsplit([':', '=']).next()?.parse().ok();
        self.sockets().iter().map(shown).collect::<String>().lines().filter_map(port).collect()
    }

    /// Returns the addresses of the socket unit with this ending, such as `-dns`, if it is active.
    pub(super) fn socket_addresses(self, ending: &str) -> Vec<SocketAddr> {
        let name = format!("{}{ending}.socket", self.name.trim_end_matches(".service"));
        let shown = systemctl(&["is-active", &name]).and_then(|_| systemctl(&["show", "--property=Listen", &name]));
        let address = |line: &str| line.strip_prefix("Listen=")?.split(' ').next()?.parse().ok();
        shown.unwrap_or_default().lines().filter_map(address).collect()
    }

    pub(super) fn stop(self) -> Result<(), Failure> {
        systemctl(&["stop", self.name]).map(drop)
    }

    /// Has systemd read the unit's files again.
    pub(super) fn read_again(self) -> Result<(), Failure> {
        systemctl(&["daemon-reload"]).map(drop)
    }

    /// Returns the file that has the time of the unit's last start while it is paused. A reboot removes it.
    fn pause_file(self) -> String {
        format!("/run/{}.paused", self.name)
    }

    /// Stops the unit for a moment. Returns whether it was running, now or before a run that was interrupted.
    pub(super) fn pause(self) -> Result<bool, Failure> {
        let file = self.pause_file();
        let start = systemctl(&["show", "--property=ExecMainStartTimestampMonotonic", self.name])?;
        if self.is_running()? {
            fs::write(&file, &start).map_err(|error| Failure::in_file(Path::new(&file), error))?;
        }
        // If the unit has been started since, it was the operator who stopped it.
        self.stop().map(|()| fs::read_to_string(&file).is_ok_and(|paused| paused == start))
    }

    /// Returns the value of one of the unit's settings; empty if it cannot be read.
    pub(super) fn setting(self, name: &str) -> String {
        systemctl(&["show", "--value", "--property", name, self.name]).unwrap_or_default().trim().to_owned()
    }

    fn state(self) -> Result<String, Failure> {
        systemctl(&["show", "--property=ActiveState", "--value", self.name]).map(|state| state.trim().to_owned())
    }

    /// Starts a paused unit, and gives it some time to become ready. A server that lacks a majority never does.
    pub(super) fn resume(self) -> Result<(), Failure> {
        systemctl(&["--no-block", "start", self.name])?;
        self.forget_pause();
        super::wait_for(|| self.state().ok().filter(|state| state == "active"));
        Ok(())
    }

    /// Leaves a paused unit stopped.
    pub(super) fn forget_pause(self) {
        let _ = fs::remove_file(self.pause_file());
    }

    /// Starts the unit at every boot, and now without waiting.
    pub(super) fn enable(self) -> Result<(), Failure> {
        systemctl(&["enable", self.name]).and_then(|_| systemctl(&["--no-block", "start", self.name])).map(drop)
    }

    /// Stops and disables the unit and the socket units that would start it.
    pub(super) fn retire(self) -> Result<(), Failure> {
        let mut names = self.sockets_among(&["", "-http", "-consul", "-unix", "-dns"]);
        names.push(self.name.to_owned());
        names.iter().try_for_each(|name| systemctl(&["disable", "--now", name]).map(drop))
    }

    /// Keeps the unit from starting at boot.
    pub(super) fn disable(self) -> Result<(), Failure> {
        systemctl(&["disable", self.name]).map(|_| self.forget_pause())
    }
}

/// Whether a unit's file and its drop-ins run the package's command, and mount nothing in place of its files.
fn uses_packaged_files(text: &str, config_file: &Path) -> bool {
    let settings = || text.lines().filter_map(|line| line.split_once('=')).map(|(key, value)| (key.trim(), value));
    let moves_files = |(key, value): (&str, &str)| match key {
        "RootDirectory" | "RootImage" => true,
        "BindPaths" | "BindReadOnlyPaths" | "MountImages" => {
            value.contains(":/var/lib") || value.contains(":/etc/holdfast")
        }
        _ => false,
    };
    let command = settings().rfind(|(key, _)| *key == "ExecStart").map_or("", |(_, command)| command);
    command.split_whitespace().eq(["/usr/sbin/holdfastd", "-c", &config_file.to_string_lossy()])
        && !settings().any(moves_files)
}

/// Runs `systemctl`, whose jobs have the time limits of their units. Returns its output.
fn systemctl(words: &[&str]) -> Result<String, Failure> {
    let failed = |why: &str| Failure::Other(format!("\"systemctl {}\" has failed: {}", words.join(" "), why.trim()));
    let output = child::command("systemctl").arg("--no-pager").args(words).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_drop_in_with_other_files_counts_as_an_edit() {
        for (unit, file) in [
            (include_str!("../../../packaging/holdfastd.service"), "/etc/holdfast/holdfastd.toml"),
            (include_str!("../../../packaging/holdfast-relay.service"), "/etc/holdfast/relay.toml"),
        ] {
            let with = |drop_in: &str| uses_packaged_files(&format!("{unit}\n[Service]\n{drop_in}"), Path::new(file));
            assert!(with("") && with("MemoryMax=1G\nExecStartPre=/bin/true\n#ExecStart=/bin/true\n"));
            assert!(with("BindPaths=/var/log/holdfast-relay:/var/log/holdfast\n"));
            assert!(!with("BindPaths=/srv/holdfast:/var/lib/holdfast\n") && !with("RootDirectory=/srv\n"));
            assert!(!with("ExecStart=\n  ExecStart = /usr/sbin/holdfastd -c /srv/own.toml\n"));
            assert!(!with(&format!("ExecStart=\nExecStart=/usr/sbin/holdfastd -c {file} \\\n  --data-dir /srv\n")));
        }
    }
}
