//! Consul's policies, roles and tokens: their storage, their management, and their effect on callers.

mod acl_rule;
mod logins;

use super::super::acl_world::ROOT_ACCESSOR;
use super::*;
use crate::api::auth::access::{identify, is_unknown_token};
use crate::api::auth::owner::Owner;
use crate::api::auth::stored::for_log;
use crate::wire::body::acl::AclTokenListResponse;
use crate::wire::body::consul_acl::*;
use crate::wire::entry::CommandTag;

const APP: &str = "key_prefix \"app/\" { policy = \"write\" }";
const ACCESSOR: &str = "acce5500-c0c0-0000-0000-000000000001";
const POLICY: &str = "90110100-c0c0-0000-0000-000000000001";
const ROLE: &str = "201e0000-c0c0-0000-0000-000000000001";
/// A secret that is no UUID, and has as many dots as a signed identity.
const TEXT: &str = "hunter.2.secret";

fn acl_world() -> World {
    let mut world = World::with_acls();
    use_keys(&mut world, &["k1"]);
    world.write(Command::SecretsConvert);
    world
}

fn links(ids: &[&str]) -> Vec<ConsulLink> {
    ids.iter().map(|id| ConsulLink { id: (*id).into(), name: String::new() }).collect()
}

fn policy(rules: &str) -> ConsulPolicy {
    ConsulPolicy { id: POLICY.into(), name: "app".into(), rules: rules.into(), ..ConsulPolicy::default() }
}

fn role(policies: &[&str]) -> ConsulAclChanges {
    let role = ConsulRole { id: ROLE.into(), name: "ops".into(), policies: links(policies), ..ConsulRole::default() };
    ConsulAclChanges { roles: vec![role], ..ConsulAclChanges::default() }
}

fn token() -> ConsulToken {
    ConsulToken {
        accessor_id: ACCESSOR.into(),
        secret_id: TEXT.into(),
        policies: links(&[POLICY]),
        ..Default::default()
    }
}

fn of_token(token: ConsulToken) -> ConsulAclChanges {
    ConsulAclChanges { tokens: vec![token], ..ConsulAclChanges::default() }
}

fn of_policy(policy: ConsulPolicy) -> ConsulAclChanges {
    ConsulAclChanges { policies: vec![policy], ..ConsulAclChanges::default() }
}

/// Returns a world in which [`TEXT`] may write below `app/`.
fn world_with_token() -> World {
    let mut world = acl_world();
    world.copy(ConsulAclChanges { policies: vec![policy(APP)], ..of_token(token()) });
    world
}

impl World {
    fn write_acls(&mut self, mode: &str, changes: ConsulAclChanges) -> Result<ConsulAclResponse, String> {
        self.write_acls_as(ROOT, mode, changes)
    }

    fn write_acls_as(
        &mut self,
        token: &str,
        mode: &str,
        changes: ConsulAclChanges,
    ) -> Result<ConsulAclResponse, String> {
        let write = WriteRequest { auth_token: token.into(), ..WriteRequest::default() };
        self.call_acls("Holdfast.ConsulACLWrite", &ConsulAclWriteRequest::new(mode, changes, write))
    }

    /// Writes as the server does: with digests and encrypted copies in place of secrets. Keys are never fetched.
    fn call_acls(&mut self, name: &str, request: &impl Msg) -> Result<ConsulAclResponse, String> {
        self.ctx.seed += 1;
        let mut outcome =
            run_call(method(name).unwrap(), &request.to_bytes(), 0, &self.caller, true, &self.state, &self.ctx);
        if let Outcome::Propose { command, finish: then } = outcome {
            let resolved = self.write(for_log(command, &self.state, &self.ctx));
            outcome = finish(&then, &resolved, &self.state, &self.ctx);
        }
        self.state.check_secret_copies();
        let Outcome::Reply(reply) = outcome else { panic!("no reply: {outcome:?}") };
        match reply.result {
            ReplyResult::Body(body) => Ok(Msg::from_bytes(&body).unwrap()),
            ReplyResult::Error(text) | ReplyResult::BadArguments(text) => Err(text),
        }
    }

