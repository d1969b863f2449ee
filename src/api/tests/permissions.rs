//! Checks every method, for every kind of caller, against the permission that its row declares.

use super::super::methods::{self, METHODS, STREAMING};
use super::acl_world::*;
use super::*;
use crate::api::auth::certificates::Role;
use crate::wire::body::node_pool::NodePoolListResponse;

/// The credential that a method requires.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Requirement {
    /// No credential: the method returns public information, or is not implemented.
    Nothing,
    /// A proof that the caller is a node, in its own way.
    Proof,
    /// A token that is known, whatever it allows.
    Token,
    /// A token that is known; what it answers is cut down to what the caller may see.
    CutDown,
    /// A right that only this part of the rules gives: `node`, `agent`, `operator`, `namespace`.
    Rule(&'static str),
    /// A management token.
    Management,
}

/// Returns the requirement that the method's row declares.
fn wants(name: &str) -> Requirement {
    let right = methods::row(name).unwrap().permission.notation();
    match right {
        "none" | "not served" | "nobody" => Requirement::Nothing,
        "a token" => Requirement::Token,
        "own secret" | "own session" | "a site's key" => Requirement::Proof,
        "filtered" => Requirement::CutDown,
        "management" | "own, or management" | "a join token, or management" | "acl, or management" => {
            Requirement::Management
        }
        _ => match right.split(':').next() {
            // Rules for variables and keys are part of a namespace's rules.
            Some("variables" | "keys") => Requirement::Rule("namespace"),
            Some(rule) => Requirement::Rule(rule),
            None => panic!("{name}: {right}"),
        },
    }
}

#[test]
fn every_row_is_of_a_method() {
    let known: Vec<_> = METHODS.iter().map(|m| m.name).chain(STREAMING.iter().map(|m| m.name)).collect();
    for row in methods::rows() {
        assert!(known.contains(&row.name), "{}", row.name);
    }
}

/// Arguments with which each method gets to the point where it looks who is calling, and beyond.
pub(super) fn arguments_of(name: &str) -> Vec<(&'static str, Vec<u8>)> {
    let var = map(&[("Path", text("planted/var")), ("Items", texts(&[("k", "v")]))]);
    let mut fields = vec![
        ("NodeID", text(NODE)),
        ("NodeIDs", list_of(&[NODE])),
        ("Namespace", text("default")),
        ("Path", text("planted/var")),
        ("LockID", text("planted")),
        ("Op", text("set")),
        ("Var", var.clone()),
        ("Ops", list(&[map(&[("Op", text("set")), ("Var", var)])])),
        ("Name", text("planted")),
        ("AccessorID", text(ROOT_ACCESSOR)),
        ("AccessorIDs", list_of(&[ROOT_ACCESSOR])),
        ("AccessorIDS", list_of(&[ROOT_ACCESSOR])),
        ("Names", list_of(&["planted"])),
        ("NodePools", list(&[map(&[("Name", text("planted"))])])),
        ("RoleID", text("planted")),
        ("RoleName", text("planted")),
        ("ACLRoleIDs", list_of(&["planted"])),
        ("View", text("catalog/nodes")),
        ("Action", text("create")),
        ("Query", map(&[("Name", text("planted"))])),
        ("Eligibility", text("ineligible")),
        ("Topics", map(&[("Node", list_of(&["*"]))])),
    ];
    if name == "Namespace.GetNamespaces" {
        fields.push(("Namespaces", list_of(&["planted"])));
    }
    fields
}

/// With things that nobody may see who is not allowed to.
fn planted() -> World {
    let mut world = World::with_acls();
    world.write_policy("planted", "");
    world.write_role("planted", "planted", &["planted"]);
    let namespace = crate::wire::body::namespace::Namespace { name: "planted".to_owned(), ..Default::default() };
    world.write(Command::NamespaceUpsert { namespaces: vec![namespace] });
    world
}

pub(super) fn is_denied(came: &CallResult) -> bool {
    matches!(came, CallResult::Error(text) if text.ends_with(DENIED))
}

