//! Reads the file and the command line against the table of keys, collecting the values and all errors.

pub(crate) mod enrolment;
mod https;
pub(super) mod node;
pub(super) mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::assignment::{self, Assignment};
use super::check::{Checked, check, check_text, refused};
use super::keys::{self, Key, Kind};
use super::{ConfigError, Overrides};
use crate::base::secret;

/// The name of the command line where the name of the file would stand in an error.
const COMMAND_LINE: &str = "command line";
/// The line number that stands for `--set`, which comes after all lines of the file.
const SET_LINE: usize = usize::MAX;

/// Minimum interval between backups.
const BACKUP_EVERY_MIN: Duration = Duration::from_secs(1);

/// The values that are set, by dotted name.
#[derive(Debug, Default)]
pub(super) struct Values {
    set: BTreeMap<String, Set>,
}

#[derive(Debug)]
struct Set {
    value: Checked,
    /// [`SET_LINE`] for `--set`, and 0 for the other options.
    line: usize,
}

/// Gathers values and errors.
#[derive(Debug)]
pub(super) struct Reader {
    file: String,
    pub(super) values: Values,
    pub(super) errors: Vec<ConfigError>,
    /// Keys whose own values are invalid. The rules between keys skip them.
    refused: BTreeSet<String>,
}

impl Reader {
    pub(super) fn new(file: &str) -> Reader {
        Reader { file: file.to_owned(), values: Values::default(), errors: Vec::new(), refused: BTreeSet::new() }
    }

    fn error(&mut self, line: usize, key: &str, what: impl Into<String>) {
        // Somebody has pasted a key or a token where a name belongs.
        let key = if secret::may_be_secret(key) { secret::quoted(key) } else { key.to_owned() };
        let (file, line) = if line == SET_LINE { (COMMAND_LINE, 0) } else { (self.file.as_str(), line) };
        let error = ConfigError { file: file.to_owned(), line, key, what: what.into() };
        self.errors.push(error);
    }

    /// Reads the file.
    pub(super) fn read_file(&mut self, text: &str) {
        if let Some((lines, table)) = self.parse(text) {
            self.read_table(&lines, "", &table);
        }
    }

