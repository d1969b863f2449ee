//! Reads a text in each of the usual encodings, and remembers where every decoded byte came from.
//!
//! Encoders differ in what they escape, so a secret is searched in the decoded text, not encoded and searched for.

use std::ops::Range;

/// Length of the longest escape, less one. A text that is cut may end with that much of one.
const ESCAPE_START_MAX: usize = 11;
/// Length from which a word is read as base64 or as hexadecimal digits.
const ENCODED_WORD_MIN: usize = 4;

/// A text with some encodings undone.
#[derive(Clone, Default)]
pub(super) struct View {
    pub(super) bytes: Vec<u8>,
    /// For each byte, the part of the text that stands for it.
    sources: Vec<Range<usize>>,
}

/// Decodes the escape at the start of these bytes. Returns its length and its meaning.
type Unescape = fn(&[u8]) -> Option<(usize, Vec<u8>)>;

/// Returns the text as it is, without the escapes of URLs, of JSON and shells, of HTML and of all three, and with its
/// words read as base64 and as hexadecimal digits.
pub(super) fn all(text: &str) -> Vec<View> {
    let plain = View { bytes: text.into(), sources: (0..text.len()).map(|at| at..at + 1).collect() };
    let [of_url, of_form, of_string, of_html] =
        [percent, form, backslash, entity].map(|it: Unescape| plain.unescaped(it));
    let nested = of_html.unescaped(backslash).unescaped(percent);
    let words = [nested.words(6, base64_digit), nested.words(4, |byte| char::from(byte).to_digit(16))];
    let mut views = vec![plain];
    for view in
        [of_url, of_form, of_string.unescaped(backslash), of_string, of_html, nested].into_iter().chain(words.concat())
    {
        if views.iter().all(|other| other.bytes != view.bytes) {
            views.push(view);
        }
    }
    views
}

impl View {
    /// Returns the part of the text that stands for these bytes, of which there is at least one.
    pub(super) fn source(&self, part: Range<usize>) -> Range<usize> {
        self.sources[part.start].start..self.sources[part.end - 1].end
    }

    /// Returns the end of the view if that is at least `least` bytes of the start of a secret, and perhaps of an escape.
    pub(super) fn start_at_end(&self, secret: &[u8], least: usize) -> Option<Range<usize>> {
        let length = self.bytes.len();
        let is_start = |at: &usize| {
            let rest = &self.bytes[*at..];
            let equal = rest.iter().zip(secret).take_while(|(one, other)| one == other).count();
            let is_escape =
                |rest: &[u8]| rest.len() <= ESCAPE_START_MAX && rest.first().is_none_or(|it| b"%\\&".contains(it));
            equal >= least && is_escape(&rest[equal..])
        };
        (length.saturating_sub(secret.len() + ESCAPE_START_MAX)..length).find(is_start).map(|at| at..length)
    }

    fn unescaped(&self, unescape: Unescape) -> View {
        let (mut view, mut at) = (View::default(), 0);
        while let Some(rest @ [first, ..]) = self.bytes.get(at..) {
            let escape = unescape(rest);
            let (length, bytes) =
                escape.as_ref().map_or((1, std::slice::from_ref(first)), |(length, bytes)| (*length, bytes));
            view.extend(bytes, &self.source(at..at + length));
            at += length;
        }
        view
    }

    /// Decodes the words whose characters each stand for so many `bits`. The encoded bytes may begin within a word, so
    /// there is one view for each place at which they can. A byte's source is its whole word.
    fn words(&self, bits: u32, digit: fn(u8) -> Option<u32>) -> Vec<View> {
        let mut views = vec![View::default(); if bits == 6 { 4 } else { 2 }];
        let mut at = 0;
        for word in self.bytes.split(|byte| digit(*byte).is_none()) {
            for (skipped, view) in views.iter_mut().enumerate().filter(|_| word.len() >= ENCODED_WORD_MIN) {
                let (mut value, mut count, source) = (0_u32, 0, self.source(at..at + word.len()));
                for next in word[skipped..].iter().filter_map(|byte| digit(*byte)) {
                    (value, count) = (value << bits | next, count + bits);
                    if count >= 8 {
                        count -= 8;
                        view.extend(&(value >> count).to_le_bytes()[..1], &source);
                    }
                }
            }
            at += word.len() + 1;
        }
        views
    }

