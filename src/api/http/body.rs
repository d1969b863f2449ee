//! Transcodes JSON request bodies to msgpack, guided by the expected shape. No tree of values is built, so memory use
//! is proportional to the size of the body.
//!
//! Decoding follows Go's decoder: keys are case-insensitive, unknown keys are skipped, `null` is the zero value of any
//! type, the last duplicate key wins, and input after the value is ignored. Source: Nomad `command/agent/http.go`.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Unexpected, Visitor};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::api::answer::TOO_MANY_ITEMS;
use crate::base::time::GO_EPOCH_SECONDS;
use crate::wire::msgpack::{Decoder, Encoder, Msg};

use super::query::go_duration;

/// Nesting limit for values of no fixed shape.
const MAX_ANY_DEPTH: usize = 32;

/// The expected type of a JSON value.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// A string.
    Text,
    /// A boolean.
    Bool,
    /// An integer from 0 to 2^64 - 1.
    Unsigned,
    /// A duration, in nanoseconds or as a Go duration string.
    Duration,
    /// A duration for which zero selects a default. A zero written as a string is deliberate and becomes one
    /// nanosecond; the number 0 is what programs send when the field is unset.
    Delay,
    /// An RFC 3339 time, converted to Go's binary form.
    Time,
    /// Anything, kept as it is.
    Any,
    /// A list.
    List(&'static Shape),
    /// An object with arbitrary keys.
    Map(&'static Shape),
    /// An object of these fields.
    Struct(Fields),
    /// An object of these fields and no others, each of them once.
    Exact(Fields),
    /// A write's precondition. It may not be repeated or null, and errors name it, because ignoring it would let the
    /// write through. As the value of a [`Shape::Map`], it only refuses null.
    Guard(&'static Shape),
    /// Any value; ignored.
    Skipped,
}

/// Names and shapes of the fields of an object.
pub(super) type Fields = &'static [(&'static str, Shape)];

/// Reads a request's body.
///
/// # Errors
/// The text of a 400.
pub(super) fn decode<T: Msg>(fields: Fields, body: &[u8]) -> Result<T, String> {
    if body.is_empty() {
        return Err("Request body is empty".to_owned());
    }
    let mut e = Encoder { out: Vec::with_capacity(body.len()) };
    let mut json = serde_json::Deserializer::from_slice(without_mark(body));
    let seed = Seed { shape: Shape::Struct(fields), guard: None, quiet: false, depth: 0, e: &mut e };
    seed.deserialize(&mut json).map_err(|error| error.to_string())?;
    decode_transcoded(&e.out)
}

/// Decodes a text that holds exactly one value.
///
/// # Errors
/// The problem and its position, but never the offending value, which may be a secret.
pub(super) fn decode_whole<T: Msg>(shape: Shape, text: &[u8]) -> Result<T, String> {
    let mut e = Encoder::new();
    let mut json = serde_json::Deserializer::from_slice(without_mark(text));
    let seed = Seed { shape, guard: None, quiet: true, depth: 0, e: &mut e };
    seed.deserialize(&mut json).and_then(|()| json.end()).map_err(|error| error.to_string())?;
    decode_transcoded(&e.out)
}

fn decode_transcoded<T: Msg>(msgpack: &[u8]) -> Result<T, String> {
    let decoded = T::decode(&mut Decoder::new(msgpack).within_own_size());
    decoded.map_err(|error| if error.is_over_budget() { TOO_MANY_ITEMS.to_owned() } else { error.to_string() })
}

/// Returns a body without the byte-order mark of the file that it came from.
fn without_mark(body: &[u8]) -> &[u8] {
    &body[encoding_rs::Encoding::for_bom(body).map_or(0, |(_, bytes)| bytes)..]
}

