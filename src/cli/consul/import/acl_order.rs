//! Orders the changes to policies, roles and tokens, so that an interrupted run leaves each token its policies.
//!
//! A token without a policy that denies is allowed more. So tokens are deleted first, and roles and policies last, when
//! nothing links them any more. An object whose name another one takes is renamed until its own turn.

use std::collections::BTreeMap;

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
    let (deletions, stores): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| change.new.is_none());
    let (tokens, others): (Vec<_>, Vec<_>) = deletions.into_iter().partition(|change| change.name.kind == Kind::Token);
    tokens.into_iter().chain(renamings).chain(stores).chain(others.into_iter().rev()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::compare::{Comparison, Stored};
    use super::*;
    use crate::wire::body::consul_acl::{ConsulPolicy, ConsulRole, ConsulToken};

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
