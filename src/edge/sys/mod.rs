//! Operating system services: clocks, randomness, signals, the process and systemd.

pub(super) mod address_space;
pub(crate) mod advice;
#[cfg(target_env = "gnu")]
pub(super) mod allocator;
pub(crate) mod as_user;
mod cgroup;
pub(crate) mod child;
pub(crate) mod clock;
pub(crate) mod entropy;
pub(crate) mod exit;
pub(in crate::edge) mod hosts_file;
pub(super) mod memory_limit;
pub(super) mod open_files;
pub(crate) mod os;
pub(super) mod panics;
pub(super) mod processes;
pub(super) mod procfs;
pub(super) mod receive;
pub(crate) mod service_file;
pub(crate) mod service_user;
pub(crate) mod signals;
pub(crate) mod systemd;
