//! A blocking client for the RPC port of holdfast servers.
//!
//! A [`Client`] is cheap to clone and can be used from many threads at once. Each call has a deadline. If a call fails,
//! the [`Class`] of its [`Error`] says whether the call certainly changed nothing, or whether its outcome is unknown.
//!
//! - The client keeps its connections in a pool and checks each one before it reuses it ([`PoolLimits`]). Connections
//!   use yamux or plain RPC, with or without TLS.
//! - The client retries failed calls according to the class of the error. It retries reads after any lost connection,
//!   but writes only if the first attempt certainly changed nothing. It never silently repeats a write. The table in
//!   the source file `retry.rs` lists all cases.
//! - In a [`Session`], the client can safely retry every write, because the servers carry out each one exactly once.
//! - [`Variables`], [`Nodes`], [`Services`], [`Watch`], [`LockGuard`] and [`Events`] are typed interfaces on top of the
//!   plain calls.
//!
//! ```
//! use std::time::Duration;
//! use holdfast::client::{Class, Client, Settings};
//! use holdfast::wire::body::query::GenericRequest;
//! use holdfast::wire::msgpack::Raw;
//!
//! let client = Client::new(Settings { timeout: Duration::from_secs(2), ..Settings::new("127.0.0.1:1") });
//! let nobody = client.call::<_, Raw>("Status.Ping", &GenericRequest::default()).unwrap_err();
//! assert_eq!(nobody.class(), Class::NotSent);
//! assert_eq!(client.counters().errors(Class::NotSent), 1);
//! ```
//!
//! To build only this library, without the dependencies of the server, set `default-features = false` and enable the
//! feature `client`.
//!
//! Source: Nomad `helper/pool/pool.go`. Rules: R2.1 to R2.13, R2.21 to R2.30, R2.35 to R2.38, R3.1 to R3.18.

pub mod body;
pub(crate) mod bound;
mod clock;
mod counters;
mod error;
mod events;
mod happened;
pub(crate) mod interactive;
mod keepalive;
pub(crate) mod lock;
pub mod methods;
pub(crate) mod pauses;
mod retry;
mod scope;
mod sequence;
mod services;
mod session;
mod stamp;
mod stream;
mod tls;
mod transport;
mod vars;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

pub use crate::client::counters::Counters;
pub use crate::client::error::{Class, Error, Place};
pub use crate::client::events::{Events, Heard};
pub use crate::client::happened::{Happened, Thing};
pub use crate::client::lock::{LockGuard, LockOptions};
pub use crate::client::scope::{Caller, Scope};
pub use crate::client::services::Services;
pub use crate::client::session::{Outcome, Session, SessionOptions};
pub use crate::client::stream::Stream;
pub use crate::client::tls::{ServerName, TlsError, TlsFiles, TlsSettings, load_tls};
pub use crate::client::transport::pool::PoolLimits;
pub use crate::client::vars::{Demands, Nodes, Variables, Written};
pub use crate::client::watch::Watch;
use crate::wire::first_byte::FirstByte;
use crate::wire::methods::{RpcMethod, Streamed, Unary};
use crate::wire::msgpack::Msg;

#[cfg(feature = "server")]
pub(crate) use crate::client::clock::boot_now;
#[cfg(feature = "server")]
pub(crate) use crate::client::transport::http;
#[cfg(feature = "server")]
pub(crate) use crate::client::transport::pool::{connect, connect_to_first};
#[cfg(feature = "server")]
pub(crate) use crate::client::transport::socket::{Channel, TimedSocket};

use crate::client::counters::LiveCounters;
use crate::client::keepalive::KeepAliveThread;
use crate::client::methods::{is_read, takes_stamp};
use crate::client::retry::CallKind;
use crate::client::transport::pool::Pool;
pub(crate) use crate::client::transport::pool::unreachable;
pub(crate) use crate::client::transport::tls_failure::explained;

/// The maximum size of a reply in bytes. The client closes a connection that delivers a longer one.
pub const MAX_REPLY_BYTES: usize = 64 * 1024 * 1024;

/// The time limit of a call unless the settings give another.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);

/// The protocol that a connection uses for its calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Speech {
    /// Calls are made on a stream of a yamux session (first byte 0x06). The connection survives a call that times out,
    /// and bytes that arrive between two calls, such as pings, do not make it unusable.
    #[default]
    Multiplexed,
    /// Calls are made directly on the connection (first byte 0x01). This has the least overhead for a program that
    /// makes only one or two calls.
    Plain,
}

