//! Compatibility with earlier releases on both engines: mixed-version clusters, and opening a release's data. Clients
//! must not notice a rolling upgrade under load.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::rig::cluster::clock::YEAR;
use crate::rig::cluster::load::Work;
use crate::rig::cluster::secured::until_whole;
use crate::rig::cluster::{Cluster, Load, Server, Shape};
use crate::rig::nodes::{id, registration};
#[cfg(feature = "postgres")]
use crate::rig::postgres::Postgres;
use crate::rig::rpc::call_once;
use crate::rig::{Setup, eventually, json, released, require, throughout, until};

/// The longest allowed interruption of service. It far exceeds a leader election, to allow for a busy test machine.
const GAP_MAX: Duration = Duration::from_secs(10);
/// Long enough for a leader to correct the calendar (the cluster's wall-clock time) several times.
const CORRECTION_TIME: Duration = Duration::from_secs(2);

/// Starts a server with this program, or with the one under test.
fn run(cluster: &mut Cluster, at: usize, program: Option<&Path>) {
    cluster.servers[at].setup = cluster.servers[at].setup.clone().program(program);
    cluster.run(at);
}

/// Stops a server gracefully and restarts it on its data, while the others keep serving the load.
fn restart(cluster: &mut Cluster, load: &Load, at: usize, program: Option<&Path>) {
    assert_eq!(cluster.stop(at), Some(0));
    load.until_more(20);
    run(cluster, at, program);
    cluster.until_ready();
}

