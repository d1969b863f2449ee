//! A safe wrapper around a libpq connection, and the only unsafe code of the postgres engine.
//!
//! Every call has a timeout: a statement is sent, and its result is awaited until a deadline. A statement that misses
//! its deadline is cancelled, and its connection is unusable.

#![allow(unsafe_code)]

mod error;
mod functions;
mod instance;
mod param;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::fd::BorrowedFd;
use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::time::{Duration, Instant};

use log::warn;
use pq_sys::{ConnStatusType, ExecStatusType, PGVerbosity, PostgresPollingStatusType};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

pub(in crate::edge) use self::error::Error;
pub(super) use self::functions::load;
use self::functions::pq;
pub(in crate::edge) use self::instance::Instance;
pub(in crate::edge) use self::param::Param;

/// `PG_DIAG_SQLSTATE`, `PG_DIAG_MESSAGE_PRIMARY`, `PG_DIAG_SEVERITY_NONLOCALIZED` and `PG_DIAG_SOURCE_FUNCTION`.
const SQLSTATE: c_int = b'C' as c_int;
const PRIMARY: c_int = b'M' as c_int;
const SEVERITY: c_int = b'V' as c_int;
const FUNCTION: c_int = b'R' as c_int;
/// Interval at which a waiting statement checks whether its server has been replaced.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const REPLACED: &str = "the database has restarted or failed over";

/// Connection options by libpq's keywords. They may contain a password.
pub(super) type Options = BTreeMap<String, String>;

/// Rows of an answer, in binary form.
pub(in crate::edge) struct Rows(NonNull<pq_sys::PGresult>);

impl Rows {
    /// Returns the number of rows.
    pub(in crate::edge) fn len(&self) -> usize {
        // SAFETY: the result lives until it is dropped.
        usize::try_from(unsafe { (pq().PQntuples)(self.0.as_ptr()) }).unwrap_or(0)
    }

    /// Returns a value's bytes, which are empty if it is null or out of range.
    pub(in crate::edge) fn bytes(&self, row: usize, column: usize) -> &[u8] {
        let (Ok(row), Ok(column)) = (c_int::try_from(row), c_int::try_from(column)) else { return &[] };
        let result = self.0.as_ptr();
        // SAFETY: the result lives as long as `self`, and what is asked for is within it.
        unsafe {
            if row >= (pq().PQntuples)(result) || column >= (pq().PQnfields)(result) {
                return &[];
            }
            let length = usize::try_from((pq().PQgetlength)(result, row, column)).unwrap_or(0);
            let value = (pq().PQgetvalue)(result, row, column);
            if value.is_null() { &[] } else { std::slice::from_raw_parts(value.cast(), length) }
        }
    }

    /// An `int8`, or a shorter number; 0 for null.
    pub(in crate::edge) fn number(&self, row: usize, column: usize) -> u64 {
        let bytes = self.bytes(row, column);
        bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// A `bool`.
    pub(in crate::edge) fn flag(&self, row: usize, column: usize) -> bool {
        self.bytes(row, column) == [1]
    }

    /// A `text`.
    pub(in crate::edge) fn text(&self, row: usize, column: usize) -> String {
        String::from_utf8_lossy(self.bytes(row, column)).into_owned()
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        // SAFETY: nobody else has the result.
        unsafe { (pq().PQclear)(self.0.as_ptr()) };
    }
}

/// A connection.
pub(in crate::edge) struct Connection {
    raw: NonNull<pq_sys::PGconn>,
    /// Names of statements that the database has read and planned: that takes longer than to run them.
    prepared: BTreeMap<String, CString>,
    /// The server, once it has been accepted as the primary.
    instance: Option<Arc<Instance>>,
    /// Whether a warning has been logged. The server repeats some with every statement.
    has_warned: bool,
}

// SAFETY: libpq lets a connection be used by any thread, one at a time, and it is never shared.
unsafe impl Send for Connection {}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: nobody else has the connection.
        unsafe { (pq().PQfinish)(self.raw.as_ptr()) };
    }
}