/// Transcodes one JSON value of the given shape into the encoder.
struct Seed<'e> {
    shape: Shape,
    /// The field's name, if the value is a precondition ([`Shape::Guard`]).
    guard: Option<&'static str>,
    /// Whether errors omit numbers and booleans too. They never quote a string, which may be a secret.
    quiet: bool,
    /// Nesting depth within values of no fixed shape.
    depth: usize,
    e: &'e mut Encoder,
}

impl Seed<'_> {
    /// Returns the error for a value of the wrong type.
    fn wrong<E: Error>(&self, found: Unexpected<'_>) -> E {
        let found = match found {
            Unexpected::Bool(_) if self.quiet => Unexpected::Other("truth value"),
            Unexpected::Unsigned(_) | Unexpected::Signed(_) | Unexpected::Float(_) if self.quiet => {
                Unexpected::Other("number")
            }
            Unexpected::Str(_) => Unexpected::Other("string"),
            other => other,
        };
        E::invalid_type(found, self)
    }

    /// An object of known fields.
    fn object<'de, A: MapAccess<'de>>(self, fields: Fields, mut map: A) -> Result<(), A::Error> {
        let is_exact = matches!(self.shape, Shape::Exact(_));
        let (start, mut count, mut once) = (self.e.out.len(), 0, Vec::new());
        while let Some(key) = map.next_key::<String>()? {
            let (name, shape) = match field(fields, &key) {
                Some(found) => found,
                None if is_exact => return Err(unknown(fields, &key)),
                None => ("", Shape::Skipped),
            };
            let (shape, guard) = match shape {
                Shape::Guard(inner) => (*inner, Some(name)),
                other => (other, None),
            };
            if is_exact || guard.is_some() {
                if once.contains(&name) {
                    return Err(A::Error::custom(format_args!("{name} is there twice")));
                }
                once.push(name);
            }
            if matches!(shape, Shape::Skipped) {
                map.next_value::<IgnoredAny>()?;
                continue;
            }
            self.e.str(name);
            map.next_value_seed(Seed { shape, guard, quiet: self.quiet, depth: self.depth, e: self.e })?;
            count += 1;
        }
        insert_header(self.e, start, |e| e.map(count));
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Seed<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<(), D::Error> {
        d.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Seed<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.shape {
            Shape::Text => "a string",
            Shape::Bool => "true or false",
            Shape::Unsigned => "an unsigned integer",
            Shape::Duration | Shape::Delay => "a duration, as a string or in nanoseconds",
            Shape::Time => "a time as RFC 3339 writes it",
            Shape::Any | Shape::Guard(_) | Shape::Skipped => "a value",
            Shape::List(_) => "a list",
            Shape::Map(_) | Shape::Struct(_) | Shape::Exact(_) => "an object",
        })?;
        self.guard.map_or(Ok(()), |name| write!(f, " as {name}"))
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        if self.guard.is_some() {
            return Err(self.wrong(Unexpected::Unit));
        }
        self.e.nil();
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        match self.shape {
            Shape::Bool | Shape::Any => self.e.bool(value),
            _ => return Err(self.wrong(Unexpected::Bool(value))),
        }
        Ok(())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        match (self.shape, i64::try_from(value)) {
            (Shape::Unsigned | Shape::Any, _) => self.e.u64(value),
            (Shape::Duration | Shape::Delay, Ok(nanos)) => self.e.i64(nanos),
            _ => return Err(self.wrong(Unexpected::Unsigned(value))),
        }
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        match self.shape {
            Shape::Duration | Shape::Delay | Shape::Any => self.e.i64(value),
            _ => return Err(self.wrong(Unexpected::Signed(value))),
        }
        Ok(())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        match self.shape {
            Shape::Any => self.e.f64(value),
            // Clients without integers write 1.5e10. A saturating cast, of a number that is whole and small enough.
            #[allow(clippy::cast_possible_truncation)]
            Shape::Duration | Shape::Delay if value.fract() == 0.0 && value.abs() < 9e18 => self.e.i64(value as i64),
            _ => return Err(self.wrong(Unexpected::Float(value))),
        }
        Ok(())
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        match self.shape {
            Shape::Text | Shape::Any => self.e.str(value),
            Shape::Duration | Shape::Delay if value.is_empty() => self.e.i64(0),
            Shape::Duration | Shape::Delay => match go_duration(value) {
                Some(0) if matches!(self.shape, Shape::Delay) => self.e.i64(1),
                Some(nanos) => self.e.i64(nanos),
                None => return Err(E::custom(format_args!("time: invalid duration {value:?}"))),
            },
            Shape::Time => match go_time_of(value) {
                Some(bytes) => self.e.bytes(&bytes),
                None => return Err(E::custom(format_args!("{value:?} is no time as RFC 3339 writes it"))),
            },
            _ => return Err(self.wrong(Unexpected::Str(value))),
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let (shape, depth) = match self.shape {
            Shape::List(element) => (*element, self.depth),
            Shape::Any => (Shape::Any, deeper(self.depth)?),
            _ => return Err(self.wrong(Unexpected::Seq)),
        };
        let (start, mut count, quiet) = (self.e.out.len(), 0, self.quiet);
        while list.next_element_seed(Seed { shape, guard: None, quiet, depth, e: self.e })?.is_some() {
            count += 1;
        }
        insert_header(self.e, start, |e| e.array(count));
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let (each, depth) = match self.shape {
            Shape::Struct(fields) | Shape::Exact(fields) => return self.object(fields, map),
            Shape::Map(value) => (*value, self.depth),
            Shape::Any => (Shape::Any, deeper(self.depth)?),
            _ => return Err(self.wrong(Unexpected::Map)),
        };
        let (each, guard) = match each {
            Shape::Guard(inner) => (*inner, Some("an item's value")),
            other => (other, None),
        };
        // The values of such an object may be a variable's items.
        let (start, mut count, quiet) = (self.e.out.len(), 0, true);
        while map.next_key_seed(Seed { shape: Shape::Text, guard: None, quiet, depth, e: self.e })?.is_some() {
            map.next_value_seed(Seed { shape: each, guard, quiet, depth, e: self.e })?;
            count += 1;
        }
        insert_header(self.e, start, |e| e.map(count));
        Ok(())
    }
}