impl Speech {
    fn first_byte(self) -> FirstByte {
        match self {
            Speech::Multiplexed => FirstByte::MultiplexV2,
            Speech::Plain => FirstByte::Rpc,
        }
    }
}

/// The servers to connect to, and how to connect.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `host:port` of the server's RPC listener. Several servers are separated by commas; the client uses the first one
    /// that it can reach.
    pub address: String,
    /// The TLS settings, if the server requires TLS.
    pub tls: Option<TlsSettings>,
    /// The time limit of one call, including connecting and all retries. It does not cover name resolution, for which
    /// the system's resolver has its own limits. A call that transfers more than 64 KiB may take longer, as long as it
    /// averages 8 kB/s and never stalls for this time.
    pub timeout: Duration,
    /// The protocol that connections use.
    pub speech: Speech,
    /// Whether to retry a call until its deadline if no address has a leader. If false, the client tries each address
    /// once.
    pub waits_for_leader: bool,
    /// Limits on the number and the age of pooled connections.
    pub pool: PoolLimits,
}

impl Settings {
    /// Creates settings for the server at `address`, or for several servers separated by commas, without TLS.
    pub fn new(address: impl Into<String>) -> Settings {
        Settings {
            address: address.into(),
            tls: None,
            timeout: DEFAULT_TIMEOUT,
            speech: Speech::default(),
            waits_for_leader: true,
            pool: PoolLimits::default(),
        }
    }

    /// Returns the individual addresses.
    pub fn addresses(&self) -> Vec<&str> {
        self.address.split(',').map(str::trim).filter(|address| !address.is_empty()).collect()
    }
}

/// The state that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Core {
    settings: Arc<Settings>,
    counters: Arc<LiveCounters>,
    pool: Pool,
    /// Index of the address that is tried first: the one that answered last.
    preferred: AtomicUsize,
    /// Number of the last request. It counts over all connections, as Go clients do.
    last_seq: AtomicU64,
    keeper: KeepAliveThread,
    /// Set for the clients of the command line.
    interactive: Option<Arc<interactive::Interactive>>,
}

/// A client of one server, or of several servers that form a cluster. Clones share connections and counters.
///
/// ```no_run
/// use holdfast::client::{Client, Settings};
/// use holdfast::wire::body::query::GenericRequest;
///
/// let client = Client::new(Settings::new("10.0.0.1:4647, 10.0.0.2:4647, 10.0.0.3:4647"));
/// let leader: String = client.call("Status.Leader", &GenericRequest::default())?;
/// println!("{leader} leads, says {}", client.address());
/// # Ok::<(), holdfast::client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    core: Arc<Core>,
}

impl Client {
    /// Creates a client. It does not connect until the first call.
    pub fn new(settings: Settings) -> Client {
        Client::of_command(settings, None)
    }

    /// Like [`Client::new`], with the state that the clients of a command share.
    pub(crate) fn of_command(settings: Settings, interactive: Option<Arc<interactive::Interactive>>) -> Client {
        let settings = Arc::new(settings);
        let counters = Arc::new(LiveCounters::default());
        let pool = Pool::new(Arc::clone(&settings), Arc::clone(&counters));
        Client {
            core: Arc::new(Core {
                settings,
                counters,
                pool,
                preferred: AtomicUsize::new(0),
                last_seq: AtomicU64::new(0),
                keeper: KeepAliveThread::default(),
                interactive,
            }),
        }
    }

    /// Returns the address of the server that answered last, or of the one to try first if none has answered yet.
    pub fn address(&self) -> &str {
        let addresses = self.core.pool.addresses();
        addresses.get(self.core.preferred.load(Ordering::Relaxed)).unwrap_or(&self.core.settings.address)
    }

    /// Returns the settings that the client was created with.
    pub fn settings(&self) -> &Settings {
        &self.core.settings
    }

    /// Returns the current values of the client's counters.
    pub fn counters(&self) -> Counters {
        self.core.counters.read()
    }

