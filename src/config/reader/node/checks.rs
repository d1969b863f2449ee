//! Reads the checks of a service or of the node.

use std::time::Duration;

use toml::de::DeValue;

use super::{
    CHECK_KEYS, LineOf, NODE_CHECK, Reader, Table, check_command, check_tcp_target, count, span, strings, text,
};
use crate::base::service::{CHECK_TIME_MAX, CHECKS_PER_OWNER_MAX, Check, CheckDefinition, CheckKind, Probe};
use crate::base::time::format_duration;
use crate::config::keys::Kind;
use crate::config::node::url::CheckUrl;

const INTERVAL: Kind = Kind::Span(Duration::from_millis(100), CHECK_TIME_MAX);
const TIMEOUT: Kind = Kind::Span(Duration::from_millis(10), CHECK_TIME_MAX);
const THRESHOLD: Kind = Kind::Count(1, 100);
const DEFAULT_INTERVAL: Duration = Duration::from_secs(10);
/// The default timeout, unless the interval is shorter.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_FAILURES: u32 = 2;
/// Maximum length of a check's name, in bytes.
const NAME_BYTES_MAX: usize = 64;

impl Reader {
    /// Reads the value of `key`, which is one check or a list of them.
    pub(super) fn read_checks(
        &mut self,
        line_of: LineOf<'_>,
        key: &'static str,
        line: usize,
        value: &DeValue<'_>,
    ) -> Vec<CheckDefinition> {
        let items: Vec<(usize, &DeValue<'_>)> = match value {
            DeValue::Array(list) => list.iter().map(|item| (line_of(item.span().start), item.get_ref())).collect(),
            _ => vec![(line, value)],
        };
        if items.len() > CHECKS_PER_OWNER_MAX {
            self.error(line, key, format!("must have at most {CHECKS_PER_OWNER_MAX} checks; found: {}", items.len()));
            return Vec::new();
        }
        let mut checks: Vec<CheckDefinition> = Vec::new();
        for (line, item) in items {
            let Some(table) = self.open_table(line_of, (key, CHECK_KEYS), line, item) else { continue };
            if key == NODE_CHECK && !table.entries.contains_key("name") {
                self.error(line, &format!("{key}.name"), "is needed");
            }
            let name = self.field(&table, "name", |value| match text(value)? {
                name if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) => {
                    Err(format!("must have 1 to {NAME_BYTES_MAX} bytes and no control character"))
                }
                name if checks.iter().any(|other| other.name == name) => {
                    Err("an earlier check has this name".to_owned())
                }
                name => Ok(name.to_owned()),
            });
            let check = self.read_probe(&table).map(CheckKind::Probe).map(CheckDefinition::new);
            checks.extend(check.map(|check| CheckDefinition { name: name.unwrap_or_default(), ..check }));
        }
        checks
    }

    fn read_probe(&mut self, table: &Table<'_>) -> Option<Check> {
        let kinds: Vec<_> =
            ["http", "tcp", "command"].into_iter().filter(|key| table.entries.contains_key(key)).collect();
        match kinds[..] {
            [] => self.error(
                table.line,
                table.name,
                "needs http = \"URL\", tcp = \"HOST:PORT\" or command = [\"PROGRAM\"]",
            ),
            [_] => {}
            [one, other, ..] => self.error(table.line, table.name, format!("has both {one} and {other}: keep one")),
        }
        let http = self.field(table, "http", |value| {
            let url = text(value)?;
            CheckUrl::parse(url).map(|_| Probe::Http(url.to_owned(), Box::default())).map_err(str::to_owned)
        });
        let tcp = self.field(table, "tcp", |value| {
            let target = text(value)?;
            check_tcp_target(target).map(|()| Probe::Tcp(target.to_owned()))
        });
        let command = self.field(table, "command", |value| {
            let command = strings(value, "[\"pg_isready\", \"-q\"]")?;
            check_command(&command).map(|()| Probe::Command(command))
        });
        let interval = self.field(table, "interval", |value| span(INTERVAL, value)).unwrap_or(DEFAULT_INTERVAL);
        let timeout = self.field(table, "timeout", |value| match span(TIMEOUT, value)? {
            timeout if timeout > interval => Err(format!("must be <= the interval, {}", format_duration(interval))),
            timeout => Ok(timeout),
        });
        let failures = self.field(table, "failures", |value| count(THRESHOLD, value)).unwrap_or(DEFAULT_FAILURES);
        let timeout = timeout.unwrap_or(DEFAULT_TIMEOUT.min(interval));
        let successes = self.field(table, "successes", |value| count(THRESHOLD, value)).unwrap_or(1);
        let probe = self.add_http_options(table, http.or(tcp).or(command)?);
        Some(Check { probe, interval, timeout, failures, successes })
    }
}
