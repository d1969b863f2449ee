//! The archive of a download, which is compressed piece by piece as the client reads it.

use std::fmt;
use std::sync::{Arc, Mutex};

use crate::api::Ctx;
use crate::state::State;
use crate::state::snapshot::{self, nomad_rows};
use crate::wire::archive::Envelope;

type Pieces<'a> = Box<dyn Iterator<Item = Vec<u8>> + Send + 'a>;
type Permission = Arc<dyn Fn(&State, &Ctx) -> bool + Send + Sync>;

self_cell::self_cell! {
    struct Encoding {
        owner: State,
        #[covariant]
        dependent: Pieces,
    }
}

/// The unsent part of an archive. Clones share it, and only one job at a time uses it.
#[derive(Clone)]
pub struct ArchiveStream {
    encoding: Arc<Mutex<Encoding>>,
    permission: Option<Permission>,
}

impl ArchiveStream {
    /// Begins the archive of the state that `envelope` has measured.
    pub(super) fn new(envelope: Envelope, state: State) -> ArchiveStream {
        let encoding =
            Encoding::new(state, |state| Box::new(envelope.pieces(snapshot::write(state), nomad_rows::write(state))));
        ArchiveStream { encoding: Arc::new(Mutex::new(encoding)), permission: None }
    }

    /// Begins a download of other pieces, which come from a version of the state of their own. `permission` says
    /// whether a later state still allows them.
    pub(in crate::api) fn of(
        pieces: impl Iterator<Item = Vec<u8>> + Send + 'static,
        permission: impl Fn(&State, &Ctx) -> bool + Send + Sync + 'static,
    ) -> ArchiveStream {
        let encoding = Arc::new(Mutex::new(Encoding::new(State::new(), |_| Box::new(pieces))));
        ArchiveStream { encoding, permission: Some(Arc::new(permission)) }
    }

    /// Whether the caller may still have the remaining pieces.
    pub(crate) fn is_permitted(&self, state: &State, ctx: &Ctx) -> bool {
        self.permission.as_ref().is_none_or(|permission| permission(state, ctx))
    }

    /// Compresses the next piece. Returns `None` after the last one.
    pub(crate) fn next_piece(&self) -> Option<Arc<[u8]>> {
        let mut encoding = self.encoding.lock().expect("a download ends with its first panic");
        encoding.with_dependent_mut(|_, pieces| pieces.next()).map(Arc::from)
    }
}

impl PartialEq for ArchiveStream {
    fn eq(&self, other: &ArchiveStream) -> bool {
        Arc::ptr_eq(&self.encoding, &other.encoding)
    }
}

impl fmt::Debug for ArchiveStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ArchiveStream")
    }
}
