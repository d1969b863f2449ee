//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub mod answers {
    pub use crate::state::session::results::StoredResult as Answered;
    pub use crate::state::session::results::*;
}

pub mod peer_rows {
    pub use crate::state::snapshot::nomad_rows::*;
}

pub mod sessions {
    pub use crate::state::session::SequenceStatus as Place;
    pub use crate::state::session::*;
}

pub mod table_digests {
    pub use crate::state::snapshot::digests::*;
}

pub mod usage {
    pub use crate::state::var::usage::VarUsage as Used;
    pub use crate::state::var::usage::*;
}
