//! Reads JSON into the values of HCL.

use std::cell::Cell;
use std::fmt;

use super::{Item, MAX_NESTING, Parsed, Value};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

pub(super) fn read_json(text: &str) -> Parsed<Vec<Item>> {
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let keys = Cell::new(0);
    let value = JsonSeed { depth: 0, keys: &keys }.deserialize(&mut deserializer);
    let value = value.and_then(|value| deserializer.end().map(|()| value)).map_err(|error| error.to_string())?;
    match value {
        Value::Object(items) => Ok(items),
        _ => Err("root should be an object".to_owned()),
    }
}

/// Reads a JSON value with all the keys of its objects, in their order, also those that come twice.
#[derive(Clone, Copy)]
pub(super) struct JsonSeed<'c> {
    pub(super) depth: usize,
    /// Number of keys read so far.
    pub(super) keys: &'c Cell<usize>,
}

impl JsonSeed<'_> {
    fn deeper<E: serde::de::Error>(self) -> Result<Self, E> {
        if self.depth > MAX_NESTING {
            return Err(E::custom(format_args!("nested more than {MAX_NESTING} deep")));
        }
        Ok(JsonSeed { depth: self.depth + 1, ..self })
    }
}

impl<'de> DeserializeSeed<'de> for JsonSeed<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for JsonSeed<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Text(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(Value::Text(value.to_owned()))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let inner = self.deeper()?;
        let mut values = Vec::new();
        while let Some(value) = seq.next_element_seed(inner)? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let inner = self.deeper()?;
        let mut items = Vec::new();
        while let Some(key) = map.next_key::<String>()? {
            let at = self.keys.get();
            self.keys.set(at + 1);
            items.push(Item { keys: vec![key], is_block: false, value: map.next_value_seed(inner)?, at });
        }
        Ok(Value::Object(items))
    }
}
