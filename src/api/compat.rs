//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub(crate) mod auth {
    pub use crate::api::auth::node::*;
}

pub mod identity {
    pub use crate::api::auth::identity::*;
}

pub mod keyring {}

pub(crate) mod node {}

pub mod repeat {
    pub use crate::api::replay::*;
}

pub mod seal {
    pub use crate::api::var::encryption::*;
}

pub mod secrets {
    pub use crate::api::auth::secrets::*;
}

pub mod shares {
    pub use crate::api::quotas::*;
}

pub mod snapshot {
    pub use crate::api::operator::snapshot::*;
}

pub mod status {
    pub use crate::api::operator::status::*;
}

pub mod to_node {
    pub use crate::api::node::to_node::*;
}
