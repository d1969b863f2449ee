//! Tests of the checks that agents publish: what is stored, what is written, and what readers see.

use serde_json::{Value, json};

use super::*;
use crate::api::reserve::{Claim, InstanceReserve, Part};
use crate::base::service::CheckStatus::{self, Critical, Passing, Warning};
use crate::state::snapshot;
use crate::state::weight::Row;
use crate::wire::body::catalog::{CatalogRequest, CatalogResponse, UNCHANGED, VERSION, view};
use crate::wire::body::health::HealthCondition;
use crate::wire::body::node_agent::{NodeChecksResponse, PublishedChecks, ShownHealth};
use crate::wire::body::query::QueryOptions;
use crate::wire::entry::check::{CheckList, CheckRecord, NodeReport, kind};
use crate::wire::msgpack::Raw;
use crate::wire::patch::with_field_of;

type Results<'a> = &'a [(Option<CheckStatus>, &'a str)];

fn list(results: Results<'_>) -> CheckList {
    let numbered = (1..).zip(results);
    CheckList::of(numbered.map(|(number, &(status, output))| CheckRecord {
        name: "up",
        number,
        kind: kind::HTTP,
        target: "http://a/",
        status,
        output,
        ..CheckRecord::default()
    }))
}

/// Returns the publication of one instance of `web`, with the summary that an agent would send.
fn publication(own: Results<'_>, of_node: Results<'_>) -> ServicePublishRequest {
    let statuses = || own.iter().chain(of_node).map(|(status, _)| *status);
    let fails = statuses().any(|status| status == Some(Critical));
    let passing = (fails || statuses().all(|status| status.is_some())).then_some(!fails);
    let write = WriteRequest { auth_token: SECRET.to_owned(), ..WriteRequest::default() };
    let services = vec![PublishedService { passing, ..service("web", 80, &[]) }];
    let node = NodeReport { checks: list(of_node), conditions: Vec::new() };
    let checks = Some(PublishedChecks { instances: vec![list(own)], node, is_stale: false });
    ServicePublishRequest {
        node_id: NODE.to_owned(),
        service_token: ROOT.to_owned(),
        services,
        write,
        checks,
        ..Default::default()
    }
}

fn world() -> World {
    World::with_node().for_services()
}

impl World {
    /// Returns whether the publication wrote an entry, and whether its checks are stored in full.
    fn send(&mut self, publication: &ServicePublishRequest) -> (bool, bool) {
        let answer: ServicePublishResponse = self.call_bytes("Holdfast.ServicePublish", &publication.to_bytes()).body();
        assert_eq!(answer.refused, []);
        self.state.check_service_invariants();
        let restarted = snapshot::read(&snapshot::write(&self.state).flatten().collect::<Vec<u8>>()).unwrap();
        restarted.check_service_invariants();
        assert!(restarted == self.state && restarted.bytes_about() == self.state.bytes_about());
        (answer.meta.index > 0, answer.stores_checks)
    }

    fn report(&mut self, own: Results<'_>, of_node: Results<'_>) -> bool {
        self.send(&publication(own, of_node)).0
    }

    /// Returns the instance's status, and then the status and the output of each check.
    fn shown(&mut self) -> String {
        let one = self.call_as(ROOT, INSTANCES, &[]).body::<ServiceInstancesResponse>().instances.remove(0);
        let checks = one.checks.iter().map(|check| format!(" {}:{}", check.status, check.output));
        one.status + &checks.collect::<String>()
    }

    fn node_health(&mut self) -> ShownHealth {
        self.call_as(ROOT, "Holdfast.NodeChecks", &[("NodeID", text(NODE))]).body::<NodeChecksResponse>().health
    }

    fn consul_health(&mut self, passing: bool) -> Value {
        let query = QueryOptions { auth_token: ROOT.to_owned(), ..QueryOptions::default() };
        let (view, name) = (view::SERVICE_HEALTH.to_owned(), "web".to_owned());
        let request = CatalogRequest { view, name, passing, query, ..CatalogRequest::default() };
        serde_json::from_slice(
            &self.call_bytes("Holdfast.Catalog", &request.to_bytes()).body::<CatalogResponse>().json.0,
        )
        .unwrap()
    }
}

#[test]
fn the_worst_check_of_instance_and_node_decides_and_a_warning_still_gets_traffic() {
    let mut world = world();
    for (second, of_node) in CheckStatus::ALL.into_iter().flat_map(|one| CheckStatus::ALL.map(|other| (one, other))) {
        assert!(world.report(&[(Some(Passing), ""), (Some(second), "")], &[(Some(of_node), "")]));
        let (worst, strict) = (second.max(of_node), world.consul_health(true) != json!([]));
        assert_eq!((world.web(&[]).services.len() == 1, strict), (worst != Critical, worst == Passing));
        let checks = world.consul_health(false)[0]["Checks"].clone();
        assert!(checks[3]["CheckID"].as_str().unwrap().ends_with(":2"), "{checks}");
        assert_eq!((&checks[1]["ServiceID"], &checks[1]["Status"]), (&json!(""), &json!(of_node.as_str())));
        assert_eq!([0, 2, 3].map(|nth| &checks[nth]["Status"]), ["passing", "passing", second.as_str()]);
    }
}

#[test]
fn the_leader_confirms_a_reply_only_while_it_would_send_the_same() {
    let mut world = world();
    (world.ctx.is_leader, world.ctx.raft.stable_since) = (true, Some(world.ctx.wall));
    world.report(&[(Some(Warning), "a")], &[]);
    let saved = world.state.clone();
    let query = QueryOptions { auth_token: ROOT.to_owned(), ..QueryOptions::default() };
    let (view, name) = (view::SERVICE_HEALTH.to_owned(), "web".to_owned());
    let request = CatalogRequest { view, name, query, ..CatalogRequest::default() }.to_bytes();
    let mut confirms_after = |change: &dyn Fn(&mut World)| {
        let last: Raw = world.call_bytes("Holdfast.Catalog", &request).body();
        change(&mut world);
        let conditional = with_field_of(&request, VERSION, &last.0).unwrap();
        *world.call_bytes("Holdfast.Catalog", &conditional).body::<Raw>().0 == *UNCHANGED
    };
    assert!(confirms_after(&|world| drop(world.write(Command::Noop))));
    assert!(!confirms_after(&|world| _ = world.report(&[(Some(Warning), "b")], &[])));
    assert!(!confirms_after(&|world| _ = world.report(&[(Some(Warning), "b")], &[(Some(Passing), "")])));
    assert!(!confirms_after(&|world| world.restore(&saved)));
    assert!(!confirms_after(&|world| world.ctx.raft.last_term += 1));
    assert!(!confirms_after(&|world| world.ctx.health_unrecorded_for = Some(Duration::ZERO)));
}

#[test]
fn the_checks_of_a_refused_instance_stay_and_fail() {
    let mut world = World::with_acls().for_services();
    let valid = publication(&[(Some(Passing), ""), (Some(Warning), "slow")], &[]);
    world.send(&valid);
    let mut refused = valid.clone();
    refused.service_token.clear();
    for writes in [true, false] {
        let answer: ServicePublishResponse = world.call_bytes("Holdfast.ServicePublish", &refused.to_bytes()).body();
        assert_eq!(answer.meta.index > 0, writes);
        assert_eq!(world.shown().matches(" critical:the node has no token").count(), 2);
    }
    world.send(&valid);
    assert_eq!(world.shown(), "passing passing: warning:slow");
    world.ctx.growth_refusal = Some("full".into());
    world.call_bytes("Holdfast.ServicePublish", &refused.to_bytes());
    assert_eq!(world.consul_health(false).to_string().matches("the node has no token").count(), 2);
}

#[test]
fn the_output_of_a_passing_check_causes_no_write() {
    let mut world = world();
    let writes = [(Passing, "a"), (Passing, "b"), (Warning, "b"), (Warning, "b"), (Warning, "c")]
        .map(|(status, output)| world.report(&[(Some(status), output)], &[(Some(status), output)]));
    assert_eq!(writes, [true, false, true, false, true]);
}

#[test]
fn a_check_without_a_result_keeps_the_stored_one_and_a_new_one_unlists_nothing() {
    let mut world = world();
    world.report(&[(None, "")], &[]);
    assert_eq!(world.shown(), "failing critical:the check has no result yet");
    world.report(&[(Some(Warning), "slow")], &[]);
    assert!(!world.report(&[(None, "")], &[]));
    world.report(&[(None, ""), (None, "refused")], &[(None, "")]);
    assert_eq!(world.shown(), "passing warning:slow passing: passing:");
    world.report(&[(Some(Critical), "dead")], &[(None, "")]);
    world.report(&[(Some(Passing), "")], &[(None, "")]);
    assert_eq!(world.shown(), "passing passing: passing:", "a recovery waits for another check's result");

    let mut after_reboot = publication(&[(None, "")], &[(None, "")]);
    (after_reboot.stale, after_reboot.services[0].passing) = (vec![0], Some(false));
    after_reboot.checks.as_mut().unwrap().is_stale = true;
    world.send(&after_reboot);
    assert_eq!(world.shown(), format!("failing{}", " critical:the check has no result yet".repeat(2)));
}

#[test]
fn a_publication_without_checks_removes_the_stored_ones() {
    let mut world = world();
    assert_eq!(world.send(&publication(&[(Some(Passing), "")], &[(Some(Critical), "full")])), (true, true));
    assert_eq!(world.shown(), "failing passing: critical:full");
    world.publish(&[service("web", 80, &[]), service("cron", 0, &[])]);
    assert_eq!((world.web(&[]).services.len(), world.node_health()), (1, ShownHealth::default()));
}

#[test]
fn a_shortage_lets_no_check_grow_and_keeps_the_status_right() {
    let mut world = world();
    world.report(&[(Some(Passing), "")], &[(Some(Critical), "")]);
    world.ctx.growth_refusal = Some("full".into());
    let before = world.state.bytes_about();
    for (own, of_node, shown) in [
        (&[(Some(Warning), "slow")][..], &[(Some(Passing), "")][..], "passing warning: passing:"),
        (&[(Some(Critical), "dead")], &[(Some(Passing), "")], "failing critical: passing:"),
        (&[(Some(Passing), ""); 2], &[(Some(Critical), ""); 2], "failing passing: critical:"),
    ] {
        assert_eq!([(); 2].map(|()| world.send(&publication(own, of_node))), [(true, false), (false, false)]);
        assert_eq!((world.shown().as_str(), world.state.bytes_about() <= before), (shown, true));
    }
}

#[test]
fn an_instance_from_the_reserve_has_the_summary_of_its_checks() {
    use crate::api::reserve::{InstanceReserve, Part};

    let mut world = world();
    let part = Part::new("nodes", 1 << 20);
    world.ctx.instance_reserve = Some(InstanceReserve { refusal: "full".into(), part, allows_exchange: true });
    for (status, output) in [(Passing, ""), (Critical, "the check fails"), (Warning, ""), (Passing, "")] {
        let body = publication(&[(Some(Passing), "up"), (Some(status), "why")], &[]).to_bytes();
        let outcome = run_call(
            method("Holdfast.ServicePublish").unwrap(),
            &body,
            0,
            &world.caller,
            false,
            &world.state,
            &world.ctx,
        );
        let Outcome::ProposeFromReserve(write) = outcome else { panic!("no write") };
        world.write(write.command);
        let checks = &world.consul_health(false)[0]["Checks"];
        assert_eq!((&checks[1]["Status"], &checks[2]), (&json!(status.as_str()), &Value::Null));
        assert_eq!(checks[1]["Output"], output);
        assert_eq!(world.shown(), if status == Critical { "failing critical:the check fails" } else { "passing" });
        let repeated: ServicePublishResponse = world.call_bytes("Holdfast.ServicePublish", &body).body();
        assert_eq!((repeated.meta.index, repeated.lacks_room, repeated.own_rights.is_nil()), (0, true, false));
    }
}

#[test]
fn checks_without_room_on_disk_show_as_a_summary_that_holds_no_session() {
    use crate::wire::body::kv::{KvSessionCreateRequest, KvSessionCreateResponse};
    use crate::wire::entry::kv::KvSessionChecks;

    let (mut world, mut first) = (world(), publication(&[], &[]));
    let record = CheckRecord { kind: kind::TTL, status: Some(Passing), ..CheckRecord::default() };
    first.checks.as_mut().unwrap().instances[0] = CheckList::of([record]);
    world.send(&first);
    let shown_id = |world: &mut World| world.consul_health(true)[0]["Checks"][1]["CheckID"].as_str().map(str::to_owned);
    let id = shown_id(&mut world).unwrap();
    let checks = Some(KvSessionChecks { node_id: NODE.into(), checks: vec![id.clone()], ..Default::default() });
    let create = KvSessionCreateRequest { ttl: "1h".into(), checks, ..Default::default() }.to_bytes();
    let session = world.call_bytes("Holdfast.KVSessionCreateChecked", &create).body::<KvSessionCreateResponse>().id;
    world.ctx.growth_refusal = Some("full".into());
    for own in [&[(Some(Passing), "")][..], &[], &[(Some(Passing), "")]] {
        world.report(own, &[]);
        assert_eq!(shown_id(&mut world), own.first().map(|_| id.clone()));
        assert!(world.state.kv_session(&session).is_none());
    }
    world.ctx.growth_refusal = None;
    world.report(&[(Some(Passing), "")], &[]);
    assert_eq!(shown_id(&mut world), Some(id + ":1"));
}

#[test]
fn a_stored_check_outlasts_a_maintenance_longer_notes_and_a_missing_result_during_a_shortage() {
    let (mut world, mut sent) = (world(), publication(&[], &[]));
    let check = CheckRecord { kind: kind::TCP, target: "a:1", status: Some(Warning), ..CheckRecord::default() };
    let order = CheckRecord { kind: kind::MAINTENANCE, status: Some(Critical), ..CheckRecord::default() };
    let longer = CheckRecord { notes: "longer than the target", ..check };
    for records in [vec![check], vec![check, order], vec![longer], vec![CheckRecord { status: None, ..longer }]] {
        sent.checks.as_mut().unwrap().instances[0] = CheckList::of(records);
        world.send(&sent);
        assert_eq!(world.shown(), "passing warning:");
        world.ctx.growth_refusal = Some("full".into());
    }
}

#[test]
fn omitted_checks_keep_their_warning_while_they_have_no_result() {
    let mut world = world();
    world.report(&[], &[]);
    world.ctx.growth_refusal = Some("full".into());
    for status in [Some(Warning), None] {
        world.report(&[(status, "")], &[]);
        assert_eq!(world.consul_health(false)[0]["Checks"][1]["Status"], "warning");
    }
}

#[test]
fn a_critically_full_disk_stores_each_failure_and_removal_once_and_no_recovery() {
    let (mut world, up, down) = (world(), (Some(Passing), ""), (Some(Critical), "dead"));
    let mut first = publication(&[up; 4], &[up]);
    first.services[0].tags = vec!["a".into(), "b".into()];
    world.send(&first);
    (world.ctx.refusal_scope, world.ctx.growth_refusal) = (RefusalScope::Changed, Some("full".into()));
    for (own, of_node, reason, shown) in [
        ([up, up, up], up, "", "passing passing: passing: passing: passing:"),
        ([down, up, up], up, "first", "failing critical: passing: passing: passing:"),
        ([up, down, up], up, "second", "failing critical: critical: passing: passing:"),
        ([down, up, down], up, "first", "failing critical: critical: critical: passing:"),
        ([up, up, up], down, "node", "failing critical: critical: critical: critical:"),
    ] {
        let mut sent = publication(&own, &[of_node]);
        sent.services[0].reason = reason.to_owned();
        sent.services[0].tags = vec!["a".into(), "b".into()];
        sent.services[0].tags.rotate_left(usize::from(!reason.is_empty()));
        let answers = [(); 2]
            .map(|()| world.call_bytes("Holdfast.ServicePublish", &sent.to_bytes()).body::<ServicePublishResponse>());
        assert_eq!((answers.map(|it| it.meta.index > 0), world.shown().as_str()), ([true, false], shown));
    }
}

#[test]
fn a_nodes_check_without_a_result_keeps_its_own_status_and_not_a_similar_checks() {
    let (mut world, mut sent) = (world(), publication(&[], &[]));
    let check =
        |name, status| CheckRecord { name, kind: kind::HTTP, target: "http://a/", status, ..Default::default() };
    for status in [Some(Warning), None] {
        sent.checks.as_mut().unwrap().node.checks = CheckList::of([check("a", Some(Passing)), check("b", status)]);
        world.send(&sent);
        assert_eq!(world.shown(), "passing passing: warning:");
    }
}

#[test]
fn a_publication_cannot_carry_a_definition() {
    let (mut world, mut publication) = (world(), publication(&[], &[]));
    let record = CheckRecord { name: "disk", status: Some(Passing), definition: "{}}", ..CheckRecord::default() };
    publication.checks.as_mut().unwrap().node.checks = CheckList::of([record]);
    world.send(&publication);
    let stored = &world.state.node_report(NODE).unwrap().checks;
    assert_eq!(stored.iter().map(|it| it.definition).collect::<Vec<_>>(), [""]);
}

#[test]
fn conditions_wake_only_the_queries_that_show_them_and_go_with_their_node() {
    let (mut world, mut publication) = (world(), publication(&[], &[]));
    world.send(&publication);
    let seen = world.state.services_index();
    let conditions = vec![HealthCondition { name: "reload_refused".into(), ..HealthCondition::default() }];
    publication.checks.as_mut().unwrap().node.conditions.clone_from(&conditions);
    assert!(world.send(&publication).0 && world.state.services_index() > seen);
    let scopes = [Scope::node(NODE), Scope::all("default", "web"), Scope::listed("default", "web")];
    assert_eq!(scopes.map(|scope| world.state.services_changed(&scope, seen)), [true, true, false]);

    publication.services.clear();
    world.send(&publication);
    assert_eq!(world.node_health().conditions, conditions);
    world.write(Command::NodeDeregister { node_ids: vec![NODE.into()] });
    assert_eq!(world.node_health(), ShownHealth::default());
}

#[test]
fn a_session_outlasts_a_silent_agent_and_a_missing_result_but_not_a_failure() {
    use crate::wire::body::kv::{KvSessionCreateRequest, KvSessionCreateResponse};
    use crate::wire::entry::kv::KvSessionChecks;
    use crate::wire::entry::liveness::{Contact, LivenessUpdate};

    for is_of_node in [false, true] {
        let mut world = world();
        world.report(&[(Some(Passing), "")], &[(Some(Passing), "")]);
        let of_instance = format!("service:{}:1", world.state.instances_on(NODE).next().unwrap().consul_id());
        let checks = vec![if is_of_node { "up".to_owned() } else { of_instance }];
        let checks = Some(KvSessionChecks { node_id: NODE.into(), checks, ..KvSessionChecks::default() });
        let create = KvSessionCreateRequest { ttl: "1h".into(), checks, ..Default::default() }.to_bytes();
        let id = world.call_bytes("Holdfast.KVSessionCreateChecked", &create).body::<KvSessionCreateResponse>().id;
        let (node_index, contact) = (world.state.node(NODE).unwrap().create_index, Contact::Silent);
        let updates = vec![LivenessUpdate { node_id: NODE.into(), node_index, contact, ..Default::default() }];
        world.write(Command::LivenessSetAny { updates });
        world.report(&[(None, "")], &[(None, "")]);
        assert_eq!(world.shown().matches("critical:").count(), 2);
        assert!(world.state.kv_session(&id).is_some());
        world.ctx.seed += 1;
        assert!(world.call_bytes("Holdfast.KVSessionCreateChecked", &create).error().contains("critical"));
        let [own, of_node] = if is_of_node { [Passing, Critical] } else { [Critical, Passing] };
        world.report(&[(Some(own), "")], &[(Some(of_node), "")]);
        assert!(world.state.kv_session(&id).is_none());
    }
}

#[test]
fn an_instance_moves_with_its_checks_during_a_shortage() {
    let (mut world, mut publication) = (world(), publication(&[(Some(Warning), "slow")], &[]));
    world.send(&publication);
    world.ctx.growth_refusal = Some("full".into());
    publication.services[0].address = "192.0.2.2".to_owned();
    assert_eq!((world.send(&publication), world.shown().as_str()), ((true, true), "passing warning:slow"));
    let addresses: Vec<_> = world.state.instances_on(NODE).map(|it| &*it.spec.address).collect();
    assert_eq!(addresses, ["192.0.2.2"]);
    let own = &mut publication.checks.as_mut().unwrap().instances[0];
    *own = CheckList::of(own.iter().map(|record| CheckRecord { target: "http://a.much.longer.example/", ..record }));
    assert_eq!((world.send(&publication), world.shown().as_str()), ((true, false), "passing warning:"));
    let second = [service("web", 80, &[]), publication.services.remove(0)];
    assert_eq!(world.publish_with("", &second).refused, [RefusedService { position: 0, reason: "full".to_owned() }]);
}

#[test]
fn a_refused_move_unlists_the_instance_until_there_is_room() {
    let (mut world, mut publication) = (world(), publication(&[(Some(Passing), "")], &[]));
    world.send(&publication);
    let old = world.state.instances_on(NODE).next().unwrap().spec.address.clone();
    publication.services[0].address = "192.0.2.2".to_owned();
    world.ctx.refusal_scope = RefusalScope::Changed;
    for (refusal, expected) in
        [(Some("full"), (&*old, false)), (Some("full"), (&*old, false)), (None, ("192.0.2.2", true))]
    {
        world.ctx.growth_refusal = refusal.map(Into::into);
        world.call_bytes("Holdfast.ServicePublish", &publication.to_bytes());
        let stored: Vec<_> = world.state.instances_on(NODE).map(|it| (&*it.spec.address, it.is_listed())).collect();
        assert_eq!(stored, [expected]);
    }
}

#[test]
fn a_refused_move_gives_back_the_reserve_that_its_retry_needs() {
    let (mut world, mut publication) = (world(), publication(&[(Some(Passing), "")], &[]));
    world.send(&publication);
    let rows = Row::of_instance(&world.state.instances_on(NODE).next().unwrap().spec, None);
    let claims: Vec<_> = rows.into_iter().map(|(row, after)| Claim { row, owner: None, before: 0, after }).collect();
    let mut part = Part::new("nodes", 0);
    part.take(&claims, usize::MAX, Default::default()).unwrap();
    world.ctx.instance_reserve = Some(InstanceReserve { refusal: "full".into(), part, allows_exchange: true });
    publication.services[0].address = "192.0.2.2".to_owned();
    let (publish, body) = (method("Holdfast.ServicePublish").unwrap(), publication.to_bytes());
    for (disk_refusal, kept) in [(Some("full"), 1), (None, 0)] {
        (world.ctx.refusal_scope, world.ctx.growth_refusal) = (RefusalScope::New, disk_refusal.map(Into::into));
        let outcome = run_call(publish, &body, 0, &world.caller, false, &world.state, &world.ctx);
        let Outcome::ProposeFromReserve(write) = outcome else { panic!("no write") };
        world.write(write.command);
        assert_eq!(world.state.instances_on(NODE).count(), kept);
    }
}

#[test]
fn the_reason_for_a_nodes_maintenance_stays_out_of_its_instances() {
    let (mut world, mut publication) = (world(), publication(&[(None, "")], &[]));
    let record = CheckRecord { kind: kind::MAINTENANCE, status: Some(Critical), output: "why", ..Default::default() };
    world.report(&[(Some(Passing), "")], &[]);
    publication.checks.as_mut().unwrap().node.checks = CheckList::of([record]);
    world.send(&publication);
    assert_eq!(world.instances(&[])[0].reason, "in maintenance");
}