/// No token, and tokens that are nobody's or allow nothing.
#[test]
fn guarded_methods_deny_callers_without_permission() {
    for known in METHODS {
        let mut world = planted();
        let weak = world.write_token(1, &["none"], &["none"], 0);
        let over = world.write_token(2, &["none"], &[], 1);
        world.ctx.wall = WallTime::from_unix_nanos(NOW + 1_000_000_000);
        let before = world.written.len();
        let arguments = arguments_of(known.name);
        let wants = wants(known.name);
        for bad in [NOBODY, over.as_str(), "rubbish", "a.b.c", "e30.e30.e30"] {
            let came = world.call_as(bad, known.name, &arguments);
            match wants {
                Requirement::Nothing | Requirement::Proof => {}
                // Says why.
                Requirement::CutDown if known.name == "ACL.WhoAmI" => {
                    assert!(matches!(came, CallResult::Error(_)), "{came:?}")
                }
                _ if matches!(known.name, "ACL.GetToken" | "ACL.GetTokens") => {
                    assert!(matches!(came, CallResult::Error(_)), "{came:?}");
                }
                _ => assert!(is_denied(&came), "{} {bad}: {came:?}", known.name),
            }
        }
        for token in ["", &weak] {
            let came = world.call_as(token, known.name, &arguments);
            match wants {
                Requirement::Nothing | Requirement::Proof => {}
                Requirement::Token => assert_eq!(is_denied(&came), token.is_empty(), "{}: {came:?}", known.name),
                Requirement::CutDown => {
                    let CallResult::Body(bytes) = &came else { panic!("{}: {came:?}", known.name) };
                    assert!(!String::from_utf8_lossy(bytes).contains("planted"), "{}", known.name);
                }
                _ => assert!(is_denied(&came), "{} {token:?}: {came:?}", known.name),
            }
        }
        if !matches!(wants, Requirement::Nothing | Requirement::Token) {
            assert_eq!(world.written.len(), before, "{}", known.name);
        }
    }
}

#[test]
fn only_the_required_rule_grants_a_method() {
    for known in METHODS {
        let wanted = wants(known.name);
        let (rule, others) = match wanted {
            Requirement::Rule(rule) => (rule, all_rules_but(rule)),
            Requirement::Management => ("", all_rules_but("")),
            _ => continue,
        };
        let arguments = arguments_of(known.name);
        let mut world = planted();
        let lacking = world.token_with(1, &others);
        let came = world.call_as(&lacking, known.name, &arguments);
        assert!(is_denied(&came), "{}: {came:?}", known.name);
        if !rule.is_empty() {
            let whole = all_rules_but("");
            let having = world.token_with(2, &whole);
            let came = world.call_as(&having, known.name, &arguments);
            assert!(!is_denied(&came), "{}: {came:?}", known.name);
        }
        let mut world = planted();
        let came = world.call_as(ROOT, known.name, &arguments);
        assert!(!is_denied(&came), "{}: {came:?}", known.name);
    }
}

/// Returns a caller whose certificate has this role's name, or that has no certificate if `role` is empty.
fn holder(role: &str) -> Caller {
    let tls_names = (!role.is_empty()).then(|| Arc::from([format!("{role}.global.nomad")]));
    Caller { tls_names, ..World::connection() }
}

fn relay_policy(dials_as: Role) -> CertificatePolicy {
    CertificatePolicy { dials_as, servers_check_names: true, ..CertificatePolicy::default() }
}

