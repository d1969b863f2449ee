//! Keeps the servers that an agent knows in `<state_dir>/servers`. The agent also works without this file.
//!
//! The file consists of lines: `format` and its number, `configured` and an address for each entry of `relay.servers`,
//! `server` with an address and an ID for each server, and `sum` with the CRC-32C of the other lines.

use std::io::ErrorKind;
use std::path::Path;

use super::background_file::FileKind;
use crate::base::crc32c::crc32c;
use crate::edge::storage::files::{unusable, write_whole};
use crate::edge::sys::service_file;
use crate::server::io::KnownServers;

pub(super) const FILE: FileKind =
    FileKind { name: "servers", warning: "the servers cannot be remembered for the next start", write: write_whole };
/// The format that this build reads and writes.
const FORMAT: u32 = 1;
/// Maximum number of bytes that are read of the file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

pub(super) fn to_text(known: &KnownServers) -> String {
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
    let path = state_dir.join(FILE.name);
    let why = match service_file::read(&path, FILE_BYTES_MAX).map(|bytes| parse(&bytes)) {
        Ok(Some(known)) => return known,
        Err(error) if error.kind() == ErrorKind::NotFound => return KnownServers::default(),
        Ok(None) => format!("{} is damaged or not of format {FORMAT}, and will be replaced", path.display()),
        Err(error) => unusable("reading", &path, &error),
    };
    log::warn!("starting with relay.servers only: {why}");
    KnownServers::default()
}

/// Returns the addresses of the stored servers, if an agent with this `relay.servers` would use them.
pub(crate) fn saved(state_dir: &Path, configured: &[String]) -> Option<Vec<String>> {
    let known = parse(&service_file::read(&state_dir.join(FILE.name), FILE_BYTES_MAX).ok()?)?;
    (!known.ids.is_empty() && known.configured == configured.iter().cloned().collect())
        .then(|| known.ids.into_keys().collect())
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
