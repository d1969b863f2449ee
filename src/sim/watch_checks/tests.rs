//! Runs the watchers through random changes of a few nodes, which share names, move between racks and fall silent.

use super::*;
use crate::api::tests::World;
use crate::base::id::{Index, Term};
use crate::base::rng::Rng;
use crate::base::service::CheckStatus;
use crate::state::snapshot;
use crate::wire::entry::check::{CheckList, CheckRecord, NodeReport};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::entry::service::{InstanceName, InstanceSpec, ServicesUpdate};
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::{Raw, shared};

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.below(all.len() as u64) as usize]
}

fn register(id: &str, name: &str, rack: &str) -> Command {
    let node = shared(|e| {
        e.map(6);
        let fields = ["ID", id, "SecretID", id, "Name", name, "Datacenter", "dc1", "Status", "ready", "Meta"];
        fields.into_iter().for_each(|text| e.str(text));
        e.map(1);
        ["rack", rack].into_iter().for_each(|text| e.str(text));
    });
    Command::NodeRegister { node: Raw(node) }
}

fn checks(status: CheckStatus) -> CheckList {
    CheckList::of([CheckRecord { id: "up", status: Some(status), ..CheckRecord::default() }])
}

fn update(state: &State, id: &str) -> ServicesUpdate {
    let (node_index, revision) = (state.node(id).map_or(0, |it| it.create_index), state.services_revision(id));
    ServicesUpdate { node_id: id.into(), node_index, revision, ..Default::default() }
}

fn name_of(id: &str, service: &str) -> InstanceName {
    InstanceName { namespace: "default".into(), service: service.into(), id: id.into() }
}

fn publish(state: &State, id: &str, (service, tag): (&str, &str), status: CheckStatus) -> Command {
    let (name, failure) = (name_of(id, service), checks(status).failure(false).map(Into::into));
    let put = vec![InstanceSpec { name, address: "192.0.2.1".into(), port: 80, tags: vec![tag.into()], failure }];
    let (update, checks) = (ServicesUpdate { put, ..update(state, id) }, [(id.to_owned(), checks(status))].into());
    Command::ServicesCheck { update, details: Default::default(), checks, report: None }
}

fn random_command(rng: &mut Rng, state: &State) -> Command {
    use CheckStatus::{Critical, Passing, Warning};
    let (id, status) = (pick(rng, &["1", "2", "3", "4"]), pick(rng, &[Passing, Passing, Passing, Warning, Critical]));
    let service = pick(rng, &["db", "web"]);
    match rng.below(16) {
        0..3 => register(id, pick(rng, &["a", "A", "b", "c", "d", "golden"]), pick(rng, &["r1", "r2"])),
        3 => Command::NodeDeregister { node_ids: vec![id.into()] },
        4..9 => publish(state, id, (service, pick(rng, &["x", "y"])), status),
        9 => Command::ServiceDelete(name_of(id, service)),
        10 | 11 => {
            let report = Some(Box::new(NodeReport { checks: checks(status), conditions: Vec::new() }));
            Command::ServicesCheck { update: update(state, id), details: [].into(), checks: [].into(), report }
        }
        12 => Command::NodeUpdateStatus {
            node_id: id.into(),
            status: pick(rng, &["ready", "ready", "down"]).into(),
            event: None,
            updated_at: 0,
            identity_signing_key_id: String::new(),
            expected_modify_index: None,
        },
        _ => {
            let contact = pick(rng, &[Contact::Heard, Contact::Heard, Contact::Silent, Contact::MassSilent]);
            let (node_index, heard_index) = (update(state, id).node_index, state.api_index().0);
            let update = LivenessUpdate { node_id: id.into(), node_index, contact, heard_index, ..Default::default() };
            Command::LivenessSetUnconfirmed { updates: vec![update] }
        }
    }
}

fn apply(state: &mut State, command: Command) -> Touched {
    let index = Index(state.index().0 + 1);
    state
        .apply(index, Term(1), &Entry { time_unix_nanos: index.0 as i64 * 1_000_000_000, session: None, command })
        .touched
}

fn ask(view: &str, name: &str) -> CatalogRequest {
    CatalogRequest { view: view.into(), name: name.into(), ..Default::default() }
}

fn in_rack(view: &str, name: &str) -> CatalogRequest {
    let node_meta = [("rack".into(), "r1".into())].into();
    CatalogRequest { node_meta, ..ask(view, name) }
}

fn narrow_queries() -> Vec<CatalogRequest> {
    let mut filtered = ask(view::NODES, "");
    filtered.query.filter = "Node == a".into();
    vec![
        ask(view::CHECKS, "critical"),
        ask(view::CHECKS, "warning"),
        ask(view::NODE, "a"),
        ask(view::NODE_SERVICES, "1"),
        ask(view::NODE_HEALTH, "a"),
        in_rack(view::CHECKS, "any"),
        in_rack(view::CHECKS, "critical"),
        in_rack(view::NODES, ""),
        in_rack(view::SERVICES, ""),
        CatalogRequest { tags: vec!["x".into()], ..ask(view::SERVICE_HEALTH, "web") },
        filtered,
    ]
}

