//! The outcomes of the handler of a streaming method.

use std::fmt;
use std::sync::Arc;

use crate::api::operator::archive_stream::ArchiveStream;
use crate::state::acl::rules::{Acl, JobCapability, VarCapability};
use crate::state::events::{Event, Payload, TOPIC_SERVICE, TOPIC_VARIABLE};
use crate::state::var::Var;
use crate::state::watch::WatchKey;
use crate::wire::class::ErrorKind;

use super::ToNode;

/// The action that a streaming handler asks the server to take.
#[derive(Clone, Debug, PartialEq)]
pub enum StreamOutcome {
    /// Send one message with an error and close. The bytes are the whole message.
    Refuse(Vec<u8>, ErrorKind),
    /// Event.Stream.
    Events(EventFilter),
    /// Agent.Monitor of this server.
    Monitor(MonitorOptions),
    /// Send these bytes as they are, then close (Operator.SnapshotSave: a message, then the archive).
    Send(Vec<Arc<[u8]>>),
    /// Send this message, then an archive that is too large to hold, then close (Operator.SnapshotSave).
    Download(Arc<[u8]>, ArchiveStream),
    /// Take an archive in frames, then restore it (Operator.SnapshotRestore).
    Restore,
    /// Bridge to a node: open a streaming stream there with this method, send the argument, then pass bytes both ways.
    ToNode(ToNode),
}

/// A subscriber's selection of events.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// Topic and keys; `*` stands for any of either.
    pub(crate) topics: Vec<(String, Vec<String>)>,
    /// The namespace, or `*`.
    pub namespace: String,
    /// Begin at this index; 0 with the oldest still held, below 0 with the next to come.
    pub index: i64,
    /// The token that authorized the subscription. It is checked again when tokens or policies change.
    pub(crate) auth_token: String,
    /// The keys of all that decides the permissions of that token. The server sets them at each check.
    pub(crate) permission_keys: Vec<WatchKey>,
    /// Limits events to the variables that the subscriber may list and the services that it may read; `None` for no
    /// limit.
    pub variables: Option<VariablePermissions>,
}

impl fmt::Debug for EventFilter {
    /// Never shows the token.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EventFilter({:?} in {:?} from {}, {:?})", self.topics, self.namespace, self.index, self.variables)
    }
}

/// A subscriber's permissions on variables and services at the time of subscribing.
#[derive(Clone)]
pub struct VariablePermissions(Acl);

impl VariablePermissions {
    pub(in crate::api) fn of(acl: Acl) -> VariablePermissions {
        VariablePermissions(acl.into_lasting())
    }

    pub(in crate::api) fn may_list(&self, namespace: &str, path: &str) -> bool {
        self.0.allows_variable(namespace, path, VarCapability::List)
    }
}

impl PartialEq for VariablePermissions {
    /// Compares the policies and their rules.
    fn eq(&self, other: &VariablePermissions) -> bool {
        self.0.management == other.0.management && self.0.policies == other.0.policies
    }
}

impl Eq for VariablePermissions {}

impl fmt::Debug for VariablePermissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VariableRights({} policies)", self.0.policies.len())
    }
}

impl EventFilter {
    /// Returns whether an event passes. Called once per event, so an event that matches several keys is sent once.
    pub fn matches(&self, event: &Event) -> bool {
        let namespace = &*event.namespace;
        if !namespace.is_empty() && self.namespace != "*" && self.namespace != namespace {
            return false;
        }
        let hidden = |permissions: &VariablePermissions| match event.topic {
            TOPIC_VARIABLE => !permissions.may_list(namespace, &event.key),
            TOPIC_SERVICE => !permissions.0.allows_jobs(namespace, JobCapability::ReadJob),
            _ => false,
        };
        if self.variables.as_ref().is_some_and(hidden) {
            return false;
        }
        // A key that ends with `*` is a prefix. Nomad knows only `*` alone.
        let is_event = |key: &String| match key.strip_suffix('*') {
            Some(prefix) => event.key.starts_with(prefix),
            None => **key == *event.key || event.filter_keys.iter().any(|other| **key == **other),
        };
        self.topics.iter().any(|(topic, keys)| (topic == "*" || topic == event.topic) && keys.iter().any(is_event))
    }

    /// Returns a copy of a variable's event without its lock and fence, if the subscriber may not see those.
    pub(crate) fn redacted(&self, event: &Event) -> Option<Event> {
        let (Some(VariablePermissions(acl)), Payload::Variable(var, deleted)) = (&self.variables, &event.payload)
        else {
            return None;
        };
        let is_hidden = (var.lock.is_some() || var.fence != 0)
            && !acl.allows_variable(&var.namespace, &var.path, VarCapability::LockRead);
        is_hidden.then(|| {
            let var = Var { lock: None, fence: 0, ..Var::clone(var) };
            Event { payload: Payload::Variable(Arc::new(var), *deleted), ..event.clone() }
        })
    }
}

/// Level and format of a log monitor stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MonitorOptions {
    /// The least severe level that is sent.
    pub(crate) level: log::Level,
    /// Whether lines are JSON objects.
    pub json: bool,
    /// Whether lines are sent without framing.
    pub(crate) plain: bool,
    /// Whether lines include their source file and line.
    pub(crate) location: bool,
}
