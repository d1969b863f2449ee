//! Tests of Consul's files, from their text to the definitions that the agent runs.

use std::path::PathBuf;
use std::time::Duration;

use super::*;
use crate::base::service::{CheckDefinition, CheckKind, CheckStatus, Probe};
use crate::config::node::consul::{ConsulFiles, Fate};

fn after(before: &ConsulFiles, files: &[(&str, &str)]) -> ConsulFiles {
    let read = files.iter().map(|(name, text)| (PathBuf::from(name), parse(text, "n1")));
    before.updated(read.collect(), (&[], &[]))
}

pub(super) fn one(text: &str) -> ConsulFiles {
    after(&ConsulFiles::default(), &[("a", text)])
}

fn ids(checks: &[CheckDefinition]) -> Vec<&str> {
    checks.iter().map(|check| check.id.as_str()).collect()
}

/// Returns a line for each part that is lost or has a fault.
pub(super) fn problems(files: &ConsulFiles) -> String {
    let lines = files.notes.iter().filter_map(|note| match &note.fate {
        Fate::Lost(why) | Fate::Fault(why) => Some(format!("{}: {why}\n", note.place.position())),
        _ => None,
    });
    lines.collect()
}

#[test]
fn a_repeated_key_adds_to_a_list_in_hcl_and_replaces_everything_in_json() {
    let hcl = one("service { name = \"a\" tags = [\"x\"] tags = [\"y\"] }").services;
    assert_eq!(hcl[0].tags, ["x", "y"]);
    let json = one(r#"{"service": {"name": "gone"}, "service": {"name": "b", "tags": ["x"], "tags": ["y"],
        "meta": {"a": "1"}, "meta": {"b": "2"}, "check": {"id": "c1", "ttl": "1h"}, "check": {"id": "c2", "ttl": "1h"}}}"#);
    let [service] = &json.services[..] else { panic!("{:?}", json.services) };
    assert_eq!((&service.tags[..], ids(&service.checks)), (&["y".to_owned()][..], vec!["c2"]));
    assert_eq!(service.details().unwrap().meta.len(), 1);
}

#[test]
fn all_spellings_give_the_same_service() {
    let snake = r#"{"service": {"name": "web", "port": 80, "tags": ["a"], "meta": {"port": "1", "b": "true"},
        "enable_tag_override": true, "token": "", "weights": {"passing": 1, "warning": 3},
        "tagged_addresses": {"lan": {"address": "192.0.2.1", "port": 81}},
        "check": {"http": "http://localhost:80/", "interval": "5s", "header": {"Port": ["1"]}}}}"#;
    let expected = one(snake).services;
    let details = expected[0].details().unwrap();
    assert_eq!((&*details.id, expected[0].port, details.extras.weights), ("web", 80, Some([1, 3])));
    assert_eq!((ids(&expected[0].checks), details.token.0.as_str()), (vec!["service:web"], ""));
    for text in [
        r#"{"Services": [{"Name": "web", "ID": "", "Address": "0.0.0.0", "Port": 80, "Tags": ["a"], "Meta": [{"port": "1", "b": "true"}],
            "EnableTagOverride": true, "Weights": {"Warning": 3}, "Check": {}, "Connect": null,
            "TaggedAddresses": [{"lan": [{"Address": "192.0.2.1", "Port": 81}]}],
            "Checks": [{"HTTP": "http://:80/", "Interval": "5s", "Header": {"Port": ["1"]}, "Status": "failing"}]}]}"#,
        "# The shop.\r\nservices { /*/ */\r\n name = \"w\\145b\"\r\n port = 0x50\r\n tags = [\"a\",]\r\n meta { port = 1 }\r\n\
         meta { b = true }\r\n enableTagOverride = true\r\n weights = { warning = 3 }\r\n\
         tagged_addresses \"lan\" { address = \"192.0.2.1\", port = 81 }\r\n\
         \"check\" = { service_id = \"x\", http = \"http://localhost:80/\", interval = \"5s\"\r\n\
         header { Port = [\"1\"] } }\r\n}\r\n",
    ] {
        assert_eq!(one(text).services, expected, "{text}");
        assert!(
            problems(&one(text)).lines().all(|it| it.contains(": enable_tag_override: ") || it.contains(": status: "))
        );
    }
}

