//! The text form of UUIDs, which serve as IDs and as secrets.

/// Length of a UUID's text form.
pub(crate) const UUID_BYTES: usize = 36;

/// Returns whether `text` is hexadecimal digits, of either case, in groups of 8-4-4-4-12. Any version is accepted.
pub(crate) fn is_uuid(text: &str) -> bool {
    text.len() == UUID_BYTES
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
}