/// The column for relays. A server that does not trust the relay sees only the relay's certificate, and so does Nomad.
#[test]
fn a_caller_gets_the_same_verdict_through_a_relay() {
    for known in METHODS {
        let mut arguments = arguments_of(known.name);
        arguments.extend([("SecretID", text(SECRET)), ("Node", node_map(NODE, SECRET, "2.0.5"))]);
        for token in ["", SECRET, ROOT] {
            let is_denied_to = |role: &str| {
                let mut world = planted();
                Arc::make_mut(&mut world.ctx.server).config.verify_tls_names = true;
                world.caller = holder(role);
                is_denied(&world.call_as(token, known.name, &arguments))
            };
            let direct = ["", "cli", "client", "server"].map(|role| (role, is_denied_to(role)));
            for (dials_as, (_, is_relay_denied)) in [(Role::Node, direct[2]), (Role::Server, direct[3])] {
                for (role, is_denied_directly) in direct {
                    let refusal = relay_policy(dials_as).refusal(known.name, &holder(role), "global", false);
                    let is_denied_relayed = refusal.is_some() || is_relay_denied;
                    assert_eq!(is_denied_relayed, is_denied_directly, "{} {token:?} {role} {dials_as:?}", known.name);
                }
            }
        }
    }
    for known in STREAMING {
        assert_eq!(relay_policy(Role::Server).refusal(known.name, &holder(""), "global", false), None);
    }
}

/// The required roles are those of Nomad 1.11.3, whose RPC port admits only nodes and servers.
#[test]
fn a_relay_lends_its_certificate_for_none_of_nomads_methods() {
    for (method, required) in [
        ("Keyring.Get", Role::Server),
        ("Eval.Reap", Role::Server),
        ("Eval.Dequeue", Role::Server),
        ("Deployment.Reap", Role::Server),
        ("Plan.Submit", Role::Server),
        ("ClientCSI.ControllerAttachVolume", Role::Server),
        ("ClientHostVolume.Create", Role::Server),
        ("Job.NotYetInvented", Role::Server),
        ("Alloc.SignIdentities", Role::Node),
        ("ServiceRegistration.Upsert", Role::Node),
        ("Job.Register", Role::User),
        ("Eval.GetEval", Role::User),
        ("Agent.MonitorExport", Role::User),
    ] {
        for (name, role) in [("", Role::User), ("cli", Role::User), ("client", Role::Node), ("server", Role::Server)] {
            let passes =
                |dials_as, is_rpc| relay_policy(dials_as).refusal(method, &holder(name), "global", is_rpc).is_none();
            assert_eq!(passes(Role::Server, false), role >= required, "{method} {name}");
            assert_eq!(passes(Role::Server, true), role >= required.max(Role::Node), "{method} {name}");
            // Nomad itself refuses the methods of servers to a relay with a client certificate.
            assert_eq!(passes(Role::Node, false), role >= required.min(Role::Node), "{method} {name}");
            assert_eq!(passes(Role::Node, true), role >= Role::Node, "{method} {name}");
        }
    }
}

/// Reading needs read, and writing more than that.
#[test]
fn read_policy_does_not_grant_write_methods() {
    let read = "node {\n policy = \"read\"\n}\nagent {\n policy = \"read\"\n}\noperator {\n policy = \"read\"\n}\n";
    for (method, allowed) in [
        ("Node.List", true),
        ("Node.GetNode", true),
        ("Node.GetAllocs", true),
        ("Status.Members", true),
        ("ClientStats.Stats", true),
        ("NodeMeta.Read", true),
        ("NodeIdentity.Get", true),
        ("Agent.Host", true),
        ("Holdfast.Connections", true),
        ("Node.Deregister", false),
        ("Node.BatchDeregister", false),
        ("Node.Evaluate", false),
        ("Node.UpdateDrain", false),
        ("Node.UpdateEligibility", false),
        ("NodeMeta.Apply", false),
        ("NodeIdentity.Renew", false),
        ("ClientAllocations.GarbageCollectAll", false),
        ("Agent.Profile", false),
    ] {
        let mut world = planted();
        let token = world.token_with(1, read);
        let came = world.call_as(&token, method, &arguments_of(method));
        assert_eq!(is_denied(&came), !allowed, "{method}: {came:?}");
    }
}

