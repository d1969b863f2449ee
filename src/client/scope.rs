//! The parameters that all calls share (region, namespace and token), the paging of lists, and the trait [`Caller`],
//! which lets a session stand in for a client.

use std::fmt;
use std::time::Duration;

use crate::client::error::Error;
use crate::client::{Client, Session};
use crate::wire::body::query::{QueryOptions, WriteRequest};
use crate::wire::methods::Unary;
use crate::wire::msgpack::Msg;

/// Page size for listings.
const PAGE_ITEMS: i32 = 1000;

/// The region, namespace and token that calls are made with.
#[derive(Clone, PartialEq, Eq)]
pub struct Scope {
    /// The region; `global` by default, which is also the default of the servers. Servers refuse a call that names no
    /// region.
    pub region: String,
    /// The namespace. An empty string means `default`.
    pub namespace: String,
    /// The secret of the ACL token. It is never printed.
    pub token: String,
}

impl Default for Scope {
    fn default() -> Scope {
        Scope { region: "global".to_owned(), namespace: String::new(), token: String::new() }
    }
}

impl Scope {
    /// Returns the options for a read that any server may answer.
    pub(crate) fn query(&self) -> QueryOptions {
        QueryOptions {
            region: self.region.clone(),
            namespace: self.namespace.clone(),
            auth_token: self.token.clone(),
            allow_stale: true,
            ..QueryOptions::default()
        }
    }

    /// Returns the options for a read that the leader must answer.
    pub(crate) fn fresh(&self) -> QueryOptions {
        QueryOptions { allow_stale: false, ..self.query() }
    }

    /// Returns the options for a write.
    pub(crate) fn write(&self) -> WriteRequest {
        WriteRequest {
            region: self.region.clone(),
            namespace: self.namespace.clone(),
            auth_token: self.token.clone(),
            ..WriteRequest::default()
        }
    }
}

impl fmt::Debug for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scope")
            .field("region", &self.region)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

/// A [`Client`] or a [`Session`], through which calls are made. Writes through a session are carried out exactly once,
/// and later reads through it see them.
pub trait Caller: Clone + Send + Sync + 'static {
    /// Calls `method` with `request` and waits for the reply, at most for the time `limit`.
    ///
    /// # Errors
    /// Returns an [`Error`] whose class says what the failure means.
    fn call_within<Q: Msg, R: Msg>(&self, method: &str, request: &Q, limit: Duration) -> Result<R, Error>;

    /// Returns the client that makes the calls.
    fn client(&self) -> &Client;

    /// Calls `method` with `request` and waits for the reply, up to the time limit in the client's settings.
    ///
    /// # Errors
    /// Returns an [`Error`] whose class says what the failure means.
    fn call<Q: Msg, R: Msg>(&self, method: &str, request: &Q) -> Result<R, Error> {
        self.call_within(method, request, self.client().settings().timeout)
    }

    /// Like [`Caller::call`], for one of the [`methods`](super::methods).
    ///
    /// # Errors
    /// Returns an [`Error`] whose class says what the failure means.
    fn invoke<M: Unary>(&self, _: M, request: &M::Request) -> Result<M::Reply, Error> {
        self.call(M::NAME, request)
    }

    /// Like [`Caller::call_within`], for one of the [`methods`](super::methods).
    ///
    /// # Errors
    /// Returns an [`Error`] whose class says what the failure means.
    fn invoke_within<M: Unary>(&self, _: M, request: &M::Request, limit: Duration) -> Result<M::Reply, Error> {
        self.call_within(M::NAME, request, limit)
    }
}

impl Caller for Client {
    fn call_within<Q: Msg, R: Msg>(&self, method: &str, request: &Q, limit: Duration) -> Result<R, Error> {
        Client::call_within(self, method, request, limit)
    }

    fn client(&self) -> &Client {
        self
    }
}

impl Caller for Session {
    fn call_within<Q: Msg, R: Msg>(&self, method: &str, request: &Q, limit: Duration) -> Result<R, Error> {
        Session::call_within(self, method, request, limit)
    }

    fn client(&self) -> &Client {
        Session::client(self)
    }
}

/// Collects the rows of all pages. `page` returns the rows of one page and the token of the next.
pub(super) fn all_pages<T>(
    query: &QueryOptions,
    mut page: impl FnMut(QueryOptions) -> Result<(Vec<T>, String), Error>,
) -> Result<Vec<T>, Error> {
    let (mut all, mut token) = (Vec::new(), String::new());
    loop {
        let (rows, next) = page(QueryOptions { per_page: PAGE_ITEMS, next_token: token.clone(), ..query.clone() })?;
        all.extend(rows);
        if next.is_empty() {
            return Ok(all);
        }
        if next == token {
            return Err(Error::Malformed("the server keeps returning the same page".to_owned()));
        }
        token = next;
    }
}
