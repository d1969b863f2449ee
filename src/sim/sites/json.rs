//! Converts between JSON and msgpack, so that a script can write any request, also one that no type allows.

use serde_json::{Map, Value};

use crate::wire::msgpack::{Decoder, Encoder, Kind, Result, owned};

/// The start of a string that stands for bytes, in hexadecimal digits.
pub(super) const HEX: &str = "hex:";

pub(super) fn encode(value: &Value) -> Vec<u8> {
    owned(|e| write(e, value))
}

fn write(e: &mut Encoder, value: &Value) {
    match value {
        Value::Null => e.nil(),
        Value::Bool(flag) => e.bool(*flag),
        Value::Number(number) => match number.as_u64() {
            Some(number) => e.u64(number),
            None => e.i64(number.as_i64().unwrap_or(0)),
        },
        Value::String(text) => match text.strip_prefix(HEX).and_then(|digits| hex::decode(digits).ok()) {
            Some(bytes) => e.bytes(&bytes),
            None => e.str(text),
        },
        Value::Array(items) => {
            e.array(items.len());
            items.iter().for_each(|item| write(e, item));
        }
        Value::Object(fields) => {
            e.map(fields.len());
            for (name, field) in fields {
                e.str(name);
                write(e, field);
            }
        }
    }
}

/// Reads a value. Bytes become text, as far as they are UTF-8.
pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Value> {
    Ok(match d.kind()? {
        Kind::Nil | Kind::Ext => d.skip().map(|()| Value::Null)?,
        Kind::Bool => d.bool()?.into(),
        Kind::Int => {
            let number = d.raw()?;
            let unsigned = Decoder::new(number).u64().map(Value::from);
            unsigned.or_else(|_| Decoder::new(number).i64().map(Value::from))?
        }
        Kind::Float => d.f64()?.into(),
        Kind::Str => String::from_utf8_lossy(d.bytes()?).into(),
        Kind::Array => (0..d.array()?.unwrap_or(0)).map(|_| decode(d)).collect::<Result<Vec<_>>>()?.into(),
        Kind::Map => {
            let mut fields = Map::new();
            for _ in 0..d.map()?.unwrap_or(0) {
                fields.insert(d.str()?.to_owned(), decode(d)?);
            }
            fields.into()
        }
    })
}
