//! Reads a file of Consul's configuration, in JSON or HCL. Each definition becomes the body that would register it, and
//! is read as that. No error repeats a value that may be secret.

use serde_json::{Map, Value as Json};

use crate::base::service::{CheckDefinition, CheckKind, CheckStatus, Source, check_unreserved, in_field};
use crate::config::node::consul::{Part, Parts};
use crate::wire::body::registration::formats::definition_of;
use crate::wire::body::registration::{Registration, TOKEN_BYTES_MAX};
use crate::wire::hcl::{self, Item, Value};

use super::registration::{self, Object, Parsed, normalized};
use super::{check, losses};

/// Maximum number of definitions and settings in one file.
const PARTS_MAX: usize = 16_384;
/// The fields that are numbers, and those whose keys the user chooses, by their normalized names.
const NUMBERS: [&str; 7] = [
    "port",
    "passing",
    "warning",
    "failuresbeforecritical",
    "failuresbeforewarning",
    "successbeforepassing",
    "outputmaxsize",
];
const MAPS: [&str; 3] = ["meta", "header", "taggedaddresses"];
/// The fields of a check that only files have, and that keep it from running.
const UNSERVED: [(&str, &str); 1] = [("script", "a command is a list in args")];

/// Returns the definitions in a file of the node with this name.
///
/// # Errors
/// The first problem, with its line.
pub(crate) fn read_file(text: &str, node: &str) -> Result<Parts, String> {
    // A heredoc would keep the carriage returns.
    let text = text.replace("\r\n", "\n");
    let mut file = File { lines: hcl::Lines::of(&text), node, parts: Vec::new(), counted: 0 };
    for item in &hcl::read_consul_file(&text)? {
        match &*name_of(item) {
            "service" | "services" => file.blocks(item)?.into_iter().try_for_each(|block| file.service(block))?,
            "check" | "checks" => file.blocks(item)?.into_iter().try_for_each(|block| file.check(block, None))?,
            _ => file.count(item)?,
        }
    }
    Ok(file.parts.into())
}

/// Returns the owner of each check that stands outside of a service, whatever its fields. The node's ID is empty.
/// Returns `None` for an error of syntax.
pub(crate) fn owners_of_lone_checks(text: &str) -> Option<Vec<String>> {
    let items = hcl::read_consul_file(text).ok()?;
    let values =
        items.iter().filter(|item| matches!(&*name_of(item), "check" | "checks")).flat_map(|item| match &item.value {
            Value::List(values) => values.as_slice(),
            one => std::slice::from_ref(one),
        });
    let owner = |value: &Value| match value {
        Value::Object(fields) if !fields.is_empty() => match fields.iter().rfind(|it| name_of(it) == "serviceid") {
            Some(Item { value: Value::Text(id), .. }) => Some(id.clone()),
            _ => Some(String::new()),
        },
        _ => None,
    };
    Some(values.filter_map(owner).take(PARTS_MAX).collect())
}

/// Returns the body that registers each service of a file, without validating it.
pub(crate) fn service_bodies(text: &str) -> Result<Vec<Json>, String> {
    let (items, mut bodies) = (hcl::read_consul_file(&text.replace("\r\n", "\n"))?, Vec::new());
    for block in blocks_named(&items, ["services", "service"])? {
        let mut body = service_of(block)?;
        if let Json::Object(fields) = &mut body {
            fields.retain(|name, _| !matches!(&*normalized(name), "check" | "checks"));
        }
        let checks = blocks_named(block.items, ["checks", "check"])?;
        body["Checks"] = checks.iter().map(|check| object_of("check", check.items)).collect();
        bodies.push(body);
    }
    Ok(bodies)
}

/// Converts the fields of a service. Unlike other repeated blocks, its ports make a list.
fn service_of(block: Block<'_>) -> Parsed<Json> {
    let (mut body, ports) = (object_of("service", block.items), blocks_named(block.items, ["ports"])?);
    if let Json::Object(fields) = &mut body
        && !ports.is_empty()
    {
        fields.retain(|name, _| normalized(name) != "ports");
        fields.insert("ports".to_owned(), ports.iter().map(|port| object_of("ports", port.items)).collect());
    }
    Ok(body)
}

/// Returns the definitions of the items with the first name, and then those with the next.
fn blocks_named<'i, const N: usize>(items: &'i [Item], names: [&str; N]) -> Parsed<Vec<Block<'i>>> {
    let named = names.into_iter().flat_map(|name| items.iter().filter(move |item| name_of(item) == name));
    Ok(named.map(blocks_of).collect::<Parsed<Vec<_>>>()?.concat())
}

