//! Extracts the audit log's description of a call: the caller and the objects concerned (R8.15).
//!
//! Only known fields of the body are read. Items, SecretIDs, lock IDs and tokens are never returned, and the request's
//! secrets are redacted from error texts.

mod fields;
mod variables;
mod written;

use crate::base::uuid::is_uuid;
use crate::state::State;
use crate::wire::class::ErrorKind;
use crate::wire::msgpack::Decoder;

use self::fields::find_fields;
use super::answer::DEFAULT_NAMESPACE;
use super::auth::identity::{Identity, Verification};
use super::auth::node::is_of_nodes;
use super::{Access, Caller, Ctx, methods};

pub(super) use self::fields::Field;
pub(crate) use self::written::{WrittenObjects, written_ids};

/// Maximum number of objects in the line of a refused request, which anybody can send; any others are only counted.
pub(crate) const MAX_OBJECTS: usize = 64;
/// Maximum number of objects in the line of a request that was authorized.
const MAX_AUTHORIZED_OBJECTS: usize = 65_536;
/// Maximum number of objects that are read from a request by default, and so in the line that announces the call of a
/// client token. Every transaction fits.
const MAX_READ_OBJECTS: usize = 256;
/// Maximum number of secrets that an error text is searched for. With more, the whole text is redacted.
const MAX_SECRETS: usize = 1024;
/// Maximum length of a name in bytes; longer names are truncated.
const MAX_NAME_BYTES: usize = 256;
/// Maximum length of an error text in bytes; longer texts are truncated.
const MAX_ERROR_BYTES: usize = 512;
/// Placeholder for a redacted secret.
const TAKEN_OUT: &str = "<secret>";

/// The part of a method's row that tells the audit log how to read its requests.
#[derive(Clone, Copy)]
pub(super) struct Audit {
    /// The method's own fields. They are read in addition to the common fields, and take precedence.
    fields: &'static [Field],
    /// Whether the method acts in a namespace, so that a request without one is logged as `default`.
    namespaced: bool,
    recorded: Recorded,
}

/// The calls of a method that are recorded besides its writes and denials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Recorded {
    NoOthers,
    /// Every call, because the method changes something outside the log or hands out secrets.
    Always,
    /// Every call, but `audit.enforce` does not hold it: the same data can be read key by key without a line.
    Afterwards,
    /// Every call, with the result `ignored`: the method exists for Nomad's tools, and has no effect.
    AsIgnored,
    /// Lists that have the values of Consul's keys.
    WithValues,
    /// Lists by a management token while a lock is held, because they may have its ID.
    WithLockIds,
}

impl Recorded {
    /// Looks up a method.
    pub(crate) fn of(method: &str) -> Recorded {
        Audit::of(method).recorded
    }

    /// Whether a call is among these. `request` is called only if the answer depends on it.
    pub(crate) fn includes<'a>(self, state: &State, request: impl FnOnce() -> &'a Extract) -> bool {
        match self {
            Recorded::NoOthers => false,
            Recorded::Always | Recorded::Afterwards | Recorded::AsIgnored => true,
            Recorded::WithValues => !request().is_keys_only,
            Recorded::WithLockIds => {
                state.lock_count() > 0
                    && state.token_by_secret(&request().token).is_some_and(|token| token.is_management())
            }
        }
    }
}

/// For a method whose objects and secrets are all in the common fields, or that has none.
pub(super) const COMMON: Audit = Audit::with(&[]);
/// Like [`COMMON`], for a method that acts in a namespace.
pub(super) const NAMESPACED: Audit = COMMON.in_namespace();
/// Like [`COMMON`], for a method whose every call is recorded.
pub(super) const ALWAYS: Audit = COMMON.records(Recorded::Always);
/// For a method that hands out all values below a prefix.
pub(super) const TREE: Audit = Audit::with(&[Field::Name("Prefix")]).records(Recorded::Always);
/// For a method about a session, whose ID is a number rather than a string.
pub(super) const SESSION: Audit = Audit::with(&[Field::Number("ID")]);

impl Audit {
    /// For a method with these fields in addition to the common ones.
    pub(super) const fn with(fields: &'static [Field]) -> Audit {
        Audit { fields, namespaced: false, recorded: Recorded::NoOthers }
    }

    /// For a method that acts in a namespace.
    pub(super) const fn in_namespace(self) -> Audit {
        Audit { namespaced: true, ..self }
    }

    /// Records these calls too, although they succeed without a log entry.
    pub(super) const fn records(self, recorded: Recorded) -> Audit {
        Audit { recorded, ..self }
    }

    /// Looks up a method. One that this build does not know, but forwards as a relay, is read like its family.
    fn of(method: &str) -> Audit {
        let namespaced = ["Variables.", "Holdfast.Variables", "Holdfast.Lock"];
        match methods::row(method) {
            Some(row) => row.audit,
            None if method.starts_with("Session.") => SESSION,
            None if namespaced.iter().any(|prefix| method.starts_with(prefix)) => {
                Audit::with(&[Field::Var, Field::VarOps]).in_namespace()
            }
            None => COMMON,
        }
    }
}

