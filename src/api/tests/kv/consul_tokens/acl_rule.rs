//! The rule `acl`: what it manages, and that it leads to nothing beyond Consul's routes.

use serde_json::json;

use super::logins::{of_method, of_rule};
use super::*;
use crate::api::auth::access::consul_access;

const WRITES: &str = "acl = \"write\"";
const DENIES: &str = "key \"a\" { policy = \"deny\" }";

fn id(kind: char, nth: usize) -> String {
    format!("{kind}0000000-0000-0000-0000-00000000000{nth}")
}

impl World {
    fn secrets_seen_by(&mut self, token: &str) -> Option<Vec<String>> {
        let read = |kind: &str| [("Secrets", boolean(true)), ("Kind", text(kind))];
        let CallResult::Body(body) = self.call_as(token, "Holdfast.ConsulACLRead", &read("token")) else { return None };
        Some(ConsulAclResponse::from_bytes(&body).unwrap().tokens.into_iter().map(|token| token.secret_id).collect())
    }
}

#[test]
fn the_rule_reads_without_secrets_or_writes_and_only_a_token_has_it() {
    let mut world = world_with_token();
    Arc::make_mut(&mut world.ctx.server).config.default_policy = crate::config::consul::DefaultPolicy::Allow;
    let [reader, writer] = [(1, "acl = \"read\""), (2, WRITES)].map(|(nth, rules)| world.consul_token_with(nth, rules));
    let policies = world.consul_acls().policies.into_iter().filter(|it| it.rules == WRITES).map(|it| it.id);
    let policies = links(&[&policies.collect::<String>()]);
    world.copy(of_token(ConsulToken { accessor_id: ANONYMOUS_ACCESSOR.into(), policies, ..Default::default() }));
    let creates =
        |world: &mut World, by| world.write_acls_as(by, mode::CREATE, of_token(ConsulToken::default())).is_ok();
    for (token, sees, writes) in [
        ("", None, false),
        (ANONYMOUS_SECRET, None, false),
        (TEXT, None, false),
        (&reader, Some(false), false),
        (&writer, Some(true), true),
    ] {
        let seen = world.secrets_seen_by(token).map(|secrets| secrets.iter().any(|it| it == TEXT));
        assert_eq!((seen, creates(&mut world, token)), (sees, writes), "{token}");
    }
}

#[test]
fn templated_policies_grant_their_rules() {
    let mut world = acl_world();
    let mut with = |template: &str, variable: &str| {
        let templates = vec![ConsulTemplate { template: template.into(), variable: variable.into(), ..<_>::default() }];
        let made = world.write_acls(mode::CREATE, of_token(ConsulToken { templates, ..Default::default() }));
        let secret = made.ok()?.tokens.remove(0).secret_id;
        world.reload_kv();
        let acl = consul_access(&secret, &world.state, &world.ctx).unwrap().acl;
        let permissions = [
            acl.reads_instance("default", "db", "n"),
            acl.writes_consul_service("default", "web"),
            acl.writes_consul_service("default", "db"),
            acl.writes_consul_node("web"),
            acl.writes_consul_acls() == Some(true),
        ];
        Some(permissions.map(|has| if has { '+' } else { '-' }).iter().collect::<String>())
    };
    for (template, variable, wanted) in [
        ("builtin/dns", "", Some("+----")),
        ("builtin/service", "web", Some("++---")),
        ("builtin/api-gateway", "web", Some("++---")),
        ("builtin/node", "web", Some("---+-")),
        ("builtin/nomad-client", "", Some("+++--")),
        ("builtin/nomad-server", "", Some("+++-+")),
        ("builtin/service", "", None),
        ("builtin/other", "", None),
    ] {
        assert_eq!(with(template, variable).as_deref(), wanted, "{template}");
    }
    assert_eq!(world.state.newest_command(), CommandTag::ConsulKeysSet as u64);
}

/// Returns a world whose objects are numbered. Tokens 0 and 1 are management tokens, by the built-in policy and by role
/// 0. So would tokens 2 and 3 be, but for policy 1 and for role 1, which has policy 2. Their secrets are known.
fn world_with_managers() -> World {
    let mut world = acl_world();
    let some = |kind, all: &[usize]| {
        let of = |nth: &usize| if (kind, *nth) == ('b', 0) { MANAGEMENT_POLICY_ID.to_owned() } else { id(kind, *nth) };
        all.iter().map(|nth| ConsulLink { id: of(nth), name: String::new() }).collect()
    };
    let policies = [(1, DENIES), (2, DENIES), (3, APP), (4, WRITES)].map(|(nth, rules)| ConsulPolicy {
        id: id('b', nth),
        name: format!("p{nth}"),
        ..policy(rules)
    });
    let roles = [(0, 0), (1, 2), (2, 3)].map(|(nth, policy)| ConsulRole {
        id: id('c', nth),
        name: format!("r{nth}"),
        policies: some('b', &[policy]),
        ..Default::default()
    });
    let linked: [(&[usize], &[usize]); 6] =
        [(&[0], &[]), (&[], &[0]), (&[0, 1], &[]), (&[], &[0, 1]), (&[3], &[2]), (&[4], &[])];
    let tokens = linked.iter().enumerate().map(|(nth, (policies, roles))| ConsulToken {
        accessor_id: id('a', nth),
        secret_id: format!("secret {nth}"),
        policies: some('b', policies),
        roles: some('c', roles),
        ..Default::default()
    });
    world.copy(ConsulAclChanges {
        policies: policies.into(),
        roles: roles.into(),
        tokens: tokens.collect(),
        ..of_method()
    });
    world.fetch(&[1]);
    world
}

