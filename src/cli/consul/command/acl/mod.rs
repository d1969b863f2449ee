//! The subcommands for ACLs: the bootstrap, an agent's tokens, logins, and the objects of each [`Kind`].

mod grants;
mod logins;
mod print;

use serde_json::{Value, json};

use crate::api::http::go_duration;
use crate::base::uuid::is_uuid;
use crate::cli::consul::{items, text};
use crate::cli::{Failure, output};

use self::Kind::{Method, Policy, Role, Rule, Token};
use super::agent::{Agent, FLAGS, escaped};
use super::flags::{Line, data_text, file_text};
use super::{Ended, Streams, Subcommand};

const SHOWN: &str = "meta format=";
const NAMED: &str = "id= name=";
const ACCESSED: &str = "accessor-id= id=";
const OF_POLICY: &str = "name= description= rules= valid-datacenter=";
const OF_TOKEN: &str = "description= role-id= role-name=";

pub(super) const SUBCOMMANDS: &[Subcommand] = &[
    ("acl bootstrap", &[FLAGS, "format="], "[FILE|-]", bootstrap),
    ("acl set-agent-token", &[FLAGS], "TYPE TOKEN|@FILE|-", set_agent_token),
    ("acl policy create", &[FLAGS, SHOWN, OF_POLICY], "", |line, streams| create(Policy, line, streams)),
    ("acl policy read", &[FLAGS, SHOWN, NAMED], "", |line, streams| read(Policy, line, streams)),
    ("acl policy list", &[FLAGS, SHOWN], "", |line, streams| list(Policy, line, streams)),
    ("acl policy update", &[FLAGS, SHOWN, OF_POLICY, "id= no-merge"], "", |line, streams| {
        update(Policy, line, streams)
    }),
    ("acl policy delete", &[FLAGS, NAMED], "", |line, streams| delete(Policy, line, streams)),
    (
        "acl role create",
        &[FLAGS, SHOWN, "name= description=", grants::FLAGS, grants::OF_CREATE],
        "",
        |line, streams| create(Role, line, streams),
    ),
    ("acl role read", &[FLAGS, SHOWN, NAMED], "", |line, streams| read(Role, line, streams)),
    ("acl role list", &[FLAGS, SHOWN], "", |line, streams| list(Role, line, streams)),
    (
        "acl role update",
        &[FLAGS, SHOWN, NAMED, "description= no-merge", grants::FLAGS, grants::OF_UPDATE],
        "",
        |line, streams| update(Role, line, streams),
    ),
    ("acl role delete", &[FLAGS, NAMED], "", |line, streams| delete(Role, line, streams)),
    (
        "acl token create",
        &[FLAGS, SHOWN, OF_TOKEN, "accessor= secret= local expires-ttl=", grants::FLAGS, grants::OF_CREATE],
        "",
        |line, streams| create(Token, line, streams),
    ),
    ("acl token read", &[FLAGS, SHOWN, ACCESSED, "self"], "", |line, streams| read(Token, line, streams)),
    ("acl token list", &[FLAGS, SHOWN], "", |line, streams| list(Token, line, streams)),
    (
        "acl token update",
        &[FLAGS, SHOWN, ACCESSED, OF_TOKEN, grants::FLAGS, grants::OF_UPDATE, grants::OF_TOKEN_UPDATE],
        "",
        |line, streams| update(Token, line, streams),
    ),
    ("acl token clone", &[FLAGS, ACCESSED, "description= format="], "", clone),
    ("acl token delete", &[FLAGS, ACCESSED], "", |line, streams| delete(Token, line, streams)),
    ("acl auth-method create", &[FLAGS, SHOWN, "type=", logins::OF_METHOD], "", |line, streams| {
        create(Method, line, streams)
    }),
    ("acl auth-method read", &[FLAGS, SHOWN, "name="], "", |line, streams| read(Method, line, streams)),
    ("acl auth-method list", &[FLAGS, SHOWN], "", |line, streams| list(Method, line, streams)),
    ("acl auth-method update", &[FLAGS, SHOWN, "no-merge", logins::OF_METHOD], "", |line, streams| {
        update(Method, line, streams)
    }),
    ("acl auth-method delete", &[FLAGS, "name="], "", |line, streams| delete(Method, line, streams)),
    ("acl binding-rule create", &[FLAGS, SHOWN, "method=", logins::OF_RULE], "", |line, streams| {
        create(Rule, line, streams)
    }),
    ("acl binding-rule read", &[FLAGS, SHOWN, "id="], "", |line, streams| read(Rule, line, streams)),
    ("acl binding-rule list", &[FLAGS, SHOWN, "method="], "", |line, streams| list(Rule, line, streams)),
    ("acl binding-rule update", &[FLAGS, SHOWN, "id= no-merge", logins::OF_RULE], "", |line, streams| {
        update(Rule, line, streams)
    }),
    ("acl binding-rule delete", &[FLAGS, "id="], "", |line, streams| delete(Rule, line, streams)),
    ("login", &[FLAGS, logins::OF_LOGIN], "", logins::login),
    ("logout", &[FLAGS], "", logins::logout),
];

