//! Logins: what their claims bind, their keys, their quota and their end.

use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use super::*;
use crate::api::acl::consul::key_updates;
use crate::api::acl::consul::login::condition;
use crate::api::acl::jwt::keys::{FetchedKeys, KeySource};
use crate::api::auth::identity::base64url;
use crate::base::time::WallTime;
use crate::wire::body::operator::WriteOnly;

const URL: &str = "http://user:hunter2@issuer/?key=hunter2";
/// Stands for a fetch that fails.
const DOWN: &[u8] = &[0];

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

pub(super) fn request(number: u8, mut claims: Value) -> ConsulLoginRequest {
    claims["iat"] = (NOW / SECOND).into();
    let parts = [json!({ "alg": "EdDSA", "kid": number.to_string() }), claims];
    let signed = parts.map(|part| base64url(part.to_string().as_bytes())).join(".");
    let bearer_token = format!("{signed}.{}", base64url(key(number).sign(signed.as_bytes()).as_ref()));
    ConsulLoginRequest { auth_method: "jobs".into(), bearer_token, ..Default::default() }
}

pub(super) fn of_rule([selector, bind_type, bind_name]: [&str; 3]) -> ConsulAclChanges {
    let [auth_method, selector, bind_type, bind_name] = ["jobs", selector, bind_type, bind_name].map(str::to_owned);
    let rule = ConsulBindingRule { auth_method, selector, bind_type, bind_name, ..Default::default() };
    ConsulAclChanges { binding_rules: vec![rule], ..Default::default() }
}

pub(super) fn of_method() -> ConsulAclChanges {
    let config = json!({
        "JWKSURL": URL, "ClaimMappings": { "svc": "service", "/a/team": "team" }, "ListClaimMappings": { "in": "groups" },
    });
    let method = ConsulAuthMethod { name: "jobs".into(), config: config.to_string(), ..Default::default() };
    ConsulAclChanges { methods: vec![method], ..Default::default() }
}

impl World {
    /// Makes the last fetch find these keys, as the first of a new leader.
    pub(super) fn fetch(&mut self, numbers: &[u8]) {
        let source = KeySource { url: URL.into(), is_issuer: false, authorities: String::new() };
        let jwk = |it: &u8| json!({ "kty": "OKP", "crv": "Ed25519", "kid": it.to_string(), "x": base64url(key(*it).public_key().as_ref()) });
        let set = json!({ "keys": numbers.iter().map(jwk).collect::<Value>() }).to_string();
        let result = source.fetch(|_| if numbers == DOWN { Err("down".into()) } else { Ok(set.clone().into_bytes()) });
        for update in
            result.iter().flat_map(|keys| key_updates(&source, keys, &self.state, &self.ctx)).collect::<Vec<_>>()
        {
            self.write(update);
        }
        self.ctx.fetched_keys = Arc::new([(source, FetchedKeys::new(self.ctx.wall, result, None))].into());
    }

    pub(super) fn log_in(&mut self, number: u8, claims: Value) -> Result<ConsulToken, String> {
        self.call_acls("Holdfast.ConsulLogin", &request(number, claims)).map(|mut reply| reply.tokens.remove(0))
    }

    fn log_out(&mut self, token: &str) -> Result<(), String> {
        let write = WriteRequest { auth_token: token.into(), ..Default::default() };
        self.call_acls("Holdfast.ConsulLogout", &WriteOnly { write }).map(drop)
    }

    fn would_fetch(&self, login: &ConsulLoginRequest) -> bool {
        let (method, body) = (method("Holdfast.ConsulLogin").unwrap(), login.to_bytes());
        matches!(run_call(method, &body, 0, &self.caller, false, &self.state, &self.ctx), Outcome::FetchKeys(_))
    }
}

