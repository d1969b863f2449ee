//! Tests of the lookups of unconfirmed instances. The agents are named by letters, and their ports count from 1.

use serde_json::Value;

use super::*;
use crate::state::service::Status;
use crate::wire::body::catalog::{CatalogRequest, CatalogResponse, Endpoints, view};
use crate::wire::body::query::QueryOptions;
use crate::wire::body::service::health::ServiceHealthResponse;
use crate::wire::body::service::{ServiceSummariesResponse, ServiceSummary};
use crate::wire::entry::liveness::{Contact, LivenessUpdate};
use crate::wire::msgpack::Decoder;

fn name_of(agent: char) -> InstanceName {
    InstanceName { namespace: "default".into(), service: "web".into(), id: agent.to_string().into() }
}

fn agent_at(port: u64) -> char {
    char::from(b'a' + port as u8 - 1)
}

/// Returns a world in which `a` and `b` have the tag `blue` and are unconfirmed, the live `c` has `green`, and the
/// unconfirmed `d` has `GREEN`. All have `v1`.
fn blue_is_silent() -> World {
    let mut world = World::new();
    for (port, (agent, colour)) in (1..).zip([('a', "blue"), ('b', "blue"), ('c', "green"), ('d', "GREEN")]) {
        let id = agent.to_string();
        let fields = [("ID", &*id), ("SecretID", &*id), ("Name", &*id), ("Datacenter", "dc1"), ("Status", "ready")];
        world.write(Command::NodeRegister { node: Raw(map(&fields.map(|(key, value)| (key, text(value)))).into()) });
        let (tags, address) = (vec!["v1".into(), colour.into()], "192.0.2.1".into());
        let put = vec![InstanceSpec { name: name_of(agent), address, port, tags, failure: None }];
        let node_index = world.state.node(&id).unwrap().create_index;
        world.write(Command::ServicesUpdate(ServicesUpdate {
            node_id: id.into(),
            node_index,
            put,
            ..Default::default()
        }));
    }
    world.set_contact("abd", Contact::MassSilent);
    world
}

impl World {
    fn set_contact(&mut self, agents: &str, contact: Contact) {
        let update = |agent: char| LivenessUpdate {
            node_id: agent.to_string().into(),
            node_index: self.state.node(&agent.to_string()).unwrap().create_index,
            contact,
            keep: if contact == Contact::MassSilent { vec![name_of(agent)] } else { Vec::new() },
            heard_index: self.state.api_index().0,
            ..LivenessUpdate::default()
        };
        let updates = agents.chars().map(update).collect();
        self.write(Command::LivenessSetUnconfirmed { updates });
    }

    fn by_nomad(&mut self, filter: &str) -> String {
        self.web(&[("Filter", text(filter))]).services.iter().map(|it| &*it.node_id).collect()
    }

    /// Returns the agents that holdfast's own list has, in upper case if their instance passes.
    fn by_holdfast(&mut self, fields: Arguments<'_>) -> String {
        let shown = |it: &ServiceInstance| {
            if it.status == PASSING { it.node_name.to_uppercase() } else { it.node_name.clone() }
        };
        self.instances(fields).iter().map(shown).collect()
    }

    fn catalog(&mut self, request: CatalogRequest) -> CallResult {
        self.call_bytes("Holdfast.Catalog", &request.to_bytes())
    }

    /// Returns the agents that Consul's health has, in upper case if all checks of their row pass.
    fn by_consul(&mut self, request: CatalogRequest) -> String {
        let rows: Vec<Value> = serde_json::from_slice(&self.catalog(request).body::<CatalogResponse>().json.0).unwrap();
        let shown = |row: &Value| {
            let checks = row["Checks"].as_array().map_or(std::slice::from_ref(row), Vec::as_slice);
            let agent = row.pointer("/Service/ID").unwrap_or(&row["ServiceID"]).as_str().unwrap();
            if checks.iter().all(|check| check["Status"] == "passing") {
                agent.to_uppercase()
            } else {
                agent.to_owned()
            }
        };
        rows.iter().map(shown).collect()
    }

    fn endpoints(&mut self) -> Vec<u8> {
        let CallResult::Body(body) = self.catalog(of_view(view::ENDPOINTS, "web")) else { panic!("no body") };
        body
    }

    fn by_dns(&mut self, tag: Option<&str>) -> String {
        let body = self.endpoints();
        let found = Endpoints::parse(&body).unwrap();
        found.with_tag(tag.map(str::as_bytes)).iter().map(|it| agent_at(it.port.into())).collect()
    }
}

