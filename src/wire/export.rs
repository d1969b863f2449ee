//! Holdfast.KVExport and Holdfast.VariablesExport: streams with all values under a prefix, as of one index. Their
//! argument is the query options.

use std::collections::BTreeMap;

use crate::wire::msgpack::Raw;
use crate::wire_structs;

wire_structs! {
    /// A variable that the caller may list.
    pub struct ExportedVariable {
        namespace: String = "Namespace",
        path: String = "Path",
        items: BTreeMap<String, String> = "Items",
        /// The reason why the items cannot be read, if there is one.
        error: String = "Error",
    }

    /// One message. An error, which has the fields of that of Operator.SnapshotSave, ends the stream.
    pub struct ExportPart {
        error_code: i64 = "ErrorCode",
        error_msg: String = "ErrorMsg",
        /// A reply of Holdfast.KVList.
        keys: Option<Raw> = "Keys",
        variables: Vec<ExportedVariable> = "Variables",
        /// Whether the export is complete with this message.
        is_last: bool = "Last",
    }
}
