//! What the tests of a cluster share: several daemons on one machine, the links between them in the test's hand, clients
//! that note what they asked and heard, and a judge of these notes.
//!
//! Nothing here uses holdfast's library. Every wait is on a condition and has a deadline. It stands on `rig`, which the
//! test takes in beside it.

#![allow(dead_code, unused_imports, missing_docs)]

pub mod agents;
pub mod calendar;
pub mod caller;
pub mod clock;
pub mod disks;
pub mod doors;
pub mod health;
pub mod history;
pub mod load;
pub mod secured;
pub mod servers;

pub use agents::Fleet;
pub use caller::{Caller, Trouble};
pub use disks::SmallDisk;
pub use doors::{Door, Net, Rule};
pub use history::{History, Verdict};
pub use load::{Load, Report};
pub use servers::{Cluster, Shape};