fn of_view(view: &str, name: &str) -> CatalogRequest {
    CatalogRequest { view: view.to_owned(), name: name.to_owned(), ..CatalogRequest::default() }
}

fn health(passing: bool, tags: &[&str], filter: &str) -> CatalogRequest {
    let query = QueryOptions { filter: filter.to_owned(), ..QueryOptions::default() };
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    CatalogRequest { passing, tags, query, ..of_view(view::SERVICE_HEALTH, "web") }
}

#[test]
fn nomad_lookup_returns_unconfirmed_instances_only_without_a_live_match() {
    let mut world = blue_is_silent();
    for (filter, found) in
        [("", "c"), ("v1 in Tags", "c"), ("blue in Tags", "ab"), ("Port == 2", "b"), ("Port == 9", "")]
    {
        assert_eq!(world.by_nomad(filter), found, "{filter}");
    }
    assert_eq!(world.listed("", &[]), ["default/web:GREEN,blue,green,v1"]);
    for filter in ["", "v1 in Tags"] {
        let last_page = [("Filter", text(filter)), ("NextToken", text("default.d"))];
        assert_eq!(world.web(&last_page).services, [], "the live instance of an earlier page counts");
    }
    world.set_contact("c", Contact::Silent);
    assert_eq!([world.by_nomad(""), world.by_nomad("v1 in Tags")], ["abd", "abd"]);
    assert_eq!(world.web(&[("PerPage", number(2))]).meta.next_token, "default.d");
    world.set_contact("abd", Contact::Silent);
    assert_eq!((world.by_nomad(""), world.listed("", &[]).len()), (String::new(), 0));
}

#[test]
fn own_list_and_counts_never_show_an_unconfirmed_instance_as_healthy() {
    let mut world = blue_is_silent();
    let counts = |world: &mut World| {
        let summary @ ServiceSummary { states, .. } =
            world.call(SUMMARIES, &[]).body::<ServiceSummariesResponse>().services.remove(0);
        assert_eq!(states.node_down + states.failing, summary.unlisted);
        (summary.listed, summary.unlisted, [Status::Passing, Status::NodeDown].map(|it| world.state.instance_count(it)))
    };
    for (filter, shown) in [
        ("", "abCd"),
        ("Status == passing", "C"),
        ("Status != passing", "abd"),
        ("blue in Tags", "AB"),
        ("Status == passing and blue in Tags", "AB"),
    ] {
        assert_eq!(world.by_holdfast(&[("Filter", text(filter))]), shown, "{filter}");
    }
    assert_eq!(world.by_holdfast(&[("PerPage", number(3))]), "abC");
    assert_eq!((&*world.by_holdfast(&[("NodeID", text("a"))]), counts(&mut world)), ("a", (1, 3, [1, 3])));
    assert!(world.instances(&[])[0].reason.starts_with("unconfirmed: only for lookups"));
    world.set_contact("c", Contact::Silent);
    assert_eq!([world.by_holdfast(&[]), world.by_holdfast(&[("Filter", text("Status != passing"))])], ["ABcD", "c"]);
    assert_eq!((&*world.by_holdfast(&[("NodeID", text("a"))]), counts(&mut world)), ("A", (0, 4, [3, 1])));
    assert_eq!(world.instances(&[])[0].state, "unconfirmed");
    assert!(world.instances(&[])[0].reason.starts_with("unconfirmed: kept"));
}

#[test]
fn consul_health_shows_unconfirmed_instances_as_passing_only_without_a_live_match() {
    let mut world = blue_is_silent();
    for (request, shown) in [
        (health(true, &[], ""), "C"),
        (health(false, &[], ""), "abCd"),
        (health(true, &["v1"], ""), "C"),
        (health(true, &["green"], ""), "C"),
        (health(true, &["v1", "Blue"], ""), "AB"),
        (health(false, &["blue"], ""), "AB"),
        (health(true, &[], "Service.Port == 2"), "B"),
        (health(true, &[], "Service.Port != 2"), "C"),
        // The live instance has no check.
        (of_view(view::CHECKS, "passing"), ""),
        (of_view(view::CHECKS, "critical"), "abd"),
        (of_view(view::NODE_HEALTH, "a"), "a"),
    ] {
        assert_eq!(world.by_consul(request.clone()), shown, "{request:?}");
    }
    world.set_contact("c", Contact::Silent);
    let requests = [health(true, &[], ""), of_view(view::CHECKS, "passing"), of_view(view::NODE_HEALTH, "a")];
    assert_eq!(requests.map(|request| world.by_consul(request)), ["ABD", "ABD", "A"]);
    let failed = world.catalog(of_view(view::CHECKS, "critical")).body::<CatalogResponse>().json.0;
    let failed: Vec<Value> = serde_json::from_slice(&failed).unwrap();
    assert_eq!(failed.iter().map(|check| &check["Node"]).collect::<Vec<_>>(), ["c", "c"], "Fabio obeys serfHealth");
}

