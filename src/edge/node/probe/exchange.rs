//! Runs the protocol of an HTTP, gRPC or TLS probe on a connected socket.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::ClientConfig;

use super::grpc::HealthCall;
use super::http::HttpCall;
use super::request::Request;
use super::transport::Transport;
use super::verdict::Verdict;
use crate::base::host::Host;
use crate::base::service::HttpOptions;

enum Call {
    /// The configuration is that for any `https` URL to which the call is redirected.
    Http(Box<HttpCall>, Option<Arc<ClientConfig>>),
    Grpc(HealthCall),
    /// The probe asks for nothing but a TLS handshake.
    Handshake,
}

/// A call, and its current connection.
pub(super) struct Exchange {
    call: Call,
    transport: Transport,
}

impl Exchange {
    /// Prepares an HTTP request. Also returns the host and port to connect to.
    pub(super) fn http(
        url: &str,
        options: &HttpOptions,
        tls: Option<Arc<ClientConfig>>,
    ) -> Result<(Exchange, (Host, u16)), String> {
        let request = Request::new(url, options)?;
        let (transport, peer) = (Transport::new(request.to_bytes(), request.tls_name(), tls.clone()), request.peer());
        Ok((Exchange { call: Call::Http(Box::new(HttpCall::new(request)), tls), transport }, peer))
    }

    /// Prepares gRPC's health call, which uses TLS if there are `options`.
    pub(super) fn grpc(
        (host, port): &(Host, u16),
        service: &str,
        options: Option<&HttpOptions>,
        mut tls: Option<Arc<ClientConfig>>,
    ) -> Result<Exchange, &'static str> {
        if let Some(config) = &mut tls {
            Arc::make_mut(config).alpn_protocols = vec![b"h2".to_vec()];
        }
        let name = options.map(|options| options.server_name.as_ref().unwrap_or(host));
        let request = HealthCall::request(&format!("{}:{port}", name.unwrap_or(host)), service, name.is_some())?;
        Ok(Exchange { call: Call::Grpc(HealthCall::default()), transport: Transport::new(request, name.cloned(), tls) })
    }

    /// Prepares a TLS handshake with the server of this name.
    pub(super) fn handshake(name: &Host, tls: Option<Arc<ClientConfig>>) -> Exchange {
        Exchange { call: Call::Handshake, transport: Transport::new(Vec::new(), Some(name.clone()), tls) }
    }

    /// Returns the result of the probe once the answer decides it. A failure may wait for its output, unless the probe
    /// `is_over`.
    pub(super) fn verdict(&self, is_over: bool) -> Option<Verdict> {
        match &self.call {
            Call::Http(call, _) => call.verdict(is_over),
            Call::Grpc(call) => call.verdict(),
            Call::Handshake => self.transport.is_secured().then_some(Verdict::Passed),
        }
    }

    /// Writes and reads until that fails, and returns the error: `WouldBlock` to be called again, `UnexpectedEof` at
    /// the end of the answer.
    pub(super) fn run(&mut self, socket: &mut TcpStream) -> io::Error {
        let error = loop {
            match self.step(socket) {
                Ok(false) => {}
                // A server that ignores `Connection: close` may serve nobody else until this side closes.
                Ok(true) => break ErrorKind::UnexpectedEof.into(),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return error,
                Err(error) => break error,
            }
        };
        self.transport.close(socket);
        let is_closed = matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset);
        if is_closed && matches!(&self.call, Call::Http(call, _) if call.is_within_head()) {
            return io::Error::other("the answer is incomplete");
        }
        error
    }

    /// Reads once. Returns whether the answer is complete.
    fn step(&mut self, socket: &mut TcpStream) -> io::Result<bool> {
        let mut received = Vec::new();
        self.transport.receive(socket, &mut received)?;
        match &mut self.call {
            Call::Http(call, _) => call.on_received(&received).map_err(io::Error::other),
            Call::Grpc(call) => Ok(call.on_received(&received, &mut self.transport.unsent)),
            Call::Handshake => Ok(self.transport.is_secured()),
        }
    }

    /// Prepares the next request if the response that has ended is a redirect to follow. Returns the host and port to
    /// connect to.
    pub(super) fn follow_redirect(&mut self) -> Option<(Host, u16)> {
        let Call::Http(call, tls) = &mut self.call else { return None };
        let request = call.follow_redirect()?;
        self.transport = Transport::new(request.to_bytes(), request.tls_name(), tls.clone());
        Some(request.peer())
    }
}
