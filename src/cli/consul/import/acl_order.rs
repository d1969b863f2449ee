//! Orders the changes to policies, roles and tokens, so that an interrupted run leaves each token its policies.
//!
//! A token without a policy that denies is allowed more. So tokens are deleted first, and roles and policies last, when
//! nothing links them any more. An object whose name another one takes is renamed until its own turn. The changes
//! to an auth method and its rules form one unit, so that no login meets only some of the rules.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::wire::body::consul_acl::{ConsulAuthMethod, MAX_CHANGES};

use super::acl::Object;
use super::compare::{Change, Kind, Name};

/// Returns the name of a policy or role as the servers compare it.
fn unique_name(object: &Object) -> Option<(Kind, String)> {
    match object {
        Object::Policy(it) => Some((Kind::Policy, it.name.to_ascii_lowercase())),
        Object::Role(it) => Some((Kind::Role, it.name.to_ascii_lowercase())),
        _ => None,
    }
}

/// Returns the name, in lower case, of the auth method that a change stores, or whose rule it stores or deletes.
fn method_of<'a>(change: &Change<Object>, stored: impl Fn(&Name) -> Option<&'a Object>) -> Option<String> {
    match (&change.new, stored(&change.name)) {
        (Some((_, Object::Method(it))), _) => Some(it.name.to_ascii_lowercase()),
        (Some((_, Object::Rule(it))), _) | (None, Some(Object::Rule(it))) => Some(it.auth_method.to_ascii_lowercase()),
        _ => None,
    }
}

/// Splits steps into the units that belong in one write.
pub(super) fn units<'a, 'b>(
    steps: &'b [Change<Object>],
    stored: impl Fn(&Name) -> Option<&'a Object> + Copy,
) -> impl Iterator<Item = &'b [Change<Object>]> {
    steps.chunk_by(move |one, next| method_of(one, stored).is_some_and(|it| Some(it) == method_of(next, stored)))
}

/// Orders the changes to one method and its rules. If they exceed one write, the method accepts no JWT between the first
/// write and the last.
fn closed_meanwhile(mut unit: Vec<Change<Object>>, name: Name, stored: Option<&Object>) -> Vec<Change<Object>> {
    unit.sort_by_key(|change| change.name.kind);
    let written = unit.first().filter(|first| first.name == name).and_then(|first| first.new.as_ref());
    let method = written.map(|(_, object)| object).or(stored).cloned();
    let Some(Object::Method(open)) = method.filter(|_| unit.len() > MAX_CHANGES) else { return unit };
    let mut config: Map<String, Value> = serde_json::from_str(&open.config).unwrap_or_default();
    config.retain(|field, _| !field.eq_ignore_ascii_case("BoundIssuer"));
    config.insert("BoundIssuer".to_owned(), "nobody, until the import has finished".into());
    let closed = ConsulAuthMethod { config: Value::from(config).to_string(), ..open.clone() };
    let [first, last] = [closed, open].map(Object::Method).map(|it| Change {
        name: name.clone(),
        old: None,
        new: Some((it.digest(), it)),
    });
    unit.retain(|change| change.name != name);
    [first].into_iter().chain(unit).chain([last]).collect()
}

