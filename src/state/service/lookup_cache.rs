//! The rendered instances of a service's plain lookup. They are no part of the replicated state.
//!
//! Any change to an instance gives its service an empty cache, so the states that share a cache have equal instances.

use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum size of all caches of the process, in bytes. Further services are rendered for each lookup.
const ALL_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Maximum size of one cache, in bytes.
const BYTES_MAX: usize = 32 * 1024;

static ALL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// A text that counts towards [`ALL_BYTES`] while it exists.
struct Counted(Box<str>);

impl Drop for Counted {
    fn drop(&mut self) {
        ALL_BYTES.fetch_sub(self.0.len(), Ordering::Relaxed);
    }
}

/// The cache of one version of a service.
#[derive(Clone, Default)]
pub(crate) struct LookupCache(Arc<OnceLock<Counted>>);

impl LookupCache {
    pub(crate) fn get(&self) -> Option<&str> {
        self.0.get().map(|counted| &*counted.0)
    }

    /// Keeps a text, which is asked for only if there is room.
    pub(crate) fn offer<'a>(&self, text: impl FnOnce() -> Option<&'a str>) {
        if ALL_BYTES.load(Ordering::Relaxed) + BYTES_MAX <= ALL_BYTES_MAX
            && let Some(text) = text().filter(|text| text.len() <= BYTES_MAX)
        {
            ALL_BYTES.fetch_add(text.len(), Ordering::Relaxed);
            let _ = self.0.set(Counted(text.into()));
        }
    }
}

impl PartialEq for LookupCache {
    fn eq(&self, _: &LookupCache) -> bool {
        true
    }
}

impl fmt::Debug for LookupCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LookupCache")
    }
}
