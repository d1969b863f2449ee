//! Converts a msgpack value to JSON the way Nomad's HTTP API renders it, without building an intermediate tree.
//!
//! Maps become objects, byte strings become base64, and Go's binary times become RFC 3339. The wire format does not
//! distinguish strings, byte strings and times. Valid UTF-8 is therefore treated as text, and a value is treated as a
//! time if it has that shape and its field name is known to hold times. Source: Nomad `command/agent/http.go`.

#[cfg(feature = "server")]
pub(crate) mod buffer;
#[cfg(test)]
mod tests;
#[cfg(feature = "server")]
pub(crate) mod var;

use std::fmt::Write;

use crate::base::time::{GO_EPOCH_SECONDS, format_rfc3339};
use crate::wire::msgpack::{DecodeError, Decoder, Kind, Result};

/// Exclusive limit on nesting. Values from peers nest about ten deep.
pub(crate) const MAX_JSON_DEPTH: usize = 128;

/// Names of the fields that hold a Go `time.Time` in Nomad's structs.
///
/// Some fields with these names hold integers (CreateTime of a variable). A value that does not have the shape of a
/// time is rendered according to its own type.
pub(crate) const TIME_FIELDS: &[&str] = &[
    "CreateTime",
    "Date",
    "Established",
    "ExpirationTime",
    "ExpiresAt",
    "FinishedAt",
    "ForceDeadline",
    "LastRestart",
    "LeaseExpiration",
    "ModifyTime",
    "RequireProgressBy",
    "StableSince",
    "StartedAt",
    "SubmitTime",
    "Time",
    "Timestamp",
    "UpdateTime",
    "UpdatedAt",
];

/// Names of the fields that hold user-defined keys and values. Nothing inside them is treated as a time, a duration or
/// a secret.
pub(crate) const OWNERS_WORDS: &[&str] =
    &["Attributes", "Details", "Dynamic", "Items", "Links", "Matches", "Meta", "Static", "Tags"];

/// Options for rendering a value as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JsonStyle {
    /// Keys sorted by name; otherwise in the order of the input.
    pub sorted: bool,
    /// Fields rendered as the empty string at any depth, except inside [`JsonStyle::opaque`] fields.
    pub blanked: &'static [&'static str],
    /// Fields inside which key names get no special treatment.
    pub opaque: &'static [&'static str],
    /// Fields whose integers are nanoseconds, rendered as Go duration strings; 0 becomes the empty string.
    pub durations: &'static [&'static str],
    /// Fields that hold bytes, shown in base64 even where they are text.
    pub bytes: &'static [&'static str],
    /// Fields of the outermost object, or of the objects of the outermost list, that are left out when nil.
    pub omitted: &'static [&'static str],
}

impl JsonStyle {
    /// The style of the HTTP API for stored objects: keys sorted, secrets blanked.
    pub(crate) const PUBLIC: JsonStyle = JsonStyle {
        sorted: true,
        blanked: &["SecretID"],
        opaque: OWNERS_WORDS,
        durations: &[],
        bytes: &["Hash"],
        omitted: &[],
    };
    /// Keeps the input's key order, and blanks or omits nothing.
    #[cfg(test)]
    pub(crate) const PLAIN: JsonStyle =
        JsonStyle { sorted: false, blanked: &[], opaque: &[], durations: &[], bytes: &[], omitted: &[] };
}

/// Appends a value in `JsonStyle::PUBLIC`.
///
/// # Errors
/// The bytes are not exactly one value, or contain an extension, a container as a key, or nesting of `MAX_JSON_DEPTH`
/// or deeper. Anything appended to `out` must then be discarded.
pub fn to_json(value: &[u8], out: &mut String) -> Result<()> {
    to_json_in_style(value, JsonStyle::PUBLIC, out)
}

/// Appends a value in a style of choice.
///
/// # Errors
/// As [`to_json`].
pub(crate) fn to_json_in_style(value: &[u8], style: JsonStyle, out: &mut String) -> Result<()> {
    let mut writer = Writer { d: Decoder::new(value), style, opaque: false, out };
    writer.value("", 0)?;
    if writer.d.at_end() { Ok(()) } else { Err(writer.d.error("bytes after the value")) }
}