/// The caller of a call and the objects that it concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The accessor of the caller's token, `anonymous`, `acls-disabled`, or `unknown` for an invalid token.
    pub accessor: String,
    /// ID of the calling node, if the caller is a node.
    pub node_id: Option<String>,
    /// Name of the machine, if the token is that of a machine's profile.
    pub(crate) machine: String,
    /// The caller's name, as the history of variables shows it.
    pub(crate) who: String,
    /// The namespace, where the method has one.
    pub namespace: String,
    /// The operation on a variable (`Op`), on Consul's keys (`Verb`) or on a node's drain or eligibility; empty for other methods.
    pub operation: String,
    /// Paths, ids and names.
    pub objects: Vec<String>,
    /// Number of objects omitted from `objects`.
    pub more: usize,
    /// The most entries in `objects`, if that is not [`MAX_READ_OBJECTS`].
    objects_max: Option<usize>,
    secrets: Vec<String>,
}

/// Whether a successful call of a method can leave a line.
pub(super) fn records_success(method: &str) -> bool {
    Recorded::of(method) != Recorded::NoOthers || super::method(method).is_ok_and(|known| known.access == Access::Write)
}

/// Returns the metric label of a denial, or `None` for an error of any other kind.
pub(crate) fn denial_label(kind: ErrorKind) -> Option<&'static str> {
    match kind {
        ErrorKind::Denied => Some("permission denied"),
        ErrorKind::UnknownToken => Some("token not found"),
        ErrorKind::ExpiredToken => Some("token expired"),
        _ => None,
    }
}

/// Identifies the caller of a call and the objects that it concerns.
///
/// A malformed body is read as far as possible, so it has a subject too.
pub(crate) fn subject(method: &str, body: &[u8], state: &State, ctx: &Ctx, caller: &Caller) -> Subject {
    let mut extract = Extract::of(method, body);
    extract.truncate_for_refusal();
    extract.into_subject(method, state, ctx, caller)
}

/// The part of a [`Subject`] that a request's body determines. For a large body, it is read on the handler pool.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Extract {
    subject: Subject,
    pub(crate) token: String,
    is_keys_only: bool,
}

impl Extract {
    /// Reads a request's body.
    pub(crate) fn of(method: &str, body: &[u8]) -> Extract {
        Extract::up_to(None, method, body)
    }

    fn up_to(objects_max: Option<usize>, method: &str, body: &[u8]) -> Extract {
        let audit = Audit::of(method);
        let mut read = Extract { subject: Subject { objects_max, ..Subject::default() }, ..Extract::default() };
        let mut values = Vec::new();
        // Fields before a malformed part are kept.
        let _ = find_fields(&mut Decoder::new(body), audit, &mut values);
        // Lists come last, so that none can push a single name over the limit. A variable overrides the namespace.
        values.sort_by_key(|(field, _)| match field {
            Field::Objects(..) | Field::MapKeys(_) => 2,
            Field::AllNames(_) | Field::Var | Field::KeyOps | Field::VarOps => 1,
            _ => 0,
        });
        for (field, mut value) in values {
            // A handler skips the fields that it does not know, so a malformed one must not hide the others.
            let _ = field.read(&mut value, &mut read);
        }
        if read.subject.namespace.is_empty() && audit.namespaced {
            DEFAULT_NAMESPACE.clone_into(&mut read.subject.namespace);
        }
        read
    }

    /// Keeps as many objects as the line of a successful call without a log command has.
    pub(crate) fn truncate_for_success(&mut self, method: &str) {
        let is_read_in_full = |field: &Field| matches!(field, Field::AllNames(_) | Field::KeyOps);
        if self.subject.objects.len() > MAX_OBJECTS && !Audit::of(method).fields.iter().any(is_read_in_full) {
            self.truncate(MAX_OBJECTS);
        }
    }

    /// Keeps only as many objects as the line of a refused request has.
    pub(crate) fn truncate_for_refusal(&mut self) {
        self.truncate(MAX_OBJECTS);
    }

    /// Names as many objects as the caller may put in a line before its permissions are checked.
    pub(crate) fn resize_for_announcement(&mut self, method: &str, body: &[u8], state: &State, ctx: &Ctx) {
        let limit = match state.token_by_secret(&self.token) {
            _ if !ctx.server.acl_enabled => MAX_AUTHORIZED_OBJECTS,
            Some(token) if token.is_management() => MAX_AUTHORIZED_OBJECTS,
            Some(_) => MAX_READ_OBJECTS,
            None => MAX_OBJECTS,
        };
        // Only a caller that may do anything can make the event loop read a body again.
        if self.subject.more > 0 && self.subject.objects.len() < limit {
            *self = Extract::up_to(Some(limit), method, body);
        }
        self.truncate(limit);
    }

