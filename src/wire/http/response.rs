//! Reads a response leniently, because checks must understand any program. Section numbers are those of RFC 9112.

use super::ChunkedBody;

const NOT_HTTP: &str = "the answer is not HTTP";
const BAD_LENGTH: &str = "the answer has an invalid Content-Length";

/// The way in which a body ends (section 6.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    Bytes(u64),
    Chunked,
    UntilClosed,
}

/// The head of the final response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) status: u16,
    framing: Framing,
    /// Offsets of the header fields and of the body in the received bytes.
    fields_at: usize,
    body_at: usize,
}

impl Head {
    /// Parses the head that follows any interim responses. Returns `None` while it is incomplete (section 8).
    pub(crate) fn parse(received: &[u8]) -> Result<Option<Head>, &'static str> {
        const START: &[u8] = b"HTTP/1.";
        let mut rest = received;
        loop {
            rest = rest.trim_ascii_start();
            if !rest.starts_with(START) && !START.starts_with(rest) {
                return Err(NOT_HTTP);
            }
            let Some(line) = take_line(&mut rest) else { return Ok(None) };
            let status = status_of(line).ok_or(NOT_HTTP)?;
            let fields_at = received.len() - rest.len();
            let Some(fields) = take_fields(&mut rest) else { return Ok(None) };
            let framing = match status {
                101 | 204 | 304 => Framing::Bytes(0),
                100..200 => continue,
                _ => framing_of(fields)?,
            };
            return Ok(Some(Head { status, framing, fields_at, body_at: received.len() - rest.len() }));
        }
    }

    /// Returns the head of a response to HEAD, which has no body whatever its fields say (section 6.3).
    pub(crate) fn without_body(self) -> Head {
        Head { framing: Framing::Bytes(0), ..self }
    }

    /// Returns the value of the first field with this name, unless it is empty.
    pub(crate) fn field_in<'a>(self, received: &'a [u8], name: &str) -> Option<&'a [u8]> {
        let lines = received.get(self.fields_at..self.body_at)?.split(|byte| *byte == b'\n');
        let fields = lines.filter_map(|line| line.split_at_checked(name.len()));
        let mut named = fields.filter(|(start, _)| start.eq_ignore_ascii_case(name.as_bytes()));
        Some(named.find_map(|(_, rest)| rest.strip_prefix(b":"))?.trim_ascii()).filter(|value| !value.is_empty())
    }

    /// Returns the value of the first Location field, unless it is empty.
    pub(crate) fn location_in(self, received: &[u8]) -> Option<&[u8]> {
        self.field_in(received, "location")
    }

    /// Returns the length of the body, if the head tells it.
    pub(crate) fn body_bytes(self) -> Option<u64> {
        if let Framing::Bytes(length) = self.framing { Some(length) } else { None }
    }

    /// Returns the decoder of the body, if that comes in chunks.
    pub(crate) fn chunks(self) -> Option<ChunkedBody> {
        (self.framing == Framing::Chunked).then(lenient_chunks)
    }

    /// Returns the received bytes after the head, with their framing.
    pub(crate) fn rest_in(self, received: &[u8]) -> &[u8] {
        received.get(self.body_at..).unwrap_or_default()
    }

    /// Returns as much of the body as has been received.
    pub(crate) fn body_in(self, received: &[u8]) -> Vec<u8> {
        let body = received.get(self.body_at..).unwrap_or_default();
        match self.framing {
            Framing::Bytes(length) => body[..length.min(body.len() as u64) as usize].to_vec(),
            Framing::Chunked => join_chunks(body).0,
            Framing::UntilClosed => body.to_vec(),
        }
    }

    /// Whether the received bytes contain the whole body.
    pub(crate) fn has_body_in(self, received: &[u8]) -> bool {
        let body = received.get(self.body_at..).unwrap_or_default();
        match self.framing {
            Framing::Bytes(length) => body.len() as u64 >= length,
            Framing::Chunked => join_chunks(body).1,
            Framing::UntilClosed => false,
        }
    }
}

/// Takes a line, which may end with a bare LF (section 2.2).
fn take_line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (line, after) = rest.split_at(rest.iter().position(|byte| *byte == b'\n')?);
    *rest = &after[1..];
    Some(line.strip_suffix(b"\r").unwrap_or(line))
}

/// Takes all lines up to and including an empty one.
fn take_fields<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let all = *rest;
    while !take_line(rest)?.is_empty() {}
    all.get(..all.len() - rest.len())
}

