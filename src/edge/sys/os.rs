//! System interfaces that need `unsafe`: descriptors inherited from a parent process, the extent map of a file, job
//! control, the user and the limits of a command, and the controls of glibc's allocator.

#![allow(unsafe_code)]

use std::ffi::c_int;
use std::fs::File;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use rustix::net::{AddressFamily, SocketType, sockopt};
use rustix::process::{DumpableBehavior, Gid, Pid, Resource, Rlimit, Signal, Uid, set_dumpable_behavior, setrlimit};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};

/// Returns the listening TCP socket that a service manager passed as descriptor `number` (3 and up,
/// `sd_listen_fds(3)`).
///
/// The original descriptor stays open for the life of the process. The returned one is a close-on-exec duplicate.
///
/// # Errors
/// The descriptor is not open, or is not a listening IPv4 or IPv6 stream socket.
pub(super) fn inherited_listener(number: RawFd) -> io::Result<TcpListener> {
    inherited(number, SocketType::STREAM, is_inet, "it is no listening TCP socket").map(TcpListener::from)
}

/// Returns the UDP socket that was passed as descriptor `number`.
pub(super) fn inherited_udp(number: RawFd) -> io::Result<UdpSocket> {
    inherited(number, SocketType::DGRAM, is_inet, "it is no UDP socket").map(UdpSocket::from)
}

fn is_inet(family: AddressFamily) -> bool {
    matches!(family, AddressFamily::INET | AddressFamily::INET6)
}

/// Returns the listening Unix domain socket that was passed as descriptor `number`.
///
/// # Errors
/// The descriptor is not open, or is not a listening Unix stream socket.
pub(super) fn inherited_unix_listener(number: RawFd) -> io::Result<UnixListener> {
    let is_unix = |family| family == AddressFamily::UNIX;
    inherited(number, SocketType::STREAM, is_unix, "it is no listening Unix socket").map(UnixListener::from)
}

fn inherited(
    number: RawFd,
    kind: SocketType,
    is_wanted: fn(AddressFamily) -> bool,
    wrong: &str,
) -> io::Result<OwnedFd> {
    if number < 3 {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is a standard stream"));
    }
    // SAFETY: the number is not -1. Nothing in this process closes numbers that it did not open, so that it stays what
    // it is for the length of the borrow; a number that is not open gives EBADF in the call below and nothing worse.
    let borrowed = unsafe { BorrowedFd::borrow_raw(number) };
    let owned = borrowed.try_clone_to_owned()?;
    // Programs that this one starts are given their own.
    rustix::io::fcntl_setfd(borrowed, rustix::io::FdFlags::CLOEXEC)?;
    if !is_wanted(sockopt::socket_domain(&owned)?)
        || sockopt::socket_type(&owned)? != kind
        || (kind == SocketType::STREAM && !sockopt::socket_acceptconn(&owned)?)
    {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, wrong));
    }
    Ok(owned)
}

/// Keeps the descriptors from `first` on from the programs that this process starts.
pub(crate) fn close_on_exec_from(first: RawFd) {
    /// The end of the numbers that are tried if /proc is not mounted.
    const UNLISTED_END: RawFd = 65_536;
    let open: Vec<RawFd> = match std::fs::read_dir("/proc/self/fd") {
        Ok(entries) => entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect(),
        Err(_) => (0..UNLISTED_END).collect(),
    };
    for number in open.into_iter().filter(|number| *number >= first) {
        // SAFETY: the number is not -1. One that is closed by now gives EBADF, and one that this process has opened
        // again has the flag already.
        let _ = rustix::io::fcntl_setfd(unsafe { BorrowedFd::borrow_raw(number) }, rustix::io::FdFlags::CLOEXEC);
    }
}

/// Makes a command give up root before it is executed, for this user and these groups, the primary one first.
pub(crate) fn run_as(command: &mut Command, uid: u32, gids: &[u32]) {
    // The largest number means "unchanged" to the system.
    let is_valid = uid != u32::MAX && !gids.contains(&u32::MAX);
    let groups: Vec<Gid> = gids.iter().copied().filter(|_| is_valid).map(Gid::from_raw).collect();
    let change = move || -> io::Result<()> {
        let (gid, uid) = (*groups.first().ok_or(rustix::io::Errno::INVAL)?, Uid::from_raw(uid));
        set_thread_groups(&groups)?;
        set_thread_res_gid(gid, gid, gid)?;
        set_thread_res_uid(uid, uid, uid)?;
        // Until `execve`, the memory has the caller's credentials.
        set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
        let none = CapabilitySet::empty();
        Ok(set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })?)
    };
    // SAFETY: the closure only makes system calls, and neither allocates nor locks. They change the calling thread,
    // which is the only one that `execve` leaves.
    unsafe { command.pre_exec(change) };
}