/// Returns the definitions of an item, which is one object or a list of them. Empty ones are left out.
fn blocks_of(item: &Item) -> Parsed<Vec<Block<'_>>> {
    let wrong = || format!("{} must be an object without a label, or a list", name_of(item));
    let (values, is_list) = match &item.value {
        _ if item.keys.len() > 1 => return Err(wrong()),
        Value::List(values) => (values.as_slice(), true),
        one => (std::slice::from_ref(one), false),
    };
    let mut blocks = Vec::new();
    for value in values {
        match value {
            Value::Object(items) if registration::is_absent(&object_of("", items)) => {}
            Value::Object(items) => {
                blocks.push(Block { start: items.first().filter(|_| is_list).unwrap_or(item), items });
            }
            Value::Null => {}
            _ => return Err(wrong()),
        }
    }
    Ok(blocks)
}

fn name_of(item: &Item) -> String {
    item.keys.first().map(|key| normalized(key)).unwrap_or_default()
}

/// The fields of one definition, and the item at which it begins.
#[derive(Clone, Copy)]
struct Block<'a> {
    start: &'a Item,
    items: &'a [Item],
}

impl<'a> Block<'a> {
    fn field(self, name: &str) -> Option<&'a Item> {
        self.items.iter().rfind(|item| name_of(item) == name)
    }
}

struct File<'a> {
    lines: hcl::Lines,
    node: &'a str,
    parts: Vec<(usize, Part)>,
    /// The number of parts that count towards [`PARTS_MAX`]. A remark about a definition does not.
    counted: usize,
}

impl File<'_> {
    fn error(&self, item: &Item, why: &str) -> String {
        format!("line {}: {why}", self.lines.get(item))
    }

    /// Puts an error at the first field that it names, or else at the start of the definition.
    fn error_in(&self, block: Block<'_>, why: &str) -> String {
        let mut words = why.split(|one: char| !one.is_alphanumeric() && one != '_').filter(|word| !word.is_empty());
        self.error(words.find_map(|word| block.field(&normalized(word))).unwrap_or(block.start), why)
    }

    fn count(&mut self, item: &Item) -> Parsed<()> {
        self.counted += 1;
        if self.counted > PARTS_MAX {
            return Err(self.error(item, &format!("a file has at most {PARTS_MAX} definitions and settings")));
        }
        Ok(())
    }

    fn push(&mut self, item: &Item, part: Part) -> Parsed<()> {
        self.count(item).map(|()| self.parts.push((self.lines.get(item), part)))
    }

    fn blocks<'i>(&self, item: &'i Item) -> Parsed<Vec<Block<'i>>> {
        blocks_of(item).map_err(|why| self.error(item, &why))
    }

    fn service(&mut self, block: Block<'_>) -> Parsed<()> {
        let is_proxy = |kind: &Item| matches!(&kind.value, Value::Text(kind) if !["", "typical"].contains(&&**kind));
        if block.field("kind").is_some_and(is_proxy) {
            let lost = Part::Lost("a proxy or gateway".to_owned(), "the service mesh is not served".to_owned());
            return self.push(block.start, lost);
        }
        let mut lost = Vec::new();
        let mut fields = service_of(block).map_err(|why| self.error_in(block, &why))?;
        // Consul takes a wildcard in a file, where it can only mean the node's address.
        let is_wildcard = |value: &Json| matches!(value.as_str(), Some("0.0.0.0" | "::" | "[::]"));
        if let Json::Object(fields) = &mut fields {
            fields.retain(|name, value| normalized(name) != "address" || !is_wildcard(value));
        }
        let registration = Object::read(&fields, "a service", |object| {
            object.take("Kind");
            lost.extend(registration::refuse_mesh(object).err());
            for name in ["Proxy", "Connect", "Check", "Checks", "SocketPath"] {
                object.take(name);
            }
            let token = object.text("Token")?;
            if token.len() > TOKEN_BYTES_MAX {
                return Err(format!("Token has at most {TOKEN_BYTES_MAX} bytes"));
            }
            registration::service(object).map(|it| Registration { token, ..it })
        });
        let registration = registration.map_err(|why| self.error_in(block, &why))?;
        lost.extend(losses::of_service(&fields, &registration));
        let (mut service, id) = (definition_of(&registration), registration.id);
        if let Source::Program(mut details) = std::mem::take(&mut service.source) {
            details.extras.is_unresolved = !details.extras.host.is_empty();
            service.source = Source::ConsulFile(details);
        }
        self.push(block.start, Part::Service(Box::new(service)))?;
        self.remark(block, &format!("a part of service {id:?}"), lost);
        let mut checks = Vec::new();
        // Consul 1.7.3 numbers the checks of a file in this order, unlike those of a request.
        for name in ["checks", "check"] {
            for item in block.items.iter().filter(|item| name_of(item) == name) {
                checks.extend(self.blocks(item)?);
            }
        }
        for (nth, block) in (1..).zip(&checks) {
            let default_id = if checks.len() == 1 { format!("service:{id}") } else { format!("service:{id}:{nth}") };
            self.check(*block, Some((&id, default_id)))?;
        }
        Ok(())
    }

    /// Adds what a definition loses.
    fn remark(&mut self, block: Block<'_>, subject: &str, lost: Vec<String>) {
        let line = if lost.is_empty() { 0 } else { self.lines.get(block.start) };
        self.parts.extend(lost.into_iter().map(|why| (line, Part::Lost(subject.to_owned(), why))));
    }

    /// Reads a check. `within` has the ID of the service that contains it, if any, and the check's default ID there.
    fn check(&mut self, block: Block<'_>, within: Option<(&str, String)>) -> Parsed<()> {
        let fields = object_of("check", block.items);
        let read = Object::read(&fields, "a check", |object| {
            let (owner, mut given) = (object.text("ServiceID")?, read_check(object, self.node)?);
            let owner = match within {
                Some((owner, default_id)) => {
                    if given.id.is_empty() {
                        given.id = default_id;
                    }
                    owner.to_owned()
                }
                None => check::name_lone(&owner, &mut given).map(|()| owner)?,
            };
            in_field("ID", check_unreserved(&given.id))?;
            Ok((owner, given))
        });
        let (owner, mut given) = read.map_err(|why| self.error_in(block, &why))?;
        // In a file, 0 is not the default.
        if block.field("failuresbeforewarning").is_some_and(|item| matches!(item.value, Value::Text(_))) {
            given.failures_before_warning = given.failures_before_warning.max(1);
        }
        let subject = format!("a part of check {:?}", given.id);
        self.push(block.start, Part::Check(owner, Box::new(given)))?;
        self.remark(block, &subject, losses::of_check(&fields));
        Ok(())
    }
}

