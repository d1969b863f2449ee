//! Immediate process exit.

use std::io::Write;

/// Exits with `status` without running exit handlers, which also ends all unjoined threads.
///
/// A normal exit lets C libraries free their global state while other threads still use it. A thread that is talking to
/// a database would then crash the process with a signal.
pub fn at_once(status: u8) -> ! {
    // Code that prints reports its own write errors.
    let _ = std::io::stdout().flush();
    signal_hook::low_level::exit(status.into())
}
