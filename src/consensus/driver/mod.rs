//! The way from the event loop to a replica, shared by the daemon and the simulation.
//!
//! Each of them supplies two channels, one for proposals and one for all other inputs. The [`queue`] stands at the event
//! loop's end of the first, and the [`intake`] at the consensus thread's end of both.

pub(crate) mod intake;
pub(crate) mod queue;
