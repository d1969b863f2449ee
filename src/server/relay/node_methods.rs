//! Stubs for the methods that servers call on the nodes behind a relay.
//!
//! Agents have many methods that holdfast lacks, and each release of Nomad may add some. A relay passes these calls on
//! unread, so it needs no more of a method than its name.

use std::collections::BTreeMap;

use crate::api::outcome::{Outcome, Reply, StreamOutcome};
use crate::api::{self, Access, Method, StreamingMethod, UnknownMethod, Weight};
use crate::wire::class::ErrorKind;

use super::node_sessions::NO_PATH;

/// Maximum number of stubs, and the maximum length of a name. Like the built-in methods, stubs are never freed.
const STUBS_MAX: usize = 1024;
const NAME_BYTES_MAX: usize = 128;

/// The streaming methods of Nomad that holdfast lacks, and that an agent calls on a server for another node.
const NOMAD_STREAMS: [&str; 1] = ["Agent.MonitorExport"];

/// A method as a call and as a streaming call.
#[derive(Debug)]
struct Stub {
    unary: Method,
    streaming: StreamingMethod,
}

/// The stubs made so far, by name.
#[derive(Debug, Default)]
pub(in crate::server) struct NodeMethods {
    by_name: BTreeMap<&'static str, &'static Stub>,
}

impl NodeMethods {
    /// Returns the method of a server's call to a node.
    pub(in crate::server) fn unary(&mut self, name: &str) -> Result<&'static Method, UnknownMethod> {
        self.stub(name).map(|stub| &stub.unary)
    }

    /// Returns the method of a streaming call that a relay has received, from a server if `is_for_node` is true.
    pub(in crate::server) fn streaming(
        &mut self,
        name: &str,
        is_for_node: bool,
    ) -> Result<&'static StreamingMethod, UnknownMethod> {
        if is_for_node || NOMAD_STREAMS.contains(&name) {
            self.stub(name).map(|stub| &stub.streaming)
        } else {
            api::streaming_method(name)
        }
    }

    fn stub(&mut self, name: &str) -> Result<&'static Stub, UnknownMethod> {
        if let Some(stub) = self.by_name.get(name) {
            return Ok(stub);
        }
        if name.len() > NAME_BYTES_MAX {
            return Err(UnknownMethod(format!("the name of the method is longer than {NAME_BYTES_MAX} bytes")));
        }
        if self.by_name.len() >= STUBS_MAX {
            return Err(UnknownMethod(format!("the relay passes on no more than {STUBS_MAX} different methods")));
        }
        let name: &'static str = Box::leak(name.into());
        // A call of this class is never repeated, and its result says nothing about the relay's health.
        let access = Access::AnyServer;
        let unary = Method {
            name,
            access,
            weight: Weight::Light,
            heartbeat: false,
            run: |_, _, _| Outcome::Reply(Reply::error(ErrorKind::NoPathToNode, NO_PATH)),
        };
        let streaming = StreamingMethod {
            name,
            access,
            run: |request, _, _| {
                StreamOutcome::Refuse(api::stream_error(request.method, NO_PATH), ErrorKind::NoPathToNode)
            },
            may_go_on: |_, _, _| true,
        };
        Ok(self.by_name.entry(name).or_insert(Box::leak(Box::new(Stub { unary, streaming }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_add_names_and_only_up_to_the_limit() {
        let mut methods = NodeMethods::default();
        assert!(methods.streaming("Future.Stream", false).is_err());
        assert_eq!(methods.streaming("Future.Stream", true).unwrap().name, "Future.Stream");
        assert!(methods.streaming("Future.Stream", false).is_err());
        assert!(methods.streaming("Agent.MonitorExport", false).is_ok());
        assert!(methods.unary(&"x".repeat(NAME_BYTES_MAX + 1)).is_err());
        let made = (0..2 * STUBS_MAX).filter(|nth| methods.unary(&format!("Future.Call{nth}")).is_ok());
        assert_eq!(made.count(), STUBS_MAX - 2);
        assert_eq!(methods.unary("Future.Call0").unwrap().name, "Future.Call0");
    }
}
