//! Parses and validates the policy language, in HCL 1 or JSON.
//!
//! Parsing is a pure function of the text, so every replica gets the same rules. Rules for features that holdfast does
//! not serve are validated too, and kept for clients that read the policy. Source: Nomad `acl/policy.go`.

mod lost_keys;
mod rewriting;

use crate::state::acl::blocks::{blocks, failed, items_named, labelled};
use crate::state::acl::capabilities;
use crate::state::acl::consul::ConsulAcl;
use crate::state::acl::keys;
use crate::state::acl::permissions::CompiledPolicy;
use crate::wire::hcl::{self, Item, Value};
use crate::wire::msgpack::{Encoder, Raw};

pub(crate) use self::rewriting::{with_key_rules, with_key_rules_without_history};
pub(crate) use crate::state::acl::permissions::published_by_rules;
pub use crate::state::acl::permissions::{Acl, VarCapability};
pub(crate) use crate::state::acl::permissions::{JobCapability, OperatorCapability};

/// Maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 128;

/// Maximum characters of the error text kept for a stored policy, which could otherwise quote the whole policy.
const MAX_REASON_CHARS: usize = 300;

/// The parsed rules of one policy.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules {
    raw: String,
    pub(super) namespaces: Vec<NamespaceRule>,
    pub(super) node_pools: Vec<NamedRule>,
    host_volumes: Vec<NamedRule>,
    pub(super) agent: Option<String>,
    pub(super) node: Option<String>,
    pub(super) operator: Option<OperatorRule>,
    sentinel: Option<String>,
    quota: Option<String>,
    plugin: Option<String>,
    refused: Option<String>,
    pub(super) compiled: CompiledPolicy,
    /// Only in the entry that [`Acl::with_consul`] adds, which has no other rules.
    pub(super) consul: Option<ConsulAcl>,
}

/// Treatment of keys that do not exactly match a known one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyMatching {
    /// Letter case is ignored, and unknown keys are errors.
    Checked,
    /// Letter case is ignored, and unknown keys are skipped.
    AnyCase,
    /// Keys that do not match exactly are skipped.
    AsWritten,
}

/// A `namespace` block.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NamespaceRule {
    pub(super) name: String,
    policy: String,
    pub(super) capabilities: Vec<String>,
    /// `None` without a block of variables.
    pub(super) variables: Option<Vec<NamedRule>>,
    /// The paths of the `keys` blocks, which cover only Consul's keys; `None` without such a block.
    pub(super) keys: Option<Vec<NamedRule>>,
    /// The `service` blocks, with their names in lower case.
    pub(super) services: Vec<NamedRule>,
}

/// A block for a variable path, a service, a node pool or a host volume.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NamedRule {
    pub(super) name: String,
    pub(super) policy: String,
    pub(super) capabilities: Vec<String>,
}

/// The `operator` block.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct OperatorRule {
    pub(super) policy: String,
    pub(super) capabilities: Vec<String>,
}

type Parsed<T> = Result<T, String>;

impl Rules {
    /// Parses a policy. An empty text is a policy without rules.
    ///
    /// # Errors
    /// Returns the text for the policy's author, without the prefix `failed to parse rules: `.
    pub fn parse(text: &str) -> Result<Rules, String> {
        hcl::check_length(text).map_err(failed)?;
        Rules::read(text, KeyMatching::Checked)
    }

    /// Parses a stored policy, which may predate the rejection of unknown keys: those are skipped. Returns empty rules
    /// if the text cannot be parsed at all. It may have any length, since the migration has added to it.
    pub(crate) fn parse_stored(text: &str) -> Rules {
        let why = match Rules::read(text, KeyMatching::Checked) {
            Ok(rules) => return rules,
            Err(why) => why,
        };
        let rules = Rules::read(text, KeyMatching::AnyCase).or_else(|_| Rules::read(text, KeyMatching::AsWritten));
        let rules = rules.unwrap_or_else(|_| Rules { raw: text.to_owned(), ..Rules::default() });
        Rules { refused: Some(why.chars().take(MAX_REASON_CHARS).collect()), ..rules }
    }

    pub(super) fn of_compiled(compiled: CompiledPolicy) -> Rules {
        Rules { compiled, ..Rules::default() }
    }

