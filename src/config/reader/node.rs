//! Reads `[[node.service]]`, whose keys repeat and so are not in the table of keys, and checks `[node]` as a whole.

mod checks;
pub(in crate::config) mod http_options;
mod service_file;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use toml::de::DeValue;

use super::{COMMAND_LINE, Reader, SET_LINE, Set, Values};
use crate::base::service::{self, CONFIGURED_CHECKS_MAX, Definition, SERVICES_PER_NODE_MAX, Source};
use crate::config::check::{Checked, check, check_text, wrong_type};
use crate::config::keys::{self, Key, Kind};
use crate::config::node::Places;
use crate::config::relay::is_own_address;

const SERVICE: &str = "node.service";
const CHECK: &str = "node.service.check";
const NODE_CHECK: &str = "node.check";
const META: &str = "node.meta.";
const SERVICE_KEYS: &[&str] = &["name", "namespace", "address", "port", "tags", "check"];
const CHECK_KEYS: &[&str] = &[
    "name",
    "http",
    "tcp",
    "command",
    "interval",
    "timeout",
    "failures",
    "successes",
    "headers",
    "tls_server_name",
    "tls_ca_file",
    "tls_skip_verify",
];

/// Maximum number of keys in `node.meta`.
const META_KEYS_MAX: usize = 64;
/// Maximum length of the name of a namespace, a pool or a key of the metadata, in bytes.
const WORD_BYTES_MAX: usize = 128;
/// Default ports of an agent whose server has the usual ones on the same machine.
const PORTS_BESIDE_SERVER: [(&str, u16); 2] = [("listen.rpc", 5647), ("listen.http", 5646)];

/// Maps an offset in the text to its line.
type LineOf<'a> = &'a dyn Fn(usize) -> usize;

/// One table of a service or of a check.
struct Table<'a> {
    name: &'static str,
    line: usize,
    /// The known keys, each with its line and value.
    entries: BTreeMap<&'a str, (usize, &'a DeValue<'a>)>,
}

impl Reader {
    /// Reads the value of `node.service` or `node.check`.
    pub(super) fn read_tables(&mut self, key: &Key, line_of: LineOf<'_>, line: usize, value: &DeValue<'_>) {
        if key.name == SERVICE {
            return self.read_services(line_of, line, value);
        }
        let value = Checked::Checks(self.read_checks(line_of, NODE_CHECK, line, value));
        self.values.set.insert(NODE_CHECK.to_owned(), Set { value, line });
    }

    fn read_services(&mut self, line_of: LineOf<'_>, line: usize, value: &DeValue<'_>) {
        let DeValue::Array(list) = value else {
            return self.error(line, SERVICE, wrong_type(Kind::Services, value.type_str()));
        };
        if list.len() > SERVICES_PER_NODE_MAX {
            let what = format!("a node has at most {SERVICES_PER_NODE_MAX} services; found: {}", list.len());
            return self.error(line, SERVICE, what);
        }
        let (mut services, mut seen) = (Vec::new(), BTreeMap::new());
        for item in list.iter() {
            let (line, errors) = (line_of(item.span().start), self.errors.len());
            let service = self.read_service(line_of, line, item.get_ref());
            let Some(service) = service.filter(|_| self.errors.len() == errors) else { continue };
            let instance = (service.namespace.clone(), service.name.clone(), service.address, service.port);
            if let Some(first) = seen.insert(instance, line) {
                let other = if first == SET_LINE { "another one".to_owned() } else { format!("that of line {first}") };
                let what = format!("{} has the same namespace, name, address and port as {other}", service.name);
                self.error(line, SERVICE, what);
            }
            services.push(service);
        }
        if let Some(what) = excess_of_checks(&services) {
            self.error(line, SERVICE, what);
        }
        self.values.set.insert(SERVICE.to_owned(), Set { value: Checked::Services(services), line });
    }