    #[track_caller]
    fn copy(&mut self, changes: ConsulAclChanges) {
        self.write_acls(mode::COPY, changes).unwrap();
    }

    fn consul_acls(&mut self) -> ConsulAclResponse {
        self.call_as(ROOT, "Holdfast.ConsulACLRead", &[("Secrets", boolean(true))]).body()
    }

    fn may_set(&mut self, token: &str, key: &str) -> bool {
        matches!(self.kv_as(token, "Holdfast.KVApply", vec![op("set", key, "v", "")]), CallResult::Body(_))
    }

    fn is_manager(&self, token: &str) -> bool {
        identify(token, &self.state, &self.ctx).is_ok_and(|access| access.acl.management)
    }
}

#[test]
fn a_token_has_its_policies_only_at_consuls_methods_and_follows_their_changes() {
    let mut world = world_with_token();
    assert!(world.may_set(TEXT, "app/a") && !world.may_set(TEXT, "db/a") && !world.may_set("", "app/a"));
    let elsewhere = identify(TEXT, &world.state, &world.ctx).unwrap();
    assert!(!elsewhere.acl.has_policies() && elsewhere.owner() == Owner::Token(ACCESSOR));
    assert_eq!(world.call_as(TEXT, "Holdfast.ConsulACLRead", &[]).error(), DENIED);

    assert!(world.may_set(ROOT, "db/a"));
    let seen = [("MinQueryIndex", number(world.state.api_index().0))];
    assert!(matches!(world.call_as(TEXT, "Holdfast.KVList", &seen), CallResult::Park(_)));
    world.copy(of_policy(policy("key_prefix \"db/\" { policy = \"read\" }")));
    let entries = world.call_as(TEXT, "Holdfast.KVList", &seen).body::<KvReadResponse>().entries;
    assert_eq!(entries.iter().map(|entry| &*entry.key).collect::<Vec<_>>(), ["db/a"]);

    world.copy(ConsulAclChanges { deleted_policies: vec![POLICY.into()], ..Default::default() });
    world.copy(of_policy(ConsulPolicy { id: ROLE.into(), ..policy(APP) }));
    assert!(!world.may_set(TEXT, "app/a"), "a new policy of the same name is another one");
}

#[test]
fn policies_for_other_datacenters_grant_nothing() {
    let mut world = world_with_token();
    world.copy(of_policy(ConsulPolicy { datacenters: vec!["eu".into()], ..policy(APP) }));
    assert!(!world.may_set(TEXT, "app/a"));
    world.copy(ConsulAclChanges { datacenter: "eu".into(), ..Default::default() });
    world.reload_kv();
    assert!(world.may_set(TEXT, "app/a"));

    let service = |dc: &str| ConsulServiceIdentity { service_name: "web".into(), datacenters: vec![dc.into()] };
    let node = |dc: &str| ConsulNodeIdentity { node_name: "web1".into(), datacenter: dc.into() };
    for (datacenter, count) in [("eu", 2), ("us", 0)] {
        let (service_identities, node_identities) = (vec![service(datacenter)], vec![node(datacenter)]);
        world.copy(of_token(ConsulToken { service_identities, node_identities, policies: Vec::new(), ..token() }));
        let tables = world.state.consul_acl();
        assert_eq!(tables.grant(tables.token(ACCESSOR).unwrap(), "us").unwrap().len(), count);
    }
}

#[test]
fn the_built_in_policy_makes_a_manager_of_any_token_but_the_anonymous_one() {
    let mut world = acl_world();
    world.copy(ConsulAclChanges { tokens: vec![ConsulToken { roles: links(&[ROLE]), ..token() }], ..role(&[]) });
    assert!(!world.is_manager(TEXT));
    world.copy(role(&[MANAGEMENT_POLICY_ID]));
    assert!(world.is_manager(TEXT));
    world.reload_kv();
    assert!(world.is_manager(TEXT));
    world.copy(ConsulAclChanges { deleted_roles: vec![ROLE.into()], ..Default::default() });
    assert!(!world.is_manager(TEXT));

    let policies = links(&[MANAGEMENT_POLICY_ID]);
    world.copy(of_token(ConsulToken { accessor_id: ANONYMOUS_ACCESSOR.into(), policies, ..token() }));
    for secret in ["", ANONYMOUS_SECRET] {
        assert!(world.may_set(secret, "a") && !world.is_manager(secret));
    }
    for changes in [
        ConsulAclChanges { deleted_policies: vec![MANAGEMENT_POLICY_ID.into()], ..Default::default() },
        ConsulAclChanges { deleted_tokens: vec![ANONYMOUS_ACCESSOR.into()], ..Default::default() },
    ] {
        assert!(world.write_acls(mode::COPY, changes).unwrap_err().contains("not permitted"));
    }
}