    /// Calls one of the [`methods`], and waits for the reply up to the time limit in the settings.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub fn invoke<M: Unary>(&self, _: M, request: &M::Request) -> Result<M::Reply, Error> {
        self.call(M::NAME, request)
    }

    /// Like [`Client::invoke`], but with its own time limit, which blocking queries need.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub fn invoke_within<M: Unary>(&self, _: M, request: &M::Request, limit: Duration) -> Result<M::Reply, Error> {
        self.call_within(M::NAME, request, limit)
    }

    /// Like [`Client::stream`], for one of the [`methods`].
    ///
    /// # Errors
    /// Returns the same errors as [`Client::stream`].
    pub fn open_stream<M: RpcMethod<Reply = Streamed>>(&self, _: M, argument: &M::Request) -> Result<Stream, Error> {
        self.stream(M::NAME, argument)
    }

    /// Calls a method by its name, and waits for the reply up to the time limit in the settings.
    ///
    /// # Errors
    /// Returns an [`Error`] whose class says what the failure means. A write that may have been carried out fails with
    /// [`Error::OutcomeUnknown`].
    pub fn call<Q: Msg, R: Msg>(&self, method: &str, request: &Q) -> Result<R, Error> {
        self.call_within(method, request, self.core.settings.timeout)
    }

    /// Like [`Client::call`], but with its own time limit, which blocking queries need.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub fn call_within<Q: Msg, R: Msg>(&self, method: &str, request: &Q, limit: Duration) -> Result<R, Error> {
        let body = self.call_bytes(method, request.to_bytes(), limit)?;
        R::from_bytes(&body).map_err(|error| Error::Malformed(format!("{method}: {error}")))
    }

    /// Like [`Client::call_within`], but takes and returns encoded message bodies.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`].
    pub fn call_bytes(&self, method: &str, body: Vec<u8>, limit: Duration) -> Result<Vec<u8>, Error> {
        self.call_without_session(method, Instant::now() + limit, &mut || Some(body.clone()))
    }

    /// Makes a call with a single attempt, whatever its result. This shows what a program without this library sees.
    #[cfg(feature = "server")]
    pub(crate) fn call_once<Q: Msg, R: Msg>(&self, method: &str, request: &Q) -> Result<R, Error> {
        let mut body = Some(request.to_bytes());
        let reply =
            self.call_without_session(method, Instant::now() + self.core.settings.timeout, &mut || body.take())?;
        R::from_bytes(&reply).map_err(|error| Error::Malformed(format!("{method}: {error}")))
    }

    /// Makes a call outside of any session. `body` is the same as for [`Core::perform`].
    fn call_without_session(
        &self,
        method: &str,
        deadline: Instant,
        body: &mut dyn FnMut() -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Error> {
        let kind = if is_read(method) { CallKind::Read } else { CallKind::Write };
        self.core.perform(method, kind, deadline, body).map_err(|failed| match kind {
            CallKind::Write => self.count_unknown(failed.error.of_write(None)),
            _ => failed.error,
        })
    }

    /// Counts an unknown outcome when it is reported to the caller.
    fn count_unknown(&self, error: Error) -> Error {
        if matches!(&error, Error::OutcomeUnknown { cause, .. } if cause.class() != Class::OutcomeUnknown) {
            self.core.counters.error(Class::OutcomeUnknown);
        }
        error
    }

    /// Opens a streaming call on its own connection: sends the header, waits for the acknowledgement and sends the
    /// argument. The returned [`Stream`] carries everything that follows.
    ///
    /// # Errors
    /// Returns the same errors as [`Client::call`]. If the server rejects the header, the error is [`Error::Answered`].
    pub fn stream<Q: Msg>(&self, method: &str, argument: &Q) -> Result<Stream, Error> {
        let deadline = self.core.shortened(Instant::now() + self.core.settings.timeout);
        let addresses = self.core.pool.addresses();
        let first = self.core.preferred.load(Ordering::Relaxed);
        let argument = argument.to_bytes();
        if let Some(interactive) = &self.core.interactive {
            interactive.record(method, &argument);
        }
        let mut causes = Vec::new();
        for nth in 0..addresses.len() {
            let at = (first + nth) % addresses.len();
            let Some(address) = addresses.get(at) else { break };
            let left = deadline.saturating_duration_since(Instant::now());
            let others = u32::try_from(addresses.len() - nth).unwrap_or(u32::MAX);
            match self.core.pool.dial(address, FirstByte::Streaming, Instant::now() + left / others) {
                Ok(channel) => return Stream::open(channel, method, &argument, deadline),
                Err(cause) => causes.push((address.as_str(), cause)),
            }
        }
        Err(unreachable(&causes))
    }

    /// Begins later calls at the next address, because the present server may be cut off from its cluster.
    fn prefer_next_server(&self) {
        let next = self.core.preferred.load(Ordering::Relaxed) + 1;
        self.core.preferred.store(next.checked_rem(self.core.pool.addresses().len()).unwrap_or(0), Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(crate) mod tests;
