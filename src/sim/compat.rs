//! Public paths of released versions, kept as aliases. The library itself uses the current paths.

#![allow(missing_docs)]

pub mod client {
    pub use crate::sim::clients::client::*;
}

pub mod cuts {
    pub use crate::sim::partitions::*;
}

pub mod disk {
    pub use crate::sim::host::disk::*;
}

pub mod drills {
    pub use crate::sim::scenarios::*;
}

pub mod errands {
    pub use crate::sim::host::background::*;
}

pub mod fault {
    pub use crate::sim::mutants::fault::*;
}

pub mod ground {
    pub use crate::sim::context::*;
}

pub mod jobs {
    pub use crate::sim::host::jobs::*;
}

pub mod keepers {
    pub use crate::sim::clients::keepers::*;
}

pub mod process {
    pub use crate::sim::host::process::*;
}

pub mod requests {
    pub use crate::sim::clients::requests::*;
}

pub mod sessions {
    pub use crate::sim::clients::sessions::*;
}

pub mod site {
    pub use crate::sim::host::site::*;
}

pub mod transport {
    pub use crate::sim::clients::transport::*;
}

pub mod truth {
    pub use crate::sim::oracle::*;
}

pub mod variables {
    pub use crate::sim::clients::variables::*;
}

pub mod watch {
    pub use crate::sim::invariants::*;
}

pub mod workload {
    pub use crate::sim::clients::workload::*;
}

pub mod writer {
    pub use crate::sim::host::writer::*;
}