/// Sets a command's limit on open files before it is executed.
pub(super) fn limit_open_files(command: &mut Command, limit: Rlimit) {
    // SAFETY: the closure makes one system call, and neither allocates nor locks.
    unsafe { command.pre_exec(move || Ok(setrlimit(Resource::Nofile, limit)?)) };
}

/// `struct fiemap` of `linux/fiemap.h`, without its extents.
#[derive(Default)]
#[repr(C)]
struct MapHead {
    start: u64,
    length: u64,
    flags: u32,
    mapped: u32,
    extent_count: u32,
    reserved: u32,
}

/// `struct fiemap` followed by one `struct fiemap_extent`.
#[derive(Default)]
#[repr(C)]
struct Map {
    head: MapHead,
    start: u64,
    physical: u64,
    length: u64,
    reserved: [u64; 2],
    flags: u32,
    more_reserved: [u32; 3],
}

/// Returns the ranges of a file that were written but have no blocks allocated on disk, even after a sync.
///
/// # Errors
/// The file system has no extent map, or the sync fails.
pub(in crate::edge) fn unallocated_ranges(file: &File) -> io::Result<Vec<Range<u64>>> {
    const FS_IOC_FIEMAP: Opcode = opcode::read_write::<MapHead>(b'f', 11);
    const FIEMAP_FLAG_SYNC: u32 = 1;
    const FIEMAP_EXTENT_DELALLOC: u32 = 4;
    let (mut ranges, mut start, end) = (Vec::new(), 0, file.metadata()?.len());
    while start < end {
        let head =
            MapHead { start, length: end - start, flags: FIEMAP_FLAG_SYNC, extent_count: 1, ..MapHead::default() };
        let mut map = Map { head, ..Map::default() };
        // SAFETY: the request takes a `struct fiemap` with as many extents behind it as its head says, which `Map` is.
        // Any bits are a value of it.
        unsafe { ioctl(file, Updater::<FS_IOC_FIEMAP, Map>::new(&mut map)) }?;
        let extent = map.start..map.start.saturating_add(map.length);
        if map.head.mapped == 0 || extent.end <= start {
            break;
        }
        start = extent.end;
        if map.flags & FIEMAP_EXTENT_DELALLOC != 0 {
            ranges.push(extent);
        }
    }
    Ok(ranges)
}

/// Room for a `struct sigaction` of any C library, which has at most 152 bytes. Only the library reads it.
type SavedAction = [u64; 32];

unsafe extern "C" {
    safe fn getpgrp() -> c_int;
    fn sigaction(signal: c_int, new: *const SavedAction, old: *mut SavedAction) -> c_int;
    fn signal(signal: c_int, handler: usize) -> usize;
}

#[cfg(target_env = "gnu")]
unsafe extern "C" {
    pub(super) safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    pub(super) safe fn malloc_trim(kept_bytes: usize) -> c_int;
}

/// Returns this process's group, or `None` if the group's leader is outside of this PID namespace. rustix 1.1 assumes
/// that this cannot happen.
pub(crate) fn process_group() -> Option<Pid> {
    Pid::from_raw(getpgrp())
}

/// The treatment of a signal without a handler.
#[derive(Clone, Copy)]
pub(crate) enum Disposition {
    /// `SIG_DFL`.
    Default = 0,
    /// `SIG_IGN`.
    Ignore = 1,
}

/// Runs `work` while the whole process treats `which` as `disposition` says, then restores the signal's handler.
pub(crate) fn with_disposition<T>(which: Signal, disposition: Disposition, work: impl FnOnce() -> T) -> T {
    let mut saved: SavedAction = [0; 32];
    // SAFETY: a null pointer changes nothing, and `saved` is large enough and aligned for the old action.
    if unsafe { sigaction(which.as_raw(), std::ptr::null(), &raw mut saved) } != 0 {
        return work();
    }
    // SAFETY: both values are constants of the C library, not addresses of functions.
    unsafe { signal(which.as_raw(), disposition as usize) };
    let result = work();
    // SAFETY: `saved` holds the action that the library wrote above.
    unsafe { sigaction(which.as_raw(), &raw const saved, std::ptr::null_mut()) };
    result
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn written_file_has_no_unallocated_ranges() {
        let mut file = tempfile::tempfile().unwrap();
        io::Write::write_all(&mut file, &[1; 100_000]).unwrap();
        assert_eq!(unallocated_ranges(&file).unwrap_or_default(), []);
        assert_eq!((size_of::<MapHead>(), size_of::<Map>()), (32, 32 + 56));
    }

    #[test]
    fn only_a_listening_socket_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let taken = inherited_listener(listener.as_raw_fd()).unwrap();
        assert_eq!(taken.local_addr().unwrap(), listener.local_addr().unwrap());
        let peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!(inherited_listener(peer.as_raw_fd()).is_err());
        assert!(inherited_listener(1_000_000).is_err());
        assert!(inherited_listener(0).is_err());
    }
}