#[test]
fn a_policy_that_restricts_the_built_in_one_leaves_no_manager() {
    let mut world = world_with_token();
    world.copy(role(&[]));
    let (policies, roles) = (links(&[MANAGEMENT_POLICY_ID]), links(&[ROLE]));
    world.copy(of_token(ConsulToken { policies, roles, ..token() }));
    let denies = "key_prefix \"db/\" { policy = \"deny\" }";
    world.copy(of_policy(policy(denies)));
    assert!(world.is_manager(TEXT));
    world.copy(role(&[POLICY]));
    assert!(!world.is_manager(TEXT));
    for (rules, is_manager, writes) in [
        (APP, true, true),
        (denies, false, false),
        ("key_prefix \"\" { policy = \"read\" }\nacl = \"read\"", true, true),
        ("key \"db/a\" { policy = \"read\" }", false, false),
        ("acl = \"deny\"", false, true),
    ] {
        world.copy(of_policy(policy(rules)));
        assert_eq!((world.is_manager(TEXT), world.may_set(TEXT, "db/a")), (is_manager, writes), "{rules}");
        world.reload_kv();
        assert!(world.is_manager(TEXT) == is_manager && world.may_set(TEXT, "other"), "{rules}");
    }
    world.copy(of_policy(ConsulPolicy { datacenters: vec!["eu".into()], ..policy(denies) }));
    for (datacenter, is_manager) in [("us", true), ("eu", false)] {
        world.copy(ConsulAclChanges { datacenter: datacenter.into(), ..Default::default() });
        assert_eq!(world.is_manager(TEXT), is_manager);
    }
    world.copy(ConsulAclChanges { deleted_policies: vec![POLICY.into()], ..Default::default() });
    assert!(world.is_manager(TEXT));
}

#[test]
fn a_write_takes_management_from_its_caller_only_by_unlinking_it_from_the_token() {
    let mut world = world_with_token();
    world.copy(role(&[MANAGEMENT_POLICY_ID, POLICY]));
    let denies = policy("key_prefix \"db/\" { policy = \"deny\" }");
    world.copy(of_policy(ConsulPolicy { id: ROLE.into(), name: "deny".into(), ..denies.clone() }));
    let editor = ConsulToken { policies: Vec::new(), roles: links(&[ROLE]), ..token() };
    world.copy(of_token(editor.clone()));
    for (mode, changes) in [
        (mode::UPDATE, of_policy(denies.clone())),
        (mode::COPY, of_policy(denies)),
        (mode::UPDATE, role(&[MANAGEMENT_POLICY_ID, ROLE])),
        (mode::UPDATE, role(&[POLICY])),
        (mode::COPY, ConsulAclChanges { deleted_roles: vec![ROLE.into()], ..Default::default() }),
        (mode::UPDATE, of_token(ConsulToken { policies: links(&[ROLE]), ..editor })),
    ] {
        let refusal = world.write_acls_as(TEXT, mode, changes).unwrap_err();
        assert!(refusal.contains("another management token") && world.is_manager(TEXT), "{refusal}");
    }
    world.write_acls_as(TEXT, mode::UPDATE, of_policy(policy("key \"a\" { policy = \"write\" }"))).unwrap();
    world.write_acls_as(TEXT, mode::UPDATE, of_token(token())).unwrap();
    assert!(!world.is_manager(TEXT));
}

#[test]
fn a_read_selects_several_objects_by_their_ids() {
    let mut world = world_with_token();
    let mut read = |ids: &[&str]| world.call_as(ROOT, "Holdfast.ConsulACLRead", &[("IDs", list_of(ids))]);
    let found = read(&[ACCESSOR, POLICY, ROLE]).body::<ConsulAclResponse>();
    assert_eq!((found.policies.len(), found.roles.len(), found.tokens.len()), (1, 0, 1));
    assert!(read(&[ROLE; MAX_CHANGES + 1]).error().contains("at most"));
}