fn world_with_method() -> World {
    let mut world = world_with_token();
    world.copy(role(&[POLICY]));
    world.fetch(&[1]);
    world.write_acls(mode::CREATE, of_method()).unwrap();
    for rule in [
        [r#""service" in value"#, "service", "${value.service}"],
        [r#""service" not in value"#, "role", "${value.team}"],
        [r#""admins" in list.groups and value.team != "x""#, "policy", "${value.team}"],
    ] {
        world.write_acls(mode::CREATE, of_rule(rule)).unwrap();
    }
    world
}

#[test]
fn claims_bind_as_data() {
    let mut world = world_with_method();
    for (claims, wanted) in [
        (json!({ "svc": "web" }), "web"),
        (json!({ "a": { "team": "Ops" } }), ""),
        (json!({ "svc": 7, "a": { "team": "ops" } }), "7"),
        (json!({ "a": { "team": "ops" } }), "ops"),
        (json!({ "svc": "web", "a": { "team": "app" }, "in": "admins" }), "app web"),
        (json!({ "a": { "team": "app" }, "in": ["adminsx"] }), ""),
        (json!({ "a": { "team": "global-management" }, "in": ["admins"] }), ""),
        (json!({ "svc": "", "a": { "team": "ops" } }), ""),
        (json!({ "svc": "${value.team}", "a": { "team": "ops" } }), ""),
        (json!({ "svc": "a\" { policy = \"write\" } key_prefix \"" }), ""),
        (json!({ "svc": "\u{212a}v" }), ""),
        (json!({ "svc": ["web"] }), ""),
    ] {
        let token = world.log_in(1, claims.clone()).inspect_err(|why| assert!(why.contains("403"))).unwrap_or_default();
        let names = token.policies.iter().chain(&token.roles).map(|link| link.name.as_str());
        let names: Vec<_> = names.chain(token.service_identities.iter().map(|it| it.service_name.as_str())).collect();
        assert_eq!(names.join(" "), wanted, "{claims}");
    }
    for rule in [["(", "role", "a"], ["other == 1", "role", "a"], ["", "role", "${value.no}"], ["", "key", "a"]] {
        assert!(world.write_acls(mode::CREATE, of_rule(rule)).unwrap_err().contains("Invalid Binding Rule"));
    }
    assert!(world.write_acls(mode::CREATE, of_rule(["", "templated-policy", "builtin/${value.team}"])).is_err());
}

#[test]
fn a_selector_with_an_unmapped_name_is_refused_and_binds_nothing() {
    let mut world = world_with_method();
    for selector in [r#"value.teem != "dev""#, r#""teem" not in value"#, r#"list is empty or not "a" in list.team"#] {
        let refusal = world.write_acls(mode::CREATE, of_rule([selector, "service", "prod"])).unwrap_err();
        assert!(refusal.contains("maps no claim to"), "{refusal}");
    }
    world.write_acls(mode::CREATE, of_rule([r#"value.team != "dev""#, "service", "prod"])).unwrap();
    let mut renamed = of_method();
    renamed.methods[0].config = renamed.methods[0].config.replace(r#""team""#, r#""unit""#);
    world.write_acls(mode::UPDATE, renamed).unwrap();
    assert!(world.log_in(1, json!({ "a": { "team": "dev" } })).unwrap_err().contains("maps no claim to"));
}

#[test]
fn a_rule_that_fails_refuses_the_login_unless_its_role_is_unknown() {
    let mut world = world_with_method();
    let denies = ConsulPolicy { id: ROLE.into(), name: "deny".into(), ..policy(r#"key "app/a" { policy = "deny" }"#) };
    world.copy(of_policy(denies));
    let (mut guests, mut admins) = (role(&[ROLE]), role(&[ROLE, MANAGEMENT_POLICY_ID]));
    guests.roles[0].name = "limit-guests".into();
    (admins.roles[0].id, admins.roles[0].name) = (POLICY.into(), "limit-admins".into());
    [guests, admins].into_iter().for_each(|changes| world.copy(changes));
    for rule in [["", "policy", "app"], ["", "role", "limit-${value.team}"]] {
        world.write_acls(mode::CREATE, of_rule(rule)).unwrap();
    }
    let log_in = |world: &mut World, team: Value| {
        let token = world.log_in(1, json!({ "svc": "web", "a": { "team": team } }))?;
        Ok::<_, String>(world.may_set(&token.secret_id, "app/a"))
    };
    for (team, writes) in [(json!("guests"), false), (json!("staff"), true), (Value::Null, true)] {
        assert_eq!(log_in(&mut world, team), Ok(writes));
    }
    for (team, why) in [("Guests", "has capitals"), ("guests ", "no valid name"), ("admins", "global-management")] {
        let refusal = log_in(&mut world, team.into()).unwrap_err();
        assert!(refusal.contains("403") && refusal.contains(why), "{refusal}");
    }
    // An absent claim must neither select the role that the rest of the name has, nor escape it.
    world.write_acls(mode::CREATE, of_rule(["", "role", "limit-guests${value.team}"])).unwrap();
    assert!(log_in(&mut world, Value::Null).unwrap_err().contains("absent or empty"));
}

#[test]
fn a_refusal_says_why_a_rule_binds_nothing() {
    let mut world = world_with_method();
    for (team, why) in [("qa", r#"the role "qa" does not exist"#), ("Ops", "has capitals"), ("", "absent or empty")] {
        let refusal = world.log_in(1, json!({ "a": { "team": team } })).unwrap_err();
        assert!(refusal.contains(why), "{refusal}");
    }
}

#[test]
fn a_logins_token_never_becomes_a_management_token() {
    let (mut world, claims) = (world_with_method(), json!({ "a": { "team": "ops" } }));
    let secret = world.log_in(1, claims.clone()).unwrap().secret_id;
    world.copy(role(&[POLICY, MANAGEMENT_POLICY_ID]));
    assert!(!world.is_manager(&secret) && world.may_set(&secret, "app/a") && !world.may_set(&secret, "db/a"));
    assert!(world.log_in(1, claims).unwrap_err().contains("no binding rule"));
}

#[test]
fn keys_are_fetched_when_unknown_or_old_and_outlive_their_key_set() {
    let (mut world, claims) = (world_with_method(), || json!({ "svc": "web" }));
    let forged = request(1, claims()).bearer_token.rsplit_once('.').unwrap().0.to_owned() + ".AAAA";
    let forged = ConsulLoginRequest { bearer_token: forged, ..request(1, claims()) };
    let logins = [request(1, claims()), forged, request(2, json!({ "aud": "x" })), request(2, claims())];
    assert_eq!(logins.each_ref().map(|login| world.would_fetch(login)), [false, false, false, true]);
    world.ctx.wall = WallTime::from_unix_nanos(NOW + 61 * SECOND);
    assert!(world.would_fetch(&logins[0]));

    world.fetch(&[2]);
    assert!(world.log_in(1, claims()).unwrap_err().contains("403"));
    world.reload_kv();
    world.fetch(DOWN);
    assert!(world.log_in(1, claims()).unwrap_err().contains("500") && world.log_in(2, claims()).is_ok());
    world.write_acls(mode::UPDATE, of_method()).unwrap();
    for found in [&[], DOWN] {
        world.fetch(found);
        assert!(world.log_in(2, claims()).is_err());
        assert!(world.write_acls(mode::CREATE, of_method()).unwrap_err().contains("error checking JWKSURL"));
    }
}

#[test]
fn only_a_writer_sees_the_credentials_of_a_url() {
    let mut world = world_with_method();
    let [reader, writer] =
        [(1, "read"), (2, "write")].map(|(nth, level)| world.consul_token_with(nth, &format!("acl = {level:?}")));
    for (field, url) in [
        ("JWKSURL", URL),
        ("jwksurl", "http://hunter2@issuer/"),
        ("JWKSURL", "http://issuer/keys?token=hunter2"),
        ("JWKSURL", "http://issuer#hunter2"),
        ("OIDCDiscoveryURL", "https://issuer/?a@b&hunter2"),
    ] {
        let mut changes = of_method();
        let config = json!({ field: url, "BoundIssuer": "http://issuer/" }).to_string();
        changes.methods[0].config.clone_from(&config);
        world.copy(changes);
        let mut read = |token| world.call_as(token, "Holdfast.ConsulACLRead", &[]).body::<ConsulAclResponse>().methods;
        assert!(!format!("{:?}", read(&reader)).contains("hunter2"), "{url}");
        assert_eq!(read(&writer)[0].config, config);
        assert!(!shows_password(&world.state), "{url}");
    }
}

fn shows_password(state: &State) -> bool {
    state.check_summary();
    let bytes: Vec<u8> = snapshot::write(state).flatten().collect();
    memchr::memmem::find(&bytes, b"hunter2").is_some()
}

/// Returns a world in which 0.1.4 has stored the method.
fn world_with_readable_url() -> World {
    let (mut world, mut changes) = (world_with_token(), Box::new(of_method()));
    changes.methods[0].key_url = URL.into();
    world.write(Command::ConsulAuthWrite { changes, must_exist: None });
    world.write_acls(mode::CREATE, of_rule(["", "service", "web"])).unwrap();
    world
}

#[test]
fn a_readable_url_is_protected_in_the_state_and_in_an_archive() {
    let mut world = world_with_readable_url();
    let cipher = world.ctx.cipher.clone().unwrap();
    let encrypt_copies = |world: &mut World| {
        let copies = world.state.secret_copies_under(&[""]).map(|it| cipher.reencrypt_secret(it).unwrap()).collect();
        world.write(Command::SecretsReseal { copies });
    };
    encrypt_copies(&mut world);
    let readable = world.state.clone();
    assert!(shows_password(&readable) && readable.has_readable_secrets());
    assert!(readable.newest_command() < CommandTag::ConsulProtectedWrite as u64);
    let assert_protected = |world: &mut World| {
        world.reload_kv();
        assert!(!shows_password(&world.state) && !world.state.has_readable_secrets());
        assert!(world.state.newest_command() >= CommandTag::ConsulUrlsProtect as u64);
        assert_eq!(world.consul_acls().methods[0].config, of_method().methods[0].config);
        world.fetch(&[1]);
        world.fetch(DOWN);
        world.log_in(1, json!({})).unwrap();
    };
    world.write(Command::ConsulUrlsProtect);
    encrypt_copies(&mut world);
    assert_protected(&mut world);

    let mut other = of_method();
    other.methods[0].config = other.methods[0].config.replace("hunter2", "another");
    world.copy(other);
    let mut archive = readable;
    archive.protect_secrets(|copy| cipher.reencrypt_secret(copy)).unwrap();
    world.restore(&archive);
    assert_protected(&mut world);

    let mut plain = of_method();
    plain.methods[0].config = plain.methods[0].config.replace(URL, "http://issuer/");
    world.copy(plain.clone());
    assert_eq!(world.consul_acls().methods[0].config, plain.methods[0].config);
}

#[test]
fn tokens_end_with_a_logout_or_with_their_method() {
    let mut world = world_with_method();
    let [first, second] = [(); 2].map(|()| world.log_in(1, json!({ "svc": "web" })).unwrap());
    assert!(world.write_acls(mode::CLONE, of_token(second.clone())).is_err());
    let updated =
        world.write_acls(mode::UPDATE, of_token(ConsulToken { auth_method: String::new(), ..second.clone() }));
    assert_eq!(updated.unwrap().tokens[0].auth_method, "jobs");
    assert_eq!(
        [TEXT, ROOT, "", &first.secret_id, &first.secret_id].map(|it| world.log_out(it).is_ok()),
        [false, false, false, true, false]
    );
    world.copy(ConsulAclChanges { deleted_methods: vec!["JOBS".into()], ..Default::default() });
    let left = world.consul_acls();
    assert_eq!((left.tokens.len(), left.binding_rules.len(), world.state.consul_acl().login_bytes()), (2, 0, 0));
    assert!(world.log_in(1, json!({})).unwrap_err().contains("ACL not found"));
}

#[test]
fn one_subject_cannot_use_up_the_quota_and_health_warns_first() {
    let mut world = world_with_method();
    world.ctx.memory_bytes = 2 << 20;
    let mut warned = 0;
    let refusal = loop {
        match world.log_in(1, json!({ "sub": "greedy", "svc": "web" })) {
            Ok(_) => warned += usize::from(condition(&world.state, &world.ctx).is_some()),
            Err(why) => break why,
        }
    };
    assert!(refusal.contains("this subject's") && warned > 10, "{warned} {refusal}");
    let others = (0..1000).take_while(|nth| world.log_in(1, json!({ "sub": nth.to_string(), "svc": "web" })).is_ok());
    assert!((15..30).contains(&others.count()));
    let other = ConsulToken { auth_method: "other".into(), ..Default::default() };
    assert_eq!(world.state.consul_acl().login_bytes_like(&other), [0, 0]);
    assert!(world.log_in(1, json!({ "svc": "web" })).unwrap_err().contains("this auth method"));
}
