//! Bounds the memory and the work of all templates of one configuration together.

use crate::api::list::filter_cost::{Meter, PATTERNS_BYTES_MAX, Pattern};

/// Maximum size of all results, in bytes.
const RESULTS_BYTES_MAX: usize = 256 * 1024;
/// The charge for applying a function to one address, beside the size of its arguments.
const ADDRESS_STEPS: usize = 128;

pub(super) const TOO_COSTLY: &str =
    "the templates take too much memory or work; use fewer or simpler ones, or write the IP addresses instead";

/// The remaining budget of the templates of a configuration. Each method returns `None` if too little is left.
pub(in crate::edge::consul) struct Budget {
    meter: Meter,
    patterns_bytes: usize,
    results_bytes: usize,
    /// Whether something has been refused.
    pub(super) is_exceeded: bool,
}

impl Default for Budget {
    fn default() -> Budget {
        let meter = Meter::default();
        Budget { meter, patterns_bytes: PATTERNS_BYTES_MAX, results_bytes: RESULTS_BYTES_MAX, is_exceeded: false }
    }
}

impl Budget {
    pub(super) fn require(&mut self, holds: bool) -> Option<()> {
        self.is_exceeded |= !holds;
        (!self.is_exceeded).then_some(())
    }

    /// Takes the work of applying a function to `count` addresses.
    pub(super) fn visit(&mut self, count: usize, arguments: &str) -> Option<()> {
        self.spend(count.saturating_mul(ADDRESS_STEPS + arguments.len()))
    }

    /// Takes the work of examining `bytes`.
    pub(super) fn spend(&mut self, bytes: usize) -> Option<()> {
        self.require(self.meter.spend(bytes).is_ok())
    }

    /// Takes the memory of a result.
    pub(super) fn reserve(&mut self, bytes: usize) -> Option<()> {
        self.require(bytes <= self.results_bytes)?;
        self.results_bytes -= bytes;
        Some(())
    }

    /// Compiles a regular expression. Also returns `None` if it is invalid.
    pub(super) fn compile(&mut self, text: &str) -> Option<Pattern> {
        let pattern = Pattern::parse(text, &mut self.patterns_bytes);
        self.require(self.patterns_bytes > 0)?;
        pattern.ok()
    }

    pub(super) fn is_match(&mut self, pattern: &Pattern, text: &str) -> Option<bool> {
        let found = pattern.is_match(text.as_bytes(), &self.meter);
        self.require(found.is_ok())?;
        found.ok()
    }
}