    fn extend(&mut self, bytes: &[u8], source: &Range<usize>) {
        self.bytes.extend(bytes);
        self.sources.resize(self.bytes.len(), source.clone());
    }
}

/// Reads a digit of either alphabet of base64.
fn base64_digit(byte: u8) -> Option<u32> {
    Some(u32::from(match byte {
        b'A'..=b'Z' => byte - b'A',
        b'a'..=b'z' => byte - b'a' + 26,
        b'0'..=b'9' => byte - b'0' + 52,
        b'+' | b'-' => 62,
        b'/' | b'_' => 63,
        _ => return None,
    }))
}

fn number(digits: &[u8], radix: u32) -> Option<u32> {
    u32::from_str_radix(str::from_utf8(digits).ok()?, radix).ok()
}

fn byte(digits: &[u8], radix: u32) -> Option<Vec<u8>> {
    Some(vec![u8::try_from(number(digits, radix)?).ok()?])
}

fn character(code: u32) -> Option<Vec<u8>> {
    Some(char::from_u32(code)?.to_string().into_bytes())
}

fn percent(text: &[u8]) -> Option<(usize, Vec<u8>)> {
    Some((3, byte(text.strip_prefix(b"%")?.get(..2)?, 16)?))
}

fn form(text: &[u8]) -> Option<(usize, Vec<u8>)> {
    if text.starts_with(b"+") { Some((1, b" ".into())) } else { percent(text) }
}

/// Decodes an escape of JSON, of C or of a shell.
fn backslash(text: &[u8]) -> Option<(usize, Vec<u8>)> {
    let unit = |at: usize| number(text.get(at..)?.strip_prefix(b"\\u")?.get(..4)?, 16);
    Some(match text {
        [b'\'', b'\\', b'\'', b'\'', ..] => (4, b"'".into()),
        [b'\'', b'"', b'\'', b'"', b'\'', ..] => (5, b"'".into()),
        [b'\\', b'u', ..] => match unit(0)? {
            high @ 0xd800..0xdc00 => {
                (12, character(0x10000 + ((high - 0xd800) << 10) + unit(6)?.checked_sub(0xdc00)?)?)
            }
            code => (6, character(code)?),
        },
        [b'\\', b'x', rest @ ..] => (4, byte(rest.get(..2)?, 16)?),
        [b'\\', b'0'..=b'3', ..] => (4, byte(text.get(1..4)?, 8)?),
        [b'\\', b'n', ..] => (2, b"\n".into()),
        [b'\\', b'r', ..] => (2, b"\r".into()),
        [b'\\', b't', ..] => (2, b"\t".into()),
        [b'\\', other, ..] => (2, vec![*other]),
        _ => return None,
    })
}

/// Decodes a character reference of HTML or XML.
fn entity(text: &[u8]) -> Option<(usize, Vec<u8>)> {
    let rest = text.strip_prefix(b"&")?;
    let name = &rest[..rest.iter().take(ESCAPE_START_MAX).position(|byte| *byte == b';')?];
    let code = match name {
        b"amp" => '&'.into(),
        b"apos" => '\''.into(),
        b"gt" => '>'.into(),
        b"lt" => '<'.into(),
        b"quot" => '"'.into(),
        [b'#', b'x' | b'X', digits @ ..] => number(digits, 16)?,
        [b'#', digits @ ..] => number(digits, 10)?,
        _ => return None,
    };
    Some((name.len() + 2, character(code)?))
}
