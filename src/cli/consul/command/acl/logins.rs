//! `consul login` and `consul logout`, and the flags that describe auth methods and binding rules.

use std::fs;
use std::path::Path;

use serde_json::{Map, Value, json};

use crate::api::http::go_duration;
use crate::cli::consul::command::agent::Agent;
use crate::cli::consul::command::flags::{Line, data_text, file_text};
use crate::cli::consul::command::{Ended, Streams};
use crate::cli::consul::text;
use crate::cli::private_file::PrivateFile;
use crate::cli::{Exit, Failure};

use super::Kind;

pub(super) const OF_METHOD: &str = "name= display-name= description= max-token-ttl= token-locality= config=";
pub(super) const OF_RULE: &str = "description= selector= bind-type= bind-name=";
pub(super) const OF_LOGIN: &str = "method= type= bearer-token-file= token-sink-file= meta=";

/// Each flag that is a text, with its field.
const TEXTS: [(&str, &str); 7] = [
    ("type", "Type"),
    ("name", "Name"),
    ("method", "AuthMethod"),
    ("display-name", "DisplayName"),
    ("description", "Description"),
    ("token-locality", "TokenLocality"),
    ("bind-name", "BindName"),
];

/// Gives a method or a rule the fields that the flags have.
pub(super) fn edit(kind: Kind, object: &mut Value, line: &Line) -> Result<(), Failure> {
    for (flag, field) in TEXTS {
        if let Some(value) = line.non_empty(flag) {
            object[field] = value.into();
        }
    }
    if kind == Kind::Rule {
        // As in Consul 1.16.4, the flag's default applies to an update too.
        object["BindType"] = line.non_empty("bind-type").unwrap_or("service").into();
    }
    if let Some(selector) = line.get("selector") {
        object["Selector"] = selector.into();
    }
    if let Some(ttl) = line.get("max-token-ttl") {
        let wrong = || Failure::Usage("Error! -max-token-ttl must be a duration such as 24h".to_owned());
        if go_duration(ttl).ok_or_else(wrong)? > 0 {
            object["MaxTokenTTL"] = ttl.into();
        }
    }
    if let Some(config) = line.non_empty("config") {
        // The parser's own message may quote a secret.
        let config = serde_json::from_str::<Map<String, Value>>(&data_text(config)?).map_err(|error| {
            Failure::Usage(format!("Error parsing JSON configuration: no valid object at line {}", error.line()))
        });
        object["Config"] = config?.into();
    }
    let needed = if kind == Kind::Rule { ["method", "bind-name"] } else { ["type", "name"] };
    let is_missing = |(flag, field): &(&str, &str)| needed.contains(flag) && text(object, field).is_empty();
    TEXTS.into_iter().find(is_missing).map_or(Ok(()), |(flag, _)| line.required(flag).map(drop))
}

pub(super) fn login(line: &Line, _: &mut Streams<'_>) -> Ended {
    let (method, sink) = (line.required("method")?, Path::new(line.required("token-sink-file")?));
    let bearer = file_text(line.required("bearer-token-file")?)?;
    if bearer.trim().is_empty() {
        return Err(Failure::Usage("No bearer token found in the file of -bearer-token-file".to_owned()));
    }
    let body = json!({ "AuthMethod": method, "BearerToken": bearer.trim(), "Meta": line.pairs("meta")? });
    // The file comes first, so that no token is made that cannot be saved.
    sink.parent().map_or(Ok(()), fs::create_dir_all).map_err(|error| Failure::in_file(sink, error))?;
    let file = PrivateFile::create(sink)?;
    let token = Agent::without_token(line)?.json("Error logging in", "POST", "acl/login", &body)?;
    file.write_and_keep(text(&token, "SecretID").as_bytes()).map(|()| Exit::Done)
}

pub(super) fn logout(line: &Line, _: &mut Streams<'_>) -> Ended {
    Agent::of(line)?.send("Error destroying token", "POST", "acl/logout", &[]).map(|_| Exit::Done)
}
