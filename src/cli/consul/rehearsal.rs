//! Goes through the handover of a join without changing anything, and finds the instances that it would affect.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::local::LocalConsul;
use super::{Fields, items, text};
use crate::agent::changes::{Handover, HandoverLoss, PlannedInstance};
use crate::cli::Failure;
use crate::config::node::consul::ConsulFiles;
use crate::edge::consul::data_dir::ConsulData;
use crate::edge::consul::settings::{ConsulSettings, LocalTokens};
use crate::wire::body::catalog::SERVERS_SERVICE;
use crate::wire::body::consul_acl::ANONYMOUS_SECRET;

const REGISTER_AGAIN: &str = "have its program register it again with a valid token, or deregister it";
const NOT_IMPORTED: &str =
    "whether holdfast has Consul's present tokens: run \"holdfast consul import\" before the join";

/// The effect of the move on an instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    Vanishes,
    /// The instance loses a check or a maintenance.
    LosesPart,
    /// The instance gets the values of a file that Consul has not read, or depends on another token.
    Changes,
    Appears,
}

impl Effect {
    pub(super) fn word(self) -> &'static str {
        match self {
            Effect::Vanishes => "vanishes",
            Effect::LosesPart | Effect::Changes => "changes",
            Effect::Appears => "appears",
        }
    }

    pub(super) fn is_loss(self) -> bool {
        self <= Effect::LosesPart
    }
}

/// The result of a rehearsal.
#[derive(Default)]
pub(super) struct Outlook {
    /// The ID of each instance that is affected, which is empty for the node, with the effect and its reason.
    pub(super) instances: Vec<(String, Effect, String)>,
    /// The reason why local callers would not get the default token that they have now, if there is one.
    pub(super) lost_token: Option<String>,
    /// The parts of the move that could not be checked, each with the reason.
    pub(super) unchecked: Vec<String>,
}

impl Outlook {
    pub(super) fn of(consul: &ConsulSettings, name: &str, files: &ConsulFiles) -> Outlook {
        let mut outlook = Outlook::default();
        let dir = consul.data_dir.as_deref().filter(|dir| dir.is_absolute() && dir.exists());
        let dir = dir.ok_or_else(|| "no file has the whole path of an existing data_dir".to_owned());
        let data = dir.and_then(|dir| ConsulData::read(dir, consul.acls.persists_tokens));
        let has_data = data.is_ok();
        let data = data.map_err(|why| outlook.unchecked.push(format!("what programs have registered: {why}")));
        let ConsulData { handover, tokens, losses } = data.unwrap_or_default();
        let (planned, refused) = handover.rehearse((name, &files.services, &files.checks));
        for HandoverLoss { instance, is_whole, text } in losses.into_iter().chain(refused) {
            outlook.instances.push((instance, if is_whole { Effect::Vanishes } else { Effect::LosesPart }, text));
        }
        let tokens = consul.acls.local.in_force(&tokens);
        let asked = LocalConsul::find(consul).and_then(|local| {
            let (node, has_acls) = (local.node.as_deref().unwrap_or(name), consul.acls.are_on());
            let of_tokens = if has_acls { outlook.check_tokens(&local, &planned, &tokens) } else { Ok(()) };
            let compared = of_tokens.and_then(|()| outlook.compare(&local, (node, has_acls), &planned, has_data));
            compared.and_then(|()| outlook.check_ttls(&local, &handover)).map_err(|failure| failure.to_string())
        });
        outlook
            .unchecked
            .extend(asked.err().map(|why| format!("the tokens, and the instances that Consul lists: {why}")));
        outlook.unchecked.extend(consul.acls.are_on().then(|| NOT_IMPORTED.to_owned()));
        outlook.instances.sort();
        outlook
    }

    /// Finds the instances whose token can no longer publish them. Consul keeps such an instance in its catalog.
    fn check_tokens(
        &mut self,
        local: &LocalConsul,
        planned: &[PlannedInstance],
        tokens: &LocalTokens,
    ) -> Result<(), Failure> {
        self.lost_token = match local.default_token()? {
            Some((secret, accessor)) if secret != tokens.default => Some(format!(
                "Consul's default token, with the accessor {accessor}, is in none of its files; write it into \
                 acl.tokens.default, unless a join with --side-by-side has copied it or will"
            )),
            None if !tokens.default.is_empty() && local.token(&tokens.default)?.is_none() => {
                Some("Consul does not know the default token in its files".to_owned())
            }
            _ => None,
        };
        let mut by_token: BTreeMap<&str, Vec<&PlannedInstance>> = BTreeMap::new();
        for (one, token) in planned.iter().filter_map(|one| Some((one, one.token.as_ref()?))) {
            by_token.entry(if token.is_empty() { &tokens.default } else { token }).or_default().push(one);
        }
        for one in planned.iter().filter(|one| !one.file_token.is_empty()) {
            by_token.entry(&one.file_token).or_default().push(one);
        }
        for (token, instances) in by_token {
            let token = if token.is_empty() { ANONYMOUS_SECRET } else { token };
            let wanted: Vec<_> = instances.iter().map(|one| ("service", &*one.name, "write")).collect();
            let is_known = local.token(token)?.is_some();
            let allowed = if is_known { local.allows(Some(token), &wanted)? } else { vec![false; wanted.len()] };
            let fault = if is_known { "may not publish it" } else { "has been deleted or has expired" };
            for (one, _) in instances.into_iter().zip(allowed).filter(|(_, is_allowed)| !is_allowed) {
                if one.token.is_none() {
                    let why = format!("the token in its file {fault}; it is listed only if the join token permits it");
                    self.instances.push((one.id.clone(), Effect::Changes, why));
                    continue;
                }
                let what = if one.has_file { "changed it or added a check to it" } else { "registered it" };
                let why = format!("a program {what}, and its token {fault}; {REGISTER_AGAIN}");
                self.instances.push((one.id.clone(), Effect::Vanishes, why));
            }
        }
        Ok(())
    }

