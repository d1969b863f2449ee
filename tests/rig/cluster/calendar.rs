//! Assertions on the calendar of a secured cluster: the dates of new variables, and tokens with a TTL.

use std::time::Duration;

use serde_json::json;

use super::clock::unix_seconds;
use super::server::Server;
use crate::rig::{require, throughout, until};

/// Time in which a leader runs at least two rounds of token expiry.
const EXPIRY_ROUNDS: Duration = Duration::from_millis(2500);
/// Error that a date may have, in seconds: the server's tolerance, plus rounding.
const DATE_ERROR: i64 = 2;

impl Server {
    /// Asserts that the next write is dated `seconds` after the real time.
    #[track_caller]
    pub fn assert_dates_ahead(&self, seconds: i64) {
        let (before, var) = until("a write", || Ok((unix_seconds(), self.put("calendar/dated")?)));
        let (dated, after) = (var["ModifyTime"].as_i64().unwrap() / 1_000_000_000, unix_seconds());
        let is_right = (before - DATE_ERROR..=after + DATE_ERROR).contains(&(dated - seconds));
        assert!(is_right, "a write is dated {} s ahead, not {seconds} s", dated - after);
    }

    /// Creates a token that expires in an hour, and returns its secret.
    #[track_caller]
    pub fn token_with_ttl(&self) -> String {
        let request = json!({ "Type": "management", "ExpirationTTL": "1h" }).to_string();
        until("a token", || self.json("POST", "/v1/acl/token", &request))["SecretID"].as_str().unwrap().to_owned()
    }

    /// Returns the HTTP status with which the leader accepts or refuses a token.
    #[track_caller]
    pub fn status_with_token(&self, secret: &str) -> u16 {
        until("a decision on a token", || {
            let (status, body) = self.request_with_token(secret, "GET", "/v1/vars?prefix=calendar/", "");
            require([200, 403].contains(&status), (status, body)).map(|()| status)
        })
    }

    /// Asserts that a token keeps working while the leader looks for expired ones.
    #[track_caller]
    pub fn assert_token_stays(&self, secret: &str) {
        throughout(EXPIRY_ROUNDS, || assert_eq!(self.status_with_token(secret), 200, "a token ended before its TTL"));
    }
}