/// Returns the writes for the changes of a plan. `stored` finds holdfast's objects.
pub(super) fn steps<'a>(
    changes: Vec<Change<Object>>,
    stored: impl Fn(&Name) -> Option<&'a Object>,
) -> Vec<Change<Object>> {
    let takers: BTreeMap<_, _> =
        changes.iter().filter_map(|change| Some((unique_name(&change.new.as_ref()?.1)?, &change.name))).collect();
    let renaming = |change: &Change<Object>| {
        let old = stored(&change.name)?;
        takers.get(&unique_name(old)?).filter(|taker| ***taker != change.name)?;
        let mut renamed = old.clone();
        match &mut renamed {
            Object::Policy(it) => it.name = format!("replaced-{}", it.id),
            Object::Role(it) => it.name = format!("replaced-{}", it.id),
            _ => return None,
        }
        Some(Change { name: change.name.clone(), old: change.old, new: Some((renamed.digest(), renamed)) })
    };
    let renamings: Vec<_> = changes.iter().filter_map(renaming).collect();
    let mut by_method = BTreeMap::<_, Vec<_>>::new();
    changes.into_iter().for_each(|change| by_method.entry(method_of(&change, &stored)).or_default().push(change));
    let changes = by_method.remove(&None).unwrap_or_default();
    let of_logins = by_method.into_iter().flat_map(|(method, unit)| {
        let name = Name::of(Kind::Method, &method.unwrap_or_default());
        closed_meanwhile(unit, name.clone(), stored(&name))
    });
    let (deletions, stores): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| change.new.is_none());
    let (new_tokens, stores): (Vec<_>, Vec<_>) = stores.into_iter().partition(|change| change.name.kind == Kind::Token);
    let stores = stores.into_iter().chain(of_logins).chain(new_tokens);
    let (tokens, others): (Vec<_>, Vec<_>) = deletions.into_iter().partition(|change| change.name.kind == Kind::Token);
    tokens.into_iter().chain(renamings).chain(stores).chain(others.into_iter().rev()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::compare::{Comparison, Stored};
    use super::*;
    use crate::wire::body::consul_acl::{ConsulBindingRule, ConsulPolicy, ConsulRole, ConsulToken};

    #[test]
    fn the_changes_to_a_method_and_its_rules_are_one_unit() {
        let method = |name: &str| Object::Method(ConsulAuthMethod { name: name.into(), ..<_>::default() });
        let rule = |id: &str, method: &str| {
            Object::Rule(ConsulBindingRule { id: id.into(), auth_method: method.into(), ..<_>::default() })
        };
        let stored = [method("a"), method("c"), rule("1", "a"), rule("2", "c"), rule("6", "c")];
        let inventory = stored.iter().map(|it| (it.name(), Stored { digest: it.digest(), index: 1 }));
        let mut comparison = Comparison::new(inventory.collect());
        for object in [method("a"), method("B"), rule("3", "b"), rule("4", "a"), rule("5", "B")] {
            comparison.offer(object.name(), object.digest(), || object);
        }
        let stored = |name: &Name| stored.iter().find(|it| it.name() == *name);
        let steps = steps(comparison.finish().changes, stored);
        let shown = units(&steps, stored).map(|unit| unit.iter().map(|step| &*step.name.id).collect::<String>());
        assert_eq!(shown.collect::<Vec<_>>(), ["14", "b35", "26", "c"]);
    }

    #[test]
    fn a_method_accepts_no_jwt_while_its_rules_take_several_writes() {
        let config = r#"{"boundissuer":"i"}"#;
        let method = Object::Method(ConsulAuthMethod { name: "A".into(), config: config.into(), ..<_>::default() });
        let rule = |id: usize| ConsulBindingRule { id: id.to_string(), auth_method: "a".into(), ..<_>::default() };
        let mut comparison = Comparison::new(BTreeMap::new());
        for object in (0..MAX_CHANGES).map(rule).map(Object::Rule).chain([method]) {
            comparison.offer(object.name(), object.digest(), || object);
        }
        let steps = steps(comparison.finish().changes, |_| None);
        let methods = steps.iter().enumerate().filter_map(|(nth, step)| match &step.new {
            Some((_, Object::Method(it))) => Some((nth, it.config.as_str())),
            _ => None,
        });
        let closed = r#"{"BoundIssuer":"nobody, until the import has finished"}"#;
        assert_eq!(methods.collect::<Vec<_>>(), [(0, closed), (MAX_CHANGES + 1, config)]);
    }

    #[test]
    fn roles_and_policies_are_deleted_last_even_if_their_names_are_taken() {
        let policy =
            |id: &str, name: &str| Object::Policy(ConsulPolicy { id: id.into(), name: name.into(), ..<_>::default() });
        let token = |id: &str| Object::Token(ConsulToken { accessor_id: id.into(), ..<_>::default() });
        let role = Object::Role(ConsulRole { id: "r".into(), name: "app".into(), ..<_>::default() });
        let stored = [policy("p1", "app"), policy("p2", "db"), role, token("t1")];
        let inventory = stored.iter().map(|it| (it.name(), Stored { digest: it.digest(), index: 1 }));
        let mut comparison = Comparison::new(inventory.collect());
        for object in [policy("p3", "App"), token("t2")] {
            comparison.offer(object.name(), object.digest(), || object);
        }
        let steps = steps(comparison.finish().changes, |name| stored.iter().find(|it| it.name() == *name));
        let shown = steps.iter().map(|step| match &step.new {
            Some((_, Object::Policy(it))) => format!("{} as {}", it.id, it.name),
            Some(_) => step.name.id.clone(),
            None => format!("no {}", step.name.id),
        });
        assert_eq!(
            shown.collect::<Vec<_>>(),
            ["no t1", "p1 as replaced-p1", "p3 as App", "t2", "no r", "no p2", "no p1"]
        );
    }
}
