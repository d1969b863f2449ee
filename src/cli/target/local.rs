//! Finds the server of a cluster that runs on this machine. Names do not count, since clusters may share them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use crate::cli::enrolment::has_enrolled_server;
use crate::cli::{Context, config_source};
use crate::edge::storage::files::read_server_id;
use crate::wire::body::status::ServerRow;

use super::table::{Table, single};

const PACKAGED_CONFIG: &str = "/etc/holdfast/holdfastd.toml";
const PACKAGED_DATA: &str = "/var/lib/holdfast";

/// Whether this machine has an enrolled server, which need not be a member.
pub(super) fn has_server(context: &Context) -> bool {
    has_made_profile(context) || has_enrolled_server()
}

/// Whether the profile was made on a server whose files are on this machine.
fn has_made_profile(context: &Context) -> bool {
    context.enrolment_dir.as_deref().is_some_and(Path::exists)
}

/// Returns this machine's server: the one that the profile was made on, else the package's, else the only one that
/// advertises an address of this machine. The last serves users who may not read the server's files.
pub(super) fn server<'a>(context: &Context, table: &'a Table) -> Option<&'a ServerRow> {
    let stored = |config_file: &Path, data_dir: PathBuf| {
        let config = config_file.is_file().then(|| config_source(config_file, &[]).read().ok()).flatten();
        read_server_id(&config.and_then(|config| config.data_dir).unwrap_or(data_dir)).ok()
    };
    let member = |id: String| table.rows().iter().find(|row| row.id == id);
    // The layout of `--dir`.
    let dir = context.enrolment_dir.as_deref().filter(|dir| dir.ends_with("enrolment")).and_then(Path::parent);
    if let Some(dir) = dir.filter(|_| has_made_profile(context)) {
        return stored(&dir.join("holdfastd.toml"), dir.join("data")).and_then(member);
    }
    let by_address = || {
        let own = single(table.rows().iter().filter(|row| is_own_address(&row.address)))?;
        // Through a tunnel, this machine may happen to have an address of the cluster's network.
        table.reach_soon(context, own).map(|_| own)
    };
    stored(Path::new(PACKAGED_CONFIG), PACKAGED_DATA.into()).and_then(member).or_else(by_address)
}

/// Whether an address is one of this machine's. Loopback does not count, since every machine has it.
fn is_own_address(address: &str) -> bool {
    let Ok(address) = address.parse::<SocketAddr>() else { return false };
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting a UDP socket sends nothing. The route to an address of this machine has that address as its source.
    let source =
        || UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    !address.ip().is_loopback() && source().is_ok_and(|source| source.ip() == address.ip())
}