/// Appends a JSON string. `<`, `>` and `&` are written as they are.
pub(crate) fn push_json_string(text: &str, out: &mut String) {
    out.push('"');
    let mut rest = text;
    loop {
        let (plain, special) = rest.split_at(unescaped_len(rest.as_bytes()));
        out.push_str(plain);
        let mut special = special.chars();
        match special.next() {
            None => return out.push('"'),
            Some('"') => out.push_str("\\\""),
            Some('\\') => out.push_str("\\\\"),
            Some('\n') => out.push_str("\\n"),
            Some('\r') => out.push_str("\\r"),
            Some('\t') => out.push_str("\\t"),
            Some(control) => push_fmt(out, format_args!("\\u{:04x}", u32::from(control))),
        }
        rest = special.as_str();
    }
}

/// Returns the number of bytes before the first one that a JSON string must escape.
fn unescaped_len(bytes: &[u8]) -> usize {
    let is_escaped = |byte: u8| (byte < 0x20) | (byte == b'"') | (byte == b'\\');
    // Without an early exit inside a block, the compiler tests all of its bytes at once.
    let is_plain = |block: &&[u8; 16]| !block.iter().fold(false, |any, byte| any | is_escaped(*byte));
    let skipped = 16 * bytes.as_chunks().0.iter().take_while(is_plain).count();
    skipped + bytes[skipped..].iter().take_while(|byte| !is_escaped(**byte)).count()
}

/// Appends bytes in base64 (RFC 4648 section 4, padded), without quotes.
pub fn push_base64(bytes: &[u8], out: &mut String) {
    // The client-only build has this function but not the `base64` crate.
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    for chunk in bytes.chunks(3) {
        let bits = chunk.iter().fold(0usize, |bits, byte| bits << 8 | usize::from(*byte)) << (8 * (3 - chunk.len()));
        for nth in 0..4 {
            let digit = ALPHABET[bits >> (18 - 6 * nth) & 63];
            out.push(if nth <= chunk.len() { char::from(digit) } else { '=' });
        }
    }
}

/// Formats a Go binary time as RFC 3339, keeping its zone offset as Go does.
///
/// Returns `None` if the bytes are not such a time, or if RFC 3339 cannot represent the year.
pub(crate) fn go_time_text(bytes: &[u8]) -> Option<String> {
    const UNIX_OF_YEAR_1: i64 = -GO_EPOCH_SECONDS;
    const UNIX_OF_YEAR_10000: i64 = 253_402_300_800;
    let ([1, s0, s1, s2, s3, s4, s5, s6, s7, n0, n1, n2, n3, z0, z1], []) = bytes.split_first_chunk()? else {
        return None;
    };
    let nanos = u32::from_be_bytes([*n0, *n1, *n2, *n3]);
    // Minutes east of Greenwich; -1 says UTC.
    let offset = match i16::from_be_bytes([*z0, *z1]) {
        -1 => 0,
        minutes => i64::from(minutes),
    };
    let since_year_1 = i64::from_be_bytes([*s0, *s1, *s2, *s3, *s4, *s5, *s6, *s7]);
    let local = since_year_1.checked_add(UNIX_OF_YEAR_1)?.checked_add(offset * 60)?;
    if nanos > 999_999_999 || !(UNIX_OF_YEAR_1..UNIX_OF_YEAR_10000).contains(&local) || offset.abs() >= 24 * 60 {
        return None;
    }
    let mut text = format_rfc3339(local, nanos);
    if offset != 0 {
        text.pop();
        let sign = if offset < 0 { '-' } else { '+' };
        push_fmt(&mut text, format_args!("{sign}{:02}:{:02}", offset.abs() / 60, offset.abs() % 60));
    }
    Some(text)
}

/// The text of a Go duration, given in nanoseconds: `1h0m0s`, `1.5s`, `-250ms`.
pub(crate) fn go_duration_text(nanos: i64) -> String {
    let mut text = String::new();
    push_go_duration(nanos, &mut text);
    text
}

