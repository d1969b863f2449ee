//! Reads the names of objects, and the secrets to redact, from the fields of a request.
//!
//! A line must name what the handler acts on, so this module reads a struct as a handler does: from a map or from an
//! array, and with the last value of a repeated key.

use crate::api::answer::namespace_or_default;
use crate::wire::msgpack::{Decoder, Kind, Result};

use super::variables::CommonNamespace;
use super::{Audit, Extract, MAX_AUTHORIZED_OBJECTS, MAX_NAME_BYTES, Subject, cut};

/// A top-level field of a request: its key, and the way the audit log reads its value.
#[derive(Clone, Copy)]
pub(in crate::api) enum Field {
    /// A string that names an object.
    Name(&'static str),
    /// A number that names an object.
    Number(&'static str),
    /// A string that must be redacted from error texts.
    Secret(&'static str),
    /// An object: either its name, or a struct that begins with these fields, which include the [`NAMING_KEYS`] it has.
    Object(&'static str, &'static [&'static str]),
    /// A list of objects, each read like [`Field::Object`].
    Objects(&'static str, &'static [&'static str]),
    /// A list of the names of secrets that a management token fetches, which a successful call's line has in full.
    AllNames(&'static str),
    /// A map whose keys name objects.
    MapKeys(&'static str),
    /// The caller's token. This variant and the following ones are named after their keys.
    AuthToken,
    Namespace,
    Op,
    KeysOnly,
    Var,
    /// Operations on Consul's keys, under the key `Ops`.
    KeyOps,
    /// Operations on variables, under the key `Ops`.
    VarOps,
}

/// The fields that can name an object. The first one with a value counts.
const NAMING_KEYS: [&str; 4] = ["AccessorID", "ID", "Name", "Key"];

/// The fields that are read in every request.
const COMMON_FIELDS: &[Field] = &[
    Field::AuthToken,
    Field::Namespace,
    Field::Op,
    Field::KeysOnly,
    Field::Name("Path"),
    Field::Name("NodeID"),
    Field::Name("AccessorID"),
    Field::Name("Name"),
    Field::Name("RoleName"),
    Field::Name("RoleID"),
    Field::Name("KeyID"),
    Field::Name("ID"),
    Field::Secret("LockID"),
    Field::Secret("BootstrapSecret"),
    Field::Secret("SecretID"),
    Field::Secret("OneTimeSecretID"),
    Field::Object("Node", &["ID"]),
    Field::Objects("Tokens", &["AccessorID", "SecretID", "Name"]),
    Field::Objects("Policies", &["Name"]),
    Field::Objects("Roles", &["ID", "Name"]),
    Field::Objects("ACLRoles", &["ID", "Name"]),
    Field::Objects("Namespaces", &["Name"]),
    Field::Objects("NodePools", &["CreateIndex", "Description", "Hash", "Meta", "ModifyIndex", "Name"]),
    Field::Objects("NodeIDs", &[]),
    Field::Objects("Names", &[]),
    Field::Objects("AccessorIDs", &[]),
    Field::Objects("AccessorIDS", &[]),
    Field::Objects("ACLRoleIDs", &[]),
    Field::Objects("PolicyNames", &[]),
];

impl Field {
    fn key(self) -> &'static str {
        match self {
            Field::Name(key) | Field::Number(key) | Field::Secret(key) | Field::MapKeys(key) => key,
            Field::Object(key, _) | Field::Objects(key, _) | Field::AllNames(key) => key,
            Field::AuthToken => "AuthToken",
            Field::Namespace => "Namespace",
            Field::Op => "Op",
            Field::KeysOnly => "KeysOnly",
            Field::Var => "Var",
            Field::KeyOps | Field::VarOps => "Ops",
        }
    }

    /// Reads the field's value into `extract`.
    pub(super) fn read(self, d: &mut Decoder<'_>, extract: &mut Extract) -> Result<()> {
        let Extract { subject, token, is_keys_only } = extract;
        match self {
            Field::AuthToken => *token = d.str()?.to_owned(),
            Field::Namespace => subject.namespace = cut(d.str()?, MAX_NAME_BYTES),
            Field::Op => subject.operation = cut(d.str()?, MAX_NAME_BYTES),
            Field::KeysOnly => *is_keys_only = d.bool()?,
            Field::Var => add_variables(subject, [read_variable(d)?].into_iter()),
            Field::KeyOps => each(d, |d| read_key_op(d, subject))?,
            Field::VarOps => add_variables(subject, variables_of_ops(d.clone())?),
            Field::Name(_) => subject.add(text(d)?),
            Field::Number(_) => subject.add(&d.u64()?.to_string()),
            Field::Secret(_) => subject.add_secret(text(d)?),
            Field::Object(_, keys) => read_names(d, keys, subject)?,
            Field::Objects(_, keys) => each(d, |d| read_names(d, keys, subject))?,
            Field::AllNames(_) => {
                subject.objects_max = Some(MAX_AUTHORIZED_OBJECTS);
                each(d, |d| d.str().map(|name| subject.add(name)))?;
            }
            Field::MapKeys(_) => {
                for _ in 0..d.map()?.unwrap_or(0) {
                    subject.add(d.str()?);
                    d.skip()?;
                }
            }
        }
        Ok(())
    }
}

/// Adds the known fields of a request to `values`. Of a repeated field, the last value counts, as it does for a handler.
pub(super) fn find_fields<'a>(d: &mut Decoder<'a>, audit: Audit, values: &mut Vec<(Field, Decoder<'a>)>) -> Result<()> {
    for _ in 0..d.map()?.unwrap_or(0) {
        let key = d.bytes()?;
        if let Some(field) = audit.fields.iter().chain(COMMON_FIELDS).find(|field| field.key().as_bytes() == key) {
            values.retain(|(known, _)| known.key() != field.key());
            values.push((*field, d.clone()));
        }
        d.skip()?;
    }
    Ok(())
}

fn read_key_op(d: &mut Decoder<'_>, subject: &mut Subject) -> Result<()> {
    let (mut verb, mut name) = ("", "");
    each_field(d, &["Verb", "Key"], |key, d| match key {
        b"Verb" => text(d).map(|text| verb = text),
        b"Key" => text(d).map(|text| name = text),
        _ => d.skip(),
    })?;
    // An empty key is named too: as a prefix, it stands for all keys.
    subject.push(name);
    let is_only_verb = subject.operation.is_empty() || subject.operation == verb;
    subject.operation = cut(if is_only_verb { verb } else { "several" }, MAX_NAME_BYTES);
    Ok(())
}

/// The fields of a variable that the audit log reads.
#[derive(Clone, Default)]
struct VariableFields<'a> {
    namespace: &'a str,
    path: &'a str,
    lock_id: &'a str,
}

fn add_variables<'a>(subject: &mut Subject, variables: impl Iterator<Item = VariableFields<'a>> + Clone) {
    // A variable's namespace overrides the request's.
    let of_request = namespace_or_default(&subject.namespace).to_owned();
    let namespace_of = |var: &VariableFields<'a>| if var.namespace.is_empty() { &*of_request } else { var.namespace };
    let Some(common) = CommonNamespace::of(variables.clone().map(|var| namespace_of(&var))) else { return };
    subject.namespace = cut(common.text(), MAX_NAME_BYTES);
    for var in variables {
        subject.add(&common.name(namespace_of(&var), var.path));
        subject.add_secret(var.lock_id);
    }
}

/// Returns the variables of a list of operations, up to the first malformed one. Nothing is collected, because a list
/// can have an element for each byte of the request.
fn variables_of_ops<'a>(mut d: Decoder<'a>) -> Result<impl Iterator<Item = VariableFields<'a>> + Clone> {
    Ok((0..d.array()?.unwrap_or(0)).map_while(move |_| read_variable_op(&mut d).ok()))
}

fn read_variable_op<'a>(d: &mut Decoder<'a>) -> Result<VariableFields<'a>> {
    let mut var = VariableFields::default();
    each_field(d, &["Op", "Var"], |key, d| if key == b"Var" { read_variable(d).map(|it| var = it) } else { d.skip() })?;
    Ok(var)
}

fn read_variable<'a>(d: &mut Decoder<'a>) -> Result<VariableFields<'a>> {
    let mut var = VariableFields::default();
    each_field(d, &["Namespace", "Path", "Lock"], |key, d| match key {
        b"Namespace" => text(d).map(|text| var.namespace = text),
        b"Path" => text(d).map(|text| var.path = text),
        b"Lock" => {
            each_field(d, &["ID"], |key, d| if key == b"ID" { text(d).map(|id| var.lock_id = id) } else { d.skip() })
        }
        _ => d.skip(),
    })?;
    Ok(var)
}

