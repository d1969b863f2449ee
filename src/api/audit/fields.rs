//! Reads the names of objects, and the secrets to redact, from the fields of a request.

use crate::wire::msgpack::{Decoder, Kind, Result};

use super::{Audit, Extract, MAX_AUTHORIZED_OBJECTS, MAX_NAME_BYTES, Recorded, Subject, cut};

/// A top-level field of a request: its key, and the way the audit log reads its value.
#[derive(Clone, Copy)]
pub(in crate::api) enum Field {
    /// A string that names an object.
    Name(&'static str),
    /// A number that names an object.
    Number(&'static str),
    /// A string that must be redacted from error texts.
    Secret(&'static str),
    /// An object: either its name, or a map in which the first of these keys with a value names it.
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
    Ops,
}

/// The fields that are read in every request.
const COMMON_FIELDS: &[Field] = &[
    Field::AuthToken,
    Field::Namespace,
    Field::Op,
    Field::KeysOnly,
    Field::Var,
    Field::Ops,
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
    Field::Objects("Tokens", &["AccessorID", "Name"]),
    Field::Objects("Policies", &["Name"]),
    Field::Objects("Roles", &["ID", "Name"]),
    Field::Objects("ACLRoles", &["ID", "Name"]),
    Field::Objects("Namespaces", &["Name"]),
    Field::Objects("NodePools", &["Name"]),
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
            Field::Ops => "Ops",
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
            Field::Var => read_variable(d, subject)?,
            Field::Ops => each(d, |d| read_op(d, subject))?,
            Field::Name(_) => subject.add(text(d)?),
            Field::Number(_) => subject.add(&d.u64()?.to_string()),
            Field::Secret(_) => subject.secrets.push(text(d)?.to_owned()),
            Field::Object(_, keys) => read_names(d, keys, subject)?,
            Field::Objects(_, keys) => each(d, |d| read_names(d, keys, subject))?,
            Field::AllNames(_) => each(d, |d| d.str().map(|name| subject.add_up_to(MAX_AUTHORIZED_OBJECTS, name)))?,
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
    // Only writes have variables. In a list of variables, one would only falsify the namespace.
    let applies = |field: &&Field| audit.recorded == Recorded::NoOthers || !matches!(field, Field::Var | Field::Ops);
    for _ in 0..d.map()?.unwrap_or(0) {
        let key = d.bytes()?;
        let field =
            audit.fields.iter().chain(COMMON_FIELDS.iter().filter(applies)).find(|field| field.key().as_bytes() == key);
        if let Some(field) = field {
            values.retain(|(known, _)| known.key() != field.key());
            values.push((*field, d.clone()));
        }
        d.skip()?;
    }
    Ok(())
}

fn read_op(d: &mut Decoder<'_>, subject: &mut Subject) -> Result<()> {
    for _ in 0..d.map()?.unwrap_or(0) {
        match d.bytes()? {
            b"Var" => read_variable(d, subject)?,
            b"Key" => subject.add(text(d)?),
            b"Verb" => {
                let verb = cut(text(d)?, MAX_NAME_BYTES);
                let is_only_verb = subject.operation.is_empty() || subject.operation == verb;
                subject.operation = if is_only_verb { verb } else { "several".to_owned() };
            }
            _ => d.skip()?,
        }
    }
    Ok(())
}

fn read_variable(d: &mut Decoder<'_>, subject: &mut Subject) -> Result<()> {
    for _ in 0..d.map()?.unwrap_or(0) {
        match d.bytes()? {
            b"Path" => subject.add(text(d)?),
            // The variable's namespace overrides the request's.
            b"Namespace" => {
                let namespace = text(d)?;
                if !namespace.is_empty() {
                    subject.namespace = cut(namespace, MAX_NAME_BYTES);
                }
            }
            b"Lock" => {
                for _ in 0..d.map()?.unwrap_or(0) {
                    match d.bytes()? {
                        b"ID" => subject.secrets.push(text(d)?.to_owned()),
                        _ => d.skip()?,
                    }
                }
            }
            _ => d.skip()?,
        }
    }
    Ok(())
}

/// Reads an object's name: either a string, or a map that has the name under one of `keys`.
fn read_names(d: &mut Decoder<'_>, keys: &[&str], subject: &mut Subject) -> Result<()> {
    if d.kind()? != Kind::Map {
        return text(d).map(|name| subject.add(name));
    }
    // The first of the keys that is there names the thing.
    let mut best: Option<(usize, String)> = None;
    for _ in 0..d.map()?.unwrap_or(0) {
        let key = d.bytes()?;
        if key == b"SecretID" {
            subject.secrets.push(text(d)?.to_owned());
            continue;
        }
        match keys.iter().position(|wanted| wanted.as_bytes() == key) {
            Some(rank) => {
                let name = text(d)?;
                if !name.is_empty() && best.as_ref().is_none_or(|(held, _)| rank < *held) {
                    best = Some((rank, name.to_owned()));
                }
            }
            None => d.skip()?,
        }
    }
    if let Some((_, name)) = best {
        subject.add(&name);
    }
    Ok(())
}

fn each(d: &mut Decoder<'_>, mut one: impl FnMut(&mut Decoder<'_>) -> Result<()>) -> Result<()> {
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
