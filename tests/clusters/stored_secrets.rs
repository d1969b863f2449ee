//! A cluster of a release that stores secrets is upgraded under load, and then no backup contains one that still works.

use std::fs;

use holdfast::internal::wire::archive;

use crate::rig::cluster::secured::until_whole;
use crate::rig::cluster::{Cluster, Server};
use crate::rig::{Value, json, released, require, until};

/// A token, a session of that token, and a lock that is acquired in the session.
struct Client {
    token: String,
    accessor: String,
    session: String,
    key: Vec<u8>,
    path: String,
    lock: String,
}

impl Client {
    fn new(host: &Server, path: &str) -> Client {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let made = until("a token", || host.json("POST", "/v1/acl/token", r#"{"Type":"management"}"#));
        let opened = until("a session", || host.json("POST", "/v1/holdfast/session", r#"{"TTL":"1h"}"#));
        let key = text(&opened["Key"]);
        let mut client = Client {
            token: text(&made["SecretID"]),
            accessor: text(&made["AccessorID"]),
            session: format!("{}:{key}", opened["ID"]),
            key: (0..key.len()).step_by(2).map(|at| u8::from_str_radix(&key[at..at + 2], 16).unwrap()).collect(),
            path: path.to_owned(),
            lock: String::new(),
        };
        client.lock = client.acquire(host);
        client
    }

    /// Sends the session's first write, or repeats it.
    fn acquire(&self, host: &Server) -> String {
        let headers = format!("{}\r\nX-Holdfast-Session: {}\r\nX-Holdfast-Sequence: 1", self.token, self.session);
        let (target, body) = (format!("/v1/var/{}?lock-acquire", self.path), json!({ "Lock": { "TTL": "1h" } }));
        until("a lock", || {
            let (status, text) = host.request_with_token(&headers, "PUT", &target, &body.to_string());
            require(status == 200, &text)?;
            Ok(serde_json::from_str::<Value>(&text).unwrap()["Lock"]["ID"].as_str().unwrap().to_owned())
        })
    }

    fn secrets(&self) -> [Vec<u8>; 3] {
        [self.token.clone().into(), self.lock.clone().into(), self.key.clone()]
    }
}

fn found(secrets: &[Vec<u8>], bytes: &[u8]) -> usize {
    secrets.iter().filter(|secret| bytes.windows(secret.len()).any(|part| part == *secret)).count()
}

fn saved_state(cluster: &Cluster) -> Vec<u8> {
    let file = cluster.folder().join("saved.snap");
    let _ = fs::remove_file(&file);
    cluster.snapshot("save").ok();
    archive::read(&fs::read(file).unwrap()).unwrap().1
}

/// Returns the secrets from before the upgrade, and those from after it.
fn upgrade(cluster: &mut Cluster) -> [Vec<Vec<u8>>; 2] {
    let program = released::before_secret_digests();
    cluster.servers.iter_mut().for_each(|host| host.setup = host.setup.clone().program(Some(&program)));
    cluster.bootstrap();
    let old = Client::new(&cluster.servers[0], "secrets/old");
    let before = [&old.secrets()[..], &[cluster.token().into()]].concat();
    assert_eq!(found(&before, &saved_state(cluster)), before.len(), "the search finds what the release stores");

    let bench = cluster.start_bench(&cluster.health_option());
    for at in 0..3 {
        cluster.servers[at].stop();
        cluster.servers[at].setup = cluster.servers[at].setup.clone().program(None);
        cluster.run(at);
        until_whole(&cluster.servers);
        assert_eq!(old.acquire(&cluster.servers[at]), old.lock);
    }
    until("the conversion", || require(found(&before, &saved_state(cluster)) == 0, "secrets"));
    cluster.until_bench_advances();
    cluster.finish_bench(bench);

    // The servers' own sessions may be from before the conversion too.
    for host in &cluster.servers {
        let lock = host.json("PUT", &format!("/v1/var/secrets/{}?lock-acquire", host.name), "{}").unwrap();
        assert_eq!(lock["Lock"]["ID"].as_str().map(str::len), Some(36));
    }
    let new = Client::new(&cluster.servers[1], "secrets/new");
    for (host, client) in cluster.servers.iter().flat_map(|host| [(host, &old), (host, &new)]) {
        assert_eq!(client.acquire(host), client.lock);
        until("a renewal", || host.lock("renew", &client.path, &client.lock));
        let read = until("the token", || host.get(&format!("/v1/acl/token/{}?stale", client.accessor)));
        assert_eq!(read["SecretID"], client.token);
    }
    let after = new.secrets().to_vec();
    assert_eq!(found(&[&before[..], &after].concat(), &saved_state(cluster)), 0);
    [before, after]
}

#[test]
#[ignore = "needs an earlier release"]
fn after_an_upgrade_no_snapshot_and_no_entry_has_a_secret() {
    let mut cluster = Cluster::secured();
    let secrets = upgrade(&mut cluster).concat();
    for host in &cluster.servers {
        until("the old files to go", || {
            let folders = ["raft", "snapshots"].map(|name| fs::read_dir(host.setup.data_dir().join(name)).unwrap());
            let files = folders.into_iter().flatten().map(|file| fs::read(file.unwrap().path()).unwrap_or_default());
            let bytes = files.collect::<Vec<_>>().concat();
            require(found(&[b"secrets/new".to_vec()], &bytes) == 1 && found(&secrets, &bytes) == 0, &host.name)
        });
    }
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs an earlier release"]
fn after_an_upgrade_the_database_has_no_secret() {
    let mut cluster = Cluster::secured().on_postgres();
    let secrets = upgrade(&mut cluster).concat();
    let rows = "SELECT entry FROM holdfast.log UNION ALL SELECT bytes FROM holdfast.snapshot_part";
    let secrets: Vec<Vec<u8>> = secrets.iter().map(|secret| crate::rig::hex(secret).into()).collect();
    until("the old rows to go", || {
        let dump = cluster.database().sql(rows);
        require(dump.contains(&crate::rig::hex(b"secrets/new")) && found(&secrets, dump.as_bytes()) == 0, dump.len())
    });
}
