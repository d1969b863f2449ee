//! Requests and replies of the methods for the history of variables, which Nomad does not have.

use crate::wire::body::query::{QueryMeta, QueryOptions, WriteRequest};
use crate::wire_structs;

/// The [`VariableVersion::change`] of a version before which the variable had no items.
pub const CREATED: &str = "created";
/// The [`VariableVersion::change`] of a version that replaced items.
pub const CHANGED: &str = "changed";
/// The [`VariableVersion::change`] of a deletion.
pub const DELETED: &str = "deleted";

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
        /// The reason why writes make no versions at present; empty if they do.
        off: String = "Off",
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
    /// Arguments of `Holdfast.VariableHistoryErase` (capabilities `history` and `destroy`).
    pub struct EraseRequest {
        /// The variable's path.
        path: String = "Path",
        /// Whether the path is a prefix, which may be empty. The namespace may then be `*`.
        recursive: bool = "Recursive",
        ..write: WriteRequest,
    }
}