#[test]
fn a_secret_is_stored_only_encrypted_and_belongs_to_one_holder() {
    let mut world = world_with_token();
    let saved: Vec<u8> = snapshot::write(&world.state).flatten().collect();
    let logged = Entry { time_unix_nanos: 0, session: None, command: world.written.last().unwrap().clone() }.encode();
    assert!([saved, logged].iter().all(|bytes| !bytes.windows(TEXT.len()).any(|text| text == TEXT.as_bytes())));
    use_keys(&mut world, &["k1", "k2"]);
    let cipher = world.ctx.cipher.clone().unwrap();
    let copies = world.state.secret_copies_under(&["k1"]).map(|copy| cipher.reencrypt_secret(copy).unwrap()).collect();
    world.write(Command::SecretsReseal { copies });
    use_keys(&mut world, &["k2"]);
    assert_eq!(world.consul_acls().tokens[1].secret_id, TEXT);

    let other = |secret: &str| ConsulToken { accessor_id: ROLE.into(), secret_id: secret.into(), ..token() };
    for secret in [TEXT, ROOT, SECRET, ANONYMOUS_SECRET, ACCESSOR] {
        let error = world.write_acls(mode::COPY, of_token(other(secret))).unwrap_err();
        assert!(error.contains("already in use") && !error.contains(secret), "{error}");
    }
    let twin = ConsulToken { accessor_id: ROOT_ACCESSOR.into(), ..other("new") };
    assert!(world.write_acls(mode::COPY, of_token(twin)).unwrap_err().contains("already in use"));
    world.copy(of_token(ConsulToken { policies: links(&[MANAGEMENT_POLICY_ID]), ..other(ROOT) }));
    assert_eq!(world.consul_acls().tokens.len(), 2, "holdfast has that management token already");

    world.copy(of_token(ConsulToken { secret_id: "new".into(), ..token() }));
    assert!(world.may_set("new", "app/a") && is_unknown_token(TEXT, &world.state, &world.ctx));
}

#[test]
fn a_token_may_expire_after_years_and_is_then_removed() {
    let (mut world, years) = (world_with_token(), 5 * 365 * 86_400 * SECOND);
    world.copy(of_token(ConsulToken { expires_unix_nanos: NOW + years, ..token() }));
    world.reload_kv();
    assert_eq!(world.state.next_token_expiry_after(NOW), Some(NOW + years));
    world.write(Command::AclExpireTokens { accessor_ids: vec![ACCESSOR.into()] });
    assert!(world.may_set(TEXT, "app/a"));
    world.ctx.wall = WallTime::from_unix_nanos(NOW + years);
    assert!(!world.may_set(TEXT, "app/a") && world.consul_acls().tokens.len() == 1);
    let expired = world.state.tokens_expired(NOW + years, 9);
    // Released commands leave Consul's tokens alone.
    world.write_after(years, Command::AclExpireTokens { accessor_ids: expired.clone() });
    world.write_after(years, Command::AclDeleteTokens { accessor_ids: expired.clone() });
    assert!(Owner::Token(ACCESSOR).exists(&world.state));
    world.state.check_secret_copies();
    world.write_after(years, world.state.deletion_of_consul_tokens(&expired).unwrap());
    assert!(!Owner::Token(ACCESSOR).exists(&world.state) && world.state.next_token_expiry().is_none());
    world.state.check_secret_copies();
}

