//! Reads Consul's policy language. As in Consul, keys match in any letter case, and unknown ones are skipped.

use crate::state::acl::blocks::objects;
use crate::wire::hcl::{self, Item, Value};

use super::{ConsulRules, Level, Resource};

/// Maximum number of ignored rules that are listed one by one.
const IGNORED_MAX: usize = 64;
/// Maximum number of characters that a message quotes from a name or a value.
const QUOTED_CHARS_MAX: usize = 128;

type Parsed<T> = Result<T, String>;

pub(super) fn rules(text: &str) -> Parsed<ConsulRules> {
    let mut rules = ConsulRules::default();
    for item in &hcl::read_consul(text).map_err(|why| format!("Failed to parse ACL rules: {why}"))? {
        let at_line = |why| format!("Failed to parse ACL rules: line {}: {why}", hcl::line_of(text, item));
        rules.read(item).map_err(at_line)?;
    }
    Ok(rules)
}

impl ConsulRules {
    fn read(&mut self, item: &Item) -> Parsed<()> {
        let kind = key_of(item);
        let (stem, is_prefix) = kind.strip_suffix("_prefix").map_or((&*kind, false), |stem| (stem, true));
        let resource = match stem {
            "key" => Some(Resource::Key),
            "session" => Some(Resource::Session),
            "service" => Some(Resource::Service),
            "node" => Some(Resource::Node),
            "agent" => Some(Resource::Agent),
            "query" => Some(Resource::Query),
            "event" => None,
            "acl" | "keyring" | "mesh" | "operator" | "peering" if !is_prefix => return self.read_word(&kind, item),
            _ => {
                self.ignore(|| item.keys.iter().take(2).map(|key| clipped(key)).collect::<Vec<_>>().join(" "));
                return Ok(());
            }
        };
        let named = named(item).ok_or_else(|| format!(r#"write {kind} "NAME" {{ policy = "read" }}"#))?;
        for (name, body) in named {
            let rule = format!("{kind} \"{}\"", clipped(name));
            let mut policy = "";
            for field in body {
                match &*key_of(field) {
                    "policy" => policy = word_of(field).ok_or_else(|| format!("{rule}: policy must be a string"))?,
                    other => self.ignore(|| format!("{} in {rule}", clipped(other))),
                }
            }
            let level = level_of(policy, resource == Some(Resource::Key), &rule)?;
            self.restricts |= level == Level::Deny || (level == Level::Read && !(is_prefix && name.is_empty()));
            match (resource, level) {
                (Some(Resource::Agent), Level::Deny) => {
                    self.add(Resource::Agent, name, is_prefix, Level::Deny);
                    self.ignore(|| format!("{rule} {{ policy = {policy:?} }} for agent/self and over loopback"));
                }
                (Some(resource), level) => self.add(resource, name, is_prefix, level),
                (None, Level::Deny) => {}
                (None, _) => self.ignore(|| format!("{rule} {{ policy = {policy:?} }}")),
            }
        }
        Ok(())
    }

    /// Reads a rule without a name. If it is repeated, the last one counts.
    fn read_word(&mut self, kind: &str, item: &Item) -> Parsed<()> {
        let word = word_of(item).ok_or_else(|| format!(r#"write {kind} = "read""#))?;
        let level = (!word.is_empty()).then(|| level_of(word, false, kind)).transpose()?;
        self.restricts |= level == Some(Level::Deny);
        if kind == "acl" {
            self.acl = level;
            return Ok(());
        }
        let is_served = |level: &Level| *level == Level::Deny || (kind == "operator" && *level == Level::Read);
        if kind == "operator" {
            (self.operator, self.writes_operator) = (level.filter(is_served), level == Some(Level::Write));
        }
        if level.is_some_and(|level| !is_served(&level)) {
            self.ignore(|| format!("{kind} = {word:?}"));
        }
        Ok(())
    }

    fn ignore(&mut self, rule: impl FnOnce() -> String) {
        match self.ignored.len() {
            ..IGNORED_MAX => self.ignored.push(rule()),
            IGNORED_MAX => self.ignored.push("further rules".to_owned()),
            _ => {}
        }
    }
}

fn key_of(item: &Item) -> String {
    // Go takes the Kelvin sign and the long s for the letters k and s.
    item.keys.first().map(|key| key.to_lowercase().replace('\u{17f}', "s")).unwrap_or_default()
}

fn word_of(item: &Item) -> Option<&str> {
    match &item.value {
        Value::Text(word) if item.keys.len() == 1 => Some(word),
        _ => None,
    }
}

fn level_of(word: &str, takes_list: bool, rule: &str) -> Parsed<Level> {
    match &*word.to_ascii_lowercase() {
        "deny" => Ok(Level::Deny),
        "read" => Ok(Level::Read),
        "list" if takes_list => Ok(Level::Read),
        "write" => Ok(if word == "write" { Level::Write } else { Level::WeakWrite }),
        _ => {
            let list = if takes_list { "list, " } else { "" };
            Err(format!("{rule}: the policy must be read, {list}write or deny, not \"{}\"", clipped(word)))
        }
    }
}

/// Returns the names and the bodies of an item's rules, or `None` unless each has exactly one name. A missing name must
/// not pass for the empty prefix, which covers everything.
fn named(item: &Item) -> Option<Vec<(&str, &[Item])>> {
    let mut found = Vec::new();
    for body in objects(&item.value)? {
        match &*item.keys {
            [_, name] => found.push((name.as_str(), body)),
            [_] => {
                for inner in body {
                    let [name] = &*inner.keys else { return None };
                    found.extend(objects(&inner.value)?.into_iter().map(|body| (name.as_str(), body)));
                }
            }
            _ => return None,
        }
    }
    Some(found)
}

/// Returns the start of a text, with its special characters escaped.
fn clipped(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).flat_map(char::escape_debug).collect()
}