/// Reads an object's name: either a string, or a struct that begins with the fields `order`.
fn read_names(d: &mut Decoder<'_>, order: &[&str], subject: &mut Subject) -> Result<()> {
    if !matches!(d.kind()?, Kind::Map | Kind::Array) {
        return text(d).map(|name| subject.add(name));
    }
    let mut names = NAMING_KEYS.map(|key| (key, ""));
    each_field(d, order, |key, d| match names.iter_mut().find(|(known, _)| known.as_bytes() == key) {
        Some((known, name)) if order.contains(known) => text(d).map(|text| *name = text),
        _ if key == b"SecretID" => text(d).map(|secret| subject.add_secret(secret)),
        _ => d.skip(),
    })?;
    subject.add(names.into_iter().map(|(_, name)| name).find(|name| !name.is_empty()).unwrap_or_default());
    Ok(())
}

/// Calls `one` with the key of each field of a struct, to read or skip its value. In the form of an array, the first
/// fields have the keys `order`, and the others an empty key.
fn each_field<'a>(
    d: &mut Decoder<'a>,
    order: &[&str],
    mut one: impl FnMut(&[u8], &mut Decoder<'a>) -> Result<()>,
) -> Result<()> {
    match d.kind()? {
        Kind::Map => (0..d.map()?.unwrap_or(0)).try_for_each(|_| one(d.bytes()?, d)),
        Kind::Array => {
            let keys = order.iter().chain(std::iter::repeat(&""));
            keys.take(d.array()?.unwrap_or(0)).try_for_each(|key| one(key.as_bytes(), d))
        }
        _ => d.skip(),
    }
}

fn each<'a>(d: &mut Decoder<'a>, mut one: impl FnMut(&mut Decoder<'a>) -> Result<()>) -> Result<()> {
    if d.kind()? != Kind::Array {
        return d.skip();
    }
    for _ in 0..d.array()?.unwrap_or(0) {
        one(d)?;
    }
    Ok(())
}

/// Reads a string. A value of any other type counts as an empty one.
fn text<'a>(d: &mut Decoder<'a>) -> Result<&'a str> {
    match d.kind()? {
        Kind::Str => d.str(),
        _ => d.skip().map(|()| ""),
    }
}
