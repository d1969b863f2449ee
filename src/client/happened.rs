//! Typed events: what happened, and to which object.

use serde_json::Value;

use crate::client::events::Heard;

/// A typed event.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Happened {
    /// The index of the log entry that caused the event.
    pub index: u64,
    /// The type of the event as the servers name it, such as `NodeRegistration` or `VariableUpdated`.
    pub kind: String,
    /// The object after the event, or before it if the event removed the object.
    pub thing: Thing,
}

/// The object that an event is about.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Thing {
    /// A registered node.
    #[non_exhaustive]
    Node {
        /// The node's ID.
        id: String,
        /// The node's name.
        name: String,
        /// `initializing`, `ready` or `down`.
        status: String,
        /// Whether the node accepts new work.
        is_eligible: bool,
    },
    /// A variable, without its items.
    #[non_exhaustive]
    Variable {
        /// The variable's namespace.
        namespace: String,
        /// The variable's path.
        path: String,
        /// The index of the variable's last change.
        modify_index: u64,
        /// Whether the variable was deleted.
        is_removed: bool,
    },
    /// An ACL token, without its secret.
    #[non_exhaustive]
    Token {
        /// The token's accessor ID.
        accessor_id: String,
        /// The token's name.
        name: String,
    },
    /// An ACL policy.
    #[non_exhaustive]
    Policy {
        /// The policy's name.
        name: String,
    },
    /// An object of a type that this library does not know. Contains the whole event.
    Other(Value),
}

impl Heard {
    /// Returns the events as typed values. The list is empty for a gap.
    pub fn happened(&self) -> Vec<Happened> {
        match self {
            Heard::Events { index, events } => events.iter().map(|event| read(*index, event)).collect(),
            Heard::Gap { .. } => Vec::new(),
        }
    }
}

fn read(index: u64, event: &Value) -> Happened {
    let text = |value: &Value, name: &str| value.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
    let payload = |name: &str| event.get("Payload").and_then(|payload| payload.get(name));
    let thing = match (text(event, "Topic").as_str(), ["Node", "Metadata", "ACLToken", "ACLPolicy"].map(payload)) {
        ("Node", [Some(node), ..]) => Thing::Node {
            id: text(node, "ID"),
            name: text(node, "Name"),
            status: text(node, "Status"),
            is_eligible: text(node, "SchedulingEligibility") == "eligible",
        },
        ("Variable", [_, Some(var), ..]) => Thing::Variable {
            namespace: text(var, "Namespace"),
            path: text(var, "Path"),
            modify_index: var.get("ModifyIndex").and_then(Value::as_u64).unwrap_or_default(),
            is_removed: payload("Deleted").and_then(Value::as_bool).unwrap_or_default(),
        },
        ("ACLToken", [_, _, Some(token), _]) => {
            Thing::Token { accessor_id: text(token, "AccessorID"), name: text(token, "Name") }
        }
        ("ACLPolicy", [.., Some(policy)]) => Thing::Policy { name: text(policy, "Name") },
        _ => Thing::Other(event.clone()),
    };
    Happened { index, kind: text(event, "Type"), thing }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn known_topics_are_typed_and_unknown_ones_are_preserved() {
        let of = |topic: &str, payload: Value| json!({"Topic": topic, "Type": "T", "Payload": payload});
        let strange = of("Job", json!({"Job": {}}));
        let events = vec![
            of(
                "Node",
                json!({"Node": {"ID": "n", "Name": "a", "Status": "ready", "SchedulingEligibility": "eligible"}}),
            ),
            of(
                "Variable",
                json!({"Metadata": {"Namespace": "default", "Path": "p", "ModifyIndex": 7}, "Deleted": true}),
            ),
            of("ACLToken", json!({"ACLToken": {"AccessorID": "t", "Name": "ci"}})),
            of("ACLPolicy", json!({"ACLPolicy": {"Name": "read"}})),
            strange.clone(),
        ];
        let owned = str::to_owned;
        let things: Vec<Thing> =
            Heard::Events { index: 9, events }.happened().into_iter().map(|happened| happened.thing).collect();
        let expected = [
            Thing::Node { id: owned("n"), name: owned("a"), status: owned("ready"), is_eligible: true },
            Thing::Variable { namespace: owned("default"), path: owned("p"), modify_index: 7, is_removed: true },
            Thing::Token { accessor_id: owned("t"), name: owned("ci") },
            Thing::Policy { name: owned("read") },
            Thing::Other(strange),
        ];
        assert_eq!(things, expected);
        assert_eq!(Heard::Gap { from: 1, to: 2 }.happened(), []);
    }
}
