//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub use self::chores::{backups, heartbeat};

pub mod admit {
    pub use crate::server::conns::limits::ClientKey as CountedBy;
    pub use crate::server::conns::limits::ClientKey as Place;
    pub use crate::server::conns::limits::ConnCounts as Places;
    pub use crate::server::conns::limits::OverLimitConns as Crowd;
    pub use crate::server::conns::limits::*;
    pub use crate::server::outputs::LogLimiter;
}

pub mod chores {
    pub mod backups {
        pub use crate::server::tasks::backups::BackupRequest as BackupWish;
        pub use crate::server::tasks::backups::*;
    }

    pub mod ends {
        pub use crate::server::tasks::expiry::*;
    }

    pub mod heartbeat {
        pub use crate::server::tasks::heartbeat::HeartbeatSettings as Times;
        pub use crate::server::tasks::heartbeat::MissedHeartbeat as Missed;
        pub use crate::server::tasks::heartbeat::*;
    }

    pub mod reseal {
        pub use crate::server::tasks::reencrypt::ReencryptedBatch as Batch;
        pub use crate::server::tasks::reencrypt::*;
    }
}

pub mod events {
    pub use crate::server::streams::events::*;
}

pub mod keyring {
    pub use crate::server::tasks::reencrypt::ReencryptedBatch as Batch;
}

pub mod lock_queue {
    pub use crate::server::waiting::lock_queue::*;
}

pub mod locks {
    pub use crate::server::tasks::expiry::LOCK_LEADER_GRACE;
}

pub mod nodes {
    pub use crate::server::conns::nodes::*;
}

pub mod park {
    pub use crate::server::tables::parked::GroupPosition as Seat;
    pub use crate::server::tables::parked::GroupPosition as Place;
    pub use crate::server::tables::parked::*;
}

pub mod port {
    pub use crate::server::io::ClusterSecrets as Belonging;
    pub use crate::server::io::ProcessStats as ProcessFacts;
    pub use crate::server::io::*;
}

pub mod restore {
    pub use crate::server::tasks::restore::*;
}

pub mod route {
    pub use crate::forward::route::{Decision, LeaderView, RouteStatus as Known, after_hold, route};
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
