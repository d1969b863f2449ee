//! Data directories that are copied, emptied in part, moved away or used under sudo. `membership/operations.rs` has the common
//! cases under load.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use holdfast::client::{Client, Settings};
use holdfast::wire::body::query::GenericRequest;
use holdfast::wire::body::status::{ServerMembersResponse, ServersRequest, ServersResponse};

use crate::rig::cluster::{Cluster, Shape};
use crate::rig::eventually;

/// Adds a server that has a copy of another's data directory, and joins these servers.
fn add_copy(cluster: &mut Cluster, original: usize, join: &[usize]) -> usize {
    let copy = cluster.more();
    let [from, to] = [original, copy].map(|at| cluster.servers[at].setup.data_dir());
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
    cluster.servers[copy].join = Some(join.iter().map(|at| cluster.address(*at)).collect());
    copy
}

/// Returns the owners of everything in a folder.
fn owners(folder: &Path) -> Vec<u32> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let below = |path: &Path| if path.is_dir() { owners(path) } else { Vec::new() };
    paths.flat_map(|path| [vec![fs::metadata(&path).unwrap().uid()], below(&path)].concat()).collect()
}

#[test]
#[ignore = "takes long"]
fn a_server_whose_log_was_deleted_does_not_vote_until_it_has_it_again() {
    let mut cluster = Cluster::three();
    let leader = cluster.until_leader();
    let (emptied, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(behind);
    cluster.put(leader, "kept", 1).unwrap();
    [leader, emptied].into_iter().for_each(|at| cluster.kill(at));
    let data = cluster.servers[emptied].setup.data_dir();
    fs::remove_dir_all(data.join("raft")).unwrap();
    [emptied, behind].into_iter().for_each(|at| cluster.run(at));
    cluster.daemon(emptied).log.until("name=lost_entries");
    cluster.daemon(behind).log.until("name=no_leader");
    assert_eq!(cluster.leader_by(behind), None);
    cluster.run(leader);
    cluster.until_ready();
    cluster.until_held(emptied, "kept", 1);
    eventually("the removal of the marker", || (!data.join("lost-entries").exists()).then_some(()));
}

#[test]
fn a_copy_at_another_address_does_not_lead_relays_to_the_originals() {
    let mut cluster = Cluster::three();
    // The commit index reaches the disk with later entries.
    for number in 1..=3 {
        cluster.put(0, "shared", number).unwrap();
        cluster.until_held(2, "shared", number);
    }
    assert_eq!(cluster.stop(2), Some(0));
    let absent = cluster.more();
    let copy = add_copy(&mut cluster, 2, &[absent]);
    cluster.run(copy);
    let client = Client::new(Settings::new(cluster.daemon(copy).rpc.to_string()));
    eventually("the records of the originals", || {
        let known: ServerMembersResponse = client.call("Status.Members", &GenericRequest::default()).unwrap();
        (known.members.len() == 3).then_some(())
    });
    let table: ServersResponse = client.call("Holdfast.Servers", &ServersRequest::default()).unwrap();
    assert_eq!(
        table.servers.into_iter().map(|server| server.address).collect::<Vec<_>>(),
        [cluster.address(copy).to_string()]
    );
}

#[test]
#[ignore = "needs root"]
fn a_refused_copy_becomes_a_cluster_of_its_own_under_sudo() {
    assert!(rustix::process::geteuid().is_root(), "SKIP: needs root, to run a command on another user's folder");
    let mut cluster = Cluster::three();
    cluster.put(0, "shared", 1).unwrap();
    cluster.until_held(2, "shared", 1);
    let copy = add_copy(&mut cluster, 2, &[0, 1]);
    let data = cluster.servers[copy].setup.data_dir();
    cluster.run(copy);
    eventually("the marker", || data.join("duplicate").exists().then_some(()));
    cluster.kill(copy);
    assert!(Command::new("chown").args(["-R", "54321:54321"]).arg(&data).status().unwrap().success());
    let recovered = crate::rig::cli::program().args(["operator", "recover", "--yes"]).arg(&data).output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    assert!(owners(&data).iter().all(|owner| *owner == 54_321));
    cluster.servers[copy].join = Some(Vec::new());
    cluster.run(copy);
    eventually("a write at the copy", || cluster.put(copy, "shared", 2).ok());
    assert_eq!((cluster.get(0, "shared", ""), cluster.peers(0).len()), (Ok(Some(1)), 3));
    assert_eq!(cluster.stop(copy), Some(0));
    assert!(owners(&data).iter().all(|owner| *owner == 54_321));
}

#[test]
fn a_data_directory_that_is_moved_away_from_a_running_server_is_reported() {
    let cluster = Cluster::start(Shape::of(1));
    let data = cluster.servers[0].setup.data_dir();
    let aside = data.with_extension("aside");
    let is_logged = |line: &str| cluster.get(0, "any", "").is_ok() && cluster.daemon(0).log.count(line) > 0;
    fs::rename(&data, &aside).unwrap();
    eventually("a condition", || is_logged("began: name=data_dir_gone").then_some(()));
    fs::rename(&aside, &data).unwrap();
    eventually("its end", || is_logged("ended: name=data_dir_gone").then_some(()));
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn on_postgres_a_copy_stays_out_and_a_wiped_server_replaces_itself() {
    let database = crate::rig::postgres::Postgres::start();
    let tables = format!("[cluster.postgres]\nurl = {:?}", database.url());
    let mut cluster = Cluster::prepare(Shape::of(2).cluster("engine = \"postgres\"").tables(&tables));
    (0..2).for_each(|at| cluster.servers[at].join = Some(Vec::new()));
    cluster.run(0);
    cluster.until_ready();
    // The copy has no other server to ask, only the database.
    let copy = add_copy(&mut cluster, 0, &[]);
    cluster.run(copy);
    cluster.daemon(copy).log.until("began: name=duplicate_id severity=unavailable");
    assert_eq!(cluster.stop(0), Some(0));
    cluster.run(0);
    eventually("a write at the original", || cluster.put(0, "kept", 1).ok());
    assert_eq!(cluster.daemon(copy).log.count("leadership acquired"), 0);
    cluster.kill(copy);

    cluster.give_secret(1);
    cluster.run(1);
    cluster.until_voters(0, 2);
    let former = cluster.id_of(0, 1);
    cluster.kill(1);
    fs::remove_dir_all(cluster.servers[1].setup.data_dir()).unwrap();
    cluster.run(1);
    cluster.daemon(0).log.until("cluster changed: removing a server that another has replaced");
    cluster.until_voters(0, 2);
    assert_ne!(cluster.id_of(0, 1), former);
}
