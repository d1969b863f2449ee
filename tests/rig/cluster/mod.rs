//! Several daemons on one machine, with links that the test controls, clients that record their calls, and a checker
//! for that history.

pub mod agents;
pub mod calendar;
pub mod caller;
pub mod clock;
pub mod disks;
pub mod health;
pub mod history;
pub mod load;
pub mod network;
pub mod secured;
pub mod server;
pub mod servers;

pub use agents::Fleet;
pub use caller::Caller;
pub use disks::SmallDisk;
pub use history::{History, Verdict};
pub use load::{Load, Report};
pub use network::{LinkProxy, Net, Rule};
pub use server::{Member, Server, Shape, join_list};
pub use servers::Cluster;