/// Returns the options that `url` itself sets, or `None` if libpq cannot parse it. libpq's error message is not
/// requested, because it may contain a password.
pub(super) fn parse(url: &str) -> Option<Options> {
    load().ok()?;
    let url = CString::new(url).ok()?;
    // SAFETY: the text is valid for the call, and the list is new.
    unsafe { take_options((pq().PQconninfoParse)(url.as_ptr(), ptr::null_mut())) }
}

/// Returns the options in effect for `conninfo`, including those of a service file and the environment.
pub(super) fn effective_options(conninfo: &str) -> Options {
    // libpq reads all sources and then rejects this mode, before it uses the network.
    let Ok(unconnected) = Connection::start(&format!("{conninfo} sslmode=none")) else { return Options::new() };
    // SAFETY: the connection lives, and the list is new.
    unsafe { take_options((pq().PQconninfo)(unconnected.raw.as_ptr())) }.unwrap_or_default()
}

/// Copies and frees a list of options.
///
/// # Safety
/// `list` must be null, or a list from libpq that nothing else uses.
unsafe fn take_options(list: *mut pq_sys::PQconninfoOption) -> Option<Options> {
    let (mut options, mut next) = (Options::new(), NonNull::new(list)?);
    // SAFETY: the list ends with an item without a keyword.
    unsafe {
        while !next.as_ref().keyword.is_null() {
            if !next.as_ref().val.is_null() {
                options.insert(c_text(next.as_ref().keyword), c_text(next.as_ref().val));
            }
            next = next.add(1);
        }
        (pq().PQconninfoFree)(list);
    }
    Some(options)
}

thread_local! {
    /// Whether the server has warned that the commit of this thread's current request may not be replicated.
    static IS_UNREPLICATED: Cell<bool> = const { Cell::new(false) };
    /// Any other warning about that request.
    static WARNING: Cell<Option<String>> = const { Cell::new(None) };
}

/// Records the server's warnings. libpq calls this on the thread that reads the answer.
unsafe extern "C" fn receive_notice(_: *mut c_void, notice: *const pq_sys::PGresult) {
    // SAFETY: the notice lives during the call, and each text is copied at once.
    let field = |code| unsafe { c_text((pq().PQresultErrorField)(notice, code)) };
    if field(SEVERITY) != "WARNING" {
        return;
    }
    // This warning has no `SQLSTATE` of its own and its text is translated, so its origin identifies it.
    let function = field(FUNCTION);
    if function.is_empty() || function.contains("SyncRep") {
        IS_UNREPLICATED.set(true);
    } else {
        WARNING.set(Some(field(PRIMARY)));
    }
}

/// A request to cancel the current statement of a connection, which it may outlive.
struct Cancel(NonNull<pq_sys::PGcancel>);

// SAFETY: the object is a copy of the connection's address and key, which libpq provides for use by other threads.
unsafe impl Send for Cancel {}

impl Cancel {
    /// Sends the request, and blocks until the server has taken it.
    fn send(self) {
        let mut message: [c_char; 256] = [0; 256];
        // SAFETY: the object lives, and the buffer is as long as stated.
        unsafe { (pq().PQcancel)(self.0.as_ptr(), message.as_mut_ptr(), 256) };
    }
}

impl Drop for Cancel {
    fn drop(&mut self) {
        // SAFETY: nobody else has the object.
        unsafe { (pq().PQfreeCancel)(self.0.as_ptr()) };
    }
}

impl Connection {
    fn start(conninfo: &str) -> Result<Connection, Error> {
        load().map_err(Error::Unreached)?;
        let conninfo = c_string(conninfo)?;
        // SAFETY: the text lives as long as the call.
        let raw = unsafe { (pq().PQconnectStart)(conninfo.as_ptr()) };
        let raw = NonNull::new(raw).ok_or_else(|| Error::Unreached("libpq has no memory".to_owned()))?;
        // SAFETY: the connection is this one's own; the function keeps nothing that it is given.
        unsafe {
            (pq().PQsetNoticeReceiver)(raw.as_ptr(), Some(receive_notice), ptr::null_mut());
            (pq().PQsetErrorVerbosity)(raw.as_ptr(), PGVerbosity::PQERRORS_VERBOSE);
        }
        Ok(Connection { raw, prepared: BTreeMap::new(), instance: None, has_warned: false })
    }

