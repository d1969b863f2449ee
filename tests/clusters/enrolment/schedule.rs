//! One story for every kind of cluster: it is lost, and rebuilt from a snapshot that nobody has saved by hand.

use std::path::PathBuf;
use std::thread;

use tempfile::TempDir;

use super::*;
use crate::rig::daemon::start_like_consul;
use crate::rig::postgres::Postgres;
use crate::rig::{Daemon, Setup, cli, own_address, within};

/// The time within which a revocation is in a snapshot.
const PROMISED: Duration = Duration::from_secs(15);
const ACL: &str = "-hcl=acl { enabled = true default_policy = \"deny\" tokens { initial_management = \"root\" } }";

/// A kind of cluster, and what its operator has been shown.
trait Site {
    /// Returns `holdfast` as the operator runs it.
    fn operator(&self) -> Command;
    /// Returns the directory of backups that survives the loss.
    fn backups(&self) -> PathBuf;
    fn lose_and_rebuild(&mut self, snapshot: &str);

    /// Makes a person an administrator. Returns that person's variable for `holdfast`, and the revoking command.
    fn admit(&self) -> Option<((&str, String), Vec<String>)> {
        let token = self.json(&["acl", "token", "create", "--name", "ann", "--management"]);
        let [secret, accessor] = ["secret", "accessor"].map(|field| token[field].as_str().unwrap().to_owned());
        Some((("HOLDFAST_TOKEN", secret), ["acl", "token", "delete", &accessor].map(str::to_owned).to_vec()))
    }

    /// Runs a command until it succeeds, and returns its output.
    fn ok(&self, line: &[&str]) -> String {
        until(&line.join(" "), || {
            let ran = Ran::of(self.operator().args(line).output().unwrap());
            require(ran.status == Some(0), &ran).map(|()| ran.out)
        })
    }

    fn json(&self, line: &[&str]) -> Value {
        serde_json::from_str(&self.ok(&[&["--json"], line].concat())).unwrap()
    }

    /// Writes a variable, makes a change, and returns the newest snapshot once that has the change.
    fn change(&self, path: &str, line: &[&str]) -> String {
        let index = self.json(&["var", "put", path, "k=kept"])["index"].as_u64().unwrap();
        self.ok(line);
        within(PROMISED, &format!("a snapshot after {line:?}"), || {
            let files = fs::read_dir(self.backups()).into_iter().flatten().map(|entry| entry.unwrap().path());
            let newest = files.filter(|file| file.extension() == Some("snap".as_ref())).max().ok_or("none")?;
            let newest = newest.to_str().unwrap().to_owned();
            let held = self.json(&["operator", "snapshot", "inspect", &newest]);
            require(held["index"].as_u64() > Some(index), held).map(|()| newest)
        })
    }
}

fn story(mut site: impl Site) {
    let rotate = ["operator", "keyring", "rotate"];
    let person = site.admit().map(|((name, value), revoke)| ((name.to_owned(), value), revoke));
    let is_admitted = |site: &dyn Site| {
        let ((name, value), _) = person.as_ref()?;
        Some(site.operator().env(name, value).args(["var", "get", "early"]).output().unwrap().status.success())
    };
    site.change("early", &rotate);
    assert_ne!(is_admitted(&site), Some(false));
    let revoke: Option<Vec<&str>> = person.as_ref().map(|(_, line)| line.iter().map(String::as_str).collect());
    let newest = site.change("late", revoke.as_deref().unwrap_or(&rotate));
    let kept = tempfile::NamedTempFile::new().unwrap();
    fs::copy(newest, &kept).unwrap();

    site.lose_and_rebuild(kept.path().to_str().unwrap());
    for path in ["early", "late"] {
        assert_eq!(site.ok(&["var", "get", "--item", "k", path]).trim(), "kept");
    }
    assert_ne!(is_admitted(&site), Some(true));
}

/// A cluster from `init`, which loses its leader's machine.
struct Enrolled {
    fleet: Fleet,
    leader: Machine,
    follower: Machine,
    /// The output of `init`, and the person's profile.
    notes: TempDir,
}

impl Enrolled {
    fn new() -> Enrolled {
        let (fleet, mut leader, notes) = (Fleet::default(), Machine::new("hf1"), tempfile::tempdir().unwrap());
        let shown = leader.holdfast(&fleet, &["init"]).json();
        fs::write(notes.path().join("shown"), shown.to_string()).unwrap();
        leader.start();
        fleet.until_voters(1);
        let follower = fleet.join("hf2", shown["server_tokens"][0].as_str().unwrap());
        Enrolled { fleet, leader, follower, notes }
    }

    fn note(&self, name: &str) -> String {
        self.notes.path().join(name).to_str().unwrap().to_owned()
    }
}

impl Site for Enrolled {
    fn operator(&self) -> Command {
        self.fleet.cli()
    }

    fn backups(&self) -> PathBuf {
        self.follower.dir().join("backups")
    }

    fn admit(&self) -> Option<((&str, String), Vec<String>)> {
        self.ok(&["profile", "create", "--admin", "--out", &self.note("ann"), "ann"]);
        Some((("HOLDFAST_PROFILE", self.note("ann")), ["enrolment", "revoke", "ann"].map(str::to_owned).to_vec()))
    }

