//! A safe wrapper around a libpq connection, and the only unsafe code of the postgres engine.
//!
//! Every call has a timeout: a statement is sent, and its result is awaited until a deadline. A connection that misses
//! a deadline is unusable and is closed. Error messages never repeat the URL, even in part.

#![allow(unsafe_code)]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::fmt;
use std::os::fd::BorrowedFd;
use std::ptr::{self, NonNull};
use std::time::{Duration, Instant};

use pq_sys::{ConnStatusType, ExecStatusType, PostgresPollingStatusType};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// `PG_DIAG_SQLSTATE` and `PG_DIAG_MESSAGE_PRIMARY`.
const SQLSTATE: c_int = b'C' as c_int;
const PRIMARY: c_int = b'M' as c_int;

/// A failed database request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Error {
    /// The database could not be reached, and nothing was sent.
    Unreached(String),
    /// The database rejected the statement, which had no effect.
    Refused {
        /// `SQLSTATE`, five characters.
        code: String,
        /// The server's error message.
        text: String,
    },
    /// The connection was lost or timed out, so the statement's outcome is unknown.
    Lost(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Unreached(text) | Error::Lost(text) => f.write_str(text),
            Error::Refused { code, text } => write!(f, "{text} (SQLSTATE {code})"),
        }
    }
}

/// A statement parameter. A cast in the statement determines its type.
#[derive(Clone, Debug)]
pub(in crate::edge) enum Param {
    /// A value in text format.
    Text(String),
    /// A value in binary format.
    Bytes(Vec<u8>),
    /// SQL `NULL`.
    Null,
}

impl Param {
    /// A list of numbers of eight bytes, for `int8[]`.
    pub(in crate::edge) fn numbers(all: impl ExactSizeIterator<Item = i64>) -> Param {
        Param::Bytes(array(20, all.map(|number| number.to_be_bytes())))
    }

    /// A list of byte strings, for `bytea[]`.
    pub(in crate::edge) fn all_bytes<'a>(all: impl ExactSizeIterator<Item = &'a [u8]>) -> Param {
        Param::Bytes(array(17, all))
    }
}

impl From<u64> for Param {
    fn from(number: u64) -> Param {
        // Values above `i64::MAX` are stored as negative numbers and read back unchanged.
        Param::Text(number.cast_signed().to_string())
    }
}

impl From<&str> for Param {
    fn from(text: &str) -> Param {
        Param::Text(text.to_owned())
    }
}

/// Encodes an array in PostgreSQL's binary format: dimensions, null flag, element type, length and lower bound, then
/// each element with its length.
fn array<T: AsRef<[u8]>>(oid: i32, all: impl ExactSizeIterator<Item = T>) -> Vec<u8> {
    let count = i32::try_from(all.len()).unwrap_or(i32::MAX);
    let mut bytes = Vec::new();
    for number in [1, 0, oid, count, 1] {
        bytes.extend(number.to_be_bytes());
    }
    for one in all {
        let one = one.as_ref();
        bytes.extend(i32::try_from(one.len()).unwrap_or(i32::MAX).to_be_bytes());
        bytes.extend(one);
    }
    bytes
}

/// Rows of an answer, in binary form.
pub(in crate::edge) struct Rows(NonNull<pq_sys::PGresult>);

impl Rows {
    /// Returns the number of rows.
    pub(in crate::edge) fn len(&self) -> usize {
        // SAFETY: the result lives until it is dropped.
        usize::try_from(unsafe { pq_sys::PQntuples(self.0.as_ptr()) }).unwrap_or(0)
    }

