//! The Rust client for holdfast, a coordination server for fleets of machines.
//!
//! Start with the [`client`] module. It has typed interfaces for variables, locks, services, nodes and events, a
//! typed call for each of its [`methods`](client::methods), and a call for any method by name:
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
//! # Compatibility
//!
//! The library consists of [`client`], the requests and replies in [`wire::body`], and the types in their signatures.
//! A program that uses them as these pages show keeps working with later versions. Requests and replies may gain
//! fields, so end their literals with `..Default::default()`, and their patterns with `..`.
//!
//! To work on the server itself, read the map of the source, which follows this text in `src/lib.rs`.

// Without the feature `server`, the layers that would call much of the rest are missing.
#![cfg_attr(not(feature = "server"), allow(dead_code, unreachable_pub, unused_imports))]

/// # Map of the source
///
/// The server consists of sans-IO state machines and the threads that run them. Only `client`, `wire::body` and the types
/// in their signatures are public. The two programs and the tests reach other items through `src/internal.rs`.
/// `cargo doc --document-private-items` shows this page and all modules.
///
/// The table lists the layers, which are the top-level modules. **A layer imports only layers from rows above its own.
/// Layers in the same row do not import each other. Only the layers from row 7 on, except `sim`, use sockets, files,
/// threads and the system clock.** The test `tests/library/layout.rs` reads this table and checks the source against
/// it. Inside a layer, folders are subjects; the layer's `mod.rs` introduces them.
///
/// ```text
/// 1  base
/// 2  config  wire
/// 3  mux  state
/// 4  conn  consensus  api
/// 5  forward  agent
/// 6  server
/// 7  sim  client
/// 8  edge  console
/// 9  bench
/// 10 cli
/// 11 bin
/// ```
///
/// # The path of a request
///
/// A client calls a method over the RPC port. [`edge::event_loop`] is the single thread that owns every socket. It
/// reads the bytes in `src/edge/event_loop/traffic.rs` and passes them to the [`Server`](server::Server) state machine
/// as `Input::Received` (`src/server/io/mod.rs`).
///
/// The server handles one step at a time. An input goes to one part, and a part never calls another that may call it
/// back: it queues an event, or the next step of a call. One loop, `settle` in `src/server/dispatch/settle.rs`, then
/// drains all queues in a documented order. `tests/library/run_queue.rs` checks both rules.
///
/// `src/server/dispatch/conns.rs` passes the bytes to the connection table ([`conn::table`]), which has one state
/// machine per connection, [`conn::Conn`]. There the bytes go up through the protocol layers (`src/conn/layers.rs`):
/// the PROXY header of a load balancer, TLS ([`conn::tls`]), the first byte, which selects the protocol
/// ([`conn::sniff`]), and yamux (`src/conn/streams.rs`, on top of [`mux`]). [`conn::rpc_server`] finds the end of the
/// request and queues an event for it.
///
/// `src/server/dispatch/calls.rs` adds the call to the table of calls (`src/server/tables/calls.rs`), whose run queue
/// gets its first step. Each step returns the next (`src/server/tables/next.rs`), until the call waits or has ended.
/// First [`forward::route`] says who must answer it: this server, the leader, a server in another region, or nobody
/// yet.
///
/// If this server must answer, it runs the method's handler. Handlers are in [`api`]. They are plain functions of the
/// request, of the [`state`] at the time they start, and of a context that is built for each run. Small work runs on
/// the event loop, all other work on the threads of `src/edge/workers/handler_pool.rs`; `src/api/cost.rs` decides. A
/// handler returns an [`Outcome`](api::outcome::Outcome): either the answer, or what it needs before it can answer.
///
/// A write needs a log entry. `src/server/calls/proposing.rs` proposes the entry, and
/// `src/edge/consensus/proposals.rs` passes it to the consensus thread (`src/edge/consensus/mod.rs`). The replica on
/// that thread ([`consensus::raft`]) agrees on the entry with the other servers, while `src/edge/storage/log_store.rs`
/// syncs it to disk. The entry is then applied to the state, in the same way for every consensus engine
/// (`src/consensus/applier.rs`). The consensus thread publishes the new state and notifies the event loop through
/// `src/edge/workers/inbox.rs`. The second half of the handler, [`api::finish`], builds the answer from the result.
///
/// `src/server/dispatch/calls/ending.rs` takes the call out of the tables, and gives the answer to the call's origin: a
/// connection, the DNS port, or the calls on whose behalf it was made. On a connection, the answer goes down through
/// the same layers into [`conn::outbox`], and `src/edge/event_loop/traffic.rs` writes it to the socket.
///
/// A call may have to wait: for a leader, a change to the data it reads, or its turn at a lock (`src/server/waiting`),
/// for another server (`src/server/forwarding`, on top of [`forward::outbound`]), or for a node
/// (`src/server/forwarding/node_calls.rs`). A waiting call is a table entry with a deadline, never a blocked thread.
/// The event that ends the wait arrives as another input, and puts the call's next step into the run queue.
///
/// A relay is the same state machine without a replicated state (`src/edge/daemon/relay.rs`): [`forward::route`] sends
/// every call to another server. `src/server/relay/discovery.rs` keeps track of the servers,
/// `src/server/streams/moving.rs` moves event streams from one server to the next, and
/// `src/server/relay/node_sessions.rs` keeps a yamux session at a server for each node behind the relay.
///
/// HTTP requests differ only at the two ends: [`api::http`] turns a request into the same kind of call, and the result
/// into an HTTP response. For speed, the handler of a list of variables writes the JSON itself (`src/wire/json/var.rs`).
///
/// # The path of a service
///
/// An instance begins as a `Definition` (`src/base/service/definition.rs`) with a source. The configuration produces it
/// in `src/config/reader/node.rs`. A program's request goes through `src/api/http/consul/registration.rs` to the layer
/// `agent`, which is the handler of that method. There it waits in one queue with the operators' maintenances
/// (`src/agent/changes/mod.rs`) until it is authorized and saved.
///
/// Consul's settings have one table, `src/edge/consul/settings/table.rs`, for a join and for `holdfastd agent`.
///
/// `src/agent/checks.rs` runs the checks of the instances and of the node, and `src/edge/node/probe` performs their
/// probes. Each result is a record (`src/wire/entry/check.rs`). When a status changes, `src/agent/publisher.rs` sends
/// all instances with their records to the leader. Its handler (`src/api/service/write.rs`) proposes the difference
/// from the state, which every server applies in `src/state/service/writes.rs`. Meanwhile the agent's pings tell
/// `src/server/tasks/liveness` that the machine is alive.
///
/// `Instance::status` (`src/state/service/instance.rs`) alone derives an instance's status from its node, its drain and
/// its checks. A DNS question (`src/server/dns`) becomes a read of the catalog (`src/api/service/catalog`), which returns
/// the instances that get traffic. `src/api/dns/answer.rs` turns them into records.
///
/// # Adding to the server
///
/// A method takes a declaration in `wire/methods.rs`, and a row with its handler in `api/methods.rs`. Callers pass the
/// declaration, and the handler takes a `Call` of it, so a wrong name or type fails to compile.
///
/// A replicated resource takes four new files, each with a `mod` line in its parent:
///
/// | New file | Contents | Register it in |
/// |---|---|---|
/// | `wire/body/x.rs` | requests and replies | `wire/entry.rs`: a row per log command |
/// | `state/x.rs` | the table, its commands and its `Section` | `state/mod.rs`: a field, and an arm per command; `state/section.rs`: a tag; `state/snapshot/sections.rs`: a row |
/// | `api/x.rs` | handlers | as above |
/// | `api/http/routes/x.rs` | HTTP handlers and JSON shapes | `api/http/routes/table.rs`: a row per route |
///
/// Each command also needs a sample in `tests/released/log/write_log.rs`, and each method its lines in
/// `tests/rights.txt`, from which holdfast-routes(7) is generated. A missing row, field, arm, sample or line fails the
/// build or a test. These steps need tests of your own:
///
/// - For blocking queries, add a key in `state/watch.rs` and return it in `Applied::touched` from each command.
/// - Name the request's identifying fields in the method's audit column; `COMMON` knows only existing names.
/// - A JSON field that the route's shape lacks is dropped, and a new error without `coded` becomes HTTP status 500.
/// - An error on which anything is decided states its `ErrorKind` where it is made. No code reads it from the text.
/// - An event topic needs a permission in `api/event.rs`, and a filtered list a row in `api/tests/permissions.rs`.
///
/// A reply with more than an index needs a variant of [`Finish`](api::outcome::Finish). Methods and paths that Nomad
/// lacks are named `Holdfast.*` and `/v1/holdfast/`. A write that is one entry takes a *stamp*, a session ID and
/// sequence number, which makes it exactly-once.
///
/// Never change what an existing command does, because logs are replayed and servers of two versions apply the same
/// entries. Add a command instead. The server refuses a handler's `Outcome::Propose` until every member is known to
/// support its command; code that proposes in any other way must call `Peers::check_all_support` itself.
///
/// A route of Consul's port takes a row in `src/api/http/consul/routes.rs`, and a handler in the file of its subject
/// beside it, such as `src/api/http/consul/keys.rs`. A new form of reply also takes a variant and an arm in
/// `src/api/http/consul/render.rs`. `src/api/http/router.rs` describes the columns. A test then prints the route's line
/// for `tests/rights.txt`, and others check its parameters, its limit and its permission.
///
/// A configuration key takes one row in `config/keys.rs`, and the code that uses it. The row is a field of `Config`, from
/// which parsing, reloads, `/v1/agent/self` and the split between the halves of `holdfastd agent` follow. The server
/// reads the field from its `Settings`, and a handler from `ctx.server`. `dns.only_passing` stands in three files:
///
/// | File | Contents |
/// |---|---|
/// | `config/keys.rs` | the row: description, type, default, effect of a reload, and halves |
/// | `server/dns/mod.rs` | its use, `settings.dns_only_passing` |
/// | `edge/consul/settings/table.rs` | a `switch` row, which takes the value from Consul's files at a join or a start |
///
/// For `holdfastd agent`, `edge/consul/settings/process.rs` takes Consul's numbers and durations. A key that must be
/// equal on all servers belongs in `server/peers/rules.rs`. A test fails until holdfastd.toml(5) is generated again and
/// the sample in `packaging/` has the key, but its effect needs a test of your own.
///
/// # Why the source is divided this way
///
/// The worst bugs in a server like this one are between its protocols: the leader dies while a call is held, forwarded
/// or parked. For this reason, all code that makes decisions is in modules without sockets, threads and clocks. These
/// modules see other threads only through messages and immutable snapshots of the state. Any order of events that the
/// threads can produce is therefore an order of messages, and `sim` tests such orders for a whole cluster, generated
/// from a seed. The exception is one mutex that the handler threads share, around the cache of verified node
/// identities (`src/api/auth/cache.rs`), which saves time and does not change answers. The mutex of a download only
/// passes it from job to job. Inside [`edge`], a few more mutexes guard queues, the log store, and the takeover of the
/// consensus thread during a slow write.
///
/// Modules that import each other in a cycle cannot be tested separately. Two conventions prevent cycles. Each module
/// has its own error types, which answer what the caller asks next: may I retry, and where? And the state machines
/// below [`server`] are built from plain numbers, so that [`wire`] does not depend on settings and [`config`] does not
/// depend on any state machine. Only the server and its handlers read the configuration itself.
///
/// # Driving a state machine
///
/// The two top-level state machines, [`server::Server`] and [`consensus::Replica`], are driven alike: call
/// `handle_input(now, wall, input)`, then `poll_output()` until it returns `None`, then sleep until `poll_timeout()`.
/// The smaller ones inside them have a method for each kind of input, and return or queue their outputs. In all of them
/// the time is an argument, random numbers come from [`base::rng`], and iteration order is part of the behaviour.
///
/// # Rule numbers in comments
///
/// A number such as `R1.89` names a rule that the code implements. `tests/rules.md` lists the rules and the tests that
/// verify them.
#[cfg(all(doc, feature = "server"))]
mod map {}

#[cfg(feature = "server")]
mod agent;
#[cfg(feature = "server")]
mod api;
mod base;
#[cfg(feature = "server")]
mod bench;
#[cfg(feature = "server")]
mod cli;
pub mod client;
#[cfg(feature = "server")]
mod config;
#[cfg(feature = "server")]
mod conn;
#[cfg(feature = "server")]
mod consensus;
#[cfg(feature = "server")]
mod console;
#[cfg(feature = "server")]
mod edge;
#[cfg(feature = "server")]
mod forward;
#[cfg(feature = "server")]
#[doc(hidden)]
pub mod internal;
mod mux;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod sim;
#[cfg(feature = "server")]
mod state;
pub mod wire;