/// Reads a check of the node with this name. One that cannot run is [`CheckKind::Unserved`].
fn read_check(object: &mut Object<'_>, node: &str) -> Parsed<CheckDefinition> {
    // Consul 1.7.3 takes any word here.
    let status = CheckStatus::parse(&object.text("Status")?).unwrap_or(CheckStatus::Critical);
    let commands = [object.texts("Args")?, object.texts("ScriptArgs")?];
    let command = commands.into_iter().find(|command| !command.is_empty()).unwrap_or_default();
    let kinds = UNSERVED.into_iter().chain(check::UNSERVED);
    let unserved: Vec<_> = kinds.filter(|(name, _)| object.take(name).is_some()).collect();
    // No reload would bring back a removed instance whose file has not changed.
    let mut check = CheckDefinition { remove_after: None, ..check::fields(object, command)? };
    check.kind = match unserved.first() {
        Some((name, why)) => CheckKind::Unserved(format!("{name}: {why}")),
        None => check.kind.on_node(node, None),
    };
    // A check without a result keeps its stored status, so a restart of the agent unlists no instance.
    // The agent itself saves the status of a TTL check.
    check.saved.status = (status != CheckStatus::Critical || check.ttl().is_some()).then_some(status);
    Ok(check)
}

/// Converts the fields of the object that has this normalized name.
fn object_of(name: &str, items: &[Item]) -> Json {
    let inner = |outer: &str, key: &str| if MAPS.contains(&outer) { String::new() } else { normalized(key) };
    let mut fields = Map::new();
    // In a file, each weight has its own default.
    if name == "weights" {
        let missing = ["passing", "warning"].into_iter().filter(|it| items.iter().all(|item| name_of(item) != *it));
        fields.extend(missing.map(|weight| (weight.to_owned(), Json::from(1))));
    }
    for item in items {
        let Some((key, labels)) = item.keys.split_first() else { continue };
        let own = inner(name, key);
        let value = match labels {
            [] => json_of(&own, &item.value),
            [label] => Json::Object(Map::from_iter([(label.clone(), json_of(&inner(&own, label), &item.value))])),
            // No field has two labels, and none takes this value.
            _ => Json::Array(vec![Json::Null]),
        };
        merge(fields.entry(key.clone()).or_insert(Json::Null), value);
    }
    Json::Object(fields)
}

/// Converts a value. `name` is that of its field, normalized, and is empty if the user has chosen it.
fn json_of(name: &str, value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(flag) if name.is_empty() => flag.to_string().into(),
        Value::Bool(flag) => Json::Bool(*flag),
        Value::Text(text) => {
            let number = text.strip_prefix("0x").map_or_else(|| text.parse(), |hex| u64::from_str_radix(hex, 16));
            number.ok().filter(|_| NUMBERS.contains(&name)).map_or_else(|| text.as_str().into(), Json::from)
        }
        // Programs that turn HCL into JSON write each block as a list.
        Value::List(values) if matches!(values.first(), Some(Value::Object(_))) => {
            let mut all = Json::Null;
            values.iter().for_each(|value| merge(&mut all, json_of(name, value)));
            all
        }
        Value::List(values) => values.iter().map(|value| json_of("", value)).collect(),
        Value::Object(items) => object_of(name, items),
    }
}

/// Adds a repeated block or list to the earlier one. Any other value replaces the earlier one.
fn merge(old: &mut Json, new: Json) {
    match (old, new) {
        (Json::Object(old), Json::Object(new)) => old.extend(new),
        (Json::Array(old), Json::Array(new)) => old.extend(new),
        (old, new) => *old = new,
    }
}
