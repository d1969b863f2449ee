//! `holdfast events` and `holdfast monitor`: print a server's event stream or log until either side ends it.

mod resume;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::Value;

use crate::cli::args::{EventsArgs, Global, MonitorArgs};
use crate::cli::connection::Connection;
use crate::cli::node::resolve::{Purpose, resolve};
use crate::cli::{Context, Exit, Failure, namespace, output};
use crate::console::log_line;
use crate::state::events::{TOPIC_ACL_POLICY, TOPIC_ACL_TOKEN, TOPIC_NODE, TOPIC_SERVICE, TOPIC_VARIABLE};
use crate::wire::body::agent::MonitorRequest;
use crate::wire::body::event::{EventStreamRequest, means_from_now};
use crate::wire::body::status::ServersRequest;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;
use crate::wire::streaming::{EventStreamWrapper, StreamErrWrapper, StreamError};

use self::resume::{Attempt, resume};

/// Maximum time without a message on an event stream. Servers send a heartbeat every 30 s.
const EVENTS_SILENCE_MAX: Duration = Duration::from_secs(75);
/// Maximum time without a message on a log stream, which has no heartbeats in plain-text mode.
const MONITOR_SILENCE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Prints events, one JSON document per line.
///
/// # Errors
/// Fails if the call fails or the server ends the stream and it cannot be resumed.
pub(crate) fn events(
    context: &Context,
    global: &Global,
    out: &mut dyn Write,
    args: &EventsArgs,
) -> Result<Exit, Failure> {
    let mut selectors = args.topic.iter().map(|text| Selector::parse(text)).collect::<Result<Vec<_>, _>>()?;
    for selector in selectors.iter_mut().filter(|one| one.topic == TOPIC_NODE && !one.is_prefix && !one.key.is_empty())
    {
        selector.key = node_id(context, &selector.key)?;
    }
    let mut topics: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Selector { topic, key, is_prefix } in &selectors {
        // Nomad servers and earlier holdfast servers know no prefixes, so the events are selected here.
        topics.entry((*topic).to_owned()).or_default().push(if *is_prefix { "*" } else { key.as_str() }.to_owned());
    }
    if topics.is_empty() {
        topics.insert("*".to_owned(), vec!["*".to_owned()]);
    }
    let selects_here = selectors.iter().any(|selector| selector.is_prefix && !selector.key.is_empty());
    namespace::warn_if_unknown(context, &args.namespace);
    let is_from_now = args.index < 0 || means_from_now(args.index);
    let mut next_index = (is_from_now && context.settings.tls.is_some()).then(|| index_after_now(context)).flatten();
    let mut has_opened = false;
    let mut index = args.index;
    let read_stream = |connection: &Connection, attempt: &mut Attempt| -> Result<Infallible, Failure> {
        let request = EventStreamRequest { topics: topics.clone(), index, query: connection.scope().query() };
        let mut stream = connection.client().open_stream(methods::EventStream, &request)?;
        attempt.opened_at = Some(Instant::now());
        if std::mem::replace(&mut has_opened, true) && is_from_now && next_index.is_none() {
            log_line("warning: the stream has begun anew, so events from the time in between are missing");
        }
        loop {
            index = next_index.unwrap_or(index);
            let message = stream.next(EVENTS_SILENCE_MAX)?.ok_or_else(|| ended(context))?;
            let message = read::<EventStreamWrapper>(&message)?;
            refused(message.error)?;
            attempt.has_message = true;
            let document = message.event.map(|event| event.data.0).unwrap_or_default();
            next_index = index_after(&document).or(next_index);
            let document = if selects_here { selected(document, &selectors) } else { Some(document) };
            if let Some(document) = document.filter(|document| document != b"{}") {
                attempt.print(out, &[document.as_slice(), b"\n"].concat())?;
            }
        }
    };
    resume(Connection::new(context, global, &args.namespace), true, read_stream)
}

/// Returns the index at which a stream continues after `document`; `None` for a heartbeat.
fn index_after(document: &[u8]) -> Option<i64> {
    #[derive(Deserialize)]
    struct Head {
        #[serde(rename = "Index")]
        index: i64,
    }
    serde_json::from_slice::<Head>(document).ok().map(|head| head.index.saturating_add(1))
}

/// Returns the index at which a stream of new events continues if it is lost before its first one.
fn index_after_now(context: &Context) -> Option<i64> {
    let request = ServersRequest { known: 0, query: context.query(), ..Default::default() };
    let reply = context.client().invoke(methods::HoldfastServers, &request).ok()?;
    i64::try_from(reply.index).ok().filter(|last| *last > 0).map(|last| last.saturating_add(1))
}

/// Returns the ID of the node that `text` names. Candidates go to standard error, since the output is the stream.
fn node_id(context: &Context, text: &str) -> Result<String, Failure> {
    Ok(resolve(context, &mut io::stderr(), text, Purpose::Read)?.id)
}

/// The value of one `--topic`.
struct Selector {
    topic: &'static str,
    /// The key, without the `*` of a prefix.
    key: String,
    is_prefix: bool,
}