    pub(super) fn of_consul(consul: ConsulAcl) -> Rules {
        Rules { consul: Some(consul), ..Rules::default() }
    }

    /// Returns the reason why this build would refuse the policy if it were written again, if any.
    pub(crate) fn refused(&self) -> Option<&str> {
        self.refused.as_deref()
    }

    /// Whether both policies consist of the same rules, however they are written.
    pub(crate) fn has_same_rules(&self, other: &Rules) -> bool {
        self.compiled == other.compiled
    }

    /// Describes the rules that allow publishing services and writing Consul's keys.
    pub(crate) fn writes_in_words(&self) -> impl Iterator<Item = String> {
        self.namespaces.iter().flat_map(|block| {
            let services = block.services.iter().filter(|rule| rule.policy == "write").map(|rule| {
                let service = if rule.name == "*" { "any service" } else { &rule.name };
                let namespace = if block.name == "*" { "any namespace" } else { &block.name };
                format!("publish {service} in {namespace}")
            });
            let keys = block.keys.iter().flatten().filter(|rule| rule.capabilities.iter().any(|it| it == "write"));
            services.chain(keys.map(|rule| match &*rule.name {
                "*" => "write all of Consul's keys".to_owned(),
                path => format!("write Consul's keys {path}"),
            }))
        })
    }

    /// Whether a rule denies a namespace, a service or a key.
    pub(crate) fn denies_writes(&self) -> bool {
        let mut rules = self.namespaces.iter().flat_map(|it| it.services.iter().chain(it.keys.iter().flatten()));
        let denies = |words: &[String]| words.iter().any(|it| it == "deny");
        rules.any(|rule| rule.policy == "deny" || denies(&rule.capabilities))
            || self.namespaces.iter().any(|block| denies(&block.capabilities))
    }

    fn read(text: &str, keys: KeyMatching) -> Parsed<Rules> {
        if text.is_empty() {
            return Ok(Rules::default());
        }
        let mut items = hcl::read_unlimited(text).map_err(failed)?;
        let unknown = if keys == KeyMatching::AsWritten { None } else { keys::normalize(text, &mut items) };
        let mut top = TopLevel { items: &items, extra: Vec::new() };
        let mut rules = Rules {
            raw: text.to_owned(),
            namespaces: labelled(&items, "namespace")?
                .into_iter()
                .map(|block| NamespaceRule::read(block, keys))
                .collect::<Parsed<_>>()?,
            node_pools: named(&items, "node_pool")?,
            host_volumes: named(&items, "host_volume")?,
            agent: top.policy("agent")?,
            node: top.policy("node")?,
            operator: top.single("operator")?.map(OperatorRule::read).transpose()?,
            sentinel: top.policy("sentinel")?,
            quota: top.policy("quota")?,
            plugin: top.policy("plugin")?,
            refused: None,
            compiled: CompiledPolicy::default(),
            consul: None,
        };
        if rules.is_empty() {
            return Err(format!("Invalid policy: {text}{}", keys::placement_hint(&items)));
        }
        if let Some(unknown) = unknown.filter(|_| keys == KeyMatching::Checked) {
            return Err(unknown);
        }
        rules.check_and_expand(&top, keys == KeyMatching::Checked)?;
        rules.compiled = CompiledPolicy::of(&rules);
        Ok(rules)
    }

    /// Returns whether the policy has no known block.
    fn is_empty(&self) -> bool {
        let lists = self.namespaces.is_empty() && self.node_pools.is_empty() && self.host_volumes.is_empty();
        let words = [&self.agent, &self.node, &self.sentinel, &self.quota, &self.plugin];
        lists && self.operator.is_none() && words.into_iter().all(Option::is_none)
    }

