//! The agent that a subcommand calls, as its flags and Consul's variables describe it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::cli::Failure;
use crate::cli::consul::environment;
use crate::cli::consul::http::{Consul, Refusal};

use super::flags::Line;

/// The flags of every subcommand that calls the agent.
pub(super) const FLAGS: &str = "http-addr= token= token-file= ca-file= ca-path= client-cert= client-key= tls-server-name= \
                                datacenter= stale namespace= partition=";
/// The variable that each flag overrides.
const VARIABLES: [(&str, &str); 10] = [
    ("http-addr", "CONSUL_HTTP_ADDR"),
    ("token", "CONSUL_HTTP_TOKEN"),
    ("token-file", "CONSUL_HTTP_TOKEN_FILE"),
    ("ca-file", "CONSUL_CACERT"),
    ("ca-path", "CONSUL_CAPATH"),
    ("client-cert", "CONSUL_CLIENT_CERT"),
    ("client-key", "CONSUL_CLIENT_KEY"),
    ("tls-server-name", "CONSUL_TLS_SERVER_NAME"),
    ("namespace", "CONSUL_NAMESPACE"),
    ("partition", "CONSUL_PARTITION"),
];
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Escapes a part of a path, or the value of a parameter.
pub(super) fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub(super) struct Agent(pub(super) Consul);

impl Agent {
    pub(super) fn of(line: &Line) -> Result<Agent, Failure> {
        Agent::new(line, true)
    }

    /// Like [`Agent::of`], for a login. The token's file may be the one that it has yet to write.
    pub(super) fn without_token(line: &Line) -> Result<Agent, Failure> {
        Agent::new(line, false)
    }

    fn new(line: &Line, has_token: bool) -> Result<Agent, Failure> {
        let lookup = |variable: &str| {
            let flag = VARIABLES.iter().find(|(_, own)| *own == variable).and_then(|(flag, _)| line.non_empty(flag));
            // Any flag for the token wins over both variables.
            let is_overridden = variable == "CONSUL_HTTP_TOKEN_FILE" && line.non_empty("token").is_some();
            let inherited = std::env::var(variable).ok().filter(|value| !value.is_empty() && !is_overridden);
            flag.map(str::to_owned).or(inherited).filter(|_| has_token || !variable.starts_with("CONSUL_HTTP_TOKEN"))
        };
        let consul = environment::consul(lookup);
        let mut consul = consul.map_err(|why| Failure::Usage(format!("Error connecting to Consul agent: {why}")))?;
        let places = [
            ("dc", line.non_empty("datacenter").map(str::to_owned)),
            ("ns", lookup("CONSUL_NAMESPACE")),
            ("partition", lookup("CONSUL_PARTITION")),
        ];
        let places = places.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", escaped(&value?))));
        consul.parameters = Vec::from_iter(places.chain(line.is_on("stale").then(|| "stale".to_owned()))).join("&");
        consul.needs_all = false;
        if line.non_empty("http-addr").is_some() {
            consul.origin = "-http-addr";
        }
        Ok(Agent(consul))
    }

    /// Sends a request, and returns the body of its answer. `doing` begins the message of a failure.
    pub(super) fn send(&self, doing: &str, method: &str, path: &str, body: &[u8]) -> Result<Vec<u8>, Failure> {
        self.0.call((method, path, body)).map_err(|failure| during(doing, &failure))?.map_err(|it| refused(doing, &it))
    }

    /// Like [`Agent::send`], in JSON. A null stands for no body.
    pub(super) fn json(&self, doing: &str, method: &str, path: &str, body: &Value) -> Result<Value, Failure> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        decoded(doing, &self.send(doing, method, path, body.as_bytes())?)
    }

    pub(super) fn get(&self, doing: &str, path: &str) -> Result<Value, Failure> {
        self.json(doing, "GET", path, &Value::Null)
    }
}

pub(super) fn decoded(doing: &str, body: &[u8]) -> Result<Value, Failure> {
    // The parser's own message may quote a secret.
    serde_json::from_slice(body).map_err(|_| Failure::Other(format!("{doing}: the answer is not Consul's JSON")))
}

pub(super) fn during(doing: &str, failure: &Failure) -> Failure {
    match failure {
        Failure::OutputClosed => Failure::OutputClosed,
        _ => Failure::Other(format!("{doing}: {failure}")),
    }
}

pub(super) fn refused(doing: &str, Refusal { status, text }: &Refusal) -> Failure {
    Failure::Other(format!("{doing}: Unexpected response code: {status} ({text})"))
}
