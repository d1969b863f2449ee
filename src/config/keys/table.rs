//! Derives a struct from its rows, together with the code that lists, reads, compares and shows its keys.

use std::any::Any;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::Key;
use crate::base::host::TrustedOrigin;
use crate::base::network::Network;
use crate::base::service::{CheckDefinition, Definition};
use crate::base::time::format_duration;
use crate::config::consul::{Admit, DefaultPolicy};
use crate::config::reader::Values;
use crate::config::{Url, path_text};

/// A struct that `table!` has declared.
pub(in crate::config) trait Table: Sized {
    /// Appends the definitions of its keys.
    fn list_keys(keys: &mut Vec<Key>);
    /// Takes each key's value or default. A field that is no key gets the default of its type.
    fn read(values: &Values) -> Self;
    /// Appends the name and the value of each key.
    fn list_values<'a>(&'a self, all: &mut Vec<(&'static str, &'a dyn Setting)>);
    /// Restores the keys that a reload does not apply to their values in `running`.
    fn keep_fixed(&mut self, running: &Self);
}

/// Declares a struct of rows, and implements [`Table`] for it. The parent module describes the form of a row.
macro_rules! table {
    (@key $keys:ident, $type:ty, $meaning:expr) => {};
    (@key $keys:ident, $type:ty, $meaning:expr, table) => { <$type>::list_keys($keys) };
    (@key $keys:ident, $type:ty, $meaning:expr,
        ($name:literal, $kind:expr, $default:expr, $reload:ident, $halves:ident $(, $shown:literal)?)) => {
        $keys.push(Key {
            name: $name,
            kind: $kind,
            default: $default,
            on_reload: OnReload::$reload,
            halves: Halves::$halves,
            shown_as: concat!($($shown)?),
            meaning: $meaning.trim_start(),
        })
    };

    (@read $values:ident) => { Default::default() };
    (@read $values:ident, table) => { Table::read($values) };
    (@read $values:ident, ($name:literal, $($rest:tt)*)) => { Setting::read($values, $name) };

    (@value $all:ident, $field:expr, table) => { $field.list_values($all) };
    (@value $all:ident, $field:expr, ($name:literal, $($rest:tt)*)) => { $all.push(($name, &$field as &dyn Setting)) };

    (@keep $new:expr, $old:expr, table) => { $new.keep_fixed(&$old) };
    (@keep $new:expr, $old:expr, ($name:literal, $kind:expr, $default:expr, $reload:ident, $($rest:tt)*)) => {
        if OnReload::$reload != OnReload::Applied {
            $new.clone_from(&$old);
        }
    };

    ($(#[$attribute:meta])* $vis:vis struct $table:ident {
        $($(#[doc = $doc:literal])* $field_vis:vis $field:ident: $type:ty $(= $row:tt)?;)*
    }) => {
        $(#[$attribute])*
        $vis struct $table {
            $($(#[doc = $doc])* $field_vis $field: $type,)*
        }

        impl Table for $table {
            fn list_keys(keys: &mut Vec<Key>) {
                $(table!(@key keys, $type, concat!($($doc),*) $(, $row)?);)*
            }

            fn read(values: &Values) -> Self {
                $table { $($field: table!(@read values $(, $row)?),)* }
            }

            fn list_values<'a>(&'a self, all: &mut Vec<(&'static str, &'a dyn Setting)>) {
                $($(table!(@value all, self.$field, $row);)?)*
            }

            fn keep_fixed(&mut self, running: &Self) {
                $($(table!(@keep self.$field, running.$field, $row);)?)*
            }
        }
    };
}
pub(super) use table;

/// The keys of one role or engine. `assemble` drops them for another, and a reload can neither add nor drop them.
impl<T: Table + Clone> Table for Option<T> {
    fn list_keys(keys: &mut Vec<Key>) {
        T::list_keys(keys);
    }

    fn read(values: &Values) -> Self {
        Some(T::read(values))
    }

    fn list_values<'a>(&'a self, all: &mut Vec<(&'static str, &'a dyn Setting)>) {
        if let Some(table) = self {
            table.list_values(all);
        }
    }

    fn keep_fixed(&mut self, running: &Self) {
        match (self, running) {
            (Some(new), Some(old)) => new.keep_fixed(old),
            (new, old) => new.clone_from(old),
        }
    }
}

/// A type that the field of a key may have.
pub(in crate::config) trait Setting: Any {
    fn read(values: &Values, name: &str) -> Self
    where
        Self: Sized;
    /// Returns the value for `/v1/agent/self`.
    fn to_json(&self) -> Value;
    fn equals(&self, other: &dyn Any) -> bool;
}

/// Implements [`Setting`] for each type, given a function that reads it and one that shows it.
macro_rules! settings {
    ($($type:ty: $read:expr, $show:expr;)*) => {
        $(impl Setting for $type {
            fn read(values: &Values, name: &str) -> Self {
                let read: fn(&Values, &str) -> Self = $read;
                read(values, name)
            }

            fn to_json(&self) -> Value {
                let show: fn(&Self) -> Value = $show;
                show(self)
            }

            fn equals(&self, other: &dyn Any) -> bool {
                other.downcast_ref::<Self>() == Some(self)
            }
        })*
    };
}

settings! {
    bool: Values::flag, plain;
    u64: Values::number, plain;
    usize: Values::size, plain;
    f64: Values::rate, plain;
    Duration: Values::span, |span| format_duration(*span).into();
    String: |values, name| values.text(name).unwrap_or_default(), plain;
    Option<String>: Values::text, plain;
    Vec<String>: Values::list, plain;
    PathBuf: |values, name| values.path(name).unwrap_or_default(), |path| path.to_string_lossy().into();
    Option<PathBuf>: Values::path, |path| path_text(path).into();
    Option<IpAddr>: Values::ip, plain;
    SocketAddr: Values::listen, plain;
    Option<SocketAddr>: Values::set_listen, plain;
    Vec<SocketAddr>: Values::listens, plain;
    Vec<Network>: |values, name| values.networks(name).unwrap_or_default(), |all| texts(all);
    Option<Vec<Network>>: Values::networks, |all| all.as_deref().map(texts).into();
    Vec<TrustedOrigin>: Values::origins, |all| texts(all);
    Vec<(String, Vec<String>)>: Values::lists_below, |all| json!(all.iter().cloned().collect::<BTreeMap<_, _>>());
    BTreeMap<String, String>: Values::texts_below, plain;
    Admit: |values, name| Admit::of(values.text(name).as_deref()), word;
    DefaultPolicy: |values, name| DefaultPolicy::of(values.text(name).as_deref()), word;
    // These may contain credentials.
    Option<Url>: |values, name| values.text(name).map(Url), |_| Value::Null;
    Vec<Definition>: Values::services, |_| Value::Null;
    Vec<CheckDefinition>: Values::checks, |_| Value::Null;
}

fn plain(value: &impl serde::Serialize) -> Value {
    json!(value)
}

fn texts(all: &[impl ToString]) -> Value {
    all.iter().map(ToString::to_string).collect()
}

/// Returns the word of a choice, which is the name of its variant.
fn word(choice: &impl std::fmt::Debug) -> Value {
    format!("{choice:?}").to_lowercase().into()
}