    /// Validates names and capabilities in Nomad's order, and adds the implied capabilities.
    fn check_and_expand(&mut self, top: &TopLevel<'_>, strict: bool) -> Parsed<()> {
        self.namespaces.iter_mut().try_for_each(NamespaceRule::check_and_expand)?;
        self.node_pools.iter_mut().try_for_each(NamedRule::check_node_pool)?;
        self.host_volumes.iter_mut().try_for_each(NamedRule::check_host_volume)?;
        let extra = top.extra_keys();
        if strict && !extra.is_empty() {
            return Err(format!(
                "Invalid or duplicate policy keys: {}{}",
                extra.join(", "),
                keys::placement_hint(top.items)
            ));
        }
        check_policy("agent", &self.agent, capabilities::POLICIES)?;
        check_policy("node", &self.node, capabilities::POLICIES)?;
        self.operator.as_mut().map_or(Ok(()), OperatorRule::check_and_expand)?;
        check_policy("sentinel", &self.sentinel, capabilities::POLICIES)?;
        check_policy("quota", &self.quota, capabilities::POLICIES)?;
        check_policy("plugin", &self.plugin, capabilities::PLUGIN_POLICIES)
    }

    /// Encodes the rules as the API's `RulesJSON`, a msgpack map.
    pub fn to_rules_json(&self) -> Raw {
        let mut e = Encoder::new();
        e.map(11);
        e.str("Namespaces");
        list(&mut e, &self.namespaces, NamespaceRule::encode);
        for (name, rules) in [("NodePools", &self.node_pools), ("HostVolumes", &self.host_volumes)] {
            e.str(name);
            list(&mut e, rules, NamedRule::encode);
        }
        for (name, policy) in [("Agent", &self.agent), ("Node", &self.node)] {
            e.str(name);
            policy_map(&mut e, policy);
        }
        e.str("Operator");
        match &self.operator {
            Some(operator) => {
                e.map(2);
                e.str("Policy");
                e.str(&operator.policy);
                capabilities(&mut e, &operator.capabilities);
            }
            None => e.nil(),
        }
        for (name, policy) in [("Sentinel", &self.sentinel), ("Quota", &self.quota), ("Plugin", &self.plugin)] {
            e.str(name);
            policy_map(&mut e, policy);
        }
        e.str("Raw");
        e.str(&self.raw);
        e.str("ExtraKeysHCL");
        e.nil();
        Raw(e.out.into())
    }
}

/// Encodes a list, or nil if it is empty.
fn list<T>(e: &mut Encoder, values: &[T], write: impl Fn(&T, &mut Encoder)) {
    if values.is_empty() {
        return e.nil();
    }
    e.array(values.len());
    values.iter().for_each(|value| write(value, e));
}

fn capabilities(e: &mut Encoder, words: &[String]) {
    e.str("Capabilities");
    list(e, words, |word, e| e.str(word));
}

fn policy_map(e: &mut Encoder, policy: &Option<String>) {
    match policy {
        Some(policy) => {
            e.map(1);
            e.str("Policy");
            e.str(policy);
        }
        None => e.nil(),
    }
}

impl NamespaceRule {
    fn read((name, items): (&str, &[Item]), keys: KeyMatching) -> Parsed<NamespaceRule> {
        let variables = paths_in(items, "variables")?;
        Ok(NamespaceRule {
            name: name.to_owned(),
            policy: policy_in(items)?.unwrap_or_default(),
            capabilities: capabilities_in(items)?,
            variables,
            // A policy with faults is older than these rules, and must keep its meaning.
            keys: if keys == KeyMatching::Checked { paths_in(items, "keys")? } else { None },
            services: if keys == KeyMatching::Checked { named(items, "service")? } else { Vec::new() },
        })
    }

    fn check_and_expand(&mut self) -> Parsed<()> {
        let NamespaceRule { name, policy, capabilities, variables, keys, services } = self;
        if !is_name(name, b"-*") {
            return Err(format!("Invalid namespace name: {name:?}"));
        }
        if !policy.is_empty() && !capabilities::POLICIES.contains(&&**policy) {
            return Err(format!("Invalid namespace policy: {policy:?} in namespace {name:?}"));
        }
        if let Some(unknown) = unknown(capabilities, capabilities::NAMESPACE_CAPABILITIES) {
            return Err(format!("Invalid namespace capability '{unknown}': in namespace {name:?}"));
        }
        capabilities::expand_namespace(policy, capabilities);
        services.iter_mut().try_for_each(NamedRule::check_service)?;
        if keys.as_ref().is_some_and(Vec::is_empty) {
            return Err(format!("Invalid keys policy: no paths in namespace {name}"));
        }
        keys.iter_mut().flatten().try_for_each(|path| path.check_path(name))?;
        let Some(paths) = variables else { return Ok(()) };
        if paths.is_empty() {
            return Err(format!("Invalid variable policy: no variable paths in namespace {name}"));
        }
        paths.iter_mut().try_for_each(|path| path.check_path(name))
    }

