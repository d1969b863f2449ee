//! Loads libpq when it is first needed.
//!
//! Linking it would make every agent, Raft server and command load OpenSSL, Kerberos and LDAP too. No code may therefore
//! call a function of `pq_sys`, which provides only the types and the signatures.

use std::ffi::{c_char, c_int, c_void};
use std::sync::LazyLock;

use libloading::Library;
use pq_sys::{
    ConnStatusType, ExecStatusType, Oid, PGVerbosity, PGcancel, PGconn, PGnotify, PGresult, PQconninfoOption,
    PQnoticeReceiver, PostgresPollingStatusType,
};

/// The library's soname, which has been the same since PostgreSQL 8.2.
const FILE: &str = "libpq.so.5";

macro_rules! functions {
    ($($name:ident($($parameter:ty),*) $(-> $result:ty)?;)*) => {
        /// The functions in use, under their names in C.
        #[allow(non_snake_case)]
        pub(super) struct Functions {
            $(pub(super) $name: unsafe extern "C" fn($($parameter),*) $(-> $result)?,)*
            _library: Library,
        }

        $(const _: unsafe extern "C" fn($($parameter),*) $(-> $result)? = pq_sys::$name;)*

        fn open(file: &str) -> Result<Functions, libloading::Error> {
            // SAFETY: libpq may be loaded at any time, the constants above prove the signatures, and the result keeps
            // the library loaded.
            unsafe {
                let library = Library::new(file)?;
                Ok(Functions { $($name: *library.get(stringify!($name))?,)* _library: library })
            }
        }
    };
}

functions! {
    PQbackendPID(*const PGconn) -> c_int;
    PQcancel(*mut PGcancel, *mut c_char, c_int) -> c_int;
    PQclear(*mut PGresult);
    PQconnectPoll(*mut PGconn) -> PostgresPollingStatusType;
    PQconnectStart(*const c_char) -> *mut PGconn;
    PQconninfo(*mut PGconn) -> *mut PQconninfoOption;
    PQconninfoFree(*mut PQconninfoOption);
    PQconninfoParse(*const c_char, *mut *mut c_char) -> *mut PQconninfoOption;
    PQconsumeInput(*mut PGconn) -> c_int;
    PQerrorMessage(*const PGconn) -> *mut c_char;
    PQfinish(*mut PGconn);
    PQflush(*mut PGconn) -> c_int;
    PQfreeCancel(*mut PGcancel);
    PQfreemem(*mut c_void);
    PQgetCancel(*mut PGconn) -> *mut PGcancel;
    PQgetlength(*const PGresult, c_int, c_int) -> c_int;
    PQgetResult(*mut PGconn) -> *mut PGresult;
    PQgetvalue(*const PGresult, c_int, c_int) -> *mut c_char;
    PQisBusy(*mut PGconn) -> c_int;
    PQnfields(*const PGresult) -> c_int;
    PQnotifies(*mut PGconn) -> *mut PGnotify;
    PQntuples(*const PGresult) -> c_int;
    PQresultErrorField(*const PGresult, c_int) -> *mut c_char;
    PQresultStatus(*const PGresult) -> ExecStatusType;
    PQsendPrepare(*mut PGconn, *const c_char, *const c_char, c_int, *const Oid) -> c_int;
    PQsendQuery(*mut PGconn, *const c_char) -> c_int;
    PQsendQueryPrepared(*mut PGconn, *const c_char, c_int, *const *const c_char, *const c_int, *const c_int, c_int) -> c_int;
    PQserverVersion(*const PGconn) -> c_int;
    PQsetErrorVerbosity(*mut PGconn, PGVerbosity) -> PGVerbosity;
    PQsetnonblocking(*mut PGconn, c_int) -> c_int;
    PQsetNoticeReceiver(*mut PGconn, PQnoticeReceiver, *mut c_void) -> PQnoticeReceiver;
    PQsocket(*const PGconn) -> c_int;
    PQstatus(*const PGconn) -> ConnStatusType;
}

static FUNCTIONS: LazyLock<Result<Functions, String>> = LazyLock::new(|| open(FILE).map_err(|error| explain(&error)));

fn explain(error: &dyn std::error::Error) -> String {
    let cause = error.source().unwrap_or(error);
    format!("the engine postgres needs PostgreSQL's client library; install the package libpq5 or libpq: {cause}")
}

/// Loads the library, unless it is loaded.
///
/// # Errors
/// The library or one of its functions is missing.
pub(in crate::edge::database::postgres) fn load() -> Result<(), String> {
    FUNCTIONS.as_ref().map(drop).map_err(String::clone)
}

/// Returns the functions, after [`load`] has succeeded.
pub(super) fn pq() -> &'static Functions {
    FUNCTIONS.as_ref().expect("libpq is loaded before any of its objects exists")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_missing_library_or_function() {
        for (file, missing) in [("libpq.so.0", "libpq.so.0"), ("libc.so.6", "PQbackendPID")] {
            let text = explain(&open(file).err().unwrap());
            assert!(text.contains(missing) && text.contains("install"), "{text}");
        }
    }
}