#[test]
fn creations_updates_and_clones_follow_consuls_rules() {
    let mut world = world_with_token();
    let policies = vec![ConsulLink { id: String::new(), name: "APP".into() }];
    let new = ConsulToken { policies, ttl_nanos: 60 * SECOND, ..ConsulToken::default() };
    let made = world.write_acls(mode::CREATE, of_token(new)).unwrap().tokens.remove(0);
    assert_eq!((&*made.policies[0].id, made.expires_unix_nanos), (POLICY, NOW + 60 * SECOND));
    let original = ConsulToken { accessor_id: made.accessor_id.clone(), ..ConsulToken::default() };
    let clone = world.write_acls(mode::CLONE, of_token(original.clone())).unwrap().tokens.remove(0);
    let updated = world.write_acls(mode::UPDATE, of_token(original)).unwrap().tokens.remove(0);
    assert_eq!((&updated.secret_id, updated.expires_unix_nanos), (&made.secret_id, made.expires_unix_nanos));
    assert!(world.may_set(&clone.secret_id, "app/a") && !world.may_set(&made.secret_id, "app/a"));

    for (mode, changes, error) in [
        (mode::CREATE, of_token(token()), "already in use"),
        (mode::CREATE, of_token(ConsulToken { roles: links(&[ROLE]), ..Default::default() }), "No such ACL role"),
        (mode::CREATE, of_policy(ConsulPolicy { id: String::new(), ..policy(APP) }), "already exists"),
        (mode::UPDATE, of_policy(policy("key {")), "Failed to parse"),
        (mode::UPDATE, of_policy(ConsulPolicy { id: MANAGEMENT_POLICY_ID.into(), ..policy(APP) }), "not permitted"),
        (mode::UPDATE, role(&[]), "Cannot find"),
        (mode::UPDATE, of_token(ConsulToken { secret_id: "other".into(), ..token() }), "SecretID is not permitted"),
        (mode::UPDATE, of_token(ConsulToken { ttl_nanos: SECOND, ..token() }), "Cannot change expiration"),
    ] {
        let before = world.state.table_digests();
        let text = world.write_acls(mode, changes).unwrap_err();
        assert!(text.contains(error) && world.state.table_digests() == before, "{text}");
    }
}

#[test]
fn holdfasts_own_methods_list_and_delete_consuls_tokens_but_do_not_change_them() {
    let mut world = world_with_token();
    let listed = world.call_as(ROOT, "ACL.ListTokens", &[]).body::<AclTokenListResponse>().tokens;
    assert_eq!(listed.iter().map(|token| &*token.accessor_id).collect::<Vec<_>>(), [ROOT_ACCESSOR, ACCESSOR]);
    let update = acl_world::list(&[texts(&[("AccessorID", ACCESSOR), ("Type", "management")])]);
    assert!(world.call_as(ROOT, "ACL.UpsertTokens", &[("Tokens", update)]).error().contains("one of Consul's"));
    let both = [("AccessorIDs", list_of(&[ROOT_ACCESSOR, ACCESSOR]))];
    assert!(world.call_as(ROOT, "ACL.DeleteTokens", &both).error().contains("in one call"));
    let deletion = world.call_as(ROOT, "ACL.DeleteTokens", &[("AccessorIDs", list_of(&[ACCESSOR]))]);
    assert!(matches!(deletion, CallResult::Body(_)) && !world.may_set(TEXT, "app/a"));
    world.state.check_secret_copies();
}

#[test]
fn a_restore_brings_back_the_tokens_of_its_snapshot_and_no_others() {
    let (before, mut world) = (acl_world().state, world_with_token());
    let saved = world.state.clone();
    world.restore(&before);
    assert!(!world.may_set(TEXT, "app/a"));
    assert_eq!((world.state.consul_acl().index(), world.consul_acls().policies.len()), (world.state.api_index(), 1));
    world.restore(&saved);
    world.reload_kv();
    assert!(world.may_set(TEXT, "app/a") && world.consul_acls().tokens[1].secret_id == TEXT);
    world.state.check_secret_copies();
}

#[test]
fn earlier_builds_can_read_the_state_until_the_first_write() {
    let (mut world, earlier) = (acl_world(), CommandTag::ConsulAclWrite as u64 - 1);
    let built_in = world.consul_acls();
    assert_eq!(
        [&*built_in.policies[0].id, &built_in.tokens[0].accessor_id],
        [MANAGEMENT_POLICY_ID, ANONYMOUS_ACCESSOR]
    );
    assert!(earlier >= world.state.newest_command());
    let weight = world.state.weight();
    world.copy(of_policy(policy(APP)));
    assert!(earlier < world.state.newest_command() && world.state.weight() > weight);
}
