//! The layout of `state.bin` that Nomad's tools can read: an empty header, then rows of a type byte and a msgpack
//! value.
//!
//! holdfast's own state chunks come first. Each is disguised as the one row type that those tools read and discard, the
//! time table, with the chunk in a field that they do not know. The rows for those tools follow; a restore ignores
//! them.
//!
//! Source: Nomad `nomad/fsm.go`.

/// A map without fields.
const HEADER: u8 = 0x80;
/// Prefix of a state chunk's row: type 5, then a list of one map whose only field, `Holdfast`, is a bin32. It is
/// spelled out because the format fixes the length at 32 bits, whereas `rmp` picks the shortest header.
const OWN: [u8; 13] = *b"\x05\x91\x81\xa8Holdfast\xc6";

/// Returns the header that starts `state.bin`.
pub(super) fn header() -> Vec<u8> {
    vec![HEADER]
}

/// Wraps a chunk of holdfast's state in a row.
pub(super) fn wrap_chunk(chunk: &[u8]) -> Vec<u8> {
    let len = u32::try_from(chunk.len()).expect("a chunk is far shorter");
    [&OWN[..], &len.to_be_bytes(), chunk].concat()
}

/// Extracts holdfast's state from a complete `state.bin`. Returns `None` if it is malformed.
pub(super) fn extract_state(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut rest = bytes.strip_prefix(&[HEADER])?;
    let mut state = Vec::new();
    while let Some(row) = rest.strip_prefix(&OWN) {
        let (len, row) = row.split_first_chunk::<4>()?;
        let (chunk, later) = row.split_at_checked(usize::try_from(u32::from_be_bytes(*len)).ok()?)?;
        state.extend_from_slice(chunk);
        rest = later;
    }
    Some(state)
}
