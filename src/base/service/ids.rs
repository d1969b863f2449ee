//! The texts by which users name an instance and its node.

/// Number of hexadecimal digits at the end of an instance's long ID.
const LONG_ID_DIGITS: usize = 24;
/// Length of the shortest prefix that names a node's ID. A shorter text, such as `db`, may be another node's name.
const NODE_PREFIX_BYTES_MIN: usize = 8;

/// Returns the name of the service, if `id` has the form of the long IDs that the servers derive.
pub(crate) fn service_of_long_id(id: &str) -> Option<&str> {
    let (service, digest) = id.rsplit_once('-')?;
    (digest.len() == LONG_ID_DIGITS && digest.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(service)
}

/// Whether `text` is the name of a node, its ID, or the start of its ID as tables show it.
pub(crate) fn names_node(text: &str, name: &str, id: &str) -> bool {
    text == name || text == id || (text.len() >= NODE_PREFIX_BYTES_MIN && id.starts_with(text))
}
