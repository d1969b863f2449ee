//! Requests and replies of the methods for the history of variables, which Nomad does not have.
//!
//! The methods for the history of Consul's keys share them. A path is then a key, a prefix is plain text, and the
//! namespace is empty. A key has the two items `value` and `flags`.

use std::collections::BTreeMap;

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteRequest};
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

/// The field of the arguments of `Holdfast.VariablesDeleted` that asks for one page with the latest deletions.
#[cfg(feature = "server")]
pub(crate) const NEWEST_FIRST: &str = "NewestFirst";

/// The field of the arguments of a transaction that names the index to which an undo returns with it.
#[cfg(feature = "server")]
pub(crate) const UNDO_TO: &str = "UndoTo";

/// The [`VariableVersion::change`] of a version before which the variable had no items.
pub const CREATED: &str = "created";
/// The [`VariableVersion::change`] of a version that replaced items.
pub const CHANGED: &str = "changed";
/// The [`VariableVersion::change`] of a deletion.
pub const DELETED: &str = "deleted";

/// The [`PastVariable::action`] of a variable that has been deleted since.
pub const RESTORE: &str = "restore";
/// The [`PastVariable::action`] of a variable that had other items.
pub const REVERT: &str = "revert";
/// The [`PastVariable::action`] of a variable that did not exist.
pub const REMOVE: &str = "remove";
/// The [`PastVariable::action`] of a variable that has changed, and is locked.
pub const LOCKED: &str = "locked";
/// The [`PastVariable::action`] of a variable that has changed, and has or had the item `holdfast_last_run`.
pub const LAST_RUN: &str = "last-run";
/// The [`PastVariable::action`] of a variable whose earlier items are no longer kept.
pub const LOST: &str = "lost";
/// The [`PastVariable::action`] of a variable that has changed, and on which the caller lacks the capability `history`.
pub const DENIED: &str = "denied";