    /// Connects to the one address that `conninfo` names. Returns `None` if it does not answer within `timeout`.
    ///
    /// # Errors
    /// The connection failed.
    pub(super) fn dial(conninfo: &str, timeout: Duration) -> Result<Option<Connection>, Error> {
        let deadline = Instant::now() + timeout;
        let connection = Connection::start(conninfo)?;
        let raw = connection.raw;
        let mut wanted = PollFlags::OUT;
        loop {
            if connection.status() == ConnStatusType::CONNECTION_BAD {
                return Err(Error::of_connecting(&connection.full_message()));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            if !connection.wait(wanted, deadline) {
                continue;
            }
            // SAFETY: the connection is this one's own.
            match unsafe { (pq().PQconnectPoll)(raw.as_ptr()) } {
                PostgresPollingStatusType::PGRES_POLLING_OK => break,
                PostgresPollingStatusType::PGRES_POLLING_READING => wanted = PollFlags::IN,
                PostgresPollingStatusType::PGRES_POLLING_WRITING => wanted = PollFlags::OUT,
                _ => return Err(Error::of_connecting(&connection.full_message())),
            }
        }
        // SAFETY: as before.
        unsafe {
            (pq().PQsetnonblocking)(raw.as_ptr(), 1);
            (pq().PQsetErrorVerbosity)(raw.as_ptr(), PGVerbosity::PQERRORS_TERSE);
        }
        Ok(Some(connection))
    }

    /// Ties the connection to `instance`: it ends when that is replaced.
    pub(super) fn attach(&mut self, instance: Arc<Instance>) {
        self.instance = Some(instance);
    }

    /// Whether this process has since connected to another primary, or to this one after a restart.
    pub(super) fn is_replaced(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.is_replaced())
    }

    /// Returns the server's version as in `server_version_num`, such as 150004.
    pub(super) fn version(&self) -> c_int {
        // SAFETY: the connection lives.
        unsafe { (pq().PQserverVersion)(self.raw.as_ptr()) }
    }

    fn status(&self) -> ConnStatusType {
        // SAFETY: the connection lives.
        unsafe { (pq().PQstatus)(self.raw.as_ptr()) }
    }

    /// The last error, as one line.
    fn message(&self) -> String {
        error::one_line(&self.full_message())
    }

    fn full_message(&self) -> String {
        // SAFETY: the text belongs to the connection, and is copied at once.
        unsafe { c_text((pq().PQerrorMessage)(self.raw.as_ptr())) }
    }

    /// Returns the PID of the backend process, as reported when the connection was established.
    pub(in crate::edge) fn backend(&self) -> u64 {
        // SAFETY: the connection lives.
        u64::try_from(unsafe { (pq().PQbackendPID)(self.raw.as_ptr()) }).unwrap_or(0)
    }

