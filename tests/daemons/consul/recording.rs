//! Replays requests that were sent to Consul 1.16.4, and compares the answers. The recording describes its own form.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use regex::{Captures, Regex};
use serde_json::Value;

use crate::rig::consul::Consul;
use crate::rig::daemon::start_like_consul;
use crate::rig::http::{Response, request};
use crate::rig::wait::{TIMEOUT, pause_briefly};
use crate::rig::{HttpClient, eventually, json, own_address};

const MANAGEMENT: &str = "10000000-0000-4000-8000-000000000001";
/// The time for which a read is repeated once another has failed for good.
const LATER_TIMEOUT: Duration = Duration::from_millis(200);

struct Replay {
    address: SocketAddr,
    variable: Regex,
    values: BTreeMap<String, String>,
}

impl Replay {
    /// Returns the fields of a line, with its variables replaced.
    fn fields<const N: usize>(&self, line: &str) -> [String; N] {
        let value = |found: &Captures<'_>| match found[1].parse() {
            Ok(letters) => "x".repeat(letters),
            Err(_) => self.values.get(&found[1]).map_or(&found[0], String::as_str).to_owned(),
        };
        let line = self.variable.replace_all(line, value);
        Vec::from_iter(line.split('\t').skip(1).map(str::to_owned)).try_into().unwrap()
    }

    fn send(&self, line: &str) -> Response {
        let [method, path, given, body] = self.fields(line);
        let mut headers = map(&json!({ "Host": "localhost", "X-Consul-Token": MANAGEMENT }).to_string());
        headers.extend(map(&given));
        headers.retain(|_, value| !value.is_empty());
        let lines: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let text = String::from_utf8(request(&method, &format!("/v1/{path}"), &[], body.as_bytes())).unwrap();
        let mut client = HttpClient::dial(self.address);
        client.peer.try_write(text.replacen("Host: localhost\r\n", &lines, 1).as_bytes()).unwrap();
        client.response_to(&method)
    }

    /// Sets the variables of the `recorded` answer, and returns whether the response fits it.
    fn accepts(&mut self, recorded: &str, response: &Response) -> bool {
        let body = serde_json::from_slice(&response.body).unwrap_or_else(|_| json!(response.text().trim()));
        let [_, _, _, variables, _] = self.fields(recorded);
        for (name, pointer) in map(&variables) {
            let value = body.pointer(&pointer).unwrap_or(&Value::Null);
            self.values.insert(name, value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        }
        let [statuses, headers, pointer, _, pattern] = self.fields(recorded);
        let has_header = |(name, pattern): (String, String)| {
            let value = response.header(&name.to_ascii_lowercase()).and_then(|value| value.split(';').next());
            value.is_some_and(|value| fits(&json!(pattern), Some(&json!(value))))
        };
        let part = if body.is_string() && response.status != 200 { Some(&body) } else { body.pointer(&pointer) };
        statuses.split(',').any(|status| status == response.status.to_string())
            && map(&headers).into_iter().all(has_header)
            && fits(&serde_json::from_str(&pattern).unwrap(), Some(part.unwrap_or(&Value::Null)))
    }
}

fn map(text: &str) -> BTreeMap<String, String> {
    serde_json::from_str(text).unwrap()
}

fn fits(pattern: &Value, value: Option<&Value>) -> bool {
    match (pattern, value) {
        (Value::String(any), _) if any == "*" => true,
        (Value::String(words), Some(Value::String(text))) if words.starts_with('*') => text.contains(&words[1..]),
        (Value::Object(patterns), Some(Value::Object(fields))) => {
            fields.keys().all(|name| patterns.contains_key(name))
                && patterns.iter().all(|(name, pattern)| fits(pattern, fields.get(name)))
        }
        (Value::Array(patterns), Some(Value::Array(items))) => {
            patterns.len() == items.len() && patterns.iter().all(|it| items.iter().any(|item| fits(it, Some(item))))
        }
        _ => Some(pattern) == value,
    }
}

#[test]
fn answers_match_those_of_consul() {
    let recording = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/consul/cases/recording")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let tokens = format!("tokens {{ initial_management = \"{MANAGEMENT}\" agent = \"{MANAGEMENT}\" }}");
    let acl = format!("-hcl=acl {{ enabled = true default_policy = \"deny\" {tokens} }}");
    let agent = start_like_consul(own_address(), dir.path(), &["-dev", "-node=alpha", "-advertise=127.0.0.1", &acl]);
    let consul = Consul::of(&agent).with_token(MANAGEMENT);
    let health = || consul.request("GET", "health/node/alpha", "").text();
    eventually("a healthy node", || health().contains("passing").then_some(()));

    let mut replay = Replay { address: consul.address, variable: Regex::new(r"\$(\w+)").unwrap(), values: [].into() };
    let lines: Vec<_> = recording.lines().collect();
    let mut wrong = Vec::new();
    for (nth, line) in lines.iter().enumerate().filter(|(_, line)| line.starts_with('>')) {
        let mut response = replay.send(line);
        let Some(recorded) = lines.get(nth + 1).filter(|next| next.starts_with('<')) else { continue };
        let words: Vec<_> = line.split('\t').collect();
        let deadline = Instant::now() + if wrong.is_empty() { TIMEOUT } else { LATER_TIMEOUT };
        while !replay.accepts(recorded, &response) && words[1] == "GET" && Instant::now() < deadline {
            pause_briefly();
            response = replay.send(line);
        }
        if !replay.accepts(recorded, &response) {
            let name = format!("{} {} {}", nth + 1, words[1], words[2]);
            wrong.push(format!("{name}\n    has {} {:.400}", response.status, response.text()));
        }
    }
    assert!(replay.values.len() > 1, "the recording has set no variables");
    assert!(wrong.is_empty(), "these lines of the recording do not fit:\n{}", wrong.join("\n"));
}