fn queries_of_services() -> Vec<CatalogRequest> {
    let mut filtered = ask(view::SERVICES, "");
    filtered.query.filter = "NodeMeta.rack == r1".into();
    vec![
        ask(view::SERVICES, ""),
        ask(view::SERVICE, "db"),
        ask(view::SERVICE, "consul"),
        ask(view::SERVICE_HEALTH, "web"),
        CatalogRequest { passing: true, ..ask(view::SERVICE_HEALTH, "web") },
        in_rack(view::SERVICE_HEALTH, "web"),
        filtered,
    ]
}

#[test]
fn a_node_runs_only_the_queries_that_may_show_it() {
    let (mut state, ctx) = (State::new(), World::new().ctx);
    for nth in 1..=20 {
        let id = nth.to_string();
        apply(&mut state, register(&id, if nth < 3 { "a" } else { id.as_str() }, "r1"));
        let status = if nth == 1 { CheckStatus::Critical } else { CheckStatus::Passing };
        let command = publish(&state, &id, ("web", "x"), status);
        apply(&mut state, command);
    }
    // Any node is among all nodes, and may match a filter of theirs.
    let narrow = narrow_queries().into_iter().filter(|it| it.query.filter.is_empty()).chain(queries_of_services());
    let parks = Vec::from_iter(narrow.map(|request| {
        let park = run(&after(state.api_index().0, &request), &state, &ctx).unwrap_err().unwrap();
        (request, park)
    }));
    for command in [
        register("x", "new", "r2"),
        register("x", "renamed", "r3"),
        Command::NodeUpdateEligibility { node_id: "x".into(), eligibility: "ineligible".into() },
        Command::NodeDeregister { node_ids: vec!["x".into()] },
    ] {
        let Touched { keys, names, .. } = apply(&mut state, command.clone());
        for (request, park) in &parks {
            let is_run = park.keys.iter().any(|key| keys.contains(key) || names.contains(key));
            assert!(!is_run, "{} {:?} after {command:?}", request.view, request.name);
        }
    }
}

#[test]
fn watchers_lose_no_change_and_selections_have_all_their_rows() {
    for seed in 0..8 {
        let (mut rng, mut state, ctx) = (Rng::from_seed(seed), State::new(), World::new().ctx);
        let queries = narrow_queries().into_iter().chain([ask(view::NODE_HEALTH, "golden"), ask(view::NODE, "b")]);
        let mut watchers = Watchers::new(ctx.clone(), queries.chain(queries_of_services()).collect());
        for _ in 0..150 {
            let command = random_command(&mut rng, &state);
            let touched = apply(&mut state, command.clone());
            if rng.chance(1, 20) {
                state = snapshot::read(&snapshot::write(&state).flatten().collect::<Vec<u8>>()).unwrap();
            }
            watchers.follow(&state, &touched).unwrap_or_else(|why| panic!("seed {seed}: {why}: {command:?}"));
            state.check_service_invariants();
            let rows = |request| -> Vec<serde_json::Value> {
                serde_json::from_slice(&run(&request, &state, &ctx).unwrap().1).unwrap()
            };
            let with = |all: Vec<serde_json::Value>, pointer: &str, value: &str| {
                Vec::from_iter(all.into_iter().filter(|row| row.pointer(pointer).is_some_and(|it| it == value)))
            };
            for status in ["critical", "warning"] {
                assert_eq!(rows(ask(view::CHECKS, status)), with(rows(ask(view::CHECKS, "any")), "/Status", status));
            }
            assert_eq!(rows(in_rack(view::NODES, "")), with(rows(ask(view::NODES, "")), "/Meta/rack", "r1"));
        }
    }
}

#[test]
fn a_change_that_a_watcher_would_not_show_ends_no_wait() {
    let (mut state, mut watchers) = (State::new(), Watchers::new(World::new().ctx, narrow_queries()));
    apply(&mut state, register("1", "a", "r1"));
    let failing = publish(&state, "1", ("web", "x"), CheckStatus::Critical);
    let touched = apply(&mut state, failing);
    watchers.follow(&state, &touched).unwrap();
    for nth in 2..8 {
        let id = nth.to_string();
        let touched = apply(&mut state, register(&id, &id, "r2"));
        watchers.follow(&state, &touched).unwrap();
        let passing = publish(&state, &id, ("web", "y"), CheckStatus::Passing);
        let touched = apply(&mut state, passing);
        watchers.follow(&state, &touched).unwrap();
    }
    assert_eq!(watchers.repetitions, 0);
    // Nor does it for a caller that asks again only afterwards.
    for request in &narrow_queries()[..5] {
        assert!(run(&after(2, request), &state, &watchers.ctx).is_err_and(|park| park.is_some()), "{}", request.view);
    }
}
