//! Health conditions: the reasons why a server does not do all of its job.

pub(crate) mod table;

/// Name of the condition of a process that has not been able to serve yet.
pub(crate) const STARTING: &str = "starting";
/// Name of the condition of a process whose audit log loses lines or cannot be written.
pub(crate) const AUDIT_FAILING: &str = "audit_failing";
/// Name of the notice that a container's server has no vote yet, which `/readyz` reports too.
pub(crate) const NOT_VOTING: &str = "not_voting";
/// The name of the notice that versions of variables go before their time, which `holdfast status` shows too.
pub(crate) const HISTORY_FULL: &str = "history_full";

/// The effect of a condition on clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// No call is at risk. The condition is listed, but the server counts as healthy.
    Notice,
    /// Some calls fail or redundancy is reduced, but the server is still worth sending requests to.
    Degraded,
    /// Valid calls fail at this server, and clients should use another.
    Unavailable,
}

/// One thing that is wrong with a server now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Condition {
    /// Stable name in snake case, which is a metric label, and has a row in [`table::CONDITIONS`].
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    /// Description of what is wrong, without a final period. It may be shown to callers without a token.
    pub(crate) cause: String,
    /// Instruction for the operator, without a final period.
    pub(crate) remedy: String,
}

impl Condition {
    pub(crate) fn degraded(name: &'static str, cause: impl Into<String>, remedy: impl Into<String>) -> Condition {
        Condition { name, severity: Severity::Degraded, cause: cause.into(), remedy: remedy.into() }
    }

    pub(crate) fn unavailable(name: &'static str, cause: impl Into<String>, remedy: impl Into<String>) -> Condition {
        Condition { name, severity: Severity::Unavailable, cause: cause.into(), remedy: remedy.into() }
    }
}
