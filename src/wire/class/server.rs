//! Classifies the texts that reach a server without a kind: stored results, and refusals on links between servers.

use super::{without_position, without_prefixes};

/// Suffix of the state's error for deleting a namespace that has variables.
pub(crate) const HAS_VARIABLES: &str = "has variables associated with it";

/// Returns whether the state has refused to delete a namespace because it is not empty.
pub(crate) fn says_namespace_is_in_use(text: &str) -> bool {
    text.ends_with(HAS_VARIABLES) || text.ends_with("has services associated with it")
}

/// Returns whether an error, without its status, is Nomad's for a variable's path.
pub(crate) fn says_path_is_invalid(text: &str) -> bool {
    without_position(text).starts_with("invalid path ")
}

/// Returns the rest of an error which says that the ACLs have been bootstrapped before. It has the reset index.
pub(crate) fn after_bootstrap_is_done(text: &str) -> Option<&str> {
    text.strip_prefix("ACL bootstrap already done")
}

/// The error of a batch whose first attempt has not been applied.
pub(crate) const NOT_REPEATED: &str = "the batch was not applied, and its writes must be repeated singly";

/// Returns whether an error says that no attempt of a batch was applied, or ever will be.
pub(crate) fn says_batch_is_void(text: &str) -> bool {
    without_prefixes(text) == NOT_REPEATED
}

/// The reason for an instance that its own token may not publish.
pub(crate) const REGISTRANT_DENIED: &str =
    "the token that registered the instance is deleted or expired, or may no longer publish this name";
/// The reason for a stored instance that may not change. The cause is left out, since its figures vary with each attempt.
pub(crate) const CHANGE_REFUSED: &str =
    "the servers cannot store a change of this instance; the node agent's log has the cause";
/// Part of the reason for an instance that its node's token may not publish.
pub(crate) const TOKEN_REMEDY: &str = "node.token_file needs a token with submit-job";

/// Returns whether this failure of a stored instance stems from the servers, and not from a check.
pub(crate) fn says_instance_is_refused(failure: &str) -> bool {
    [CHANGE_REFUSED, REGISTRANT_DENIED].contains(&failure) || failure.contains(TOKEN_REMEDY)
}

/// Error text for a change of the members that must wait for an earlier one.
pub(crate) const CHANGE_IN_PROGRESS: &str = "another membership change is in progress";

/// Returns whether a change of the members was refused only because an earlier one is not complete.
pub(crate) fn says_change_is_in_progress(text: &str) -> bool {
    text.ends_with(CHANGE_IN_PROGRESS)
}

/// Start of the reason for refusing a server whose ID another process uses.
pub(crate) const DUPLICATE: &str = "duplicate server ID";
/// Reason that a leader sends to a server that has been removed from the cluster.
pub(crate) const REMOVED: &str = "this server was removed from the cluster";
/// Reason for refusing a server that has not proven the cluster secret.
pub(crate) const NO_PROOF: &str = "it does not show the cluster's secret: on a member \"holdfast operator secret show \
                                   DATA_DIR\" prints it, and cluster.secret_file gives it to a server";

/// The cause for which another server has refused a link. The frame has only a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkRefusal {
    Duplicate,
    Removed,
    NoProof,
    Other,
}

impl LinkRefusal {
    /// Returns the cause that a reason names.
    pub(crate) fn of(reason: &str) -> LinkRefusal {
        match reason {
            REMOVED => LinkRefusal::Removed,
            NO_PROOF => LinkRefusal::NoProof,
            _ if reason.starts_with(DUPLICATE) => LinkRefusal::Duplicate,
            _ => LinkRefusal::Other,
        }
    }
}