/// Writes the header of a map or list in front of its contents, which begin at `start`. JSON declares no lengths.
fn insert_header(e: &mut Encoder, start: usize, write: impl FnOnce(&mut Encoder)) {
    let end = e.out.len();
    write(e);
    let header_bytes = e.out.len() - end;
    e.out[start..].rotate_right(header_bytes);
}

fn deeper<E: Error>(depth: usize) -> Result<usize, E> {
    if depth < MAX_ANY_DEPTH { Ok(depth + 1) } else { Err(E::custom("nested too deeply")) }
}

/// The error of a key that an exact object does not have.
fn unknown<E: Error>(fields: Fields, key: &str) -> E {
    let known: Vec<&str> = fields.iter().map(|(name, _)| *name).collect();
    E::custom(format_args!("{key:?} is not known here, but {}", known.join(", ")))
}

/// Finds the field for a key, preferring an exact match to a case-insensitive one.
fn field(fields: Fields, key: &str) -> Option<(&'static str, Shape)> {
    let exact = fields.iter().find(|(name, _)| *name == key);
    exact.or_else(|| fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(key))).copied()
}

/// Converts an RFC 3339 time to Go's binary form, in UTC.
pub(crate) fn go_time_of(text: &str) -> Option<Vec<u8>> {
    // The library takes any character between the date and the time.
    let is_go_time = |time: &OffsetDateTime| time.year() > 0 && matches!(text.get(10..11), Some("T" | "t"));
    let time = OffsetDateTime::parse(text, &Rfc3339).ok().filter(is_go_time)?;
    let seconds = time.unix_timestamp() + GO_EPOCH_SECONDS;
    Some([&[1][..], &seconds.to_be_bytes(), &time.nanosecond().to_be_bytes(), &[0xff, 0xff]].concat())
}
