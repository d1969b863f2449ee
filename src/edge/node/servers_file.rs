//! Keeps the servers that an agent knows in `<state_dir>/servers`. The agent also works without this file.
//!
//! The file consists of lines: `format` and its number, `configured` and an address for each entry of `relay.servers`,
//! `server` with an address and an ID for each server, and `sum` with the CRC-32C of the other lines.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::started;
use super::state_dir::unwritable;
use crate::base::crc32c::crc32c;
use crate::edge::storage::files::{unusable, write_whole};
use crate::edge::storage::owner::OwnerGuard;
use crate::edge::sys::service_file;
use crate::server::io::KnownServers;

const LOG_TARGET: &str = "holdfast::edge::node";

/// The file's name in the state directory.
const FILE: &str = "servers";
/// The format that this build reads and writes.
const FORMAT: u32 = 1;
/// Maximum number of bytes that are read of the file.
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// Delay before a failed write is repeated.
const WRITE_AGAIN: Duration = Duration::from_secs(60);

fn to_text(known: &KnownServers) -> String {
    let mut body = format!("format {FORMAT}\n");
    body.extend(known.configured.iter().map(|address| format!("configured {address}\n")));
    body.extend(known.ids.iter().map(|(address, id)| format!("server {address} {id}\n")));
    format!("{body}sum {:08x}\n", crc32c(body.as_bytes()))
}

fn parse(bytes: &[u8]) -> Option<KnownServers> {
    let text = str::from_utf8(bytes).ok()?;
    let values = |name: &'static str| text.lines().filter_map(move |line| line.strip_prefix(name));
    let servers = values("server ").filter_map(|server| server.split_once(' '));
    let known = KnownServers {
        configured: values("configured ").map(str::to_owned).collect(),
        ids: servers.map(|(address, id)| (address.to_owned(), id.to_owned())).collect(),
    };
    (to_text(&known) == text).then_some(known)
}

/// Returns the stored servers. An unusable file is logged and counts as empty.
pub(in crate::edge) fn load(state_dir: &Path) -> KnownServers {
    let path = state_dir.join(FILE);
    let why = match service_file::read(&path, FILE_BYTES_MAX).map(|bytes| parse(&bytes)) {
        Ok(Some(known)) => return known,
        Err(error) if error.kind() == ErrorKind::NotFound => return KnownServers::default(),
        Ok(None) => format!("{} is damaged or not of format {FORMAT}, and will be replaced", path.display()),
        Err(error) => unusable("reading", &path, &error),
    };
    log::warn!(target: LOG_TARGET, "starting with relay.servers only: {why}");
    KnownServers::default()
}

/// Writes the file on a thread of its own, which starts when it is first needed and ends when this is dropped.
#[derive(Default)]
pub(in crate::edge) struct Writer {
    /// Both ends of a queue of one, so that newer contents can replace those that wait for a slow disk.
    queue: Option<(Sender<KnownServers>, Receiver<KnownServers>)>,
}

impl Writer {
    /// Stores the servers without blocking. `state_dir` must be the same in every call.
    pub(in crate::edge) fn store(&mut self, state_dir: &Path, known: KnownServers) {
        let start = || -> io::Result<_> {
            let (sender, receiver) = crossbeam_channel::bounded(1);
            let (state_dir, queue) = (state_dir.to_owned(), receiver.clone());
            thread::Builder::new().name("servers-file".to_owned()).spawn(move || write_all(&state_dir, &queue))?;
            Ok((sender, receiver))
        };
        match started(&mut self.queue, start) {
            Ok((sender, receiver)) => {
                let _ = receiver.try_recv();
                let _ = sender.try_send(known);
            }
            Err(why) => warn_unwritten(&why),
        }
    }
}

fn write_all(state_dir: &Path, queue: &Receiver<KnownServers>) {
    let path = state_dir.join(FILE);
    while let Ok(mut known) = queue.recv() {
        let mut has_warned = false;
        while let Err(error) = write_whole(&path, to_text(&known).as_bytes()) {
            if !std::mem::replace(&mut has_warned, true) {
                warn_unwritten(&unwritable("writing", &path, &error));
            }
            match queue.recv_timeout(WRITE_AGAIN) {
                Ok(newer) => known = newer,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
        drop(OwnerGuard::new(state_dir));
    }
}

fn warn_unwritten(why: &str) {
    log::warn!(target: LOG_TARGET, "the servers cannot be remembered for the next start: {why}");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../../../tests/released/node/servers-1");

    #[test]
    fn format_1_is_read() {
        let known = parse(FORMAT_1).unwrap();
        assert_eq!(Vec::from_iter(&known.configured), ["hf1.example:4647"]);
        assert_eq!(Vec::from_iter(known.ids.keys()), ["192.0.2.1:4647", "[2001:db8::2]:4647"]);
        assert_eq!(known.ids["192.0.2.1:4647"], "11111111-1111-4111-8111-111111111111");
    }

    proptest! {
        #[test]
        fn any_damage_is_noticed(at in 0..FORMAT_1.len(), noise: Vec<u8>) {
            let damaged = [&FORMAT_1[..at], &noise, &FORMAT_1[at + 1..]].concat();
            prop_assert_eq!(parse(&damaged).is_some(), damaged == FORMAT_1);
            prop_assert_eq!(parse(&FORMAT_1[..at]), None);
        }
    }
}