    fn encode(&self, e: &mut Encoder) {
        e.map(4 + usize::from(!self.services.is_empty()) + usize::from(self.keys.is_some()));
        if let Some(paths) = &self.keys {
            e.str("Keys");
            encode_paths(e, paths);
        }
        if !self.services.is_empty() {
            e.str("Services");
            list(e, &self.services, NamedRule::encode);
        }
        e.str("Name");
        e.str(&self.name);
        e.str("Policy");
        e.str(&self.policy);
        capabilities(e, &self.capabilities);
        e.str("Variables");
        let Some(paths) = &self.variables else { return e.nil() };
        encode_paths(e, paths);
    }
}

/// Returns the paths of the blocks with this name, or `None` if there is no such block.
fn paths_in(items: &[Item], key: &str) -> Parsed<Option<Vec<NamedRule>>> {
    let paths = blocks(items, key)?.into_iter().map(|block| named(block, "path")).collect::<Parsed<Vec<_>>>()?;
    Ok((!paths.is_empty()).then(|| paths.concat()))
}

fn encode_paths(e: &mut Encoder, paths: &[NamedRule]) {
    e.map(1);
    e.str("Paths");
    list(e, paths, |path, e| {
        e.map(2);
        e.str("PathSpec");
        e.str(&path.name);
        capabilities(e, &path.capabilities);
    });
}

impl NamedRule {
    fn read((name, items): (&str, &[Item])) -> Parsed<NamedRule> {
        Ok(NamedRule {
            name: name.to_owned(),
            policy: policy_in(items)?.unwrap_or_default(),
            capabilities: capabilities_in(items)?,
        })
    }

    fn check_path(&mut self, namespace: &str) -> Parsed<()> {
        let path = &*self.name;
        if path.is_empty() {
            return Err(format!("Invalid missing variable path in namespace {namespace}"));
        }
        if path.starts_with('/') {
            // The stray backtick is Nomad's.
            return Err(format!(
                "Invalid variable path {path:?} in namespace {namespace}: cannot start with a leading '/'`"
            ));
        }
        if let Some(unknown) = unknown(&self.capabilities, capabilities::VARIABLE_CAPABILITIES) {
            return Err(format!("Invalid variable capability '{unknown}' in namespace {namespace}"));
        }
        capabilities::expand_variables(&mut self.capabilities);
        Ok(())
    }

    fn check_service(&mut self) -> Parsed<()> {
        let NamedRule { name, policy, .. } = self;
        if !is_name(name, b"-_*") {
            return Err(format!("Invalid service name: {name:?}"));
        }
        if !["read", "write"].contains(&&**policy) {
            return Err(format!("Invalid service policy: {policy:?} for {name:?}; it must be read or write"));
        }
        name.make_ascii_lowercase();
        Ok(())
    }

    fn check_node_pool(&mut self) -> Parsed<()> {
        let NamedRule { name, policy, capabilities } = self;
        if !is_name(name, b"-_*") {
            return Err(format!("Invalid node pool name '{name}'"));
        }
        if !policy.is_empty() && !capabilities::POLICIES.contains(&&**policy) {
            return Err(format!("Invalid node pool policy '{policy}' for '{name}'"));
        }
        if let Some(unknown) = unknown(capabilities, capabilities::NODE_POOL_CAPABILITIES) {
            return Err(format!("Invalid node pool capability '{unknown}' for '{name}'"));
        }
        capabilities::expand_node_pool(policy, capabilities);
        Ok(())
    }

    fn check_host_volume(&mut self) -> Parsed<()> {
        let NamedRule { name, policy, capabilities } = self;
        if !is_name(name, b"-*") {
            return Err(format!("Invalid host volume name: {name:?}"));
        }
        if !policy.is_empty() && !capabilities::POLICIES.contains(&&**policy) {
            return Err(format!("Invalid host volume policy: {policy:?} for {name:?}"));
        }
        if let Some(unknown) = unknown(capabilities, capabilities::HOST_VOLUME_CAPABILITIES) {
            return Err(format!("Invalid host volume capability '{unknown}': for {name:?}"));
        }
        capabilities::expand_host_volume(policy, capabilities);
        Ok(())
    }

