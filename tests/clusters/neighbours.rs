//! Servers of this version and of the released one in one cluster, and one's data under the other, on both engines: an
//! upgrade is done server by server, under load, and callers do not notice.
//!
//! `HOLDFASTD_PREVIOUS` names the released program. A plain `cargo test` ignores these tests, because it has to be built
//! first. `tests/run` does that, and so does:
//!
//! ```text
//! HOLDFASTD_PREVIOUS=$(tests/released/build) cargo test --features postgres --test clusters -- --ignored neighbours::
//! ```

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::cluster_rig::load::Work;
use crate::cluster_rig::{Cluster, Load, Shape};
use crate::rig::nodes::{id, registration};
#[cfg(feature = "postgres")]
use crate::rig::postgres::Postgres;
use crate::rig::talk::call_once;
use crate::rig::{Setup, eventually, json};

/// Far above what a change of leader may take, for a machine with other work.
const GAP_MAX: Duration = Duration::from_secs(10);

fn previous() -> PathBuf {
    env::var_os("HOLDFASTD_PREVIOUS").expect("SKIP: HOLDFASTD_PREVIOUS does not name the released program").into()
}

/// Starts a server with this program, or with the one under test.
fn run(cluster: &mut Cluster, at: usize, program: Option<&Path>) {
    cluster.servers[at].setup = cluster.servers[at].setup.clone().program(program);
    cluster.run(at);
}

/// Stops a server in order and starts it again on its data, while the others go on serving the load.
fn restart(cluster: &mut Cluster, load: &Load, at: usize, program: Option<&Path>) {
    assert_eq!(cluster.stop(at), Some(0));
    load.until_more(20);
    run(cluster, at, program);
    cluster.until_ready();
}

/// Writes a variable and registers a node through each server, and checks that every server gets both.
fn assert_all_serve(cluster: &Cluster, load: &Load, step: u64) {
    load.until_more(50);
    for asked in cluster.running() {
        let mark = 100 * step + asked as u64;
        let (path, node) = (format!("mixed/{step}/{asked}"), id(mark));
        cluster.put(asked, &path, mark).unwrap();
        call_once(cluster.daemon(asked).rpc, "Node.Register", &registration(&node)).ok();
        for held in cluster.running() {
            cluster.until_held(held, &path, mark);
            let query = json!({ "Region": "global", "NodeID": node });
            assert_eq!(call_once(cluster.daemon(held).rpc, "Node.GetNode", &query).ok()["Node"]["ID"], node);
        }
    }
}

/// Upgrades a cluster of released servers under load. Each version leads the other on the way: `make_leader` gives the
/// leadership to the server that is upgraded first.
fn upgrade(mut cluster: Cluster, make_leader: impl FnOnce(&mut Cluster, &Load, usize)) {
    cluster.until_ready();
    let load = Load::start(&cluster, Work::through(&cluster.running()));
    load.until_more(50);

    let first = cluster.running_but(cluster.until_leader())[0];
    restart(&mut cluster, &load, first, None);
    assert_all_serve(&cluster, &load, 1);

    make_leader(&mut cluster, &load, first);
    assert_all_serve(&cluster, &load, 2);

    for (at, step) in cluster.running_but(first).into_iter().zip(3..) {
        restart(&mut cluster, &load, at, None);
        assert_all_serve(&cluster, &load, step);
    }
    let report = load.finish();
    eprintln!("{}", report.line("upgrade"));
    report.assert_sound(GAP_MAX);
    assert_eq!((report.unknown, report.unanswered), (0, 0), "every call is answered, and every write has an outcome");
}

// R6.19
#[test]
#[ignore = "needs the released program: run it by tests/run"]
fn a_cluster_is_upgraded_server_by_server_under_load() {
    let previous = previous();
    let mut cluster = Cluster::prepare(Shape::of(3));
    (0..3).for_each(|at| run(&mut cluster, at, Some(&previous)));
    upgrade(cluster, |cluster, _, at| {
        let id = cluster.id_of(at, at);
        eventually("the upgraded server's lead", || {
            cluster.daemon(at).holdfast(&["operator", "raft", "transfer-leadership", &id]);
            (cluster.until_leader() == at).then_some(())
        });
    });
}

// R6.19
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs the released program: run it by tests/run"]
fn a_cluster_on_postgres_is_upgraded_server_by_server_under_load() {
    let previous = previous();
    let database = Postgres::start();
    let tables = format!("[cluster.postgres]\nurl = {:?}", database.url());
    let mut cluster = Cluster::prepare(Shape::of(2).cluster("engine = \"postgres\"").tables(&tables));
    run(&mut cluster, 0, Some(&previous));
    cluster.until_ready();
    cluster.give_secret(1);
    run(&mut cluster, 1, Some(&previous));
    cluster.daemon(1).log.until("keys that were missing are on this server now");
    upgrade(cluster, |cluster, load, at| {
        // A leader that stops releases its lease, and only one server is there to take it.
        let other = cluster.running_but(at)[0];
        restart(cluster, load, other, Some(&previous));
        assert_eq!(cluster.until_leader(), at);
    });
}

/// Kills a released server after a write, and reads it from this version.
fn assert_data_is_opened(previous: &Path, config: &str) {
    let setup = Setup::new(config).filter("info");
    let daemon = setup.clone().program(Some(previous)).start();
    daemon.holdfast(&["var", "put", "app/db", "user=web"]).ok();
    drop(daemon);
    let daemon = setup.start();
    assert_eq!(daemon.holdfast(&["var", "get", "--item", "user", "app/db"]).ok().trim_end(), "web");
}

// R6.20
#[test]
#[ignore = "needs the released program: run it by tests/run"]
fn the_data_of_the_version_before_is_opened() {
    assert_data_is_opened(&previous(), "");
}

// R6.20
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs the released program: run it by tests/run"]
fn the_database_of_the_version_before_is_opened() {
    let previous = previous();
    let database = Postgres::start();
    assert_data_is_opened(&previous, &database.tables(""));
}
