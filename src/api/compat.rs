//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub use crate::api::RaftStatus as RaftFacts;
pub use crate::api::ServerInfo as ServerFacts;

pub(crate) mod auth {
    pub use crate::api::auth::node::*;
}

pub(crate) mod http {
    pub use crate::api::http::HttpInfo as HttpFacts;
    pub use crate::api::http::MetaHeaders as Heads;
    pub use crate::api::http::OriginPolicy as Visitors;
    pub use crate::api::http::RenderOptions as View;
    pub use crate::api::http::Rendering as Show;
    pub use crate::api::http::SessionFields as Marks;
}

pub mod identity {
    pub use crate::api::auth::identity::*;
}

pub mod keyring {}

pub(crate) mod node {}

pub(crate) mod outcome {
    pub use crate::api::outcome::Redacted as Hidden;
    pub use crate::api::outcome::VariablePermissions as VariableRights;
}

pub mod repeat {
    pub use crate::api::replay::*;
}

pub mod seal {
    pub use crate::api::var::encryption::DecryptError as OpenError;
    pub use crate::api::var::encryption::EncryptionKey as SealingKey;
    pub use crate::api::var::encryption::VariableCipher as Sealer;
    pub use crate::api::var::encryption::*;
}

pub mod secrets {
    pub use crate::api::auth::secrets::*;
}

pub mod shares {
    pub use crate::api::quotas::Quotas as Shares;
    pub use crate::api::quotas::*;
}

pub mod snapshot {
    pub use crate::api::operator::snapshot::*;
    pub use crate::api::stream_error::response;
}

pub mod status {
    pub use crate::api::operator::status::*;
}

pub mod to_node {
    pub use crate::api::node::to_node::*;
}