    /// Returns a value's bytes, which are empty if it is null or out of range.
    pub(in crate::edge) fn bytes(&self, row: usize, column: usize) -> &[u8] {
        let (Ok(row), Ok(column)) = (c_int::try_from(row), c_int::try_from(column)) else { return &[] };
        let result = self.0.as_ptr();
        // SAFETY: the result lives as long as `self`, and what is asked for is within it.
        unsafe {
            if row >= pq_sys::PQntuples(result) || column >= pq_sys::PQnfields(result) {
                return &[];
            }
            let length = usize::try_from(pq_sys::PQgetlength(result, row, column)).unwrap_or(0);
            let value = pq_sys::PQgetvalue(result, row, column);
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
        unsafe { pq_sys::PQclear(self.0.as_ptr()) };
    }
}

/// A connection.
pub(in crate::edge) struct Connection {
    raw: NonNull<pq_sys::PGconn>,
    /// Names of statements that the database has read and planned: that takes longer than to run them.
    prepared: BTreeMap<String, CString>,
}

// SAFETY: libpq lets a connection be used by any thread, one at a time, and it is never shared.
unsafe impl Send for Connection {}

impl Drop for Connection {
    fn drop(&mut self) {
        // SAFETY: nobody else has the connection.
        unsafe { pq_sys::PQfinish(self.raw.as_ptr()) };
    }
}

/// Whether libpq can parse `url`. Its error message is discarded, because it may contain a password.
pub(in crate::edge) fn is_url(url: &str) -> bool {
    let Ok(url) = CString::new(url) else { return false };
    let mut message: *mut c_char = ptr::null_mut();
    // SAFETY: both are valid for the call, and what it allocates is freed by its own functions.
    unsafe {
        let options = pq_sys::PQconninfoParse(url.as_ptr(), &raw mut message);
        if !message.is_null() {
            pq_sys::PQfreemem(message.cast());
        }
        if options.is_null() {
            return false;
        }
        pq_sys::PQconninfoFree(options);
    }
    true
}

/// Discards the server's notices, which libpq would print.
unsafe extern "C" fn say_nothing(_: *mut c_void, _: *const c_char) {}

impl Connection {
    /// Connects within `patience`, which also limits how long sent data may stay unacknowledged.
    ///
    /// # Errors
    /// The connection failed. The message contains nothing of the URL but the host and the user.
    pub(in crate::edge) fn open(url: &str, patience: Duration) -> Result<Connection, Error> {
        let deadline = Instant::now() + patience;
        if !is_url(url) {
            let text = "the URL of the database cannot be read: postgres://USER@HOST:PORT/DATABASE".to_owned();
            return Err(Error::Refused { code: "url".to_owned(), text });
        }
        let seconds = patience.as_secs().max(2).to_string();
        let settings = [
            ("dbname", url),
            ("fallback_application_name", "holdfastd"),
            ("connect_timeout", &seconds),
            ("keepalives_idle", &seconds),
            ("keepalives_interval", "2"),
            ("keepalives_count", "3"),
            ("tcp_user_timeout", &patience.as_millis().to_string()),
        ];
        let texts = |part: fn(&(&str, &str)) -> String| -> Vec<CString> {
            settings.iter().filter_map(|pair| CString::new(part(pair)).ok()).collect()
        };
        let (names, values) = (texts(|pair| pair.0.to_owned()), texts(|pair| pair.1.to_owned()));
        let pointers = |all: &[CString]| -> Vec<*const c_char> {
            all.iter().map(|text| text.as_ptr()).chain([ptr::null()]).collect()
        };
        let (name_pointers, value_pointers) = (pointers(&names), pointers(&values));
        // SAFETY: both lists end in null, and live as long as the call.
        let raw = unsafe { pq_sys::PQconnectStartParams(name_pointers.as_ptr(), value_pointers.as_ptr(), 1) };
        let raw = NonNull::new(raw).ok_or_else(|| Error::Unreached("libpq has no memory".to_owned()))?;
        let connection = Connection { raw, prepared: BTreeMap::new() };
        // SAFETY: the connection is this one's own; the function takes nothing and keeps nothing.
        unsafe { pq_sys::PQsetNoticeProcessor(raw.as_ptr(), Some(say_nothing), ptr::null_mut()) };
        let mut wanted = PollFlags::OUT;
        loop {
            if connection.status() == ConnStatusType::CONNECTION_BAD {
                return Err(Error::Unreached(connection.message()));
            }
            if !connection.wait(wanted, deadline) {
                return Err(Error::Unreached("the database does not answer".to_owned()));
            }
            // SAFETY: the connection is this one's own.
            match unsafe { pq_sys::PQconnectPoll(raw.as_ptr()) } {
                PostgresPollingStatusType::PGRES_POLLING_OK => break,
                PostgresPollingStatusType::PGRES_POLLING_READING => wanted = PollFlags::IN,
                PostgresPollingStatusType::PGRES_POLLING_WRITING => wanted = PollFlags::OUT,
                _ => return Err(Error::Unreached(connection.message())),
            }
        }
        // SAFETY: as before.
        unsafe { pq_sys::PQsetnonblocking(raw.as_ptr(), 1) };
        Ok(connection)
    }

    fn status(&self) -> ConnStatusType {
        // SAFETY: the connection lives.
        unsafe { pq_sys::PQstatus(self.raw.as_ptr()) }
    }

