//! Encodes the pagination tokens that a header field would alter.
//!
//! A token holds the name of the next row, which may begin with a blank or contain any character. Clients trim the value
//! of a header field and differ in how they read bytes beyond ASCII, so their next page would begin at another row.

use std::borrow::Cow;

/// Start of an encoded token. The rest is the token in hexadecimal.
const ENCODED: &str = "hex:";

/// Returns the value of `X-Nomad-NextToken`, which is the token itself if that is printable ASCII, trimmed.
pub(super) fn encode(token: &str) -> String {
    let is_plain =
        token.bytes().all(|byte| matches!(byte, b' '..=b'~')) && token.trim() == token && !token.starts_with(ENCODED);
    if is_plain { token.to_owned() } else { format!("{ENCODED}{}", hex::encode(token)) }
}

/// Returns the token for a value of the parameter `next_token`.
pub(super) fn decode(value: Cow<'_, str>) -> Cow<'_, str> {
    let decoded = value.strip_prefix(ENCODED).and_then(|digits| String::from_utf8(hex::decode(digits).ok()?).ok());
    decoded.map_or(value, Cow::Owned)
}
