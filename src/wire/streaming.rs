//! Messages of streaming calls: the header that names the method, its acknowledgement, and the payload wrappers.
//!
//! Source: Nomad `nomad/structs/streaming_rpc.go`.

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

wire_structs! {
    /// First message of a streaming call.
    pub struct StreamingHeader {
        /// Full name of the method.
        method: String = "Method",
    }
    /// The answer to a [`StreamingHeader`].
    pub struct StreamingAck {
        /// Reason for refusing the call, or empty if it is accepted.
        error: String = "Error",
    }
    /// An error within a stream (`RpcError`).
    pub struct StreamError {
        /// The text.
        message: String = "Message",
        /// An HTTP status, where there is one.
        code: Option<i64> = "Code",
    }
    /// The event of an [`EventStreamWrapper`].
    pub struct EventData {
        /// One JSON document, `{}` for a heartbeat.
        data: Bytes = "Data",
    }
    /// A message of Event.Stream.
    pub struct EventStreamWrapper {
        /// Set in the last message of a stream that failed.
        error: Option<StreamError> = "Error",
        /// Set in every message without an error.
        event: Option<EventData> = "Event",
    }
    /// A message of Agent.Monitor and similar methods.
    pub struct StreamErrWrapper {
        /// Set in the last message of a stream that failed.
        error: Option<StreamError> = "Error",
        /// Method-specific payload. `None` alongside an error, as Go peers write it.
        payload: Option<Bytes> = "Payload",
    }
}