impl Selector {
    fn parse(text: &str) -> Result<Selector, Failure> {
        let (name, typed) = text.split_once(':').unwrap_or((text, "*"));
        let (topic, key) = (known(name)?, typed.strip_suffix('*').unwrap_or(typed));
        if key.contains('*') {
            return Err(Failure::Usage(format!("--topic {text:?}: a \"*\" can stand only at the end of a key")));
        }
        let is_prefix = key != typed;
        if !is_prefix && (key.is_empty() || key.ends_with('/')) {
            log_line(&format!("warning: --topic {text:?} selects only this exact key: add \"*\" to make it a prefix"));
        }
        Ok(Selector { topic, key: key.to_owned(), is_prefix })
    }

    fn selects(&self, event: &Value) -> bool {
        let others = event.get("FilterKeys").and_then(Value::as_array).into_iter().flatten();
        let mut keys = event.get("Key").into_iter().chain(others).filter_map(Value::as_str);
        (self.topic == "*" || event.get("Topic").and_then(Value::as_str) == Some(self.topic))
            && keys.any(|key| if self.is_prefix { key.starts_with(&self.key) } else { key == self.key })
    }
}

/// Removes the events that no selector selects from a document. Returns `None` if it had events and none is left.
fn selected(document: Vec<u8>, selectors: &[Selector]) -> Option<Vec<u8>> {
    let mut json: Value = serde_json::from_slice(&document).unwrap_or_default();
    let Some(events) = json.get_mut("Events").and_then(Value::as_array_mut) else { return Some(document) };
    let before = events.len();
    events.retain(|event| selectors.iter().any(|selector| selector.selects(event)));
    match events.len() {
        left if left == before => Some(document),
        0 => None,
        _ => Some(json.to_string().into_bytes()),
    }
}

/// Topics for which holdfast servers publish events.
pub(crate) const PUBLISHED_TOPICS: [&str; 6] =
    ["*", TOPIC_NODE, TOPIC_SERVICE, TOPIC_VARIABLE, TOPIC_ACL_TOKEN, TOPIC_ACL_POLICY];
/// Topics that only Nomad servers publish.
const NOMAD_ONLY_TOPICS: [&str; 12] = [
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
pub(crate) fn monitor(
    context: &Context,
    global: &Global,
    out: &mut dyn Write,
    args: &MonitorArgs,
) -> Result<Exit, Failure> {
    let request = MonitorRequest {
        log_level: args.level.clone(),
        log_json: context.json,
        node_id: if args.node.is_empty() { String::new() } else { node_id(context, &args.node)? },
        server_id: args.server.clone(),
        plain_text: true,
        ..MonitorRequest::default()
    };
    let read_stream = |connection: &Connection, attempt: &mut Attempt| -> Result<Infallible, Failure> {
        let request = MonitorRequest { query: connection.scope().query(), ..request.clone() };
        let mut stream = connection.client().open_stream(methods::AgentMonitor, &request)?;
        attempt.opened_at = Some(Instant::now());
        loop {
            let message = stream.next(MONITOR_SILENCE_MAX)?.ok_or_else(|| ended(context))?;
            let message = read::<StreamErrWrapper>(&message)?;
            refused(message.error)?;
            attempt.has_message = true;
            let mut payload = message.payload.map(|payload| payload.0).unwrap_or_default();
            if context.is_terminal {
                let lines: Vec<String> = String::from_utf8_lossy(&payload).split('\n').map(output::clean).collect();
                payload = lines.join("\n").into_bytes();
            }
            attempt.print(out, &payload)?;
        }
    };
    // Without a name, another server would send its own log.
    let is_named = !args.node.is_empty() || !args.server.is_empty();
    resume(Connection::new(context, global, ""), is_named, read_stream)
}

/// Returns the error for a stream that the server ended. A script must be able to tell this from an interrupt.
fn ended(context: &Context) -> Failure {
    let or = if context.settings.tls.is_some() { ", or no longer accepts the certificate" } else { "" };
    Failure::Lost(format!("the server ended the stream: it is stopping or restarting{or}"))
}

fn read<T: Msg>(message: &[u8]) -> Result<T, Failure> {
    T::from_bytes(message).map_err(|error| Failure::Other(format!("message cannot be read: {error}")))
}

/// Converts an error message within a stream into a failure.
fn refused(error: Option<StreamError>) -> Result<(), Failure> {
    match error {
        Some(error) => Err(Failure::Other(output::clean(error.message.trim_end()))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_selects_within_a_document_and_keeps_gaps() {
        let selectors = ["variable:app/*", "Variable:one", "Node"].map(|text| Selector::parse(text).unwrap());
        let left = |document: &str| selected(document.into(), &selectors).map(|text| String::from_utf8(text).unwrap());
        let event = |topic: &str, key: &str| format!(r#"{{"Topic":"{topic}","Key":"{key}"}}"#);
        let of = |events: &[String]| format!(r#"{{"Index":7,"Events":[{}]}}"#, events.join(","));
        let wanted = of(&[event("Variable", "app/a/b"), event("Variable", "one"), event("Node", "n")]);
        for whole in [wanted.as_str(), "{}", r#"{"Index":7,"Events":[],"Gap":{"From":3,"To":7}}"#] {
            assert_eq!(left(whole).as_deref(), Some(whole));
        }
        assert_eq!(left(&of(&[event("Variable", "apple"), event("Variable", "one/x"), event("Job", "app/x")])), None);
        let mixed = left(&of(&[event("Variable", "other"), event("Variable", "app/db")])).unwrap();
        assert!(mixed.contains("app/db") && !mixed.contains("other"), "{mixed}");
        assert!(matches!(Selector::parse("Variable:*/db"), Err(Failure::Usage(_))));
    }
}
