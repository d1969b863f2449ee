//! System interfaces that need `unsafe`: descriptors inherited from a parent process, the extent map of a file, job
//! control, the user, the descriptors and the limits of a command, and the controls of glibc's allocator.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_long};
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::fs::{Mode, OFlags, RawDir, open};
use rustix::io::{FdFlags, fcntl_setfd};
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
    if !is_wanted(sockopt::socket_domain(&owned)?)
        || sockopt::socket_type(&owned)? != kind
        || (kind == SocketType::STREAM && !sockopt::socket_acceptconn(&owned)?)
    {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, wrong));
    }
    Ok(owned)
}

/// Keeps the descriptors from `first` on from a command.
pub(crate) fn withhold_descriptors(command: &mut Command, first: RawFd) {
    /// The number of close_range(2), which is the same on all architectures. glibc has no wrapper before 2.34.
    const CLOSE_RANGE: c_long = 436;
    const CLOSE_RANGE_CLOEXEC: c_long = 4;
    // The descriptors are marked and not closed, since the standard library reports a failed `execve` through one.
    let mark = move || {
        // SAFETY: the call takes three numbers, and only sets flags of descriptors.
        if unsafe { syscall(CLOSE_RANGE, c_long::from(first), c_long::from(RawFd::MAX), CLOSE_RANGE_CLOEXEC) } != 0 {
            mark_one_by_one(first);
        }
        Ok(())
    };
    // SAFETY: the closure only makes system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(mark) };
}

/// Sets close-on-exec from `first` on, without allocating, where Linux is older than 5.11 or a filter refuses
/// close_range(2).
fn mark_one_by_one(first: RawFd) {
    /// The end of the numbers that are tried if /proc cannot be read: Linux's default for `fs.nr_open`.
    const UNLISTED_END: RawFd = 1 << 20;
    let mark = |number| drop(set_flags(number, FdFlags::CLOEXEC));
    let mark_listed = || -> rustix::io::Result<()> {
        let folder = open(c"/proc/self/fd", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let mut buffer = [MaybeUninit::uninit(); 1024];
        let mut entries = RawDir::new(folder, &mut buffer);
        while let Some(entry) = entries.next() {
            let number = entry?.file_name().to_str().ok().and_then(|name| name.parse::<RawFd>().ok());
            number.into_iter().filter(|number| *number >= first).for_each(mark);
        }
        Ok(())
    };
    if mark_listed().is_err() {
        (first..UNLISTED_END).for_each(mark);
    }
}

/// Passes these descriptors to a command under their numbers, even if they were withheld before. The caller keeps them
/// open until the command has started.
pub(in crate::edge) fn pass_descriptors(command: &mut Command, numbers: Vec<RawFd>) {
    // SAFETY: the closure only makes system calls, and neither allocates nor locks.
    unsafe { command.pre_exec(move || numbers.iter().try_for_each(|number| set_flags(*number, FdFlags::empty()))) };
}

fn set_flags(number: RawFd, flags: FdFlags) -> io::Result<()> {
    // SAFETY: no caller passes -1. A number that is not open gives EBADF and nothing worse.
    Ok(fcntl_setfd(unsafe { BorrowedFd::borrow_raw(number) }, flags)?)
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
    fn syscall(number: c_long, ...) -> c_long;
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
    fn a_command_gets_only_the_descriptors_that_are_passed_also_on_old_kernels() {
        // `dup` does not set close-on-exec.
        let files = [(); 2].map(|()| rustix::io::dup(tempfile::tempfile().unwrap()).unwrap());
        let [passed, withheld] = files.each_ref().map(AsRawFd::as_raw_fd);
        let on_old_kernel = |command: &mut Command, first| {
            let mark = move || {
                mark_one_by_one(first);
                Ok(())
            };
            // SAFETY: as in `withhold_descriptors`.
            unsafe { command.pre_exec(mark) };
        };
        for withhold in [withhold_descriptors, on_old_kernel] {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("test -e /proc/self/fd/{passed} && ! test -e /proc/self/fd/{withheld}")]);
            withhold(&mut command, 3);
            pass_descriptors(&mut command, vec![passed]);
            assert!(command.status().unwrap().success());
        }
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
