//! The proxy of `holdfast ui --serve`. Each connection has a thread, and carries one request and its response.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::RecvFlags;

use super::request::{Refusal, Request};
use super::stand_in::StandIn;
use super::upstream::Upstream;
use crate::cli::web::describe_error;
use crate::client::Channel;

/// Maximum number of connections. It is below the default of `limits.http_max_conns_per_client`.
const CONNECTIONS_MAX: usize = 64;
/// The time that a browser has to send its request, a server to accept it, and a browser to accept part of a response.
const TRANSFER_LIMIT: Duration = Duration::from_secs(10);
/// The time for which a server may send nothing. A blocking query waits for ten minutes and a sixteenth at most.
const SILENCE_LIMIT: Duration = Duration::from_secs(11 * 60);
/// The pause between two checks whether the browser still waits for a silent server.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The time for which the rest of a refused request is read, since closing with unread bytes would discard the refusal.
const LINGER_LIMIT: Duration = Duration::from_secs(1);
/// Maximum size of a response that may contain a secret, such as a list of tokens.
const HELD_BYTES_MAX: usize = 64 << 20;
const BUFFER_BYTES: usize = 32 * 1024;

/// Starts the thread that accepts connections until the process ends.
pub(super) fn start(listener: TcpListener, upstream: Arc<Upstream>, stand_in: StandIn) -> io::Result<()> {
    thread::Builder::new()
        .name("ui-accept".to_owned())
        .spawn(move || accept(&listener, &upstream, &Arc::new(stand_in)))
        .map(drop)
}

fn accept(listener: &TcpListener, upstream: &Arc<Upstream>, stand_in: &Arc<StandIn>) {
    // Each connection's thread holds a clone.
    let open = Arc::new(());
    loop {
        let Ok((mut browser, _)) = listener.accept() else {
            // The process may be out of descriptors.
            thread::sleep(CHECK_EVERY);
            continue;
        };
        if browser.set_write_timeout(Some(TRANSFER_LIMIT)).and_then(|()| browser.set_nodelay(true)).is_err() {
            continue;
        }
        if Arc::strong_count(&open) > CONNECTIONS_MAX {
            let _ =
                browser.write_all(&Refusal::new(503, "\"holdfast ui --serve\" has too many connections").to_bytes());
            continue;
        }
        let (place, upstream, stand_in) = (Arc::clone(&open), Arc::clone(upstream), Arc::clone(stand_in));
        // Without a thread the connection is closed, and the page tries again.
        let _ = thread::Builder::new().name("ui-request".to_owned()).spawn(move || {
            if let Err(refusal) = forward(&mut browser, &upstream, &stand_in) {
                refuse(&mut browser, &refusal);
            }
            drop(place);
        });
    }
}

/// Forwards one request. It goes to one server only, because a write must not be repeated.
fn forward(browser: &mut TcpStream, upstream: &Upstream, stand_in: &StandIn) -> Result<(), Refusal> {
    let Some(request) = receive(browser)? else { return Ok(()) };
    let (mut server, address) = upstream.connect().map_err(|text| Refusal::new(502, text))?;
    server.set_deadline(Instant::now() + TRANSFER_LIMIT);
    let sent = server.write_all(&request.to_bytes(&address, stand_in)).and_then(|()| server.flush());
    let stand_in = request.may_show_secret().then_some(stand_in);
    sent.and_then(|()| pass_response(&mut server, browser, stand_in)).map_err(|error| {
        let cause = describe_error(&error);
        Refusal::new(502, format!("the connection to {address} was lost ({cause}); a change may have been made"))
    })
}

/// Reads the request. Returns `None` if the browser closes the connection or takes too long.
fn receive(browser: &mut TcpStream) -> Result<Option<Request>, Refusal> {
    let (deadline, mut received, mut buffer) = (Instant::now() + TRANSFER_LIMIT, Vec::new(), [0; BUFFER_BYTES]);
    while let Some(bytes) = read_before(browser, &mut buffer, deadline) {
        received.extend_from_slice(bytes);
        if let Some(request) = Request::parse(&received)? {
            return Ok(Some(request));
        }
    }
    Ok(None)
}

/// Reads once. Returns `None` at the deadline, and when the connection has ended.
fn read_before<'a>(browser: &mut TcpStream, buffer: &'a mut [u8], deadline: Instant) -> Option<&'a [u8]> {
    loop {
        browser.set_read_timeout(Some(deadline.checked_duration_since(Instant::now())?)).ok()?;
        match browser.read(buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            read => return buffer.get(..read.ok().filter(|count| *count > 0)?),
        }
    }
}

/// Copies the response as it arrives, until either side ends the connection. With a stand-in, the response is held
/// until it is whole, and loses the profile's token.
///
/// # Errors
/// Fails only if the browser has got nothing. It notices an incomplete response by itself.
fn pass_response(server: &mut Channel, browser: &mut TcpStream, stand_in: Option<&StandIn>) -> io::Result<()> {
    let (mut buffer, mut has_begun, mut held) = ([0; BUFFER_BYTES], false, Vec::new());
    server.set_deadline(Instant::now() + SILENCE_LIMIT);
    let error = loop {
        match server.read_until(&mut buffer, Some(Instant::now() + CHECK_EVERY)) {
            Ok(0) => break ErrorKind::UnexpectedEof.into(),
            Ok(_) if held.len() > HELD_BYTES_MAX => return Err(io::Error::other("the response is too large")),
            Ok(count) if stand_in.is_some() => held.extend(buffer.iter().take(count)),
            Ok(count) => {
                if browser.write_all(buffer.get(..count).unwrap_or_default()).is_err() {
                    return Ok(());
                }
                has_begun = true;
                server.set_deadline(Instant::now() + SILENCE_LIMIT);
            }
            Err(error) if !is_pause(&error) || Instant::now() >= server.deadline() => break error,
            Err(_) if has_left(browser) => return Ok(()),
            Err(_) => {}
        }
    };
    // A server may close the connection without ending TLS.
    match stand_in.filter(|_| !held.is_empty()) {
        Some(stand_in) => browser.write_all(&stand_in.for_browser(&held)),
        None if has_begun => Ok(()),
        None => Err(error),
    }
}

/// Whether a read has ended only because nothing has arrived yet. The kernel's `ETIMEDOUT` is a lost connection.
fn is_pause(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted)
        || (error.kind() == ErrorKind::TimedOut && error.raw_os_error().is_none())
}

/// Whether the browser has closed the connection. Discards what it has sent after its request.
fn has_left(browser: &TcpStream) -> bool {
    match rustix::net::recv(browser, &mut [0; 1024][..], RecvFlags::DONTWAIT) {
        Ok((count, _)) => count == 0,
        Err(error) => error != Errno::AGAIN && error != Errno::INTR,
    }
}

fn refuse(browser: &mut TcpStream, refusal: &Refusal) {
    if browser.write_all(&refusal.to_bytes()).and_then(|()| browser.shutdown(Shutdown::Write)).is_ok() {
        let (deadline, mut buffer) = (Instant::now() + LINGER_LIMIT, [0; BUFFER_BYTES]);
        while read_before(browser, &mut buffer, deadline).is_some() {}
    }
}