/// Parses a status line, whose words any white space may separate (section 4).
fn status_of(line: &[u8]) -> Option<u16> {
    let mut words = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    let [b'0'..=b'9'] = words.next()?.strip_prefix(b"HTTP/1.")? else { return None };
    let code = words.next().filter(|code| code.len() == 3)?;
    decimal(std::str::from_utf8(code).ok()?)?.try_into().ok()
}

fn decimal(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

fn framing_of(fields: &[u8]) -> Result<Framing, &'static str> {
    // A line that begins with white space continues the previous one (section 5.2).
    let fields = String::from_utf8_lossy(fields).to_ascii_lowercase().replace("\n ", " ").replace("\n\t", " ");
    let values = |name: &str| -> Vec<&str> {
        let lists = fields.lines().filter_map(|line| line.strip_prefix(name));
        lists.flat_map(|list| list.split(',')).map(str::trim).collect()
    };
    if let Some(last) = values("transfer-encoding:").pop() {
        return Ok(if last == "chunked" { Framing::Chunked } else { Framing::UntilClosed });
    }
    let mut lengths = values("content-length:").into_iter().map(decimal);
    match lengths.next() {
        None => Ok(Framing::UntilClosed),
        Some(Some(first)) if lengths.all(|other| other == Some(first)) => Ok(Framing::Bytes(first)),
        Some(_) => Err(BAD_LENGTH),
    }
}

fn lenient_chunks() -> ChunkedBody {
    ChunkedBody { is_lenient: true, ..ChunkedBody::default() }
}

/// Returns the data of a chunked body up to its first fault, and whether the body is complete (section 7.1).
fn join_chunks(bytes: &[u8]) -> (Vec<u8>, bool) {
    let (mut chunks, mut body) = (lenient_chunks(), Vec::new());
    let is_complete = chunks.take(bytes, &mut body, usize::MAX).is_ok() && chunks.is_done();
    (body, is_complete)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const WHOLE: [&str; 5] = [
        "HTTP/1.1 204 No Content\r\nContent-Length: 9\r\n\r\n",
        "HTTP/1.1 100 Continue\n\n\r\nHTTP/1.2  200\tOK\ncontent-length: 2, 2\n\nok",
        "HTTP/1.0 200\r\nContent-Length:\r\n 1\r\n\r\n\n",
        "HTTP/1.1 200 \u{e9}\r\nA: b\r\n Content-Length: x\r\nContent-Length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\nContent-Length: x\r\nTransfer-Encoding: gzip, Chunked\r\n\r\n5;a\r\n0\r\n\r\n\r\n0\r\nA: b\r\n\r\n",
    ];

    #[test]
    fn a_response_ends_with_its_last_byte() {
        for response in WHOLE {
            for length in 0..=response.len() {
                let part = &response.as_bytes()[..length];
                let has_ended = Head::parse(part).unwrap().is_some_and(|head| head.has_body_in(part));
                assert_eq!(has_ended, length == response.len(), "{response:?} {length}");
            }
        }
    }

    #[test]
    fn chunks_of_a_response_may_break_the_grammar_of_a_request() {
        for text in ["2\nab\n0\n\n", " +2 \r\nab?\r\n0\r\n\r\n", "2;\"\r\nab\r\n0\r\n no field\r\n\r\n"] {
            assert_eq!(join_chunks(text.as_bytes()), (b"ab".to_vec(), true), "{text:?}");
            assert!(ChunkedBody::default().take(text.as_bytes(), &mut Vec::new(), 9).is_err(), "{text:?}");
        }
        assert_eq!(join_chunks(b"2\r\nab\r\nx\r\n0\r\n\r\n"), (b"ab".to_vec(), false));
    }

    proptest! {
        #[test]
        fn later_bytes_never_change_the_verdict_on_a_damaged_response(
            nth in 0..WHOLE.len(),
            damage in prop::collection::vec(any::<(usize, u8)>(), 1..4),
        ) {
            let mut bytes = WHOLE[nth].as_bytes().to_vec();
            for (at, byte) in damage {
                bytes[at % WHOLE[nth].len()] = byte;
            }
            for part in (0..=bytes.len()).map(|length| &bytes[..length]) {
                let verdict = Head::parse(part);
                prop_assert!(verdict == Ok(None) || verdict == Head::parse(&bytes));
                if let Ok(Some(head)) = verdict {
                    prop_assert!(head.body_in(&bytes).starts_with(&head.body_in(part)));
                    prop_assert!(!head.has_body_in(part) || head.has_body_in(&bytes));
                }
            }
        }
    }
}
