//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub(crate) mod body {
    pub(crate) mod absent {
        pub use crate::wire::body::absent::EmptyListResponse as NoneOfThem;
    }

    pub(crate) mod query {
        pub use crate::wire::body::query::CallerInfo as CallerNote;
    }
}

#[cfg(feature = "core")]
pub(crate) mod entry {
    pub(crate) mod var {
        pub use crate::wire::entry::var::EncryptedItems as Sealed;
        pub use crate::wire::entry::var::ReencryptedVar as Resealed;
    }
}

#[cfg(feature = "core")]
pub(crate) mod gzip {
    pub use crate::wire::gzip::Compressor as Packer;
}

pub(crate) mod pem {
    pub use crate::wire::pem::PemContents as Wanted;
}

#[cfg(feature = "core")]
pub(crate) mod raft {
    pub use crate::wire::raft::DiskStatus as DiskRoom;
    pub use crate::wire::raft::SnapshotPosition as SnapshotPlace;
}