    fn encode(&self, e: &mut Encoder) {
        e.map(3);
        e.str("Name");
        e.str(&self.name);
        e.str("Policy");
        e.str(&self.policy);
        capabilities(e, &self.capabilities);
    }
}

impl OperatorRule {
    fn read(items: &[Item]) -> Parsed<OperatorRule> {
        Ok(OperatorRule { policy: policy_in(items)?.unwrap_or_default(), capabilities: capabilities_in(items)? })
    }

    fn check_and_expand(&mut self) -> Parsed<()> {
        let OperatorRule { policy, capabilities } = self;
        if !policy.is_empty() && !capabilities::POLICIES.contains(&&**policy) {
            return Err(format!("Invalid operator policy: {policy:?}"));
        }
        if let Some(unknown) = unknown(capabilities, capabilities::OPERATOR_CAPABILITIES) {
            return Err(format!("Invalid operator capability '{unknown}'"));
        }
        capabilities::expand_operator(policy, capabilities);
        Ok(())
    }
}

/// Returns the first word of `words` that is not in `known`.
fn unknown<'a>(words: &'a [String], known: &[&str]) -> Option<&'a String> {
    words.iter().find(|word| !known.contains(&&***word))
}

fn check_policy(what: &str, policy: &Option<String>, known: &[&str]) -> Parsed<()> {
    match policy {
        Some(policy) if !known.contains(&&**policy) => Err(format!("Invalid {what} policy: {policy:?}")),
        _ => Ok(()),
    }
}

/// Returns whether `text` consists of 1 to 128 ASCII letters, digits and bytes from `others`.
fn is_name(text: &str, others: &[u8]) -> bool {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || others.contains(&byte);
    (1..=MAX_NAME_BYTES).contains(&text.len()) && text.bytes().all(fits)
}

/// The top level of a policy, and the keys of blocks that were wrongly repeated.
struct TopLevel<'a> {
    items: &'a [Item],
    extra: Vec<&'static str>,
}

impl<'a> TopLevel<'a> {
    /// Returns the block with this name. If there are several, returns the last and records the repetition.
    fn single(&mut self, key: &'static str) -> Parsed<Option<&'a [Item]>> {
        let mut blocks = blocks(self.items, key)?;
        let last = blocks.pop();
        self.extra.extend(blocks.iter().map(|_| key));
        Ok(last)
    }

    fn policy(&mut self, key: &'static str) -> Parsed<Option<String>> {
        let Some(items) = self.single(key)? else { return Ok(None) };
        Ok(Some(policy_in(items)?.unwrap_or_default()))
    }

    /// Returns the unknown keys in text order, then the repeated ones.
    fn extra_keys(&self) -> Vec<&str> {
        let keys = self.items.iter().filter_map(|item| item.keys.first()).map(String::as_str);
        let unknown = keys.filter(|key| !keys::is_top(key));
        unknown.chain(self.extra.iter().copied()).collect()
    }
}

fn named(items: &[Item], key: &str) -> Parsed<Vec<NamedRule>> {
    labelled(items, key)?.into_iter().map(NamedRule::read).collect()
}

/// Returns the block's `policy`; if there are several, the last.
pub(super) fn policy_in(items: &[Item]) -> Parsed<Option<String>> {
    let mut policy = None;
    for item in items_named(items, "policy") {
        policy = match &item.value {
            Value::Text(text) if item.keys.len() == 1 => Some(text.clone()),
            Value::Null => None,
            _ => return Err(failed("policy: a string is expected")),
        };
    }
    Ok(policy)
}

/// Returns the block's `capabilities`; if there are several lists, all of them.
fn capabilities_in(items: &[Item]) -> Parsed<Vec<String>> {
    let mut found = Vec::new();
    for item in items_named(items, "capabilities") {
        let values = match &item.value {
            Value::List(values) => values.as_slice(),
            Value::Null => &[],
            one => std::slice::from_ref(one),
        };
        for value in values {
            match value {
                Value::Text(text) if item.keys.len() == 1 => found.push(text.clone()),
                _ => return Err(failed("capabilities: a list of strings is expected")),
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests;