#[test]
fn dns_answers_with_unconfirmed_instances_only_without_a_live_match() {
    let mut world = blue_is_silent();
    let tags = [None, Some("v1"), Some("green"), Some("blue"), Some("red")];
    assert_eq!(tags.map(|tag| world.by_dns(tag)), ["c", "c", "c", "ab", ""]);
    world.set_contact("c", Contact::Silent);
    assert_eq!(tags.map(|tag| world.by_dns(tag)), ["abd", "abd", "d", "ab", ""]);
    assert!(!Endpoints::is_empty_reply(&world.endpoints()));
}

#[test]
fn older_agent_gets_the_unconfirmed_instances_whose_tag_has_no_live_one() {
    let body = blue_is_silent().endpoints();
    let mut d = Decoder::new(&body);
    d.map().unwrap();
    assert_eq!(d.str().unwrap(), Endpoints::FIELD);
    let instances = 0..d.array().unwrap().unwrap() / Endpoints::VALUES;
    let agents = instances.map(|_| {
        let (_address, port, _tags) = (d.str().unwrap(), d.u64().unwrap(), d.raw().unwrap());
        agent_at(port)
    });
    assert_eq!(agents.collect::<String>(), "cab");
}

#[test]
fn every_change_of_a_result_raises_the_index_and_wakes_its_watchers() {
    let mut world = blue_is_silent();
    let blocked = |seen| {
        let nomad =
            |key, value, filter| map(&[(key, text(value)), ("Filter", text(filter)), ("MinQueryIndex", number(seen))]);
        let consul = |mut request: CatalogRequest| {
            request.query.min_query_index = seen;
            ("Holdfast.Catalog", request.to_bytes())
        };
        [
            (GET, nomad("ServiceName", "web", "")),
            (GET, nomad("ServiceName", "web", "blue in Tags")),
            (LIST, nomad("Prefix", "", "")),
            (SUMMARIES, nomad("Prefix", "", "")),
            (INSTANCES, nomad("NodeID", "a", "")),
            consul(health(true, &["blue"], "")),
            consul(of_view(view::ENDPOINTS, "web")),
            consul(of_view(view::NODE_HEALTH, "a")),
        ]
    };
    // The last live instance goes and returns, which changes no row of `a`. Then the hidden `a` is dropped.
    for (agent, contact) in [("c", Contact::Silent), ("c", Contact::Heard), ("a", Contact::Silent)] {
        let (seen, mut before) = (world.web(&[]).meta.index, world.state.clone());
        let parks = blocked(seen).map(|(method, body)| match world.call_bytes(method, &body) {
            CallResult::Park(park) => park,
            other => panic!("{method}: {other:?}"),
        });
        world.set_contact(agent, contact);
        let command = world.written.last().unwrap().clone();
        let entry = Entry { time_unix_nanos: NOW, session: None, command };
        let touched = before.apply(world.state.index(), Term(1), &entry).touched;
        assert!(world.web(&[]).meta.index > seen);
        for ((method, body), park) in blocked(seen).into_iter().zip(parks) {
            assert!(park.keys.iter().any(|key| touched.keys.contains(key)), "{method} after {agent} {contact:?}");
            assert!(matches!(world.call_bytes(method, &body), CallResult::Body(_)), "{method} after {agent}");
        }
    }
}

#[test]
fn a_live_instance_that_a_lookup_omits_does_not_hide_the_unconfirmed_ones() {
    let mut world = blue_is_silent();
    world.set_contact("c", Contact::MassSilent);
    let external = serde_json::json!({ "Node": "rds", "Address": "db.example", "Service": { "Service": "web" } });
    world.change_catalog("register", external);
    assert_eq!(world.by_nomad(""), "abcd");
}

#[test]
fn a_service_with_only_unconfirmed_instances_has_no_healthy_one() {
    let mut world = blue_is_silent();
    let counts = |world: &mut World| {
        let health = world.call_bytes("Holdfast.ServiceHealth", &map(&[])).body::<ServiceHealthResponse>().health;
        [health.listed, health.states.node_down, health.unconfirmed, health.unavailable]
    };
    assert_eq!(counts(&mut world), [1, 3, 0, 0]);
    world.set_contact("c", Contact::MassSilent);
    assert_eq!(counts(&mut world), [0, 4, 4, 1]);
}
