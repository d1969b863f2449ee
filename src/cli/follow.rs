//! `holdfast events` and `holdfast monitor`: print a server's event stream or log until either side ends it.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use crate::cli::args::{EventsArgs, MonitorArgs};
use crate::cli::{Context, Exit, Failure};
use crate::console::log_line;
use crate::state::events::{TOPIC_ACL_POLICY, TOPIC_ACL_TOKEN, TOPIC_NODE, TOPIC_VARIABLE};
use crate::wire::body::agent::MonitorRequest;
use crate::wire::body::event::EventStreamRequest;
use crate::wire::body::query::QueryOptions;
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamErrWrapper, StreamError};

/// Maximum time without a message on an event stream. Servers send a heartbeat every 30 s.
const EVENTS_SILENCE_MAX: Duration = Duration::from_secs(75);
/// Maximum time without a message on a log stream, which has no heartbeats in plain-text mode.
const MONITOR_SILENCE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Prints events, one JSON document per line.
///
/// # Errors
/// Fails if the call fails or the server ends the stream.
pub(crate) fn events(context: &Context, out: &mut dyn Write, args: &EventsArgs) -> Result<Exit, Failure> {
    let mut topics: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for topic in &args.topic {
        let (name, key) = topic.split_once(':').unwrap_or((topic, "*"));
        topics.entry(known(name)?.to_owned()).or_default().push(key.to_owned());
    }
    if topics.is_empty() {
        topics.insert("*".to_owned(), vec!["*".to_owned()]);
    }
    let query = QueryOptions { namespace: args.namespace.clone(), ..context.query() };
    let request = EventStreamRequest { topics, index: args.index, query };
    let mut stream = context.client().stream("Event.Stream", &request)?;
    while let Some(message) = stream.next(EVENTS_SILENCE_MAX)? {
        let message = read::<EventStreamWrapper>(&message)?;
        refused(message.error)?;
        let document = message.event.map(|event| event.data.0).unwrap_or_default();
        if document != b"{}" {
            out.write_all(&document)?;
            out.write_all(b"\n")?;
            out.flush()?;
        }
    }
    Err(ended())
}

/// Topics for which holdfast servers publish events.
pub(crate) const PUBLISHED_TOPICS: [&str; 5] = ["*", TOPIC_NODE, TOPIC_VARIABLE, TOPIC_ACL_TOKEN, TOPIC_ACL_POLICY];
/// Topics that only Nomad servers publish.
const NOMAD_ONLY_TOPICS: [&str; 13] = [
    "ACLAuthMethod",
    "ACLBindingRule",
    "ACLRole",
    "Allocation",
    "CSIPlugin",
    "CSIVolume",
    "Deployment",
    "Evaluation",
    "HostVolume",
    "Job",
    "NodePool",
    "Operator",
    "Service",
];

/// Returns the canonical spelling of a topic, which may be given in any letter case.
fn known(name: &str) -> Result<&'static str, Failure> {
    let is_it = |topic: &&&str| topic.eq_ignore_ascii_case(name);
    if let Some(topic) = PUBLISHED_TOPICS.iter().find(is_it) {
        return Ok(topic);
    }
    if let Some(topic) = NOMAD_ONLY_TOPICS.iter().find(is_it) {
        log_line(&format!("warning: holdfast servers have no events for the topic {topic}"));
        return Ok(topic);
    }
    Err(Failure::Usage(format!("--topic: there is no topic {name:?}, but {}", PUBLISHED_TOPICS.join(", "))))
}

/// Prints lines of a log.
///
/// # Errors
/// As [`events`].
pub(crate) fn monitor(context: &Context, out: &mut dyn Write, args: &MonitorArgs) -> Result<Exit, Failure> {
    let request = MonitorRequest {
        log_level: args.level.clone(),
        log_json: context.json,
        node_id: args.node.clone(),
        server_id: args.server.clone(),
        plain_text: true,
        query: context.query(),
        ..MonitorRequest::default()
    };
    let mut stream = context.client().stream("Agent.Monitor", &request)?;
    while let Some(message) = stream.next(MONITOR_SILENCE_MAX)? {
        let message = read::<StreamErrWrapper>(&message)?;
        refused(message.error)?;
        out.write_all(&message.payload.map(|payload| payload.0).unwrap_or_default())?;
        out.flush()?;
    }
    Err(ended())
}

/// Returns the error for a stream that the server ended. A script must be able to tell this from an interrupt.
fn ended() -> Failure {
    Failure::Lost("the server ended the stream: it is stopping or restarting".to_owned())
}

fn read<T: Msg>(message: &[u8]) -> Result<T, Failure> {
    T::from_bytes(message).map_err(|error| Failure::Other(format!("message cannot be read: {error}")))
}

/// Converts an error message within a stream into a failure.
fn refused(error: Option<StreamError>) -> Result<(), Failure> {
    match error {
        Some(error) => Err(Failure::Other(error.message)),
        None => Ok(()),
    }
}
