//! Tests of the conversion of secrets to digests: what the log and a snapshot contain, and what callers still get.

use serde_json::{Value, json};

use super::large_bodies::{request, response};
use super::large_calls::roomy;
use super::restores::force;
use super::rig::{Log, Rig, settings};
use crate::consensus::{Membership, Notice};
use crate::server::io::{Input, Settings};
use crate::state::secret::digest_of;
use crate::state::{State, snapshot};
use crate::wire::body::acl::{AclPolicy, AclRole};
use crate::wire::body::session::SessionKey;
use crate::wire::entry::var::{EncryptedItems, VarApply, VarOp};
use crate::wire::entry::{Command, Entry};

/// Returns a leader that does not convert before [`convert`].
fn leader_on(state: State, rig: Option<&Rig>) -> Rig {
    let keys = rig.map(|rig| rig.keys.clone()).unwrap_or_default();
    let mut leader = Rig::idle(Settings { audit: false, ..roomy() }.with(|it| it.acl_enabled = true), state, keys);
    leader.server.tasks.conversion.is_off = true;
    leader.lead(2);
    leader
}

pub(super) fn learn_members(rig: &mut Rig) {
    let members = Membership { voters: vec![rig.server.settings.replica], ..Membership::default() };
    rig.feed(Input::Notices(vec![Notice::Members(members)]));
}

fn convert(rig: &mut Rig) {
    rig.server.tasks.conversion.is_off = false;
    rig.lead(3);
}

