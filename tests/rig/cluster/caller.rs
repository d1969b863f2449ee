//! A caller of a cluster's HTTP API. It reconnects as needed, and panics only if a server hides an outage.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::health::WatchedCall;
use crate::rig::http::{HttpClient, RequestError, Response};

/// A client of one server at a time.
#[derive(Default)]
pub struct Caller {
    held: Option<(SocketAddr, HttpClient)>,
}

impl Caller {
    /// A request and its answer. Panics if the server breaks the invariant in [`super::health`].
    pub fn request(
        &mut self,
        to: SocketAddr,
        method: &str,
        target: &str,
        body: &[u8],
        time: Duration,
    ) -> Result<Response, RequestError> {
        let watched = WatchedCall::begin(to, method, target);
        let outcome = self.exchange(to, method, target, body, time);
        if let Some(watched) = watched {
            watched.end(&outcome);
        }
        outcome
    }

    fn exchange(
        &mut self,
        to: SocketAddr,
        method: &str,
        target: &str,
        body: &[u8],
        time: Duration,
    ) -> Result<Response, RequestError> {
        let deadline = Instant::now() + time;
        let kept = self.held.take().filter(|(at, client)| *at == to && client.peer.is_idle());
        let mut client = kept.map_or_else(|| HttpClient::try_dial(to, time), |(_, client)| Ok(client))?;
        client.deadline = Some(deadline);
        let response = client.try_request(method, target, &[], body)?;
        if response.header("connection").is_none_or(|text| !text.eq_ignore_ascii_case("close")) {
            self.held = Some((to, client));
        }
        Ok(response)
    }

    pub fn get(&mut self, to: SocketAddr, target: &str) -> Result<Response, RequestError> {
        self.request(to, "GET", target, b"", Duration::from_secs(10))
    }

    /// What a variable holds under the key `n`, and its modify index; `None` where there is no such variable.
    pub fn read_var(
        &mut self,
        to: SocketAddr,
        path: &str,
        query: &str,
    ) -> Result<(Option<(u64, u64)>, Response), RequestError> {
        let response = self.request(to, "GET", &format!("/v1/var/{path}{query}"), b"", Duration::from_secs(15))?;
        Ok((number_of(&response), response))
    }

    /// Writes a number into a variable.
    pub fn write_var(
        &mut self,
        to: SocketAddr,
        path: &str,
        number: u64,
        query: &str,
    ) -> Result<Response, RequestError> {
        let body = serde_json::json!({ "Path": path, "Items": { "n": number.to_string() } }).to_string();
        self.request(to, "PUT", &format!("/v1/var/{path}{query}"), body.as_bytes(), Duration::from_secs(15))
    }
}

/// The number in a variable that was read or written, and its modify index.
pub fn number_of(response: &Response) -> Option<(u64, u64)> {
    let var = if response.status == 200 { response.json_or_null() } else { Value::Null };
    let number = var["Items"]["n"].as_str().and_then(|text| text.parse().ok());
    number.map(|number| (number, var["ModifyIndex"].as_u64().unwrap_or(0)))
}