    fn truncate(&mut self, limit: usize) {
        self.subject.more += self.subject.objects.len().saturating_sub(limit);
        self.subject.objects.truncate(limit);
    }

    /// Names the objects of the write's log command instead of those of its request.
    pub(crate) fn set_written(&mut self, written: &WrittenObjects) {
        written.replace_in(&mut self.subject);
    }

    /// Names these objects instead of those of the request. Each keeps its position.
    pub(crate) fn set_objects(&mut self, mut names: Vec<String>) {
        names.iter_mut().for_each(|name| name.truncate(name.floor_char_boundary(MAX_NAME_BYTES)));
        (self.subject.objects, self.subject.more) = (names, 0);
    }

    /// Identifies the caller.
    pub(crate) fn into_subject(self, method: &str, state: &State, ctx: &Ctx, caller: &Caller) -> Subject {
        let Extract { mut subject, token, .. } = self;
        (subject.accessor, subject.node_id) = who(method, &token, state, ctx, caller);
        subject.who = super::auth::name::name_of_accessor(&subject.accessor, state);
        subject.machine = state.machine_of_token(&subject.accessor).unwrap_or_default().to_owned();
        if methods::Row::of(method).of_consul {
            subject.namespace.clone_from(&ctx.server.consul_namespace);
        }
        // People give the secret of a token where its accessor is wanted.
        for object in subject.objects.iter_mut().filter(|it| is_uuid(it) && state.token_by_secret(it).is_some()) {
            subject.secrets.push(std::mem::replace(object, TAKEN_OUT.to_owned()));
        }
        if !token.is_empty() {
            subject.secrets.push(token);
        }
        subject
    }
}

impl Subject {
    /// Returns an error text for the log, truncated and with the request's secrets redacted.
    pub(crate) fn without_secrets(&self, error: &str) -> String {
        if !error.is_empty() && self.secrets.len() > MAX_SECRETS {
            return TAKEN_OUT.to_owned();
        }
        // One pass, because a placeholder may itself contain what the caller gives as a secret.
        let (mut text, mut rest) = (String::new(), error);
        while let Some(next) = rest.chars().next().filter(|_| text.len() < MAX_ERROR_BYTES) {
            let secret_len = self.secrets.iter().filter(|secret| rest.starts_with(*secret)).map(String::len).max();
            let (head, tail) = rest.split_at(secret_len.unwrap_or(next.len_utf8()));
            text.push_str(if secret_len.is_some() { TAKEN_OUT } else { head });
            rest = tail;
        }
        cut(&text, MAX_ERROR_BYTES)
    }

    /// Adds the name in an optional field, unless the field is empty.
    fn add(&mut self, name: &str) {
        if !name.is_empty() {
            self.push(name);
        }
    }

    fn push(&mut self, name: &str) {
        if self.objects.len() < self.objects_max.unwrap_or(MAX_READ_OBJECTS) {
            self.objects.push(cut(name, MAX_NAME_BYTES));
        } else {
            self.more += 1;
        }
    }

    /// Remembers a secret to redact. One more than [`MAX_SECRETS`] suffices to redact a whole text.
    fn add_secret(&mut self, secret: &str) {
        if !secret.is_empty() && self.secrets.len() <= MAX_SECRETS {
            self.secrets.push(secret.to_owned());
        }
    }
}

fn cut(text: &str, most: usize) -> String {
    text.split_at(text.floor_char_boundary(most)).0.to_owned()
}

fn who(method: &str, token: &str, state: &State, ctx: &Ctx, caller: &Caller) -> (String, Option<String>) {
    // A connection authenticates its node only in the node's own calls. All others come from the agent's users.
    let proven = caller.proven_node.as_ref().filter(|_| is_of_nodes(method)).map(|proven| proven.id.to_string());
    if let Some((row, _)) = super::auth::site::link_of(token, state) {
        return (super::auth::site::label_of(&row.link), None);
    }
    if !token.is_empty() {
        if let Some(held) = state.token_by_secret(token) {
            return (held.body.accessor_id.clone(), None);
        }
        if let Some(node) = state.node_by_secret(token) {
            return (String::new(), Some(node.id.to_string()));
        }
        if let Some(identity) = Identity::parse(token)
            && identity.check(state, ctx.signer.as_deref(), ctx.wall) == Verification::Valid
        {
            return (String::new(), Some(identity.node_id().to_owned()));
        }
    }
    let is_anonymous = matches!(token, "" | crate::wire::body::consul_acl::ANONYMOUS_SECRET);
    let accessor = match (ctx.server.acl_enabled, is_anonymous, &proven) {
        (_, _, Some(_)) => "",
        (false, ..) => "acls-disabled",
        (true, true, None) => "anonymous",
        (true, false, None) => "unknown",
    };
    (accessor.to_owned(), proven)
}

#[cfg(test)]
mod tests;