    fn lose_and_rebuild(&mut self, snapshot: &str) {
        self.follower.kill();
        // The person's profile knows this address.
        self.leader = Machine { rpc: self.leader.rpc, ..Machine::new("new") };
        self.fleet = Fleet::default();
        let ran = self.leader.holdfast(&self.fleet, &["init", "--restore", snapshot, "--keyring", &self.note("shown")]);
        assert_eq!(ran.status, Some(0), "{ran:?}");
        self.leader.start();
        assert_eq!(self.fleet.status_of("ann"), "revoked");
    }
}

/// A server from `holdfastd agent`, which loses its volume.
struct Container {
    server: Daemon,
    _volume: TempDir,
    backups: Arc<TempDir>,
    has_acls: bool,
}

impl Container {
    fn start(has_acls: bool, backups: Arc<TempDir>) -> Container {
        let (volume, dir) = (tempfile::tempdir().unwrap(), format!("backup.dir={}", backups.path().display()));
        let mut flags = vec!["-server", "-bootstrap", "--set", "backup.every=24h", "--set", &dir];
        flags.extend(has_acls.then_some(ACL));
        let server = start_like_consul(own_address(), volume.path(), &flags);
        let container = Container { server, _volume: volume, backups, has_acls };
        container.ok(&["var", "list"]);
        container
    }
}

impl Site for Container {
    fn operator(&self) -> Command {
        let mut command = self.server.cli();
        command.envs(self.has_acls.then_some(("HOLDFAST_TOKEN", "root")));
        command
    }

    fn backups(&self) -> PathBuf {
        self.backups.path().to_owned()
    }

    fn admit(&self) -> Option<((&str, String), Vec<String>)> {
        let root = self.has_acls.then(|| crate::rig::consul::Consul::of(&self.server).with_token("root"))?;
        let token = root.request("PUT", "acl/token", r#"{"Policies": [{"Name": "global-management"}]}"#).json();
        let [secret, accessor] = ["SecretID", "AccessorID"].map(|field| token[field].as_str().unwrap().to_owned());
        Some((("HOLDFAST_TOKEN", secret), ["acl", "token", "delete", &accessor].map(str::to_owned).to_vec()))
    }

    fn lose_and_rebuild(&mut self, snapshot: &str) {
        self.server.kill();
        *self = Container::start(self.has_acls, Arc::clone(&self.backups));
        self.server.log.until("the backups of other clusters");
        assert_eq!(self.server.log.count("backup taken"), 0, "the newest file must not be an empty one");
        self.ok(&["operator", "snapshot", "restore", snapshot]);
    }
}

/// Two servers beside PostgreSQL, which lose their data directories and the database.
struct OnPostgres {
    leader: Daemon,
    follower: Option<Daemon>,
    database: Postgres,
    token: String,
    recovery_key: String,
}

impl OnPostgres {
    const TABLES: &str = "[acl]\nenabled = true\n[backup]\nevery = \"24h\"";

    fn start() -> OnPostgres {
        let database = Postgres::start();
        let leader = Setup::new(&(database.tables("") + OnPostgres::TABLES)).start();
        let mut site =
            OnPostgres { leader, follower: None, database, token: String::new(), recovery_key: String::new() };
        site.token = site.json(&["acl", "bootstrap"])["secret"].as_str().unwrap().to_owned();
        site.recovery_key = site.ok(&["operator", "keyring", "recovery-key"]);
        site
    }

    fn with_follower(self) -> OnPostgres {
        let (setup, data) = (Setup::new(""), self.leader.setup.data_dir());
        let secret = setup.folder().join("secret");
        fs::write(&secret, self.ok(&["operator", "secret", "show", data.to_str().unwrap()])).unwrap();
        let tables = self.database.tables(&format!("secret_file = {secret:?}")) + OnPostgres::TABLES;
        let follower = setup.config(&tables).start();
        follower.log.until("backup taken");
        OnPostgres { follower: Some(follower), ..self }
    }
}

impl Site for OnPostgres {
    fn operator(&self) -> Command {
        let mut command = cli::program();
        command.env("HOLDFAST_RPC_ADDR", self.leader.rpc.to_string()).env("HOLDFAST_TOKEN", &self.token);
        command
    }

    fn backups(&self) -> PathBuf {
        self.follower.as_ref().unwrap().setup.data_dir().join("backups")
    }

    fn lose_and_rebuild(&mut self, snapshot: &str) {
        let OnPostgres { token, recovery_key, .. } = std::mem::replace(self, OnPostgres::start());
        let file = self.leader.setup.folder().join("recovery.key");
        fs::write(&file, recovery_key).unwrap();
        self.ok(&["operator", "snapshot", "restore", "--keyring", file.to_str().unwrap(), snapshot]);
        self.token = token;
    }
}

// R8.16
#[test]
#[ignore = "needs PostgreSQL"]
fn the_schedule_alone_brings_back_the_data_and_keeps_a_revoked_person_out() {
    let container = |has_acls| story(Container::start(has_acls, Arc::new(tempfile::tempdir().unwrap())));
    let stories: [(&str, &(dyn Fn() + Sync)); 4] = [
        ("init", &|| story(Enrolled::new())),
        ("container", &|| container(false)),
        ("container with ACLs", &|| container(true)),
        ("PostgreSQL", &|| story(OnPostgres::start().with_follower())),
    ];
    thread::scope(|scope| {
        for (name, story) in stories {
            thread::Builder::new().name(name.to_owned()).spawn_scoped(scope, story).unwrap();
        }
    });
}
