//! Parses the input of `holdfast var put`: either items alone or a whole variable. Accepts Nomad's specification files
//! (HCL or JSON), the output of Nomad's commands, and the output of `holdfast var get --json`.

use std::collections::BTreeMap;

use serde_json::{Map, Value as Json};

use crate::cli::var::dotenv;
use crate::wire::hcl::{self, Item, Value};

/// A variable as given in a file. Fields that the file omits are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Spec {
    pub(crate) namespace: Option<String>,
    pub(crate) path: Option<String>,
    pub(crate) items: BTreeMap<String, String>,
    /// The index that the variable had when it was read.
    pub(crate) modify_index: Option<u64>,
}

/// The known keys of a variable, in lower case and without underscores. The server sets the last four.
const KEYS: [&str; 9] =
    ["namespace", "path", "items", "modifyindex", "createindex", "createtime", "modifytime", "lock", "writtenby"];

/// Error text for input without content, which is usually the output of a command that failed.
pub(super) const EMPTY: &str = "the input is empty, so nothing was written";

/// Returns whether a file is a `.env` file: it begins with an assignment, and either its name says so or no line has a
/// key of a specification. Keys in capitals, such as `PATH`, are those of an environment.
pub(super) fn is_dotenv(file_name: &str, text: &str) -> bool {
    let is_named = file_name.to_ascii_lowercase().split('.').any(|part| part == "env");
    let is_of_spec = |line: &str| {
        let (key, rest) = line.split_at(line.find([' ', '\t', '=', '{']).unwrap_or(line.len()));
        let key = key.trim_matches('"');
        let is_block = rest.trim_start_matches([' ', '\t', '=']).starts_with('{');
        let is_field = KEYS.contains(&plain(key).as_str()) && key != key.to_ascii_uppercase();
        (is_block && plain(key) == "items") || (is_field && !is_named)
    };
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    let begins_so = |line: &&str| dotenv::assignment(line).is_some() || (is_named && !line.starts_with(['{', '/']));
    !file_name.ends_with(".hcl") && lines.peek().is_some_and(begins_so) && !lines.any(is_of_spec)
}

/// Parses `text` as JSON if it begins like JSON, otherwise as HCL.
///
/// # Errors
/// Returns the problem and its position. The error never quotes a value, which may be a secret.
pub(crate) fn read(text: &str) -> Result<Spec, String> {
    if text.trim_start().starts_with(['{', '[', '"']) {
        return of_json(text);
    }
    let is_comment = |line: &&str| line.trim().is_empty() || line.trim_start().starts_with(['#', '/']);
    if text.lines().find(|line| !is_comment(line)).is_some_and(|line| line.trim_start().starts_with('{')) {
        return Err("JSON has no comments: remove the lines in front of the first brace".to_owned());
    }
    // As in Nomad 2.0.5, the lines of a heredoc end in LF however the file was saved.
    of_hcl(&text.replace("\r\n", "\n"))
}

fn of_json(text: &str) -> Result<Spec, String> {
    let wanted = "write a JSON object of names and values, each in double quotes";
    let object: Map<String, Json> = serde_json::from_str(text).map_err(|error| match error.line() {
        0 => wanted.to_owned(),
        // Other kinds of errors quote the input, which may be a secret.
        _ if error.is_syntax() || error.is_eof() => format!("{wanted}: {error}"),
        line => format!("line {line}, column {}: {wanted}", error.column()),
    })?;
    let is_whole = object.iter().any(|(key, value)| plain(key) == "items" && value.is_object());
    if !is_whole {
        let items = texts(&object, wanted)?;
        return Ok(Spec { items, ..Spec::default() });
    }
    let mut spec = Spec::default();
    for (key, value) in &object {
        match (plain(key).as_str(), value) {
            // `version` is not among the keys, where it would keep a .env file with that name from being recognized.
            (_, Json::Null) | ("version", Json::Number(_)) => {}
            ("items", Json::Object(items)) => spec.items = texts(items, wanted)?,
            ("namespace", Json::String(text)) => spec.namespace = Some(text.clone()),
            ("path", Json::String(text)) => spec.path = Some(text.clone()),
            ("modifyindex", Json::Number(index)) if index.is_u64() => spec.modify_index = index.as_u64(),
            (name, _) => check_key(name, key)?,
        }
    }
    Ok(spec)
}