#[test]
fn streams_are_refused_without_permission() {
    let mut world = planted();
    // An export has what its caller may list and read.
    for known in STREAMING.iter().filter(|known| !known.name.ends_with("Export")) {
        let rule = match wants(known.name) {
            Requirement::Rule(rule) => rule,
            _ => "",
        };
        let lacking = world.token_with(1, &all_rules_but(rule));
        let having = world.token_with(2, &all_rules_but(""));
        for (token, allowed) in [
            ("", false),
            (NOBODY, false),
            ("rubbish", false),
            (&*lacking, false),
            (&*having, !rule.is_empty()),
            (ROOT, true),
        ] {
            let mut fields = arguments_of(known.name);
            fields.extend([("AuthToken", text(token)), ("Region", text("global"))]);
            let outcome = world.stream(known.name, &map(&fields));
            let denied = matches!(&outcome, outcome::StreamOutcome::Refuse(bytes, _)
                if String::from_utf8_lossy(bytes).contains(DENIED));
            assert_eq!(denied, !allowed, "{} {token}: {outcome:?}", known.name);
        }
    }
}

/// Only callers that could see jobs and pools learn that there are none.
#[test]
fn empty_lists_require_the_same_permissions_as_in_nomad() {
    let mut world = planted();
    let lists = world.token_with(1, "namespace \"a\" {\n capabilities = [\"list-jobs\"]\n}\n");
    let reads = world.token_with(
        2,
        "namespace \"a\" {\n capabilities = [\"read-job\"]\n}\nnode_pool \"d*\" {\n policy = \"read\"\n}\n",
    );
    for (method, by_list, by_read) in [
        ("Job.List", true, false),
        ("Alloc.List", false, true),
        ("Eval.List", false, true),
        ("Deployment.List", false, true),
    ] {
        for (token, namespace, allowed) in [
            (&*lists, "a", by_list),
            (&*reads, "a", by_read),
            (&*reads, "b", false),
            (&*reads, "", false),
            ("", "a", false),
            ("", "*", true),
            (ROOT, "b", true),
        ] {
            let came = world.call_as(token, method, &[("Namespace", text(namespace))]);
            assert_eq!(is_denied(&came), !allowed, "{method} {namespace}: {came:?}");
        }
    }
    for (token, shown) in [("", &[][..]), (&*lists, &[]), (&*reads, &["default"]), (ROOT, &["all", "default"])] {
        let reply: NodePoolListResponse = world.call_as(token, "NodePool.List", &[]).body();
        let names: Vec<_> = reply.node_pools.iter().map(|pool| pool.name.as_str()).collect();
        assert_eq!(names, shown);
        for name in ["all", "default"] {
            let came = world.call_as(token, "NodePool.GetNodePool", &[("Name", text(name))]);
            assert_eq!(is_denied(&came), !shown.contains(&name), "{name}: {came:?}");
        }
    }
}

/// Methods that expose a host's internals are denied while callers cannot be told apart.
#[test]
fn host_and_profile_methods_are_denied_without_acls() {
    let mut world = World::with_node();
    for method in ["Agent.Host", "Agent.Profile"] {
        assert_eq!(world.call_as("", method, &arguments_of(method)).error(), DENIED);
    }
}

/// With ACLs off a token is not even looked at.
#[test]
fn acls_off_lets_everybody_in() {
    for token in ["", NOBODY, "rubbish", "a.b.c"] {
        let mut world = World::with_node();
        for method in ["Node.List", "Status.Members", "Node.GetAllocs", "Holdfast.Connections"] {
            assert!(matches!(world.call_as(token, method, &arguments_of(method)), CallResult::Body(_)));
        }
    }
}

#[test]
fn acl_methods_are_served_locally_while_acls_are_off() {
    for known in METHODS {
        let by_itself = known.name.starts_with("ACL.") && !["ACL.WhoAmI", "ACL.GetClaimPolicies"].contains(&known.name);
        let off = if by_itself { Access::Local } else { known.access };
        assert_eq!((known.served(true), known.served(false)), (known.access, off), "{}", known.name);
    }
    assert_eq!(method("ACL.UpsertTokens").unwrap().access, Access::Write);
    assert_eq!(method("ACL.ListTokens").unwrap().access, Access::Read);
}