#[test]
fn checks_find_their_owners_across_files_and_none_leaves_a_service_unchecked() {
    let files = after(
        &ConsulFiles::default(),
        &[
            ("a", r#"checks = [{ service_id = "db", name = "lag", ttl = "1m" }, { name = "disk", ttl = "1m" }]"#),
            ("b", r#"service { name = "db" checks { ttl = "1s" } check { ttl = "2s", status = "passing" } }"#),
            ("c", "service { name = \"x\" port = 1 }\nservice { name = \"x\" check { id = \"lag\" ttl = \"1s\" } }"),
            ("d", "\ncheck { service_id = \"gone\" name = \"y\" ttl = \"1s\" }"),
        ],
    );
    let [db, x] = &files.services[..] else { panic!("{files:?}") };
    assert_eq!((ids(&db.checks), ids(&files.checks)), (vec!["lag", "service:db:1", "service:db:2"], vec!["disk"]));
    assert_eq!(
        [db.checks[0].saved.status, db.checks[2].saved.status],
        [CheckStatus::Critical, CheckStatus::Passing].map(Some)
    );
    assert_eq!((x.port, ids(&x.checks)), (0, vec!["lag:x"]));
    let expected = "c:1: a later definition has the same ID\nd:2: none of these files defines its service \"gone\"\n";
    assert_eq!(problems(&files), expected);
}

#[test]
fn a_renamed_check_keeps_within_the_length_of_an_id() {
    let id = "c".repeat(256);
    let service = |name| format!("service {{ name = \"{name}\" check {{ id = \"{id}\" ttl = \"1s\" }} }}\n");
    let files = one(&[service("a"), service("b")].concat());
    let all: Vec<_> = files.services.iter().flat_map(|one| ids(&one.checks)).collect();
    assert_eq!(all, [id.clone(), format!("{}:2", &id[2..])]);
}

#[test]
fn a_check_that_cannot_run_stays_with_its_service() {
    for (fields, cause) in [
        (r#"docker_container_id = "a" shell = "sh" args = ["x"] interval = "1s""#, "Docker"),
        (r#"udp = "a:1" interval = "1s""#, "UDP"),
        (r#"h2ping = "a:1" h2ping_use_tls = true interval = "1s""#, "HTTP/2"),
        (r#"script = "x" interval = "1s""#, "a list in args"),
        (r#"tcp = "a:1" status = "passing""#, "Interval"),
        (r#"args = ["x"] ttl = "1s""#, "needs an interval"),
        (r#"http = "u:hunter2@a" interval = "1s""#, "HTTP: "),
        (r#"alias_service = "web""#, "follow itself"),
    ] {
        let files = one(&format!("service {{ name = \"web\"\n check {{ {fields} }} }}"));
        let (kind, said) = (&files.services[0].checks[0].kind, problems(&files));
        assert!(matches!(kind, CheckKind::Unserved(why) if why.contains(cause)), "{fields}: {kind:?}");
        assert!(said.starts_with("a:2: ") && !said.contains("hunter2"), "{said}");
    }
    let many = one(&format!("service {{ name = \"web\" {} }}", "checks { ttl = \"1s\" } ".repeat(600)));
    assert_eq!(many.services[0].checks.iter().filter_map(CheckDefinition::ttl).count(), 600);
}

#[test]
fn a_command_has_consuls_timeout_and_the_mesh_is_left_out() {
    let files = one(
        "service { name = \"a\" connect { sidecar_service {} } check { args = [\"x\", \"y\"] interval = \"1s\" } }\n\
         service { name = \"b\" kind = \"connect-proxy\" proxy { destination_service_name = \"a\" } }",
    );
    let [only] = &files.services[..] else { panic!("{files:?}") };
    let check = only.checks[0].probe().unwrap();
    assert_eq!((&check.probe, check.timeout), (&Probe::Command(vec!["x".into(), "y".into()]), Duration::from_secs(30)));
    assert_eq!(problems(&files), "a:1: Connect: the service mesh is not served\na:2: the service mesh is not served\n");
}

#[test]
fn a_broken_file_names_its_line_and_keeps_its_last_good_version() {
    let good = after(&ConsulFiles::default(), &[("a", "service { name = \"web\" }")]);
    for (text, start) in [
        ("service {\n name = \"web\"\n prot = 80\n}", "line 3: the field \"prot\" is not served"),
        ("{\"services\": [{\"name\": \"a\"},\n{\"name\": \"b\",\n\"port\": 70000}]}", "line 3: Port must be"),
        ("service {\n name = \"web\"\n check {\n ttl = 10\n}\n}", "line 4: TTL is an invalid duration"),
        ("\nservice { port = 1 }", "line 2: Name: "),
        ("service \"web\" { port = 1 }", "line 1: service must be an object without a label"),
        ("check { id = \"serfHealth\" ttl = \"1s\" }", "line 1: ID: "),
        ("service {\n token = 4hunter2 }", "At 2:10: this is no number"),
        ("service { name = \"a\"\n token hunter2 check { ttl = \"1s\" } }", "line 2: Token must be a string"),
        ("{\"service\": {\n\"name\": \"web\",}}", "trailing comma at line 2"),
        (&"service { name = \"a\" }\n".repeat(16_385), "line 16385: a file has at most 16384 definitions"),
    ] {
        let files = after(&good, &[("a", text), ("b", text), ("c", "service { name = \"db\" }")]);
        let names: Vec<&str> = files.services.iter().map(|one| &*one.name).collect();
        let said = problems(&files);
        assert!(said.starts_with(&format!("a: {start}")) && !said.contains("hunter2"), "{said}");
        assert!(said.contains("; its last good version stays in use\nb: ") && said.ends_with("; it is skipped\n"));
        assert_eq!(names, ["web", "db"]);
    }
    assert_eq!(after(&good, &[]), ConsulFiles::default());
}

#[test]
fn an_instance_gets_the_address_of_its_host_and_the_namespace_of_the_servers() {
    let instances = one("service { name = \"web\" address = \"shop.example.org\" }").services;
    let setup = NodeSetup { instances: instances.into_iter().map(Arc::new).collect(), ..crate::agent::tests::setup() };
    let (mut info, address) = (FileInfo::default(), Some(IpAddr::from([192, 0, 2, 1])));
    let state = |info: &FileInfo| {
        let last = info.configured(&setup).pop().unwrap();
        (last.namespace.clone(), last.address, last.details().unwrap().extras.is_unresolved)
    };
    assert_eq!(state(&info), ("default".to_owned(), None, true));
    let changes = ["other", "shop.example.org", "shop.example.org"].map(|it| info.set_address(&setup, it, address));
    info.namespace = Some("shop".to_owned());
    assert_eq!((changes, state(&info)), ([false, true, false], ("shop".to_owned(), address, false)));
}

#[test]
fn a_skipped_file_names_the_instances_that_lose_a_check() {
    let files = after(
        &ConsulFiles::default(),
        &[
            ("a", "check { service_id = \"web\" name = \"x\" ttl = 1 }\n# service_id = \"old\""),
            ("b", r#"{"checks": [{"ServiceID": "db", "TTL": "1s"}, {"serviceId" : "api",}]"#),
            ("c", "check { service_id = \"vault\" name = \"y\" ttl = \"1s\" }"),
        ],
    );
    assert_eq!(files.unchecked.keys().collect::<Vec<_>>(), ["api", "db", "vault", "web"]);
    assert_eq!(after(&files, &[("c", "check { ttl = ")]).unchecked.keys().collect::<Vec<_>>(), ["vault"]);
    for (text, of_node) in [
        ("service { name = \"a\" }\ncheck { name = \"disk\" tiemout = \"1s\" }", 1),
        ("// The disk.\n{ \"Checks\": [{", 1),
        ("service { name = \"a\" check { tiemout = \"1s\" } }", 0),
        ("service { name = \"a\" check {", 0),
    ] {
        assert_eq!(ids(&one(text).checks), vec!["_unchecked:"; of_node], "{text}");
    }
}

#[test]
fn the_removal_of_a_critical_service_is_named_as_lost() {
    let files = one(r#"service { name = "a" check { ttl = "1s" deregister_critical_service_after = "1m" } }"#);
    assert!(problems(&files).starts_with("a:1: deregister_critical_service_after: "), "{files:?}");
    assert_eq!(files.services, one(r#"service { name = "a" check { ttl = "1s" } }"#).services);
}