    /// Finds the TTL checks that pass only by the status with which they were registered, which Consul does not store.
    fn check_ttls(&mut self, local: &LocalConsul, handover: &Handover) -> Result<(), Failure> {
        let checks = handover.services.iter().flat_map(|one| one.checks.iter().map(move |check| (&one.id, check)));
        let unrenewed: Vec<_> =
            checks.filter(|(_, it)| it.ttl_millis > 0 && handover.ttls.iter().all(|ttl| ttl.id != it.id)).collect();
        let listed = if unrenewed.is_empty() { Value::Null } else { local.checks()? };
        for (owner, check) in unrenewed {
            if matches!(text(&listed[&check.id], "Status"), "passing" | "warning") {
                let whose = if owner.is_empty() { "every instance of the machine" } else { "it" };
                let why = format!("{whose} is critical until the TTL check {:?} is renewed; renew it once", check.id);
                self.instances.push((owner.clone(), Effect::Vanishes, why));
            }
        }
        Ok(())
    }

    /// Compares the planned instances with those in Consul's catalog.
    fn compare(
        &mut self,
        local: &LocalConsul,
        (node, has_acls): (&str, bool),
        planned: &[PlannedInstance],
        has_data: bool,
    ) -> Result<(), Failure> {
        const REMEDY: &str = "set CONSUL_HTTP_TOKEN to a token that may read all nodes and services";
        let Some(listed) = local.instances(node)? else {
            let remedy = if has_acls { format!("; {REMEDY}") } else { String::new() };
            self.unchecked.push(format!("the instances that Consul lists: it shows no node {node:?}{remedy}"));
            return Ok(());
        };
        let wanted: Vec<_> = planned.iter().map(|one| ("service", &*one.name, "read")).collect();
        let readable = if has_acls { local.allows(None, &wanted)? } else { vec![true; planned.len()] };
        let vanishing = self.instances.iter().filter(|(_, effect, _)| *effect == Effect::Vanishes);
        let named: BTreeSet<String> = vanishing.map(|(id, ..)| id.clone()).collect();
        for (one, is_readable) in planned.iter().zip(readable).filter(|(one, _)| !named.contains(&one.id)) {
            let (effect, why) = match listed.iter().find(|it| text(it, "ID") == one.id) {
                None if !is_readable => {
                    self.unchecked.push(format!("whether Consul lists {:?}: {REMEDY}", one.id));
                    continue;
                }
                None => {
                    (Effect::Appears, "Consul has not read its file, or has no token that may publish it".to_owned())
                }
                Some(listed) => match differences(one, listed) {
                    fields if fields.is_empty() => continue,
                    fields => (Effect::Changes, format!("Consul lists it with another {}", fields.join(" and "))),
                },
            };
            self.instances.push((one.id.clone(), effect, why));
        }
        let is_planned =
            |id: &str| id == SERVERS_SERVICE || named.contains(id) || planned.iter().any(|one| one.id == id);
        let why = match has_data {
            true => "Consul lists it, but it is neither in these files nor in the data directory",
            false => "Consul lists it, but it is not in these files, and the data directory was not read",
        };
        let others = listed.iter().map(|it| text(it, "ID")).filter(|id| !is_planned(id));
        self.instances.extend(others.map(|id| (id.to_owned(), Effect::Vanishes, why.to_owned())));
        Ok(())
    }
}

/// Returns the fields in which Consul's catalog differs from the plan.
fn differences(planned: &PlannedInstance, listed: &Value) -> Vec<&'static str> {
    let tags: BTreeSet<&str> = items(listed.field("Tags")).iter().filter_map(Value::as_str).collect();
    let address = text(listed, "Address").trim_matches(['[', ']']);
    let is_same_address = address.eq_ignore_ascii_case(&planned.address)
        || address.parse::<std::net::IpAddr>().is_ok_and(|ip| match ip.is_unspecified() {
            true => planned.address.is_empty(),
            false => planned.address.parse() == Ok(ip),
        });
    let fields = [
        ("name", text(listed, "Service") == planned.name),
        ("address", is_same_address),
        ("port", listed.field("Port").as_u64().unwrap_or(0) == u64::from(planned.port)),
        ("set of tags", tags == planned.tags.iter().map(String::as_str).collect()),
    ];
    fields.into_iter().filter(|(_, is_same)| !is_same).map(|(field, _)| field).collect()
}