    /// The last error, as one line.
    fn message(&self) -> String {
        // SAFETY: the text belongs to the connection, and is copied at once.
        let text = unsafe { c_text(pq_sys::PQerrorMessage(self.raw.as_ptr())) };
        text.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns the PID of the backend process, as reported when the connection was established.
    pub(in crate::edge) fn backend(&self) -> u64 {
        // SAFETY: the connection lives.
        u64::try_from(unsafe { pq_sys::PQbackendPID(self.raw.as_ptr()) }).unwrap_or(0)
    }

    /// Returns the socket, for polling. A broken connection has none.
    pub(in crate::edge) fn socket(&self) -> Option<BorrowedFd<'_>> {
        // SAFETY: the connection lives.
        let socket = unsafe { pq_sys::PQsocket(self.raw.as_ptr()) };
        // SAFETY: a socket that there is lives as long as its connection.
        (socket >= 0).then(|| unsafe { BorrowedFd::borrow_raw(socket) })
    }

    fn wait(&self, wanted: PollFlags, deadline: Instant) -> bool {
        let left = deadline.saturating_duration_since(Instant::now());
        let Ok(left) = Timespec::try_from(left) else { return false };
        // Without a socket, libpq's next call reports the error.
        let Some(socket) = self.socket() else { return true };
        let mut polled = [PollFd::new(&socket, wanted)];
        match poll(&mut polled, Some(&left)) {
            Ok(count) => count > 0,
            // The caller looks at its deadline again.
            Err(error) => error == rustix::io::Errno::INTR,
        }
    }

    /// Runs one statement and returns its rows.
    ///
    /// # Errors
    /// The statement was refused, or its outcome is unknown. In the second case the connection is unusable.
    pub(in crate::edge) fn run(&mut self, sql: &str, params: &[Param], patience: Duration) -> Result<Rows, Error> {
        let deadline = Instant::now() + patience;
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
            pq_sys::PQsendQueryPrepared(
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
        let text = |text: &str| CString::new(text).map_err(|_| Error::Unreached("a zero in a statement".to_owned()));
        let (name, query) = (text(&format!("hf{}", self.prepared.len()))?, text(sql)?);
        // SAFETY: both texts live as long as the call, and libpq copies them.
        let sent = unsafe { pq_sys::PQsendPrepare(self.raw.as_ptr(), name.as_ptr(), query.as_ptr(), 0, ptr::null()) };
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
        loop {
            self.receive(deadline)?;
            // SAFETY: an answer is there; it is this one's own.
            match NonNull::new(unsafe { pq_sys::PQgetResult(raw) }) {
                None => break,
                Some(result) => answer = Some(Rows(result)),
            }
        }
        let rows = answer.ok_or_else(|| Error::Lost(self.message()))?;
        // SAFETY: the result lives.
        let status = unsafe { pq_sys::PQresultStatus(rows.0.as_ptr()) };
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
            let unsent = unsafe { pq_sys::PQflush(raw) };
            if unsent < 0 {
                return Err(Error::Lost(self.message()));
            }
            // SAFETY: as before.
            if unsent == 0 && unsafe { pq_sys::PQisBusy(raw) } == 0 {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Error::Lost("the database did not answer in time".to_owned()));
            }
            let wanted = if unsent > 0 { PollFlags::IN | PollFlags::OUT } else { PollFlags::IN };
            // SAFETY: as before.
            if self.wait(wanted, deadline) && unsafe { pq_sys::PQconsumeInput(raw) } == 0 {
                return Err(Error::Lost(self.message()));
            }
        }
    }

    fn error_of(&self, rows: &Rows) -> Error {
        let field = |code| {
            // SAFETY: the result lives, and the text is copied at once.
            unsafe { c_text(pq_sys::PQresultErrorField(rows.0.as_ptr(), code)) }
        };
        let (code, text) = (field(SQLSTATE), field(PRIMARY));
        // The server ends connections with these (class 08, and 57P01 to 57P05), and libpq makes one without a code.
        if code.is_empty() || code.starts_with("08") || code.starts_with("57P") {
            return Error::Lost(if text.is_empty() { self.message() } else { text });
        }
        Error::Refused { code, text }
    }

    /// Returns the payloads of the notifications received.
    ///
    /// # Errors
    /// The connection has ended.
    pub(in crate::edge) fn notifications(&mut self) -> Result<Vec<String>, Error> {
        let raw = self.raw.as_ptr();
        // SAFETY: the connection is this one's own.
        if unsafe { pq_sys::PQconsumeInput(raw) } == 0 {
            return Err(Error::Lost(self.message()));
        }
        let mut all = Vec::new();
        // SAFETY: as before; each is copied, then freed.
        unsafe {
            while let Some(notify) = NonNull::new(pq_sys::PQnotifies(raw)) {
                all.push(c_text(notify.as_ref().extra));
                pq_sys::PQfreemem(notify.as_ptr().cast());
            }
        }
        Ok(all)
    }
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
