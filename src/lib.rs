//! A coordination server for fleets of machines, and the Rust client for it.
//!
//! To write a program that talks to holdfast servers, start with the [`client`] module:
//!
//! ```no_run
//! use holdfast::client::{Client, Settings};
//! use holdfast::wire::body::query::GenericRequest;
//!
//! let client = Client::new(Settings::new("10.0.0.1:4647, 10.0.0.2:4647, 10.0.0.3:4647"));
//! let leader: String = client.call("Status.Leader", &GenericRequest::default())?;
//! println!("{leader} leads, says {}", client.address());
//! # Ok::<(), holdfast::client::Error>(())
//! ```
//!
//! To build the client without the server, set `default-features = false` and enable the feature `client`.
//!
//! The rest of this page is for people who work on the server. The server consists of sans-IO state machines and the
//! programs that run them.
//!
//! # Map of the source
//!
//! The table lists the top-level modules, which the tests call rooms. **A module imports only modules from rows above
//! its own. Modules in the same row do not import each other. Only the modules from row 7 on, except `sim`, use
//! sockets, files, threads and the system clock.** The test `tests/library/layout.rs` reads this table and checks the
//! source against it.
//!
//! ```text
//! 1  base
//! 2  config  wire
//! 3  mux  state
//! 4  conn  consensus  api
//! 5  forward
//! 6  server
//! 7  edge  sim  client
//! 8  console
//! 9  bench
//! 10 cli
//! 11 bin
//! ```
//!
//! # The path of a request
//!
//! A client calls a method over the RPC port. [`edge::event_loop`] is the single thread that owns every socket. It
//! reads the bytes in `src/edge/event_loop/traffic.rs` and passes them to the server state machine as
//! [`Input::Received`](server::io::Input::Received).
//!
//! `src/server/dispatch/conns.rs` passes the bytes to the connection table ([`conn::table`]), which has one state machine per
//! connection, [`conn::Conn`]. There the bytes go up through the protocol layers (`src/conn/layers.rs`): the PROXY
//! header of a load balancer, TLS ([`conn::tls`]), the first byte, which selects the protocol ([`conn::sniff`]), and
//! yamux (`src/conn/streams.rs`, on top of [`mux`]). [`conn::rpc_server`] finds the end of the request and reports the
//! call to the server.
//!
//! `src/server/dispatch/calls.rs` adds the call to the table of calls (`src/server/tables/calls.rs`) and takes it from
//! one state machine to the next. First [`forward::route`] says who must answer it: this server, the leader, a server in
//! another region, or nobody yet.
//!
//! If this server must answer, it runs the method's handler. Handlers are in [`api`]. They are plain functions of the
//! request and of the [`state`] at the time they start. Quick handlers run on the event loop, the others on the threads
//! of [`edge::workers::handler_pool`]. A handler returns an [`Outcome`](api::outcome::Outcome): either the answer, or what it
//! needs before it can answer.
//!
//! A write needs a log entry. `src/server/calls/proposing.rs` proposes the entry, and [`edge::consensus::proposals`] passes it to
//! [`edge::consensus`]. The replica on that thread ([`consensus::raft`]) agrees on the entry with the other
//! servers, while [`edge::storage::log_store`] syncs it to disk. The entry is then applied to the state, in the same way for
//! every consensus engine (`src/consensus/applier.rs`). The consensus thread publishes the new state and notifies the
//! event loop through [`edge::workers::inbox`]. The second half of the handler, [`api::finish`], builds the answer from the
//! result.
//!
//! `src/server/calls/reply.rs` passes the answer to the connection. The answer goes down through the same layers into
//! [`conn::outbox`], and `src/edge/event_loop/traffic.rs` writes it to the socket.
//!
//! A call may have to wait: for a leader (`src/server/waiting/holding.rs`), for a change to the data it reads ([`server::tables::parked`]),
//! for its turn at a lock ([`server::waiting::lock_queue`]), for another server (`src/server/forwarding`, on top of
//! [`forward::outbound`]), or for a node (`src/server/forwarding/node_calls.rs`). A waiting call is a table entry with a deadline,
//! never a blocked thread. The event that ends the wait arrives as another input, and the call continues from there.
//!
//! A relay is the same state machine without a state of its own (`src/edge/daemon/relay.rs`): [`forward::route`] sends every
//! call to another server. `src/server/relay/discovery.rs` keeps track of the servers, [`forward::resumable`] moves event streams
//! from one server to the next, and `src/server/relay/node_sessions.rs` keeps a session at a server for each node behind the
//! relay.
//!
//! HTTP requests differ only at the two ends: [`api::http`] turns a request into the same kind of call, and the result
//! into an HTTP response.
//!
//! # Why the source is divided this way
//!
//! The worst bugs in a server like this one are between its protocols: the leader dies while a call is held, forwarded
//! or parked. For this reason, all code that makes decisions is in modules without sockets, threads and clocks. Threads
//! share only messages and immutable snapshots of the state. Any order of events that the threads can produce is
//! therefore an order of messages, and `sim` tests such orders for a whole cluster, generated from a seed.
//!
//! Modules that import each other in a cycle cannot be tested separately. Two conventions prevent cycles. Each module
//! has its own error types, which answer what the caller asks next: may I retry, and where? And each state machine is
//! built from plain numbers, never from the configuration, so that [`wire`] does not depend on settings and [`config`]
//! does not depend on any state machine.
//!
//! # Driving a state machine
//!
//! All state machines have the same interface: call `handle_input(now, input)`, then `poll_output()` until it returns
//! `None`, then sleep until `poll_timeout()`. The time is the argument `now`, and random numbers come from
//! [`base::rng`]. Iteration order is part of the behaviour.
//!
//! # Rule numbers in comments
//!
//! A number such as `R1.89` names a rule that the code implements. `tests/rules.md` lists the rules and the tests that
//! verify them.

#[cfg(feature = "server")]
pub mod api;
pub mod base;
#[cfg(feature = "server")]
mod bench;
#[cfg(feature = "server")]
pub mod cli;
pub mod client;
#[cfg(feature = "server")]
pub mod config;
#[cfg(feature = "server")]
pub mod conn;
#[cfg(feature = "server")]
pub mod consensus;
#[cfg(feature = "server")]
mod console;
#[cfg(feature = "server")]
pub mod edge;
#[cfg(feature = "server")]
pub mod forward;
pub mod mux;
#[cfg(feature = "server")]
pub mod server;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod sim;
#[cfg(feature = "server")]
pub mod state;
pub mod wire;
