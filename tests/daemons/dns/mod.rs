//! The DNS port.

mod listeners;
mod recursors;
mod zone;