fn ask(rig: &mut Rig, line: &str, token: &str, body: &Value) -> (u16, Value) {
    let conn = rig.dial_http();
    rig.say(conn, request(line, token, &body.to_string()).as_bytes());
    let (status, text) = response(rig, conn);
    (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

fn text_at(reply: (u16, Value), pointer: &str) -> String {
    reply.1.pointer(pointer).and_then(Value::as_str).unwrap_or_else(|| panic!("{reply:?}")).to_owned()
}

/// One secret of every kind.
struct Secrets {
    token: String,
    accessor: String,
    one_time: String,
    /// The value of the session header.
    session: String,
    path: String,
    lock: String,
}

impl Secrets {
    fn create(rig: &mut Rig, root: &str, path: &str) -> Secrets {
        let made = ask(rig, "POST /v1/acl/token", root, &json!({ "Type": "management" }));
        let (token, accessor) = (text_at(made.clone(), "/SecretID"), text_at(made, "/AccessorID"));
        let one_time = ask(rig, "POST /v1/acl/token/onetime", &token, &json!({}));
        let one_time = text_at(one_time, "/OneTimeToken/OneTimeSecretID");
        let opened = ask(rig, "POST /v1/holdfast/session", &token, &json!({}));
        let session = format!("{}:{}", opened.1["ID"], text_at(opened.clone(), "/Key"));
        let mut secrets = Secrets { token, accessor, one_time, session, path: path.to_owned(), lock: String::new() };
        secrets.lock = secrets.acquire(rig, 1, path);
        assert_eq!(secrets.renew(rig, 2, &secrets.lock), 200);
        secrets
    }

    fn numbered(&self, rig: &mut Rig, sequence: u64, line: &str, body: &Value) -> (u16, Value) {
        let headers = format!("\r\nX-Holdfast-Session: {}\r\nX-Holdfast-Sequence: {sequence}", self.session);
        let acknowledged = "\r\nX-Holdfast-Acknowledged-Below: 1";
        ask(rig, line, &[&*self.token, &headers, acknowledged].concat(), body)
    }

    fn acquire(&self, rig: &mut Rig, sequence: u64, path: &str) -> String {
        text_at(self.numbered(rig, sequence, &format!("PUT /v1/var/{path}?lock-acquire"), &json!({})), "/Lock/ID")
    }

    fn renew(&self, rig: &mut Rig, sequence: u64, id: &str) -> u16 {
        self.numbered(rig, sequence, &format!("PUT /v1/var/{}?lock-renew", self.path), &json!({ "Lock": { "ID": id } }))
            .0
    }

    fn key(&self) -> Vec<u8> {
        SessionKey::from_hex(self.session.split_once(':').unwrap().1).unwrap().0
    }

    /// Returns how many of the four secrets are in `bytes`.
    fn found_in(&self, bytes: &[u8]) -> usize {
        let all = [self.token.as_bytes(), self.one_time.as_bytes(), self.lock.as_bytes(), &self.key()];
        all.iter().filter(|secret| bytes.windows(secret.len()).any(|part| part == **secret)).count()
    }

    /// Uses the token and the lock, and retries the writes that `create` made in the session.
    fn assert_usable(&self, rig: &mut Rig, root: &str) {
        let read = ask(rig, &format!("GET /v1/acl/token/{}", self.accessor), root, &Value::Null);
        assert_eq!(text_at(read, "/SecretID"), self.token);
        let read = ask(rig, &format!("GET /v1/var/{}", self.path), root, &Value::Null);
        assert_eq!(text_at(read, "/Lock/ID"), self.lock);
        assert_eq!(self.acquire(rig, 1, &self.path), self.lock);
        assert_eq!([2, 3].map(|sequence| self.renew(rig, sequence, &self.lock)), [200; 2]);
        assert_eq!(self.renew(rig, 4, &digest_of(&self.lock)), 409, "a digest is no credential");
        assert!(rig.current_state.load().token_by_secret(&digest_of(&self.token)).is_none());
    }

    fn assert_exchanged(&self, rig: &mut Rig) {
        let exchange = |rig: &mut Rig, secret: &str| {
            ask(rig, "POST /v1/acl/token/onetime/exchange", "", &json!({ "OneTimeSecretID": secret }))
        };
        assert_eq!(exchange(rig, &digest_of(&self.one_time)).0, 403);
        assert_eq!(text_at(exchange(rig, &self.one_time), "/Token/SecretID"), self.token);
    }
}

fn bootstrap(rig: &mut Rig) -> String {
    text_at(ask(rig, "POST /v1/acl/bootstrap", "", &json!({})), "/SecretID")
}

/// Returns a leader that has not converted its secrets, its management token, and one secret of every kind.
fn unconverted() -> (Rig, String, Secrets) {
    let mut rig = leader_on(State::new(), None);
    let root = bootstrap(&mut rig);
    let old = Secrets::create(&mut rig, &root, "old");
    (rig, root, old)
}

fn logged(rig: &Rig) -> Vec<u8> {
    let encode = |command: &Command| Entry { time_unix_nanos: 0, session: None, command: command.clone() }.encode();
    rig.proposed.iter().flat_map(encode).collect()
}

fn saved(rig: &Rig) -> Vec<u8> {
    snapshot::write(&rig.current_state.load()).flatten().collect()
}

/// Returns a leader with the state of `rig` and with none of its keys.
fn without_keys(rig: &Rig) -> Rig {
    let mut keyless = Rig::with(rig.server.settings.clone(), snapshot::read(&saved(rig)).unwrap(), Default::default());
    // The rig derives a key from its ID, so a new key needs another one.
    keyless.keys = [("00000000-0000-4000-8000-0000000000ff".to_owned(), [9; 32])].into();
    keyless.server.ctx.cipher = Some(keyless.cipher("00000000-0000-4000-8000-0000000000ff").into());
    keyless
}

#[test]
fn secrets_from_before_and_after_the_conversion_work_and_are_in_no_snapshot_or_entry() {
    let (mut rig, root, old) = unconverted();
    assert_eq!(old.found_in(&saved(&rig)), 4);
    rig.proposed.clear();
    convert(&mut rig);
    let new = Secrets::create(&mut rig, &root, "new");
    let bytes = saved(&rig);
    assert_eq!((old.found_in(&bytes), new.found_in(&bytes)), (0, 0));
    let mut restarted = leader_on(snapshot::read(&bytes).unwrap(), Some(&rig));
    for rig in [&mut rig, &mut restarted] {
        for secrets in [&old, &new] {
            secrets.assert_usable(rig, &root);
            secrets.assert_exchanged(rig);
        }
        let written = [logged(rig), saved(rig)].concat();
        assert_eq!((old.found_in(&written), new.found_in(&written)), (0, 0));
        rig.current_state.load().check_secret_copies();
        rig.current_state.load().check_summary();
    }
}

#[test]
fn a_session_from_before_the_conversion_hands_out_no_more_secrets() {
    let (mut rig, _, old) = unconverted();
    convert(&mut rig);
    for (line, body) in [
        ("PUT /v1/var/later?lock-acquire", json!({})),
        ("POST /v1/acl/token", json!({ "Type": "management" })),
        ("POST /v1/acl/token/onetime/exchange", json!({ "OneTimeSecretID": old.one_time })),
    ] {
        let (_, refusal) = old.numbered(&mut rig, 3, line, &body);
        assert!(refusal.to_string().contains("session expired"), "{line}: {refusal}");
    }
    assert_eq!(old.numbered(&mut rig, 3, "PUT /v1/var/later?lock-acquire", &json!({ "Lock": { "ID": "own" } })).0, 200);
    let other = old.numbered(&mut rig, 2, "PUT /v1/var/later?lock-renew", &json!({ "Lock": { "ID": "own" } }));
    assert_ne!(other.0, 200, "the number has renewed another lock");
}

#[test]
fn a_write_with_a_secret_waits_for_the_conversion() {
    let (mut rig, root, old) = unconverted();
    rig.log = Log::Waits;
    convert(&mut rig);
    let (conn, body) = (rig.dial_http(), json!({ "Lock": { "ID": old.lock } }).to_string());
    rig.say(conn, request("PUT /v1/var/old?lock-renew", &root, &body).as_bytes());
    rig.proposed.clear();
    rig.agree();
    rig.wait(std::time::Duration::from_secs(1));
    assert_eq!((response(&mut rig, conn).0, old.found_in(&logged(&rig))), (200, 0));
}

#[test]
fn secrets_are_encrypted_although_a_variable_cannot_be() {
    let (mut rig, _, old) = unconverted();
    let encrypted = Some(EncryptedItems { key_id: "lost".into(), ..EncryptedItems::default() });
    let ops = vec![VarOp { namespace: "default".into(), path: "lost".into(), encrypted, ..VarOp::default() }];
    rig.apply(Command::VarApply(VarApply { ops }));
    rig.lead(3);
    rig.wait(std::time::Duration::from_secs(1));
    assert!(rig.server.tasks.reencryption.condition().is_some());
    rig.server.tasks.conversion.is_off = false;
    assert_eq!(old.renew(&mut rig, 3, &old.lock), 200);
    rig.wait(std::time::Duration::from_secs(1));
    assert_eq!(old.found_in(&saved(&rig)), 0);
}

#[test]
fn a_full_rotation_frees_the_old_key_and_a_server_without_the_key_still_authenticates() {
    let mut rig = leader_on(State::new(), None);
    convert(&mut rig);
    let (first, root) = (rig.newest(), bootstrap(&mut rig));
    let secrets = Secrets::create(&mut rig, &root, "lock");

    let mut keyless = without_keys(&rig);
    assert_eq!(text_at(ask(&mut keyless, "GET /v1/acl/token/self", &root, &Value::Null), "/SecretID"), root);
    let (_, error) = ask(&mut keyless, &format!("GET /v1/acl/token/{}", secrets.accessor), &root, &Value::Null);
    assert!(error.as_str().is_some_and(|error| error.contains(&first)), "{error}");

    assert!(rig.current_state.load().is_key_used(&first));
    assert_eq!(ask(&mut rig, "PUT /v1/operator/keyring/rotate?full=true", &root, &Value::Null).0, 200);
    assert!(!rig.current_state.load().is_key_used(&first));
    secrets.assert_usable(&mut rig, &root);
}

#[test]
fn an_archive_from_before_the_conversion_is_converted_when_it_is_restored() {
    let (rig, root, old) = unconverted();
    let mut target = Rig::on(State::new(), rig.keys.clone());
    convert(&mut target);
    let mut source = Rig::idle(settings(), State::clone(&rig.current_state.load()), rig.keys.clone());
    source.server.tasks.conversion.is_off = true;
    source.lead(2);
    let archive = source.save();
    force(&mut target, &archive);
    let encode = |command| Entry { time_unix_nanos: 0, session: None, command }.encode();
    assert_eq!(old.found_in(&Vec::from_iter(target.proposed.drain(..).flat_map(encode))), 0);
    let bytes = saved(&target);
    assert_eq!(old.found_in(&bytes), 0);
    target.current_state.load().check_secret_copies();
    old.assert_usable(&mut leader_on(snapshot::read(&bytes).unwrap(), Some(&target)), &root);
}

#[test]
fn another_write_of_the_same_object_under_a_used_number_is_refused() {
    let mut rig = leader_on(State::new(), None);
    convert(&mut rig);
    let root = bootstrap(&mut rig);
    let secrets = Secrets::create(&mut rig, &root, "lock");
    let mut put = |value: &str| secrets.numbered(&mut rig, 3, "PUT /v1/var/a", &json!({ "Items": { "k": value } }));
    let first = put("one");
    assert_eq!((first.0, put("one")), (200, first.clone()));
    let (status, error) = put("two");
    assert!(status == 400 && error.to_string().contains("was another one"), "{status} {error}");
    let mut describe = |text: &str| {
        secrets.numbered(&mut rig, 4, "PUT /v1/namespace/a", &json!({ "Name": "a", "Description": text })).0 == 200
    };
    assert_eq!(["one", "one", "two"].map(&mut describe), [true, true, false]);
    let large = "x".repeat(300_000);
    for (sequence, first, second) in [
        (5, json!({ "Items": { "a": "1", "k": "" } }), json!({ "Items": { "a": "1" } })),
        (6, json!({ "Items": { "k": "1" }, "Unused": large }), json!({ "Items": { "k": "2" }, "Unused": large })),
    ] {
        let mut is_put = |body: &Value| secrets.numbered(&mut rig, sequence, "PUT /v1/var/b", body).0 == 200;
        assert_eq!([&first, &first, &second].map(&mut is_put), [true, true, false], "{sequence}");
    }
    let mut is_put = |rule: &str| {
        let policy = json!({ "Name": "p", "Rules": format!("# {large}\nnode {{ policy = \"{rule}\" }}") });
        secrets.numbered(&mut rig, 7, "PUT /v1/acl/policy/p", &policy).0 == 200
    };
    assert_eq!(["read", "read", "deny"].map(&mut is_put), [true, true, false]);
}

#[test]
fn a_session_from_before_the_conversion_refuses_another_write_under_a_used_number() {
    let (mut rig, _, old) = unconverted();
    convert(&mut rig);
    let put = |rig: &mut Rig, value: &str| old.numbered(rig, 3, "PUT /v1/var/a", &json!({ "Items": { "k": value } }));
    assert_eq!(["one", "one", "two"].map(|value| put(&mut rig, value).0), [200, 200, 400]);
    // A snapshot and the session's key do not tell a right guess from a wrong one.
    let mut keyless = without_keys(&rig);
    assert_eq!(put(&mut keyless, "one"), put(&mut keyless, "two"));
}

#[test]
fn a_session_key_from_a_backup_replays_no_exchange() {
    let (mut rig, _, mut old) = unconverted();
    let token = std::mem::take(&mut old.token);
    let exchange = |rig: &mut Rig, secret: &str| {
        old.numbered(rig, 3, "POST /v1/acl/token/onetime/exchange", &json!({ "OneTimeSecretID": secret }))
    };
    assert_eq!(text_at(exchange(&mut rig, &old.one_time), "/Token/SecretID"), token);
    convert(&mut rig);
    let (_, replayed) = exchange(&mut rig, "a guess");
    assert!(replayed.to_string().contains("its answer is lost"), "{replayed}");
}

#[test]
fn a_lock_whose_key_is_missing_fails_reads_instead_of_showing_no_id() {
    let mut rig = leader_on(State::new(), None);
    convert(&mut rig);
    let root = bootstrap(&mut rig);
    let secrets = Secrets::create(&mut rig, &root, "held");
    let mut keyless = without_keys(&rig);
    for line in ["GET /v1/var/held", "GET /v1/vars"] {
        let error = ask(&mut keyless, line, &root, &Value::Null).1.to_string();
        assert!(error.contains("the lock on held") && error.contains(&rig.newest()), "{line}: {error}");
    }
    assert_eq!(secrets.renew(&mut keyless, 3, &secrets.lock), 200);
}

#[test]
fn an_update_that_follows_a_deletion_in_the_log_revives_no_token_or_role() {
    let mut rig = leader_on(State::new(), None);
    convert(&mut rig);
    let root = bootstrap(&mut rig);
    let Secrets { token, accessor, .. } = Secrets::create(&mut rig, &root, "lock");
    let policy = AclPolicy { name: "p".to_owned(), ..AclPolicy::default() };
    rig.apply(Command::AclUpsertPolicies { policies: vec![policy] });
    rig.apply(Command::AclUpsertRoles { roles: vec![AclRole { id: "r".to_owned(), ..AclRole::default() }] });
    for (path, body) in [
        (format!("token/{accessor}"), json!({ "AccessorID": accessor, "Type": "management", "Name": "renamed" })),
        ("role/r".to_owned(), json!({ "ID": "r", "Name": "renamed", "Policies": [{ "Name": "p" }] })),
    ] {
        rig.log = Log::Waits;
        let conns = ["DELETE", "POST"].map(|verb| {
            let conn = rig.dial_http();
            rig.say(conn, request(&format!("{verb} /v1/acl/{path}"), &root, &body.to_string()).as_bytes());
            conn
        });
        rig.agree();
        assert_eq!(conns.map(|conn| response(&mut rig, conn).0 == 200), [true, false], "{path}");
    }
    assert!(rig.current_state.load().token_by_secret(&token).is_none());
}