    fn read_service(&mut self, line_of: LineOf<'_>, line: usize, value: &DeValue<'_>) -> Option<Definition> {
        let table = self.open_table(line_of, (SERVICE, SERVICE_KEYS), line, value)?;
        if !table.entries.contains_key("name") {
            self.error(line, &format!("{SERVICE}.name"), "is needed");
        }
        let name = self.field(&table, "name", |value| {
            let name = text(value)?;
            service::check_name(name).map(|()| name.to_owned())
        });
        let namespace = self.field(&table, "namespace", |value| {
            let name = text(value)?;
            check_word(name, "-").map(|()| name.to_owned())
        });
        let address = self.field(&table, "address", |value| service::parse_address(text(value)?));
        let port = self.field(&table, "port", |value| count(Kind::Count(1, u16::MAX.into()), value)).unwrap_or(0);
        let tags = self.field(&table, "tags", tags).unwrap_or_default();
        let checks = table.entries.get("check").map(|(line, value)| self.read_checks(line_of, CHECK, *line, value));
        let namespace = namespace.unwrap_or_else(|| "default".to_owned());
        let (source, checks) = (Source::Configuration, checks.unwrap_or_default());
        Some(Definition { source, namespace, name: name?, address, port, tags, checks })
    }

    /// Collects the known keys of the table `name`, and reports the others.
    fn open_table<'a>(
        &mut self,
        line_of: LineOf<'_>,
        (name, known): (&'static str, &[&str]),
        line: usize,
        value: &'a DeValue<'a>,
    ) -> Option<Table<'a>> {
        let DeValue::Table(table) = value else {
            let example = if name == SERVICE { "name = \"web\", port = 80" } else { "tcp = \"127.0.0.1:80\"" };
            let found = value.type_str();
            self.error(line, name, format!("must be a table such as {{ {example} }}; found a value of type {found}"));
            return None;
        };
        let mut entries = BTreeMap::new();
        for (key, value) in table {
            let (line, key): (usize, &str) = (line_of(key.span().start), key.get_ref().as_ref());
            if known.contains(&key) {
                entries.insert(key, (line, value.get_ref()));
            } else {
                self.error(line, &format!("{name}.{key}"), format!("unknown key; {}", advice(name, known, key)));
            }
        }
        Some(Table { name, line, entries })
    }

    /// Converts the value of a key. Returns `None` if the key is not set, or after reporting an error.
    fn field<T>(
        &mut self,
        table: &Table<'_>,
        key: &str,
        convert: impl FnOnce(&DeValue<'_>) -> Result<T, String>,
    ) -> Option<T> {
        let (line, value) = *table.entries.get(key)?;
        convert(value).map_err(|what| self.error(line, &format!("{}.{key}", table.name), what)).ok()
    }

    /// Gives an agent other default ports if `relay.servers` shows that a server has the usual ones.
    pub(super) fn avoid_ports_of_local_server(&mut self) {
        let usual = self.values.listen("listen.rpc");
        let is_taken = self.values.list("relay.servers").iter().any(|server| is_own_address(server, usual, None));
        if self.values.flag("node.enabled") && is_taken && !self.values.set.contains_key("listen.rpc") {
            for (key, port) in PORTS_BESIDE_SERVER {
                let value = Checked::Listen(SocketAddr::new(usual.ip(), port));
                self.values.set.entry(key.to_owned()).or_insert(Set { value, line: 0 });
            }
        }
    }

    /// Checks the role, the address, the pool and the metadata.
    pub(super) fn check_node(&mut self) {
        if self.values.flag("node.enabled") && !crate::config::is_relay(&self.values) && !self.is_refused(&["role"]) {
            let what = "needs role = \"relay\": a server does not register itself as a node, so run a relay beside it";
            self.error(self.values.last_line(&["node.enabled"]), "node.enabled", what);
        }
        if self.values.text("node.address").is_some() && self.values.ip("node.address").is_none() {
            let what = "must be one IP address without a port, such as \"10.0.0.5\"";
            self.error(self.values.last_line(&["node.address"]), "node.address", what);
        }
        let pool = match self.values.text("node.pool").unwrap_or_default().as_str() {
            "all" => Err("\"all\" stands for every node: choose another pool".to_owned()),
            pool => check_word(pool, "-_"),
        };
        if let Err(what) = pool {
            self.error(self.values.last_line(&["node.pool"]), "node.pool", what);
        }
        for (nth, key) in self.values.texts_below(META).into_keys().enumerate() {
            let name = format!("{META}{key}");
            let line = self.values.last_line(&[&name]);
            if nth == META_KEYS_MAX {
                return self.error(line, "node.meta", format!("must not have more than {META_KEYS_MAX} keys"));
            }
            if let Err(what) = check_word(&key, "-_./") {
                self.error(line, &name, what);
            }
        }
    }
}