fn texts(object: &Map<String, Json>, wanted: &str) -> Result<BTreeMap<String, String>, String> {
    let text = |(key, value): (&String, &Json)| match value {
        Json::String(text) => Ok((key.clone(), text.clone())),
        _ => Err(format!("{key:?} must be a string: {wanted}")),
    };
    object.iter().map(text).collect()
}

fn of_hcl(text: &str) -> Result<Spec, String> {
    let mut spec = Spec::default();
    let hint = if text.to_ascii_lowercase().contains("items") { "" } else { "; for a .env file, see --env" };
    let items = hcl::read(text).map_err(|why| format!("{why}{hint}"))?;
    if items.is_empty() {
        return Err(EMPTY.to_owned());
    }
    for item in items {
        let [key] = item.keys.as_slice() else {
            return Err(format!("line {}: a block here has no label", hcl::line_of(text, &item)));
        };
        let at = |why: String| format!("line {}: {why}", hcl::line_of(text, &item));
        match (plain(key).as_str(), &item.value) {
            ("items", Value::Object(items)) => {
                for one in items {
                    let (name, value) = item_of(one).map_err(at)?;
                    spec.items.insert(name, value);
                }
            }
            ("namespace", Value::Text(text)) => spec.namespace = Some(text.clone()),
            ("path", Value::Text(text)) => spec.path = Some(text.clone()),
            ("modifyindex", Value::Text(index)) if index.parse::<u64>().is_ok() => {
                spec.modify_index = index.parse().ok()
            }
            (name, _) => check_key(name, key).map_err(at)?,
        }
    }
    Ok(spec)
}

fn item_of(item: &Item) -> Result<(String, String), String> {
    match (item.keys.as_slice(), &item.value) {
        ([name], Value::Text(text)) => Ok((name.clone(), text.clone())),
        ([name], Value::Bool(value)) => Ok((name.clone(), value.to_string())),
        (names, _) => Err(format!("the item {:?} must be a string", names.join(" "))),
    }
}

/// Accepts a known key that a write ignores. Rejects an unknown key, and a used key whose value has the wrong type.
fn check_key(name: &str, written: &str) -> Result<(), String> {
    match name {
        "namespace" | "path" | "items" | "modifyindex" => Err(format!("{written} must have another type here")),
        _ if KEYS.contains(&name) => Ok(()),
        _ => Err(format!("{written:?} is unknown: a variable has namespace, path and items; see also --env")),
    }
}

