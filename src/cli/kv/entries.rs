//! Reads a file in the format of `consul kv export`, one entry at a time.

use std::io::{self, BufReader, Read};
use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

use crate::api::kv::check_key;
use crate::api::kv::encoding::decode_value;
use crate::cli::Failure;
use crate::cli::consul::Fields;
use crate::cli::input::{self, Rereadable};
use crate::cli::text::Text;
use crate::config::CONSUL_VALUE_BYTES_MAX;
use crate::wire::body::kv::KvOperation;
use crate::wire::entry::kv::KvVerb;
use crate::wire::msgpack::Bytes;

use super::operation;

const TRUNCATED: &str = "the file is truncated: export it again";

/// Opens a file or, as `consul kv import` does, `@FILE` or the argument itself. Returns its name too.
pub(in crate::cli) fn open(argument: &Path) -> Result<(String, Rereadable), Failure> {
    let typed = argument.to_str().filter(|_| !argument.exists()).unwrap_or_default();
    if typed.trim_start().starts_with(['[', '{']) {
        return Ok(("the argument".to_owned(), Rereadable::copying(Box::new(io::Cursor::new(typed.to_owned())))));
    }
    let file = typed.strip_prefix('@').map_or(argument, Path::new);
    Ok((input::name(file).display().to_string(), Rereadable::open(file)?))
}

/// The writes in an export, which are read one at a time.
pub(in crate::cli) struct Entries<'a> {
    text: Text<BufReader<&'a mut Rereadable>>,
    /// The start and the end of each error.
    frame: (&'a str, &'static str),
    count: usize,
    is_over: bool,
}

impl<'a> Entries<'a> {
    pub(in crate::cli) fn new(
        name: &'a str,
        source: &'a mut Rereadable,
        consequence: &'static str,
    ) -> Result<Entries<'a>, Failure> {
        let source = source.rewound().map_err(|error| Failure::Usage(format!("{name}: {error}")))?;
        Ok(Entries { text: Text::new(BufReader::new(source)), frame: (name, consequence), count: 0, is_over: false })
    }

    /// Returns the next byte that is not white space.
    fn token(&mut self) -> Result<Option<u8>, String> {
        loop {
            match self.text.next_byte().map_err(|error| format!("line {}: {error}", self.text.line))? {
                Some(byte) if byte.is_ascii_whitespace() => {}
                other => return Ok(other),
            }
        }
    }

    fn read(&mut self) -> Result<Option<KvOperation>, String> {
        self.text.bytes_left = 2 * CONSUL_VALUE_BYTES_MAX;
        let first = match (self.count, self.token()?) {
            (0, Some(b'[')) | (1.., Some(b',')) => self.token()?,
            (0, _) => return Err("it must be a list of keys".to_owned()),
            (_, end @ (Some(b']') | None)) => return self.end(end),
            (count, _) => return Err(format!("line {}: a comma must follow entry {count}", self.text.line)),
        };
        if first.is_none() || (self.count == 0 && first == Some(b']')) {
            return self.end(first);
        }
        self.count += 1;
        if first != Some(b'{') {
            return Err(format!("line {}: entry {} must be an object with a key", self.text.line, self.count));
        }
        // The parser does not read past the closing brace of an object.
        let item = Value::deserialize(&mut serde_json::Deserializer::from_reader(b"{".chain(&mut self.text)));
        let item = item.map_err(|error| match self.text.line {
            line if error.is_eof() => format!("line {line}: {TRUNCATED}"),
            line if error.is_io() => format!("line {line}: {}", io::Error::from(error)),
            line => format!("line {line}: entry {} is not valid JSON", self.count),
        })?;
        imported(&item).map(Some).map_err(|why| format!("entry {}: {why}", self.count))
    }

    /// Checks that the list ends with `last`, and that nothing follows it.
    fn end(&mut self, last: Option<u8>) -> Result<Option<KvOperation>, String> {
        match (last, self.token()?) {
            (None, _) => Err(format!("line {}: {TRUNCATED}", self.text.line)),
            (_, None) => Ok(None),
            _ => Err(format!("line {}: something follows the list", self.text.line)),
        }
    }
}

impl Iterator for Entries<'_> {
    type Item = Result<KvOperation, Failure>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = if self.is_over { None } else { self.read().transpose() };
        self.is_over = !matches!(next, Some(Ok(_)));
        let (name, consequence) = self.frame;
        Some(next?.map_err(|why| Failure::Usage(format!("{name}: {why}{consequence}"))))
    }
}

/// Converts an entry of an export to a write.
fn imported(item: &Value) -> Result<KvOperation, String> {
    let key = item.field("key").as_str().ok_or("\"key\" is missing")?;
    check_key(key, false)?;
    if ["namespace", "partition"]
        .iter()
        .any(|name| item.field(name).as_str().is_some_and(|of| !matches!(of, "" | "default")))
    {
        return Err(format!("{key:?} is in a Consul namespace or partition, which holdfast does not have"));
    }
    let flags = if item.field("flags").is_null() { Some(0) } else { item.field("flags").as_u64() };
    let flags = flags.ok_or_else(|| format!("the flags of {key:?} are not a 64-bit number"))?;
    let value = if item.field("value").is_null() { Some("") } else { item.field("value").as_str() };
    let value = value.and_then(|text| decode_value(text.as_bytes()));
    let value = value.ok_or_else(|| format!("the value of {key:?} is not in base64"))?;
    if value.len() > CONSUL_VALUE_BYTES_MAX {
        return Err(format!(
            "the value of {key:?} has {} bytes, and the limit is {CONSUL_VALUE_BYTES_MAX}",
            value.len()
        ));
    }
    Ok(KvOperation { value: Bytes(value), flags, ..operation(KvVerb::Set, key, None) })
}
