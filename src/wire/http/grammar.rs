//! The grammar of the parts of a chunked body that `httparse` does not check: chunk extensions and trailer fields.
//!
//! Source: RFC 9112 sections 5 and 7.1, and RFC 9110 section 5.6.

/// The only characters that are whitespace in HTTP. `str::trim` also removes others, such as U+00A0.
pub(super) const WHITESPACE: [char; 2] = [' ', '\t'];

/// Whether the text between a chunk's size and the end of its line is a list of `;name` and `;name=value`.
pub(super) fn is_chunk_extension(mut text: &[u8]) -> bool {
    while !text.is_empty() {
        let Some(rest) = after_extension(text) else { return false };
        text = rest;
    }
    true
}

/// Whether a line is `name:value`.
pub(super) fn is_field_line(line: &[u8]) -> bool {
    after_token(line).and_then(|rest| rest.strip_prefix(b":")).is_some_and(|value| value.iter().copied().all(is_text))
}

fn after_extension(text: &[u8]) -> Option<&[u8]> {
    let rest = after_token(after_separator(text, b';')?)?;
    match after_separator(rest, b'=') {
        Some([b'"', quoted @ ..]) => after_closing_quote(quoted),
        Some(value) => after_token(value),
        None => Some(rest),
    }
}

/// Skips a separator and the whitespace around it.
fn after_separator(text: &[u8], separator: u8) -> Option<&[u8]> {
    let is_blank = |byte| WHITESPACE.contains(&char::from(byte));
    Some(after_all(after_all(text, is_blank).strip_prefix(&[separator])?, is_blank))
}

fn after_token(text: &[u8]) -> Option<&[u8]> {
    let rest = after_all(text, |byte| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte));
    (rest.len() < text.len()).then_some(rest)
}

fn after_closing_quote(mut text: &[u8]) -> Option<&[u8]> {
    loop {
        text = match text {
            [b'"', rest @ ..] => return Some(rest),
            [b'\\', escaped, rest @ ..] if is_text(*escaped) => rest,
            [byte, rest @ ..] if is_text(*byte) => rest,
            _ => return None,
        };
    }
}

fn after_all(text: &[u8], is_skipped: impl Fn(u8) -> bool) -> &[u8] {
    text.split_at(text.iter().take_while(|byte| is_skipped(**byte)).count()).1
}

fn is_text(byte: u8) -> bool {
    byte == b'\t' || !byte.is_ascii_control()
}