/// Appends a duration as Go's `time.Duration.String` prints it: `15s`, `1m30s`, `24h0m0s`, `1.5ms`, `0s`.
pub(crate) fn push_go_duration(nanos: i64, out: &mut String) {
    if nanos < 0 {
        out.push('-');
    }
    let all = nanos.unsigned_abs();
    let (unit, name) = match all {
        0 => (1_000_000_000, "s"),
        1..1_000 => (1, "ns"),
        1_000..1_000_000 => (1_000, "\u{b5}s"),
        1_000_000..1_000_000_000 => (1_000_000, "ms"),
        _ => (1_000_000_000, "s"),
    };
    let (hours, minutes) = (all / 3_600_000_000_000, all / 60_000_000_000 % 60);
    if hours > 0 {
        push_fmt(out, format_args!("{hours}h"));
    }
    if hours > 0 || minutes > 0 {
        push_fmt(out, format_args!("{minutes}m"));
    }
    let rest = all % 60_000_000_000;
    push_fmt(out, format_args!("{}", rest / unit));
    let fraction = rest % unit;
    if fraction > 0 {
        let width = unit.ilog10() as usize;
        let digits = format!("{fraction:0width$}");
        out.push('.');
        out.push_str(digits.trim_end_matches('0'));
    }
    out.push_str(name);
}

/// Appends `json` indented like Go's encoder: four spaces per level, a space after each colon, and a final newline.
/// Invalid JSON is not detected.
pub(crate) fn push_pretty(json: &str, out: &mut String) {
    let mut depth = 0usize;
    let mut rest = json.chars().peekable();
    let line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.extend(std::iter::repeat_n("    ", depth));
    };
    while let Some(c) = rest.next() {
        match c {
            '{' | '[' => {
                out.push(c);
                if let Some(close) = rest.next_if(|next| matches!(next, '}' | ']')) {
                    out.push(close);
                } else {
                    depth += 1;
                    line(out, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                line(out, depth);
                out.push(c);
            }
            ',' => {
                out.push(c);
                line(out, depth);
            }
            ':' => out.push_str(": "),
            '"' => {
                out.push(c);
                let mut escaped = false;
                for c in rest.by_ref() {
                    out.push(c);
                    if c == '"' && !escaped {
                        break;
                    }
                    escaped = c == '\\' && !escaped;
                }
            }
            ' ' | '\n' | '\r' | '\t' => {}
            _ => out.push(c),
        }
    }
    out.push('\n');
}

fn push_fmt(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a String cannot fail");
}

struct Writer<'a, 'o> {
    d: Decoder<'a>,
    style: JsonStyle,
    /// Within a field of [`JsonStyle::opaque`].
    opaque: bool,
    out: &'o mut String,
}

/// An object entry: its key in the input and its range in the output.
struct Entry<'a> {
    key: &'a [u8],
    start: usize,
    end: usize,
}