/// Writes a variable and registers a node through each server, and checks that every server gets both.
fn assert_all_serve(cluster: &Cluster, load: &Load, step: u64) {
    load.until_more(50);
    for via in cluster.running() {
        let mark = 100 * step + via as u64;
        let (path, node) = (format!("mixed/{step}/{via}"), id(mark));
        cluster.put(via, &path, mark).unwrap();
        call_once(cluster.daemon(via).rpc, "Node.Register", &registration(&node)).ok();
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

    let var = |cluster: &Cluster, at: usize, line: &str| {
        cluster.daemon(at).holdfast(&["var", "--json"].into_iter().chain(line.split(' ')).collect::<Vec<_>>()).json()
    };
    var(&cluster, first, "put undone k=lost");
    var(&cluster, first, "put --force undone k=kept");
    assert_eq!(var(&cluster, first, "history undone")["versions"].as_array().unwrap().len(), 1);

    for (at, step) in cluster.running_but(first).into_iter().zip(3..) {
        restart(&mut cluster, &load, at, None);
        assert_all_serve(&cluster, &load, step);
    }
    var(&cluster, first, "put --force undone k=wrong");
    var(&cluster, first, "undo undone");
    assert_eq!(var(&cluster, first, "get undone")["items"]["k"], "kept", "the history begins with the replaced value");

    let report = load.finish();
    eprintln!("{}", report.line("upgrade"));
    report.assert_sound(GAP_MAX);
    assert_eq!((report.unknown, report.unanswered), (0, 0), "every call is answered, and every write has an outcome");
}

// R6.19
#[test]
#[ignore = "needs an earlier release"]
fn a_cluster_is_upgraded_server_by_server_under_load() {
    let previous = released::latest();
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
#[ignore = "needs an earlier release"]
fn a_cluster_on_postgres_is_upgraded_server_by_server_under_load() {
    let previous = released::latest();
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

/// Stops a host's server and starts this version on its data.
fn upgrade_host(cluster: &mut Cluster, at: usize) {
    cluster.servers[at].stop();
    cluster.servers[at].setup = cluster.servers[at].setup.clone().program(None);
    cluster.run(at);
    until_whole(&cluster.servers);
}

/// Writes until all servers have computed a digest at the same new index, and asserts that the digests are equal.
#[track_caller]
fn assert_digests_agree(hosts: &[Server]) {
    let digest = |host: &Server| {
        let stats = &host.get("/v1/agent/self")?["stats"]["holdfast"];
        Ok((stats["digest_index"].as_str().unwrap().parse::<u64>().unwrap(), stats["digest"].clone()))
    };
    let digests = || hosts.iter().map(digest).collect::<Result<Vec<_>, String>>();
    let before = until("the digests", digests).iter().map(|(index, _)| *index).max().unwrap();
    let after = until("new digests at one index", || {
        hosts[0].put("calendar/filler")?;
        let all = digests()?;
        require(all.iter().all(|(index, _)| *index > before && *index == all[0].0), &all).map(|()| all)
    });
    assert!(after.iter().all(|digest| *digest == after[0]), "{after:?}");
}

/// Moves the cluster's calendar a year ahead with a write under a wrong clock, on a release that cannot correct it.
/// Then upgrades the servers one at a time.
fn upgrade_spoiled(mut cluster: Cluster) {
    let program = released::before_calendar_correction();
    for host in &mut cluster.servers {
        host.setup = host.setup.clone().program(Some(&program));
    }
    cluster.shape.cluster.insert_str(0, "digest_entries = 5\n");
    cluster.fake_clocks();
    cluster.bootstrap();
    cluster.set_clocks_ahead(YEAR);
    // The first writes may still get the right date.
    let spoiled = until("a write under the wrong clock", || {
        let var = cluster.servers[0].put("calendar/spoiled")?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs().cast_signed();
        require(var["ModifyTime"].as_i64().unwrap() / 1_000_000_000 > now + YEAR / 2, &var).map(|()| var)
    });
    cluster.set_clocks_ahead(0);
    // The cluster's time does not advance without a leader, so it is only roughly a year ahead.
    let assert_spoiled = |host: &Server| {
        let var = until("a write", || host.put("calendar/dated"));
        assert!(var["ModifyTime"].as_i64() >= spoiled["ModifyTime"].as_i64(), "the calendar was corrected early");
    };
    assert_spoiled(&cluster.servers[0]);
    (0..2).for_each(|at| upgrade_host(&mut cluster, at));
    assert_spoiled(&cluster.servers[0]);

    // After their restart, the upgraded servers have never heard from the released one.
    cluster.servers[2].stop();
    cluster.servers[..2].iter_mut().for_each(|host| host.daemon = None);
    (0..2).for_each(|at| cluster.run(at));
    assert_spoiled(&cluster.servers[0]);
    throughout(CORRECTION_TIME, || assert_spoiled(&cluster.servers[0]));
    let lock = |cluster: &Cluster, verb| {
        until("a call on a lock", || cluster.servers[0].lock(verb, "own/lock", "6f1c2a34-9d0b-4e57-8a21-3c5d7e9f0b12"))
    };
    cluster.snapshot("save").ok();
    lock(&cluster, "acquire");
    let refusal = cluster.snapshot("restore").failed(1);
    assert!(refusal.contains("all servers must run this version first"), "{refusal}");
    lock(&cluster, "release");

    // The released server cannot get past an entry with a command that it does not know.
    cluster.run(2);
    until_whole(&cluster.servers);
    throughout(CORRECTION_TIME, || assert_spoiled(&cluster.servers[0]));
    assert_digests_agree(&cluster.servers);

    upgrade_host(&mut cluster, 2);
    let host = &cluster.servers[0];
    until("the calendar to be corrected", || {
        let var = host.put("calendar/dated")?;
        require(var["ModifyTime"].as_i64() < spoiled["ModifyTime"].as_i64(), var)
    });
    host.assert_dates_ahead(0);
    host.assert_token_stays(&host.token_with_ttl());
    assert_eq!(until("a read", || host.get("/v1/var/calendar/spoiled")), spoiled);
    assert_digests_agree(&cluster.servers);
}

#[test]
#[ignore = "needs an earlier release"]
fn a_spoiled_calendar_is_corrected_once_the_last_server_is_upgraded() {
    upgrade_spoiled(Cluster::secured());
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn a_spoiled_calendar_on_postgres_is_corrected_once_the_last_server_is_upgraded() {
    upgrade_spoiled(Cluster::secured().on_postgres());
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
#[ignore = "needs an earlier release"]
fn data_directory_of_earlier_releases_opens() {
    for program in [released::latest(), released::before_calendar_correction()] {
        assert_data_is_opened(&program, "");
    }
}

// R6.20
#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn database_of_earlier_releases_opens() {
    for program in [released::latest(), released::before_calendar_correction()] {
        let database = Postgres::start();
        assert_data_is_opened(&program, &database.tables(""));
    }
}

#[test]
#[ignore = "needs an earlier release"]
fn a_released_server_is_not_added_to_a_cluster_whose_data_it_cannot_read() {
    let mut cluster = Cluster::three();
    let is_converted = |at: usize| cluster.daemon(at).log.count("secrets are stored as digests") > 0;
    eventually("the conversion", || (0..3).any(is_converted).then_some(()));
    let leader = cluster.until_leader();
    let late = cluster.more();
    run(&mut cluster, late, Some(&released::before_secret_digests()));
    cluster.daemon(leader).log.until("a server is not added until it is upgraded to this version: name=s4");
    assert_eq!(cluster.peers(leader).len(), 3);
    cluster.kill(late);
    run(&mut cluster, late, None);
    eventually("a fourth member", || (cluster.peers(leader).len() == 4).then_some(()));
}