/// The objects that a flag may name in place of their IDs.
const BUILT_IN: [(Kind, &str, &str); 3] = [
    (Policy, "global-management", "00000000-0000-0000-0000-000000000001"),
    (Policy, "builtin/global-read-only", "00000000-0000-0000-0000-000000000002"),
    (Token, "anonymous", "00000000-0000-0000-0000-000000000002"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Policy,
    Role,
    Token,
    Method,
    Rule,
}

impl Kind {
    /// Returns the word in the route of one object, that in the route of the list, and the field with the ID.
    fn names(self) -> [&'static str; 3] {
        match self {
            Policy => ["policy", "policies", "ID"],
            Role => ["role", "roles", "ID"],
            Token => ["token", "tokens", "AccessorID"],
            Method => ["auth-method", "auth-methods", "Name"],
            Rule => ["binding-rule", "binding-rules", "ID"],
        }
    }

    /// Returns the name of the kind in messages.
    fn noun(self) -> String {
        self.names()[0].replace('-', " ")
    }

    fn route(self, id: &str) -> String {
        format!("acl/{}/{}", self.names()[0], escaped(id))
    }

    /// Returns the one ID that begins with `start`.
    fn whole_id(self, agent: &Agent, start: &str) -> Result<String, Failure> {
        let (word, [_, plural, field]) = (self.noun(), self.names());
        let built_in = BUILT_IN.iter().find(|it| (it.0, it.1) == (self, start));
        if let Some(id) = built_in.map(|(.., id)| *id).or(is_uuid(start).then_some(start)) {
            return Ok(id.to_owned());
        }
        let doing = format!("Error determining {word} ID");
        let all = agent.get(&doing, &format!("acl/{plural}"))?;
        match Vec::from_iter(items(&all).iter().map(|one| text(one, field)).filter(|id| id.starts_with(start)))[..] {
            [id] => Ok(id.to_owned()),
            [] => Err(Failure::Other(format!("{doing}: No such {word} ID with that prefix"))),
            _ => Err(Failure::Other(format!("{doing}: Partial {word} ID is not unique"))),
        }
    }

    /// Returns the ID of the object that the flags name.
    fn chosen_id(self, agent: &Agent, line: &Line) -> Result<String, Failure> {
        match (line.non_empty("accessor-id").or(line.non_empty("id")), line.non_empty("name"), self) {
            (Some(start), ..) => self.whole_id(agent, start),
            (None, _, Token) => Err(Failure::Usage("Must specify the -accessor-id parameter".to_owned())),
            (None, _, Rule) => Err(Failure::Usage("Must specify the -id parameter".to_owned())),
            (None, None, Method) => Err(Failure::Usage("Must specify the -name parameter".to_owned())),
            (None, Some(name), Method) => Ok(name.to_owned()),
            (None, None, _) => Err(Failure::Usage("Must specify either the -id or -name parameters".to_owned())),
            (None, Some(name), _) => {
                let doing = format!("Error determining {} ID", self.names()[0]);
                Ok(text(&agent.get(&doing, &self.route(&format!("name/{name}")))?, "ID").to_owned())
            }
        }
    }

    fn read(self, agent: &Agent, id: &str) -> Result<Value, Failure> {
        agent.get(&format!("Error reading {} {id:?}", self.noun()), &self.route(id))
    }
}

/// Calls the agent only if the result can be shown, because a new secret is printed only once.
fn connect(line: &Line) -> Result<Agent, Failure> {
    line.wants_json().and_then(|_| Agent::of(line))
}

fn bootstrap(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let secret = line.operands.first().map(|_| file_text(line.operand(0)?)).transpose()?;
    let body = secret.map_or(Value::Null, |secret| json!({ "BootstrapSecret": secret.trim() }));
    let mut token = connect(line)?.json("Failed ACL bootstrapping", "PUT", "acl/bootstrap", &body)?;
    token.as_object_mut().map(|fields| fields.remove("ID"));
    print::one(Token, &token, line, streams)
}

fn set_agent_token(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let kind = line.operand(0)?;
    let route = match kind {
        _ if line.operands.len() < 2 => return Err(Failure::Usage("Error! Missing TYPE or TOKEN argument".to_owned())),
        "default" | "agent" | "replication" | "config_file_service_registration" | "dns" => kind,
        "recovery" => "agent_recovery",
        _ => return Err(Failure::Usage("Unknown token type".to_owned())),
    };
    let body = json!({ "Token": data_text(line.operand(1)?)?.trim() }).to_string();
    let doing = format!("Failed to set ACL token {kind:?}");
    let remark = Agent::of(line)?.send(&doing, "PUT", &format!("agent/token/{route}"), body.as_bytes())?;
    if !remark.is_empty() {
        writeln!(streams.err, "{}", output::clean(String::from_utf8_lossy(&remark).trim()))?;
    }
    streams.done(format_args!("ACL token {kind:?} set successfully"))
}

/// Gives an object the fields that the flags have.
fn edit(kind: Kind, object: &mut Value, agent: &Agent, line: &Line) -> Result<(), Failure> {
    if matches!(kind, Method | Rule) {
        return logins::edit(kind, object, line);
    }
    for (flag, field) in
        [("name", "Name"), ("description", "Description"), ("accessor", "AccessorID"), ("secret", "SecretID")]
    {
        // Only a policy loses a text to an empty flag.
        if let Some(value) = line.get(flag).filter(|value| kind == Policy || !value.is_empty()) {
            object[field] = value.into();
        }
    }
    if kind != Policy {
        return grants::edit(kind, object, agent, line);
    }
    if let Some(rules) = line.get("rules") {
        object["Rules"] = data_text(rules)?.into();
    }
    if line.get("valid-datacenter").is_some() {
        object["Datacenters"] = line.all("valid-datacenter").collect();
    }
    Ok(())
}

fn create(kind: Kind, line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (agent, mut object, word) = (connect(line)?, json!({}), kind.noun());
    if matches!(kind, Policy | Role) {
        line.required("name")?;
    }
    edit(kind, &mut object, &agent, line)?;
    if matches!(kind, Role | Token) && !grants::has_any(&object) {
        return Err(Failure::Usage(format!("Cannot create a {word} without a policy, a role or an identity")));
    }
    if line.is_on("local") {
        object["Local"] = true.into();
    }
    if let Some(ttl) = line.get("expires-ttl") {
        let wrong = || Failure::Usage("Error! -expires-ttl must be a duration such as 24h".to_owned());
        object["ExpirationTTL"] = go_duration(ttl).ok_or_else(wrong)?.max(0).into();
    }
    let route = format!("acl/{}", kind.names()[0]);
    let created = agent.json(&format!("Failed to create new {word}"), "PUT", &route, &object)?;
    print::one(kind, &created, line, streams)
}

fn read(kind: Kind, line: &Line, streams: &mut Streams<'_>) -> Ended {
    let agent = connect(line)?;
    let id = if line.is_on("self") { "self".to_owned() } else { kind.chosen_id(&agent, line)? };
    print::one(kind, &kind.read(&agent, &id)?, line, streams)
}

fn list(kind: Kind, line: &Line, streams: &mut Streams<'_>) -> Ended {
    let of_method = line.non_empty("method").map(|name| format!("?authmethod={}", escaped(name)));
    let route = format!("acl/{}{}", kind.names()[1], of_method.unwrap_or_default());
    let all = connect(line)?.get(&format!("Failed to retrieve the {} list", kind.noun()), &route)?;
    print::list(kind, items(&all), line, streams)
}

fn update(kind: Kind, line: &Line, streams: &mut Streams<'_>) -> Ended {
    if kind == Role && line.non_empty("id").is_none() {
        return Err(Failure::Usage("Cannot update a role without specifying the -id parameter".to_owned()));
    }
    let agent = connect(line)?;
    let id = kind.chosen_id(&agent, line)?;
    let stored = kind.read(&agent, &id)?;
    let mut object = match kind {
        _ if stored.is_object() && !line.is_on("no-merge") => stored,
        Method => json!({ "Type": stored["Type"] }),
        Rule => json!({ "ID": id, "AuthMethod": stored["AuthMethod"] }),
        Policy | Role | Token => json!({ "ID": id }),
    };
    edit(kind, &mut object, &agent, line)?;
    let updated = agent.json(&format!("Error updating {} {id:?}", kind.noun()), "PUT", &kind.route(&id), &object)?;
    print::one(kind, &updated, line, streams)
}

fn clone(line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (agent, body) = (connect(line)?, json!({ "Description": line.text("description") }));
    let route = format!("{}/clone", Token.route(&Token.chosen_id(&agent, line)?));
    print::one(Token, &agent.json("Error cloning token", "PUT", &route, &body)?, line, streams)
}

fn delete(kind: Kind, line: &Line, streams: &mut Streams<'_>) -> Ended {
    let (agent, word) = (Agent::of(line)?, kind.noun());
    let id = kind.chosen_id(&agent, line)?;
    agent.send(&format!("Error deleting {word} {id:?}"), "DELETE", &kind.route(&id), &[])?;
    streams.done(format_args!("{}{} {id:?} deleted successfully", word[..1].to_uppercase(), &word[1..]))
}
