//! Mutants: deliberate faults in the simulated I/O, which prove that each checker can fail.

pub(super) mod cluster;
pub(crate) mod fault;
mod kv;
pub(super) mod relay;
mod services;
pub(super) mod sessions;
pub(super) mod sites;
pub(super) mod vars;

/// Returns the offset at which `part` first occurs in `bytes`.
fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