/// Converts a key to lower case and removes its underscores.
fn plain(key: &str) -> String {
    key.chars().filter(|c| *c != '_').map(|c| c.to_ascii_lowercase()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn whole(index: Option<u64>) -> Spec {
        Spec {
            namespace: Some("prod".to_owned()),
            path: Some("app/db".to_owned()),
            items: [("user", "web"), ("port", "5432")].map(|(name, text)| (name.to_owned(), text.to_owned())).into(),
            modify_index: index,
        }
    }

    #[test]
    fn whole_variables_are_read_in_every_form() {
        for (text, index) in [
            (
                "# by nomad var init\nnamespace = \"prod\"\npath      = \"app/db\"\nitems {\n  user = \"web\"\n  port = 5432\n}\n",
                None,
            ),
            ("path = \"app/db\"\r\nNamespace = \"prod\"\r\nitems = { user = \"web\", port = \"5432\" }\r\n", None),
            (r#"{"Namespace":"prod","Path":"app/db","Items":{"user":"web","port":"5432"}}"#, None),
            (
                r#"{"CreateIndex":3,"CreateTime":1,"Items":{"port":"5432","user":"web"},"ModifyIndex":7,"ModifyTime":2,"Lock":null,"Namespace":"prod","Path":"app/db"}"#,
                Some(7),
            ),
            (
                r#"{"create_index":3,"create_time":"2026-01-01T00:00:00Z","items":{"port":"5432","user":"web"},"modify_index":7,"modify_time":"-","namespace":"prod","path":"app/db"}"#,
                Some(7),
            ),
        ] {
            assert_eq!(read(text), Ok(whole(index)), "{text}");
        }
    }

    #[test]
    fn bare_items_may_use_the_names_of_spec_fields() {
        let items = |text: &str| read(text).map(|spec| spec.items.into_iter().collect::<Vec<_>>());
        let pair = |name: &str, text: &str| (name.to_owned(), text.to_owned());
        assert_eq!(items(r#"{"path":"/usr/bin","items":"3"}"#), Ok(vec![pair("items", "3"), pair("path", "/usr/bin")]));
        assert_eq!(items("{}"), Ok(Vec::new()));
    }

    #[test]
    fn a_heredoc_has_the_same_value_in_a_file_from_windows() {
        let spec = read("items {\r\n  cert = <<EOT\r\none\r\ntwo\r\nEOT\r\n  kept = \"a\\r\\n\"\r\n}\r\n").unwrap();
        assert_eq!((&*spec.items["cert"], &*spec.items["kept"]), ("one\ntwo\n", "a\r\n"));
    }

    #[test]
    fn spec_and_dotenv_files_are_distinguished() {
        for (name, text, is_env) in [
            ("-", "# web\nUSER=web\n", true),
            ("-", "PATH=\"/usr/bin\"\nNAMESPACE=\"prod\"\n", true),
            ("-", "version=2\n", true),
            ("settings", "export user = web\n", true),
            ("app.env", "path=\"/usr/bin\"\n", true),
            (".env.local", "no assignment\n", true),
            ("-", "path = \"a\"\n", false),
            ("-", "user = \"web\"\npath = \"a\"\n", false),
            ("-", "ITEMS = { a = \"b\" }\n", false),
            ("app.env", "path = \"a\"\nitems {\n  a = \"b\"\n}\n", false),
            ("app.env.json", "{\"a\": \"b=c\"}", false),
            ("app.nv.hcl", "user = \"web\"\n", false),
            ("app.env", "# nothing\n", false),
        ] {
            assert_eq!(is_dotenv(name, text), is_env, "{name}: {text}");
        }
    }

    #[test]
    fn a_wrong_file_is_refused_without_its_values() {
        for (text, part) in [
            ("", "the input is empty"),
            ("path=/s3cret\n", "see --env"),
            (" \r\n# s3cret\n", "the input is empty"),
            (r#"{"a": 5}"#, "\"a\" must be a string"),
            (r#"{"a": "s3cret"#, "line 1"),
            ("{\"a\": \"s3cret\",\n}", "trailing comma at line 2"),
            ("// of the database\n{\"a\": \"s3cret\"}", "JSON has no comments"),
            (r#"{"Items":{"a":["s3cret"]}}"#, "\"a\" must be a string"),
            (r#"{"Items":{},"Itmes":{"a":"s3cret"}}"#, "\"Itmes\" is unknown"),
            (r#"{"Items":{},"ModifyIndex":"7"}"#, "ModifyIndex must have another type"),
            ("path = \"a\"\nitmes {\n  a = \"s3cret\"\n}", "line 2: \"itmes\" is unknown"),
            ("items {\n  a = [\"s3cret\"]\n}", "line 1: the item \"a\" must be a string"),
            ("items \"x\" { a = \"s3cret\" }", "no label"),
        ] {
            let why = read(text).expect_err(text);
            assert!(why.contains(part) && !why.contains("s3cret"), "{text}: {why}");
        }
    }
}