    /// Parses TOML. Returns `None` after reporting syntax errors, since other errors may follow from them.
    fn parse<'a>(&mut self, text: &'a str) -> Option<(Lines, DeTable<'a>)> {
        let (table, broken) = DeTable::parse_recoverable(text);
        let lines = Lines::of(text);
        for error in &broken {
            let line = error.span().map_or(0, |span| lines.at(span.start));
            let typeset = line.checked_sub(1).and_then(|at| text.lines().nth(at)).and_then(typeset);
            self.error(line, "", typeset.unwrap_or_else(|| error.message().replace('\n', "; ")));
        }
        broken.is_empty().then(|| (lines, table.into_inner()))
    }

    fn read_table(&mut self, lines: &Lines, prefix: &str, table: &DeTable<'_>) {
        for (key, value) in table {
            let name = format!("{prefix}{}", key.get_ref());
            self.read_value(lines, &name, lines.at(key.span().start), value);
        }
    }

    fn read_value(&mut self, lines: &Lines, name: &str, line: usize, value: &Spanned<DeValue<'_>>) {
        match (keys::find(name), value.get_ref()) {
            (Some(key), value) if key.kind == Kind::Services => self.read_tables(key, &|at| lines.at(at), line, value),
            (Some(key), value) => self.read_key(key, name, line, value),
            (None, DeValue::Table(table)) if keys::is_table(name) => {
                self.read_table(lines, &format!("{name}."), table);
            }
            (None, other) if keys::is_table(name) => {
                self.error(line, name, format!("must be a table; found a value of type {}", other.type_str()));
            }
            (None, other) => {
                let what = if other.is_table() { "table" } else { "key" };
                let nearest = keys::nearest(name);
                self.error(line, name, format!("unknown {what}; the nearest known name is {nearest}"));
            }
        }
    }

    fn read_key(&mut self, key: &Key, name: &str, line: usize, value: &DeValue<'_>) {
        match check(key.name, key.kind, value) {
            Ok(value) => {
                self.reject_unsupported(key, name, line, &value);
                self.values.set.insert(name.to_owned(), Set { value, line });
            }
            Err(what) => {
                self.refused.insert(name.to_owned());
                self.error(line, name, what);
            }
        }
    }

    /// Reports a feature that this build lacks, once per feature.
    fn reject_unsupported(&mut self, key: &Key, name: &str, line: usize, value: &Checked) {
        let Some(lacking) = refused(key, value) else { return };
        let what = format!("not in this build: {lacking}");
        let reported = self.errors.iter_mut().find(|error| error.what == what);
        match reported {
            // Tables are walked by name: the first line is the one to name.
            Some(reported) if reported.line > line => (reported.line, reported.key) = (line, name.to_owned()),
            Some(_) => {}
            None => self.error(line, name, what),
        }
    }

    /// Applies the command-line options over the file.
    pub(super) fn read_overrides(&mut self, overrides: &Overrides) {
        self.read_assignments(&overrides.set);
        let texts = [
            ("--name", "name", &overrides.name),
            ("--region", "region", &overrides.region),
            ("--rpc", "listen.rpc", &overrides.rpc),
            ("--http", "listen.http", &overrides.http),
        ];
        for (option, name, text) in texts {
            if let (Some(text), Some(key)) = (text, keys::find(name)) {
                self.read_option(option, name, check_text(key.kind, text));
            }
        }
        if let Some(path) = &overrides.data_dir {
            let empty = path.as_os_str().is_empty();
            let value = if empty { Err("must not be empty".to_owned()) } else { Ok(Checked::Path(path.clone())) };
            self.read_option("--data-dir", "data_dir", value);
        }
    }

    fn read_assignments(&mut self, assignments: &[Assignment]) {
        let mut given: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (nth, assignment) in assignments.iter().enumerate() {
            match assignment.split() {
                Some((name, text)) => given.entry(name).or_default().push(text),
                // The argument is not repeated: it may be a secret that has lost its key.
                None => self.error(SET_LINE, "--set", format!("number {} is not KEY=VALUE", nth + 1)),
            }
        }
        for (name, texts) in given {
            match keys::find(name) {
                Some(key) if key.kind == Kind::Services => {
                    self.read_tables(key, &|_| SET_LINE, SET_LINE, &assignment::value(key.kind, &texts));
                }
                Some(key) => self.read_key(key, name, SET_LINE, &assignment::value(key.kind, &texts)),
                None if keys::is_table(name) => {
                    self.error(SET_LINE, name, format!("is a table: write --set {name}.KEY=VALUE"));
                }
                None => {
                    let nearest = keys::nearest(name);
                    self.error(SET_LINE, name, format!("unknown key; the nearest known name is {nearest}"));
                }
            }
        }
    }

    fn read_option(&mut self, option: &str, name: &str, value: Result<Checked, String>) {
        match value {
            Ok(value) => {
                self.values.set.insert(name.to_owned(), Set { value, line: 0 });
            }
            Err(what) => {
                let error = ConfigError { file: COMMAND_LINE.to_owned(), line: 0, key: option.to_owned(), what };
                self.errors.push(error);
                self.refused.insert(name.to_owned());
            }
        }
    }

    /// Checks the rules that involve several keys.
    pub(super) fn check_together(&mut self, overrides: &Overrides, host_name: &str) {
        // Without a file that could be read, what is missing in it cannot be told.
        if self.errors.iter().any(|error| error.key.is_empty()) {
            return;
        }
        self.check_needed(overrides, host_name);
        self.avoid_ports_of_local_server();
        self.check_listen();
        self.check_recursors();
        self.check_value_size();
        self.check_relay_servers();
        self.check_bootstrap_majority();
        self.check_admission();
        self.check_regions();
        self.check_query_times();
        self.check_lease();
        self.check_tls();
        self.check_https(overrides.agent_tls.self_signed_for.is_some());
        self.check_enrolment();
        self.check_audit();
        self.check_backup();
        self.check_node();
    }

    fn is_refused(&self, names: &[&str]) -> bool {
        names.iter().any(|name| self.refused.contains(*name))
    }

    fn check_needed(&mut self, &Overrides { dev, awaits_join, .. }: &Overrides, host_name: &str) {
        let is_relay = super::is_relay(&self.values);
        if is_relay
            && !awaits_join
            && self.values.list("relay.servers").is_empty()
            && !self.is_refused(&["relay.servers"])
        {
            self.error(self.values.last_line(&["role"]), "relay.servers", "is needed, since role is \"relay\"");
        }
        if !is_relay && !self.is_refused(&["role"]) {
            let line = self.values.last_line(&["relay.servers", "listen.unix"]);
            if line > 0 {
                self.error(line, "role", "must be \"relay\" for [relay] and listen.unix to have a meaning");
            }
        }
        if !dev && !is_relay && self.values.path("data_dir").is_none() && !self.is_refused(&["data_dir"]) {
            self.error(0, "data_dir", "is needed, in the file or as --data-dir, unless --dev is given");
        }
        if self.values.text("name").is_none()
            && !self.is_refused(&["name"])
            && let Err(what) = check_text(Kind::Name, host_name)
        {
            self.error(0, "name", format!("is needed, since the host name will not do: {what}"));
        }
    }

    fn check_listen(&mut self) {
        let names = ["listen.rpc", "listen.http"];
        let (rpc, http) = (self.values.listen("listen.rpc"), self.values.listen("listen.http"));
        if rpc == http && rpc.port() != 0 && !self.is_refused(&names) {
            self.error(self.values.last_line(&names), "listen.http", format!("is the same as listen.rpc, {rpc}"));
        }
        let mut taken: Vec<_> = names.into_iter().zip([rpc, http]).collect();
        for key in ["listen.consul", "listen.consul_https", "listen.dns"] {
            for address in self.values.listens(key).into_iter().filter(|address| address.port() != 0) {
                if let Some((name, _)) = taken.iter().find(|(_, other)| *other == address) {
                    let what =
                        if *name == key { "has an address twice".to_owned() } else { format!("is the same as {name}") };
                    self.error(self.values.last_line(&[name, key]), key, format!("{what}, {address}"));
                }
                let overlaps = |(name, other): &(&str, SocketAddr)| {
                    let covers = |one: &SocketAddr, it: &SocketAddr| {
                        one.ip().is_unspecified() && (one.is_ipv6() || it.is_ipv4())
                    };
                    *name == key
                        && *other != address
                        && other.port() == address.port()
                        && (covers(other, &address) || covers(&address, other))
                };
                if taken.iter().any(overlaps) {
                    let what = format!("has a wildcard beside another address with the port {}", address.port());
                    self.error(self.values.last_line(&[key]), key, what);
                }
                taken.push((key, address));
            }
        }
        if let Some(Err(what)) = self.values.text("dns.domain").as_deref().map(crate::base::service::zone::parse_domain)
        {
            self.error(self.values.last_line(&["dns.domain"]), "dns.domain", what);
        }
    }

    fn check_recursors(&mut self) {
        let own = self.values.listens("listen.dns");
        if let Some(address) = self.values.listens("dns.recursors").into_iter().find(|address| own.contains(address)) {
            let what = format!("{address} is in listen.dns, so DNS would ask itself: name another server");
            self.error(self.values.last_line(&["dns.recursors"]), "dns.recursors", what);
        }
    }

    /// Refuses a raised limit on Consul's values that forwarding could not carry.
    fn check_value_size(&mut self) {
        let names = ["consul.max_value_size", "rpc.max_message"];
        let [value, message] = names.map(|name| self.values.size(name));
        if value > 512 * 1024 && value > message / 2 && !self.is_refused(&names) {
            self.error(self.values.last_line(&names), names[0], format!("is more than half of {}", names[1]));
        }
    }

    fn check_relay_servers(&mut self) {
        let (listen, advertised) = (self.values.listen("listen.rpc"), self.values.text("advertise.rpc"));
        let servers = self.values.list("relay.servers");
        let is_own = |address: &String| super::relay::is_own_address(address, listen, advertised.as_deref());
        let is_relay = super::is_relay(&self.values);
        if is_relay && !servers.is_empty() && servers.iter().all(is_own) && !self.is_refused(&["listen.rpc"]) {
            let what = "lists only the relay itself: list the servers, or give the relay another port in listen.rpc";
            self.error(self.values.last_line(&["relay.servers"]), "relay.servers", what);
        }
    }

    /// Checks that `bootstrap_expect` is a majority of the named servers, so that two disjoint sets of them cannot both
    /// bootstrap a cluster.
    fn check_bootstrap_majority(&mut self) {
        let names = ["cluster.bootstrap_expect", "cluster.join", "advertise.rpc"];
        // An enrolled server never bootstraps a cluster.
        if self.is_refused(&names)
            || self.values.path("enrolment.dir").is_some()
            || self.values.flag("cluster.count_any")
        {
            return;
        }
        let own = self.values.text("advertise.rpc").unwrap_or_else(|| self.values.listen("listen.rpc").to_string());
        let others: BTreeSet<String> = self.values.list("cluster.join").into_iter().filter(|one| *one != own).collect();
        let (expect, servers) = (self.values.number("cluster.bootstrap_expect"), others.len() as u64 + 1);
        if expect * 2 > servers {
            return;
        }
        let what = format!(
            "must be more than half of the servers, or two halves could each found a cluster: with this one \
             cluster.join names {servers}, so at least {} are needed; found: {expect}",
            servers / 2 + 1
        );
        self.error(self.values.last_line(&names[..2]), "cluster.bootstrap_expect", what);
    }

    fn check_admission(&mut self) {
        if self.values.flag("acl.enabled") && self.values.text("cluster.admit").as_deref() == Some("all") {
            let what = "must not be \"all\" with acl.enabled, because a server that joins can read every token";
            self.error(self.values.last_line(&["cluster.admit"]), "cluster.admit", what);
        }
    }

    fn check_regions(&mut self) {
        let own = self.values.text("region").unwrap_or_default();
        let name = format!("regions.{own}");
        let line = self.values.last_line(&[&name]);
        if line > 0 {
            self.error(line, &name, "is this server's own region: its servers are named by cluster.join");
        }
    }

    fn check_query_times(&mut self) {
        let (max, default) = (self.values.span("rpc.max_query_time"), self.values.span("rpc.default_query_time"));
        // The default follows a lower maximum; only what is written must be right.
        let line = self.values.last_line(&["rpc.default_query_time"]);
        if line > 0 && default > max && !self.is_refused(&["rpc.max_query_time"]) {
            self.error(line, "rpc.default_query_time", "must be <= rpc.max_query_time");
        }
    }

    /// Checks that the lease is refreshed within its first half. The error text is that of the original implementation
    /// (R5.6).
    fn check_lease(&mut self) {
        let names = ["cluster.postgres.lease_duration", "cluster.postgres.lease_refresh"];
        let [duration, refresh] = names.map(|name| self.values.span(name));
        if refresh > duration / 2 && !self.is_refused(&names) {
            let what = "refresh interval must be <= half the lease duration";
            self.error(self.values.last_line(&names), "cluster.postgres.lease_refresh", what);
        }
    }

    fn check_audit(&mut self) {
        if self.values.flag("audit.enforce") && self.values.path("audit.file").is_none() {
            self.error(self.values.last_line(&["audit.enforce"]), "audit.enforce", "needs audit.file");
        }
    }

    fn check_backup(&mut self) {
        let every = self.values.span("backup.every");
        if !every.is_zero() && every < BACKUP_EVERY_MIN {
            let line = self.values.last_line(&["backup.every"]);
            self.error(line, "backup.every", "must be at least 1s, or 0s for no backups");
        }
    }

    fn check_tls(&mut self) {
        let line = self.values.last_line(&["relay.cert_file", "relay.key_file"]);
        if line > 0 && self.values.path("tls.ca_file").is_none() && !self.is_refused(&["tls.ca_file"]) {
            self.error(line, "tls.ca_file", "is needed, since relay.cert_file or relay.key_file is set");
        }
        let Some(wanted_by) = ["tls.rpc", "tls.http"].into_iter().find(|name| self.values.flag(name)) else { return };
        for name in ["tls.ca_file", "tls.cert_file", "tls.key_file"] {
            if self.values.path(name).is_none() && !self.is_refused(&[name]) {
                let line = self.values.last_line(&[wanted_by]);
                self.error(line, name, format!("is needed, since {wanted_by} is true"));
            }
        }
    }
}

/// Describes the first typographic character in a line, such as a curly quote, that an editor or web page may have
/// substituted for a plain one.
fn typeset(line: &str) -> Option<String> {
    let named = |c: char| match c {
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => Some("a curly quote: write a plain one, \""),
        '\u{2018}'..='\u{201b}' => Some("a curly quote: write a plain one, '"),
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{3000}' => {
            Some("a space of another kind: write a plain one")
        }
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' => Some("a character that cannot be seen: take it out"),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some("a dash: write a hyphen, -"),
        _ => None,
    };
    // Comments may hold anything.
    let line = line.split('#').next().unwrap_or_default();
    let (at, what) = line.chars().enumerate().find_map(|(at, c)| Some((at, named(c)?)))?;
    Some(format!("character {} is {what}", at + 1))
}

/// Offsets of the line ends in a text, for fast lookup in a file with very many keys.
struct Lines(Vec<usize>);

impl Lines {
    fn of(text: &str) -> Lines {
        Lines(text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at).collect())
    }

    /// The line, counted from 1, that holds the byte at this offset.
    fn at(&self, offset: usize) -> usize {
        1 + self.0.partition_point(|end| *end < offset)
    }
}
