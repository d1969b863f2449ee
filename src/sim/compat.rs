//! Public paths of released versions, kept as aliases. The library itself uses the current paths.
//!
//! A `pub(crate)` module here has the name of a module that still exists, which re-exports its contents.

#![allow(missing_docs)]

pub use crate::sim::Mutant as Fault;

pub mod client {
    pub use crate::sim::clients::client::*;
}

pub mod cuts {
    pub use crate::sim::partitions::*;
}

pub(crate) mod database {
    pub use crate::sim::database::Requester as Asker;
}

pub mod disk {
    pub use crate::sim::host::disk::*;
}

pub mod drills {
    pub use crate::sim::scenarios::Scenario as Drill;
    pub use crate::sim::scenarios::*;
}

pub mod errands {
    pub use crate::sim::host::background::BackgroundOp as Errand;
    pub use crate::sim::host::background::*;
}

pub mod fault {
    pub use crate::sim::mutants::fault::Mutant as Fault;
    pub use crate::sim::mutants::fault::*;
}

pub mod ground {
    pub use crate::sim::context::EventQueue as Queue;
    pub use crate::sim::context::NetEvent as Net;
    pub use crate::sim::context::ProcessEvent as Inner;
    pub use crate::sim::context::SimContext as Ground;
    pub use crate::sim::context::*;
}

pub(crate) mod history {
    pub use crate::sim::history::ProcessRecord as Life;
    pub use crate::sim::history::Reply as Answered;
    pub use crate::sim::history::Request as Asked;
}

pub mod jobs {
    pub use crate::sim::host::jobs::*;
}

pub mod keepers {
    pub use crate::sim::clients::keepers::*;
}

pub(crate) mod network {
    pub use crate::sim::network::LinkFailure as Fate;
    pub use crate::sim::network::Party as Place;
    pub use crate::sim::network::ReadResult as Got;
    pub use crate::sim::network::WriteResult as Written;
}

pub mod process {
    pub use crate::sim::host::process::*;
}

pub mod requests {
    pub use crate::sim::clients::requests::*;
}

pub mod sessions {
    pub use crate::sim::clients::sessions::ClientSession as Holder;
    pub use crate::sim::clients::sessions::SessionOp as SessionAsked;
    pub use crate::sim::clients::sessions::SessionRole as Once;
    pub use crate::sim::clients::sessions::*;
}

pub mod site {
    pub use crate::sim::host::site::Host as Site;
    pub use crate::sim::host::site::HostClock as SiteClock;
    pub use crate::sim::host::site::HostNumber as SiteNumber;
    pub use crate::sim::host::site::*;
}

pub mod transport {
    pub use crate::sim::clients::transport::TransportEvent as Heard;
    pub use crate::sim::clients::transport::*;
}

pub mod truth {
    pub use crate::sim::oracle::Oracle as Truth;
    pub use crate::sim::oracle::*;
}

pub mod variables {
    pub use crate::sim::clients::variables::VarReply as VarAnswered;
    pub use crate::sim::clients::variables::VarRequest as VarAsked;
    pub use crate::sim::clients::variables::*;
}

pub mod watch {
    pub use crate::sim::invariants::Invariants as Watch;
    pub use crate::sim::invariants::*;
}

pub mod workload {
    pub use crate::sim::clients::workload::LaneAction as Next;
    pub use crate::sim::clients::workload::*;
}

pub mod writer {
    pub use crate::sim::host::writer::ConsensusThread as Writer;
    pub use crate::sim::host::writer::*;
}