impl Values {
    /// Returns the places of the keys of `[node]`. `file` is the name of the configuration file.
    pub(in crate::config) fn places_of_node(&self, file: &str) -> Places {
        let place = |line: usize| if line == SET_LINE { COMMAND_LINE.to_owned() } else { format!("{file}:{line}") };
        let of_node = self.set.iter().filter(|(name, _)| name.starts_with("node."));
        Places(of_node.map(|(name, set)| (name.clone(), place(set.line))).collect())
    }
}

/// Returns the error for services that have too many checks together.
fn excess_of_checks<'a>(services: impl IntoIterator<Item = &'a Definition>) -> Option<String> {
    let count: usize = services.into_iter().map(|service| service.checks.len()).sum();
    (count > CONFIGURED_CHECKS_MAX)
        .then(|| format!("the services of a node have at most {CONFIGURED_CHECKS_MAX} checks"))
}

/// Checks the `HOST:PORT` of a TCP check.
pub(crate) fn check_tcp_target(target: &str) -> Result<(), String> {
    // A URL is not repeated, because it may contain credentials.
    if target.contains(['/', '@', '?']) {
        return Err("must be HOST:PORT; a URL belongs in http".to_owned());
    }
    check_text(Kind::Address, target).map(drop)
}

/// Checks the program and the arguments of a check.
pub(crate) fn check_command(command: &[String]) -> Result<(), String> {
    let is_valid = command.first().is_some_and(|it| !it.is_empty()) && !command.iter().any(|it| it.contains('\0'));
    if is_valid { Ok(()) } else { Err("must begin with a program, and have no zero byte".to_owned()) }
}

/// Says what was probably meant by an unknown key of the table `name`.
fn advice(name: &str, known: &[&str], key: &str) -> String {
    let in_node = format!("node.{key}");
    if keys::find(&in_node).is_some() || keys::is_table(&in_node) {
        return format!("{in_node} must come before the first [[{SERVICE}]] or [[{NODE_CHECK}]] of the main file");
    }
    if CHECK_KEYS.contains(&key) {
        return format!("the nearest known name is {CHECK}.{key}");
    }
    let nearest = known.iter().min_by_key(|known| strsim::levenshtein(key, known)).copied().unwrap_or_default();
    format!("the nearest known name is {name}.{nearest}")
}

/// Checks a name that consists of letters, digits and the characters in `marks`.
fn check_word(word: &str, marks: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || marks.contains(c);
    if (1..=WORD_BYTES_MAX).contains(&word.len()) && word.chars().all(is_allowed) {
        return Ok(());
    }
    Err(format!("the name must have 1 to {WORD_BYTES_MAX} characters: letters, digits and any of {marks:?}"))
}

fn text<'a>(value: &'a DeValue<'_>) -> Result<&'a str, String> {
    value.as_str().ok_or_else(|| wrong_type(Kind::Text, value.type_str()))
}

fn strings(value: &DeValue<'_>, example: &str) -> Result<Vec<String>, String> {
    let wrong = || format!("must be a list of strings such as {example}");
    let DeValue::Array(list) = value else { return Err(wrong()) };
    list.iter().map(|one| one.get_ref().as_str().map(str::to_owned)).collect::<Option<_>>().ok_or_else(wrong)
}

fn tags(value: &DeValue<'_>) -> Result<Vec<String>, String> {
    let tags = strings(value, "[\"traefik.enable=true\"]")?;
    service::check_tags(&tags).map(|()| tags)
}

fn count<T: TryFrom<u64>>(kind: Kind, value: &DeValue<'_>) -> Result<T, String> {
    let number =
        if let Checked::Number(number) = check(SERVICE, kind, value)? { T::try_from(number).ok() } else { None };
    number.ok_or_else(|| wrong_type(kind, value.type_str()))
}

fn span(kind: Kind, value: &DeValue<'_>) -> Result<Duration, String> {
    match check(SERVICE, kind, value)? {
        Checked::Span(span) => Ok(span),
        _ => Err(wrong_type(kind, value.type_str())),
    }
}