wire_structs! {
    /// Arguments of `Holdfast.VariableHistory` (capability `read`).
    pub struct HistoryRequest {
        /// The variable's path.
        path: String = "Path",
        /// Whether to leave out the names of items, so that nothing is decrypted.
        brief: bool = "Brief",
        ..query: QueryOptions,
    }
    /// One version of a variable, without its values.
    pub struct VariableVersion {
        /// The index of the write.
        version: u64 = "Version",
        /// Nanoseconds since the Unix epoch.
        time: i64 = "Time",
        /// The writer's name at that time; empty if it is not known.
        author: String = "Author",
        /// [`CREATED`], [`CHANGED`] or [`DELETED`].
        change: String = "Change",
        /// Whether the variable has these items now.
        current: bool = "Current",
        /// Whether the three lists compare this version with the one before. Otherwise they are empty.
        compared: bool = "Compared",
        /// Names of the items that the version before did not have.
        added: Vec<String> = "Added",
        /// Names of the items that have another value.
        changed: Vec<String> = "Changed",
        /// Names of the items that only the version before had.
        removed: Vec<String> = "Removed",
        /// Number of names that the lists leave out.
        more_names: u64 = "MoreNames",
    }
    /// The versions of one variable.
    pub struct VariableHistory {
        /// The variable's namespace.
        namespace: String = "Namespace",
        /// The variable's path.
        path: String = "Path",
        /// The variable's index for a check-and-set; 0 if it does not exist.
        modify_index: u64 = "ModifyIndex",
        /// The newest first.
        versions: Vec<VariableVersion> = "Versions",
        /// Whether the caller has the capability `history`.
        may_read: bool = "MayRead",
        /// The reason why writes keep no earlier items at present; empty if they do.
        off: String = "Off",
        /// The index of the last restore that has replaced the history, if some of the versions came from its snapshot;
        /// otherwise 0. The writes between that snapshot and the restore are missing.
        restored: u64 = "Restored",
        /// The time of that restore, in nanoseconds since the Unix epoch.
        restored_time: i64 = "RestoredTime",
        + {
            /// Whether it is a key that a session holds.
            held: bool = "Held",
        }
    }
    /// Reply of `Holdfast.VariableHistory`.
    pub struct HistoryResponse {
        /// The history, which may have no versions.
        history: VariableHistory = "History",
        ..meta: QueryMeta,
    }
    /// Arguments of `Holdfast.VariableVersion` (capability `history`), whose reply is that of Variables.Read.
    pub struct VersionRequest {
        /// The variable's path.
        path: String = "Path",
        /// The version's number.
        version: u64 = "Version",
        ..query: QueryOptions,
    }
    /// A deleted variable of which versions are kept.
    pub struct DeletedVariable {
        /// The variable's namespace.
        namespace: String = "Namespace",
        /// The variable's path.
        path: String = "Path",
        /// The index of the deletion.
        version: u64 = "Version",
        /// Nanoseconds since the Unix epoch.
        time: i64 = "Time",
        /// The name of the caller that deleted the variable.
        author: String = "Author",
    }
    /// Reply of `Holdfast.VariablesDeleted` (arguments: the options of a list).
    pub struct DeletedListResponse {
        /// In the order of namespace and path.
        deleted: Vec<DeletedVariable> = "Deleted",
        ..meta: QueryMeta,
    }
    /// Arguments of `Holdfast.VariablesAt`. The query's prefix names a tree: `app` is that path and those below `app/`.
    pub struct PastRequest {
        /// The point in time, as an index.
        version: u64 = "Version",
        /// If not 0, the point in time is so many nanoseconds ago.
        since: i64 = "Since",
        ..query: QueryOptions,
    }
    /// A variable that was different at a point in time.
    pub struct PastVariable {
        /// The variable's path.
        path: String = "Path",
        /// What an undo must do: [`RESTORE`], [`REVERT`] or [`REMOVE`]. Or why it does nothing: [`LOCKED`],
        /// [`LAST_RUN`], [`LOST`] or [`DENIED`].
        action: String = "Action",
        /// The variable's index for a check-and-set; 0 if it does not exist.
        modify_index: u64 = "ModifyIndex",
        /// The items to write.
        items: Option<BTreeMap<String, String>> = "Items",
        + {
            /// The value to write to a key.
            value: Bytes = "Value",
            /// The flags to write to a key.
            flags: u64 = "Flags",
        }
    }
    /// Reply of `Holdfast.VariablesAt`.
    pub struct PastResponse {
        /// The point in time, as an index.
        version: u64 = "Version",
        /// The reason why variables may be missing from the list, or may have existed although they seem new; empty if
        /// the history is complete from that point on, except for the variables that are listed as [`LOST`].
        incomplete: String = "Incomplete",
        /// One page, in the order of paths.
        variables: Vec<PastVariable> = "Variables",
        ..meta: QueryMeta,
    }
    /// Reply of `Holdfast.VariablesHistoryStat` (arguments: the options of a list, whose prefix names a tree).
    pub struct HistoryStatResponse {
        /// The present point in time, as an index.
        version: u64 = "Version",
        /// The number of earlier versions in the tree that the caller may read.
        earlier: u64 = "Earlier",
        /// Whether the history has room for all variables of the tree that the caller may remove.
        fits: bool = "Fits",
        /// As [`VariableHistory::off`].
        off: String = "Off",
        ..meta: QueryMeta,
    }
    /// Arguments of `Holdfast.VariableHistoryErase` (capabilities `history` and `destroy`).
    pub struct EraseRequest {
        /// The variable's path.
        path: String = "Path",
        /// Whether the path is a prefix, which may be empty. The namespace may then be `*`.
        recursive: bool = "Recursive",
        ..write: WriteRequest,
        + {
            /// The newest version that may be erased, or 0 for any. If a later one is no longer current, nothing is
            /// erased, and the status is 409. Not for a prefix.
            up_to: u64 = "UpTo",
        }
    }
}
