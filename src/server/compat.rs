//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub mod admit {
    pub use crate::server::conns::admit::*;
}

pub mod chores {
    pub use crate::server::tasks::*;

    pub mod ends {
        pub use crate::server::tasks::expiry::*;
    }

    pub mod reseal {
        pub use crate::server::tasks::reencrypt::*;
    }
}

pub mod events {
    pub use crate::server::streams::events::*;
}

pub mod keyring {}

pub mod lock_queue {
    pub use crate::server::waiting::lock_queue::*;
}

pub mod nodes {
    pub use crate::server::conns::nodes::*;
}

pub mod park {
    pub use crate::server::tables::parked::*;
}

pub mod port {
    pub use crate::server::io::*;
}

pub mod restore {
    pub use crate::server::tasks::restore::*;
}

pub mod run {
    pub use crate::server::calls::run::*;
}

pub mod sessions {
    pub use crate::server::calls::sessions::*;
}

pub mod space {
    pub use crate::server::context::space::*;
}