/// Returns a write, which the numbers choose: its kind, its mode, its object, and two links.
fn change((kind, mode, nth, first, second): (usize, usize, usize, usize, usize)) -> (&'static str, ConsulAclChanges) {
    let mode = [mode::COPY, mode::CREATE, mode::UPDATE, mode::UPDATE, mode::CLONE][mode];
    let policy_id = |nth| if nth == 0 { MANAGEMENT_POLICY_ID.to_owned() } else { id('b', nth) };
    let own = |id: String| if mode == mode::CREATE { String::new() } else { id };
    let named = |name: &str| ConsulLink { id: String::new(), name: name.into() };
    let policies = match first {
        5 => vec![named(MANAGEMENT_POLICY_NAME)],
        _ => links(&[&policy_id(first)]),
    };
    let roles = if second < 3 { vec![named(&format!("r{second}"))] } else { Vec::new() };
    let (name, none) = (format!("n{nth}{first}"), ConsulAclChanges::default());
    let datacenters = vec!["far".to_owned(); second % 2];
    let changes = match kind {
        0 => of_policy(ConsulPolicy { id: own(policy_id(nth)), name, datacenters, ..policy([APP, DENIES][first % 2]) }),
        1 => ConsulAclChanges {
            roles: vec![ConsulRole { id: own(id('c', nth)), name, policies, ..<_>::default() }],
            ..none
        },
        2 | 3 => {
            let secret_id = if kind == 2 { String::new() } else { format!("chosen {nth}") };
            of_token(ConsulToken { accessor_id: own(id('a', nth)), secret_id, policies, roles, ..<_>::default() })
        }
        4 => return (mode::COPY, ConsulAclChanges { deleted_policies: vec![policy_id(nth)], ..none }),
        5 => return (mode::COPY, ConsulAclChanges { deleted_roles: vec![id('c', nth)], ..none }),
        6 => return (mode::COPY, ConsulAclChanges { deleted_tokens: vec![id('a', nth)], ..none }),
        7 => ConsulAclChanges { datacenter: "far".into(), ..none },
        8 => return (mode::CREATE, of_rule(["", "policy", [MANAGEMENT_POLICY_NAME, "p3"][first % 2]])),
        _ => return (mode::CREATE, of_rule(["", "role", &format!("r{}", second % 3)])),
    };
    (mode, changes)
}

proptest! {
    #[test]
    fn no_writes_lead_from_the_rule_to_a_variable(steps in vec((0..10_usize, 0..5_usize, 0..5_usize, 0..6_usize, 0..6_usize), 1..12)) {
        let mut world = world_with_managers();
        let guarded = |world: &World| (0..4).map(|nth| world.state.consul_acl().token(&id('a', nth)).cloned()).collect::<Vec<_>>();
        let (before, mut known) = (guarded(&world), vec!["secret 2".to_owned(), "secret 3".to_owned()]);
        for step in steps {
            let (mode, changes) = change(step);
            known.extend(changes.tokens.iter().map(|token| token.secret_id.clone()));
            let written = world.write_acls_as("secret 5", mode, changes).unwrap_or_default();
            known.extend(written.tokens.into_iter().chain(world.log_in(1, json!({}))).map(|token| token.secret_id));
        }
        known.extend(world.secrets_seen_by("secret 5").unwrap_or_default());
        for secret in known.iter().filter(|secret| !secret.is_empty()) {
            let read = world.call_as(secret, "Variables.Read", &[("Path", text("a")), ("Namespace", text("default"))]);
            prop_assert!(!world.is_manager(secret) && matches!(read, CallResult::Error(_)), "{secret}");
        }
        prop_assert_eq!(guarded(&world), before);
    }
}

#[test]
fn the_rule_writes_all_that_no_management_token_depends_on() {
    let mut world = world_with_managers();
    for step in [(0, 2, 3, 0, 0), (1, 2, 2, 1, 0), (2, 1, 0, 2, 1), (2, 4, 4, 3, 3), (6, 0, 4, 0, 0), (9, 0, 0, 0, 2)] {
        let (mode, changes) = change(step);
        assert_eq!(world.write_acls_as("secret 5", mode, changes).err(), None, "{step:?}");
    }
}
