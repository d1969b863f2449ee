//! Forwarded calls, and load.

mod forwarding;
mod overload;
mod top;
