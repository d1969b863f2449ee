//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub mod backup_folder {
    pub use crate::edge::workers::backup_folder::*;
}

pub mod bootstrap_reset {
    pub use crate::edge::storage::bootstrap_reset::*;
}

pub mod certificates {
    pub use crate::edge::tls::expiry::CertificateExpiry as CertificateEnd;
    pub use crate::edge::tls::expiry::ExpiryWarnings as Expiry;
    pub use crate::edge::tls::expiry::*;
}

pub mod clock {
    pub use crate::edge::sys::clock::*;
}

pub mod cluster_file {
    pub use crate::edge::storage::cluster_file::*;
}

pub mod consensus_lane {
    pub use crate::edge::consensus::channel::ConsensusChannel as ConsensusLane;
    pub use crate::edge::consensus::channel::*;
}

pub mod consensus_thread {
    pub use crate::edge::consensus::LeaseChannel as LeaseLane;
    pub use crate::edge::consensus::*;
}

pub mod data_dir {
    pub use crate::edge::storage::data_dir::*;
}

pub mod doors {
    pub use crate::edge::net::listener::ListenSocket as Ear;
    pub use crate::edge::net::listener::*;
}

pub mod entropy {
    pub use crate::edge::sys::entropy::*;
}

pub(crate) mod event_loop {
    pub use crate::edge::event_loop::LoopParts as Parts;
    pub use crate::edge::event_loop::Services as Hands;
}

pub mod exit {
    pub use crate::edge::sys::exit::*;
}

pub mod facts {
    pub use crate::edge::event_loop::gauges::*;
    pub use crate::edge::storage::files::free_bytes;
}

pub mod file_worker {
    pub use crate::edge::workers::file_worker::*;
}

pub mod files {
    pub use crate::edge::storage::files::*;
}

pub mod format {
    pub use crate::edge::storage::format::*;
}

pub mod handler_pool {
    pub use crate::edge::workers::handler_pool::*;
}

pub mod inbox {
    pub use crate::edge::workers::inbox::InboxMessage as Told;
    pub use crate::edge::workers::inbox::InboxSender as Post;
    pub use crate::edge::workers::inbox::LoopWaker as Bell;
    pub use crate::edge::workers::inbox::*;
}

pub mod keyring {
    pub use crate::edge::workers::keyring::*;
}

pub mod log_store {
    pub use crate::edge::storage::log_store::*;
}

pub mod logging {
    pub use crate::edge::workers::logging::*;
}

pub mod machine {
    pub use crate::server::machine::Machine;
}

pub mod proposals {
    pub use crate::edge::consensus::proposals::*;
}

pub mod recover {
    pub use crate::edge::daemon::recover::*;
}

pub mod reload {
    pub use crate::edge::workers::reload::LoadedConfig as Reloaded;
    pub use crate::edge::workers::reload::*;
}

pub mod secret_file {
    pub use crate::edge::storage::secret_file::*;
}

pub mod service_user {
    pub use crate::edge::sys::service_user::*;
}

pub mod signals {
    pub use crate::edge::sys::signals::CaughtSignals as Caught;
    pub use crate::edge::sys::signals::*;
}

pub mod snapshot_in {
    pub use crate::edge::workers::snapshot_in::SnapshotReceiver as SnapshotKeeper;
    pub use crate::edge::workers::snapshot_in::*;
}

pub mod snapshots {
    pub use crate::edge::storage::snapshots::SnapshotReadError as Unread;
    pub use crate::edge::storage::snapshots::*;
}

pub mod systemd {
    pub use crate::edge::sys::systemd::*;
}

pub mod tls_files {
    pub use crate::edge::tls::load::*;
}

pub mod tls_verdict {
    pub use crate::edge::tls::validate::*;
}
