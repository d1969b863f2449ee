//! Tests with data directories that Consul has written.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, mknodat};

use crate::agent::files;
use crate::agent::io::Registrations;
use crate::config::node::consul::ConsulFiles;
use crate::edge::consul::data_dir::{ConsulData, user_of};
use crate::edge::node::from_consul::Record;

const FILES: &str = r#"services = [{ name = "filed" port = 81 check { id = "filed-ttl" ttl = "1h" } },
    { name = "both" port = 82 }]"#;

#[test]
fn registrations_keep_their_tokens_results_and_maintenance() {
    assert_recording_is_read("tests/consul/data-1.16.4", 1_799_539_649_000);
    assert_recording_is_read("tests/consul/data-1.7.3", 1_799_079_631_000);
}

/// Each version has got the same calls. `renewed_at` is the time of the last one for the check `api-ttl`.
fn assert_recording_is_read(dir: &str, renewed_at: i64) {
    let data = ConsulData::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), true).unwrap();
    let losses: String = data.losses.iter().map(|loss| &*loss.text).collect();
    assert_eq!((data.losses.len(), &*data.tokens.default), (2, "default-secret"), "{losses}");
    assert!(losses.contains("\"px\" is lost: Kind: the service mesh") && losses.contains("never accepted over HTTP"));
    let read = vec![(PathBuf::from("a.hcl"), files::parse(FILES, "web1"))];
    let files = ConsulFiles::default().updated(read, (&[], &[]));
    let (node, mut saved, mut orders) = (("web1", &files.services[..], &[][..]), Registrations::default(), Vec::new());
    assert_eq!(data.handover.apply(node, &mut saved, &mut orders).len(), 0);
    let with_id = |id: &str| saved.0.services.iter().find(|one| one.id == id).unwrap();

    let api = with_id("api-1");
    assert_eq!((&*api.name, &*api.token, api.extras.weights), ("api", "root-secret", Some([3, 1])));
    let [ttl, alias, http] = &api.checks[..] else { panic!("{}", api.checks.len()) };
    assert_eq!((ttl.is_warning, &*ttl.output, ttl.renewed_at), (true, "slow", renewed_at));
    assert_eq!((&*alias.alias_service, &*alias.alias_token), ("resting", "root-secret"));
    assert_eq!((&*http.id, &*http.method, http.timeout_millis), ("service:api-1:2", "POST", 1500));
    assert_eq!((with_id("both").port, with_id("job").checks.len()), (83, 0));
    assert_eq!(["", "resting", "filed"].map(|id| with_id(id).maintenance.clone().unwrap()), ["kernel", "disk", "move"]);
    assert!(with_id("").checks[0].is_passing && with_id("filed").checks[1].id == "extra");
    assert_eq!((&*saved.0.files.ttls[0].id, orders.len()), ("filed-ttl", 0));

    let before = saved.clone();
    assert_eq!(data.handover.apply(node, &mut saved, &mut orders).len(), 0);
    assert!(saved == before);

    // Without a program's check, the instance stays the file's.
    let (mut handover, mut saved) = (data.handover, Registrations::default());
    handover.services.retain(|one| one.id == "filed" && one.checks.is_empty());
    assert_eq!(handover.apply(node, &mut saved, &mut orders).len(), 0);
    assert!(saved.0.services.is_empty() && orders[0].reason == "move" && orders[0].id.as_deref() == Some("filed"));
    let lost = handover.apply(("web1", &[], &[]), &mut saved, &mut orders);
    assert_eq!(
        Vec::from_iter(lost.iter().map(|loss| &loss.text)),
        [
            "the maintenance of \"filed\" is lost: Unknown service ID \"filed\". Ensure that the service ID is passed, not \
          the service name."
        ]
    );
}

#[test]
fn a_damaged_file_is_a_loss_and_an_open_snapshot_shows_a_running_consul() {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in
        [("services/ab", "{\"Token\": \"hunter2"), ("services/cd-1.tmp", ""), ("serf/local.snapshot", "")]
    {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, text)).unwrap();
    }
    fs::write(dir.path().join("acl-tokens.json"), "hunter2").unwrap();
    let losses = ConsulData::read(dir.path(), false).unwrap().losses;
    assert!(
        losses.len() == 1 && losses[0].text.ends_with("services/ab is damaged, so its contents are lost"),
        "{losses:?}"
    );
    assert!(ConsulData::read(dir.path(), true).is_err_and(|why| why.contains("acl-tokens.json is damaged")));
    assert_eq!(user_of(dir.path()), None);
    let _open = fs::File::open(dir.path().join("serf/local.snapshot")).unwrap();
    assert!(user_of(dir.path()).is_some());
}

#[test]
fn format_1_of_the_record_is_read() {
    let (dir, text) = (tempfile::tempdir().unwrap(), include_str!("../../../../tests/released/node/from-consul-1"));
    let read = |text: &str| {
        fs::write(dir.path().join("from-consul.json"), text).unwrap();
        Record::read(dir.path())
    };
    let record = read(text).unwrap().unwrap();
    let pending = record.pending.unwrap();
    assert_eq!((record.has_taken, &*record.tokens.default), (true, "d"));
    assert_eq!((&*pending.services[0].token, pending.ttls[0].expires), ("s", 9));
    assert!(read(&text.replacen('1', "2", 1)).is_err_and(|why| why.contains("from a newer version")));
}

#[test]
fn no_link_is_followed_and_no_pipe_is_read() {
    let [dir, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (dir, target) = (dir.path(), other.path().join("ab"));
    fs::write(&target, r#"{"default": "d", "Service": {"ID": "a", "Service": "a"}}"#).unwrap();
    for name in ["services", "checks", "checks/state"] {
        symlink(other.path(), dir.join(name)).unwrap();
        assert!(ConsulData::read(dir, true).is_err_and(|why| why.contains(&format!("{name} is no directory"))));
        fs::remove_file(dir.join(name)).and_then(|()| fs::create_dir(dir.join(name))).unwrap();
    }
    symlink(&target, dir.join("services/ab")).unwrap();
    mknodat(CWD, dir.join("services/cd"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let data = ConsulData::read(dir, true).unwrap();
    assert!(data.handover.services.is_empty());
    assert_eq!(data.losses.iter().filter(|loss| loss.text.contains("is damaged")).count(), 2);
    symlink(&target, dir.join("acl-tokens.json")).unwrap();
    assert!(ConsulData::read(dir, true).is_err_and(|why| why.contains("acl-tokens.json is damaged")));
}