    /// Returns the socket, for polling. A broken connection has none.
    pub(in crate::edge) fn socket(&self) -> Option<BorrowedFd<'_>> {
        // SAFETY: the connection lives.
        let socket = unsafe { (pq().PQsocket)(self.raw.as_ptr()) };
        // SAFETY: a socket that there is lives as long as its connection.
        (socket >= 0).then(|| unsafe { BorrowedFd::borrow_raw(socket) })
    }

    /// Whether the socket became ready. Returns at the deadline or earlier.
    fn wait(&self, wanted: PollFlags, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now()).min(CHECK_INTERVAL);
        let Ok(left) = Timespec::try_from(left) else { return false };
        // Without a socket, libpq's next call reports the error.
        let Some(socket) = self.socket() else { return true };
        let mut polled = [PollFd::new(&socket, wanted)];
        poll(&mut polled, Some(&left)).is_ok_and(|count| count > 0)
    }

    /// Runs statements without preparing them, as one transaction. Returns the rows of the last, in text format.
    ///
    /// # Errors
    /// As for [`Connection::run`].
    pub(super) fn run_script(&mut self, sql: &str, timeout: Duration) -> Result<Rows, Error> {
        let sql = c_string(sql)?;
        // SAFETY: the text lives as long as the call, and libpq copies it.
        let sent = unsafe { (pq().PQsendQuery)(self.raw.as_ptr(), sql.as_ptr()) };
        self.answer(sent, Instant::now() + timeout)
    }

    /// Runs one statement and returns its rows.
    ///
    /// # Errors
    /// The statement had no effect, or its outcome is unknown. The connection stays usable only after
    /// [`Error::Refused`].
    pub(in crate::edge) fn run(&mut self, sql: &str, params: &[Param], timeout: Duration) -> Result<Rows, Error> {
        if self.is_replaced() {
            return Err(Error::Lost(REPLACED.to_owned()));
        }
        let deadline = Instant::now() + timeout;
        let texts: Vec<Option<CString>> = params
            .iter()
            .map(|param| if let Param::Text(text) = param { CString::new(text.as_str()).ok() } else { None })
            .collect();
        let value = |(param, text): (&Param, &Option<CString>)| match param {
            Param::Text(_) => text.as_ref().map_or(ptr::null(), |text| text.as_ptr()),
            Param::Bytes(bytes) => bytes.as_ptr().cast(),
            Param::Null => ptr::null(),
        };
        let values: Vec<*const c_char> = params.iter().zip(&texts).map(value).collect();
        let length = |param: &Param| if let Param::Bytes(bytes) = param { bytes.len() } else { 0 };
        let lengths: Vec<c_int> =
            params.iter().map(|param| c_int::try_from(length(param)).unwrap_or(c_int::MAX)).collect();
        let formats: Vec<c_int> = params.iter().map(|param| c_int::from(matches!(param, Param::Bytes(_)))).collect();
        let count = c_int::try_from(params.len()).unwrap_or(0);
        let (raw, name) = (self.raw.as_ptr(), self.prepare(sql, deadline)?);
        // SAFETY: all lists are as long as the count says, and libpq copies them.
        let sent = unsafe {
            (pq().PQsendQueryPrepared)(
                raw,
                name.as_ptr(),
                count,
                values.as_ptr(),
                lengths.as_ptr(),
                formats.as_ptr(),
                1,
            )
        };
        self.answer(sent, deadline)
    }

    /// Prepares a statement unless it is prepared already, and returns its name.
    fn prepare(&mut self, sql: &str, deadline: Instant) -> Result<CString, Error> {
        if let Some(name) = self.prepared.get(sql) {
            return Ok(name.clone());
        }
        let (name, query) = (c_string(&format!("hf{}", self.prepared.len()))?, c_string(sql)?);
        // SAFETY: both texts live as long as the call, and libpq copies them.
        let sent = unsafe { (pq().PQsendPrepare)(self.raw.as_ptr(), name.as_ptr(), query.as_ptr(), 0, ptr::null()) };
        self.answer(sent, deadline)?;
        self.prepared.insert(sql.to_owned(), name.clone());
        Ok(name)
    }

    /// Waits for the complete result of a request. `sent` is the return value of the libpq call that sent it.
    fn answer(&mut self, sent: c_int, deadline: Instant) -> Result<Rows, Error> {
        if sent == 0 {
            return Err(Error::Lost(self.message()));
        }
        let raw = self.raw.as_ptr();
        let mut answer = None;
        IS_UNREPLICATED.set(false);
        WARNING.set(None);
        loop {
            self.receive(deadline)?;
            // SAFETY: an answer is there; it is this one's own.
            match NonNull::new(unsafe { (pq().PQgetResult)(raw) }) {
                None => break,
                Some(result) => answer = Some(Rows(result)),
            }
        }
        if IS_UNREPLICATED.get() {
            let text = "the wait for the synchronous standby was cancelled, so the commit may not be replicated";
            return Err(Error::Lost(text.to_owned()));
        }
        if let Some(text) = WARNING.take().filter(|_| !self.has_warned) {
            warn!("the database warns: {}", error::one_line(&text));
            self.has_warned = true;
        }
        let rows = answer.ok_or_else(|| Error::Lost(self.message()))?;
        // SAFETY: the result lives.
        let status = unsafe { (pq().PQresultStatus)(rows.0.as_ptr()) };
        match status {
            ExecStatusType::PGRES_TUPLES_OK | ExecStatusType::PGRES_COMMAND_OK => Ok(rows),
            _ => Err(self.error_of(&rows)),
        }
    }

    /// Flushes pending output and reads until a result is complete.
    fn receive(&mut self, deadline: Instant) -> Result<(), Error> {
        let raw = self.raw.as_ptr();
        loop {
            // SAFETY: the connection is this one's own.
            let unsent = unsafe { (pq().PQflush)(raw) };
            if unsent < 0 {
                return Err(Error::Lost(self.message()));
            }
            // SAFETY: as before.
            if unsent == 0 && unsafe { (pq().PQisBusy)(raw) } == 0 {
                return Ok(());
            }
            if self.is_replaced() {
                return Err(self.give_up(REPLACED));
            }
            if Instant::now() >= deadline {
                return Err(self.give_up("the database did not answer in time"));
            }
            let wanted = if unsent > 0 { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            // SAFETY: as before.
            if self.wait(wanted, deadline) && unsafe { (pq().PQconsumeInput)(raw) } == 0 {
                return Err(Error::Lost(self.message()));
            }
        }
    }

    /// Cancels the current statement. A backend that waits for a lock or a standby does not notice a closed socket.
    fn give_up(&self, why: &str) -> Error {
        if let Some(instance) = &self.instance {
            instance.set_suspect(true);
            // SAFETY: the connection lives, and the object is new.
            if let Some(cancel) = NonNull::new(unsafe { (pq().PQgetCancel)(self.raw.as_ptr()) }).map(Cancel) {
                instance.cancel(move || cancel.send());
            }
        }
        Error::Lost(why.to_owned())
    }

    fn error_of(&self, rows: &Rows) -> Error {
        let field = |code| {
            // SAFETY: the result lives, and the text is copied at once.
            unsafe { c_text((pq().PQresultErrorField)(rows.0.as_ptr(), code)) }
        };
        let text = field(PRIMARY);
        Error::of_statement(field(SQLSTATE), if text.is_empty() { self.message() } else { text })
    }

    /// Returns the payloads of the notifications received.
    ///
    /// # Errors
    /// The connection has ended.
    pub(in crate::edge) fn notifications(&mut self) -> Result<Vec<String>, Error> {
        let raw = self.raw.as_ptr();
        // SAFETY: the connection is this one's own.
        if unsafe { (pq().PQconsumeInput)(raw) } == 0 {
            return Err(Error::Lost(self.message()));
        }
        let mut all = Vec::new();
        // SAFETY: as before; each is copied, then freed.
        unsafe {
            while let Some(notify) = NonNull::new((pq().PQnotifies)(raw)) {
                all.push(c_text(notify.as_ref().extra));
                (pq().PQfreemem)(notify.as_ptr().cast());
            }
        }
        Ok(all)
    }
}

fn c_string(text: &str) -> Result<CString, Error> {
    CString::new(text).map_err(|_| Error::Unreached("a zero in a statement".to_owned()))
}

/// Copies a C string from libpq. Returns an empty string for a null pointer.
///
/// # Safety
/// `text` must be null or NUL-terminated.
unsafe fn c_text(text: *const c_char) -> String {
    if text.is_null() {
        return String::new();
    }
    // SAFETY: as the caller says.
    unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned()
}
