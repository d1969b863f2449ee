//! Runs file operations as a service's user, so that root follows no link which that user has planted, and leaves no
//! file that the user cannot read.

use std::thread;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

/// Runs `work` on a thread that has given up root for this user, group and supplementary groups. Without a user,
/// runs it as the caller.
///
/// # Errors
/// The user cannot be changed, or `work` has failed.
pub(crate) fn as_user<T: Send>(
    user: Option<(u32, u32)>,
    groups: &[u32],
    work: impl FnOnce() -> Result<T, String> + Send,
) -> Result<T, String> {
    let groups: Vec<Gid> = groups.iter().copied().map(Gid::from_raw).collect();
    let Some((uid, gid)) = user.map(|(uid, gid)| (Uid::from_raw(uid), Gid::from_raw(gid))) else { return work() };
    let run = || {
        let changed = set_thread_groups(&groups).and_then(|()| set_thread_res_gid(gid, gid, gid));
        let changed = changed.and_then(|()| set_thread_res_uid(uid, uid, uid));
        changed.map_err(|error| format!("cannot act as user {}: {error}", uid.as_raw()))?;
        work()
    };
    thread::scope(|scope| scope.spawn(run).join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
}