impl<'a> Writer<'a, '_> {
    /// Writes the next value, the one called `name`.
    fn value(&mut self, name: &str, depth: usize) -> Result<()> {
        if depth >= MAX_JSON_DEPTH {
            return Err(self.d.error("nested too deeply"));
        }
        match self.d.kind()? {
            Kind::Nil => {
                self.d.nil()?;
                self.out.push_str("null");
            }
            Kind::Bool => {
                let text = if self.d.bool()? { "true" } else { "false" };
                self.out.push_str(text);
            }
            Kind::Int => {
                let number = self.d.integer()?;
                match i64::try_from(number) {
                    Ok(nanos) if self.is(self.style.durations, name) => {
                        self.out.push('"');
                        if nanos != 0 {
                            push_go_duration(nanos, self.out);
                        }
                        self.out.push('"');
                    }
                    Ok(small) => push_fmt(self.out, format_args!("{small}")),
                    Err(_) => push_fmt(self.out, format_args!("{number}")),
                }
            }
            Kind::Float => {
                let number = self.d.f64()?;
                self.float(number);
            }
            Kind::Str => {
                let bytes = self.d.bytes()?;
                self.text_or_bytes(name, bytes);
            }
            Kind::Array => self.array(name, depth)?,
            Kind::Map => self.object(depth)?,
            Kind::Ext => return Err(self.d.error("extensions have no JSON form")),
        }
        Ok(())
    }

    fn float(&mut self, number: f64) {
        if !number.is_finite() {
            self.out.push_str("null");
        } else if number == 0.0 || (1e-6..1e21).contains(&number.abs()) {
            // Whole numbers without a fraction, and very small and very large ones short, as Go writes them.
            push_fmt(self.out, format_args!("{number}"));
        } else {
            push_fmt(self.out, format_args!("{number:e}"));
        }
    }

    /// Whether `name` is in `names`, and the current value is outside any opaque field.
    fn is(&self, names: &[&str], name: &str) -> bool {
        !self.opaque && names.contains(&name)
    }

    fn text_or_bytes(&mut self, name: &str, bytes: &[u8]) {
        // The first byte of a time is its version. Testing that first spares most texts the search of the names.
        let time = if bytes.first() == Some(&1) && self.is(TIME_FIELDS, name) { go_time_text(bytes) } else { None };
        let text = if self.is(self.style.bytes, name) { None } else { std::str::from_utf8(bytes).ok() };
        match (time, text) {
            (Some(time), _) => push_json_string(&time, self.out),
            (None, Some(text)) => push_json_string(text, self.out),
            (None, None) => {
                self.out.push('"');
                push_base64(bytes, self.out);
                self.out.push('"');
            }
        }
    }

    fn array(&mut self, name: &str, depth: usize) -> Result<()> {
        let len = self.d.array()?.unwrap_or(0);
        self.out.push('[');
        for nth in 0..len {
            if nth > 0 {
                self.out.push(',');
            }
            self.value(name, depth + 1)?;
        }
        self.out.push(']');
        Ok(())
    }

    fn object(&mut self, depth: usize) -> Result<()> {
        let len = self.d.map()?.unwrap_or(0);
        self.out.push('{');
        let body = self.out.len();
        let mut entries: Vec<Entry<'a>> = Vec::new();
        for _ in 0..len {
            let before = self.out.len();
            if before > body {
                self.out.push(',');
            }
            let start = self.out.len();
            let Some(key) = self.entry(depth)? else {
                self.out.truncate(before);
                continue;
            };
            if self.style.sorted {
                entries.push(Entry { key, start, end: self.out.len() });
            }
        }
        if !entries.is_sorted_by_key(|entry| entry.key) {
            self.sort(body, entries);
        }
        self.out.push('}');
        Ok(())
    }

    /// Writes a key and its value, and hands back the key's bytes; `None` when the entry is to be left out.
    fn entry(&mut self, depth: usize) -> Result<Option<&'a [u8]>> {
        let (key, name) = self.key()?;
        if depth <= 1 && self.is(self.style.omitted, &name) && self.d.nil()? {
            return Ok(None);
        }
        push_json_string(&name, self.out);
        self.out.push(':');
        if self.is(self.style.blanked, &name) {
            self.d.skip()?;
            self.out.push_str("\"\"");
        } else {
            let outside = self.opaque;
            // Most values have nothing inside, and are spared the search of the names.
            self.opaque |= matches!(self.d.kind(), Ok(Kind::Array | Kind::Map)) && self.is(self.style.opaque, &name);
            self.value(&name, depth + 1)?;
            self.opaque = outside;
        }
        Ok(Some(key))
    }

    /// Reads a key: its bytes, and how it is written. Numbers become text, as Go's encoder does with such maps.
    fn key(&mut self) -> Result<(&'a [u8], std::borrow::Cow<'a, str>)> {
        match self.d.kind()? {
            Kind::Str => {
                let bytes = self.d.bytes()?;
                // The lossy conversion is slower even for valid text.
                Ok((bytes, std::str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into)))
            }
            Kind::Int => {
                let raw = self.d.clone().raw()?;
                Ok((raw, self.d.integer()?.to_string().into()))
            }
            _ => Err(self.key_error()),
        }
    }

    fn key_error(&self) -> DecodeError {
        self.d.error("only strings and integers can be keys")
    }

    /// Sorts by key the entries at the end of the output, which start at offset `body`.
    fn sort(&mut self, body: usize, mut entries: Vec<Entry<'a>>) {
        entries.sort_by_key(|entry| entry.key);
        let sorted: Vec<&str> =
            entries.iter().map(|entry| self.out.get(entry.start..entry.end).unwrap_or_default()).collect();
        let sorted = sorted.join(",");
        self.out.truncate(body);
        self.out.push_str(&sorted);
    }
}
