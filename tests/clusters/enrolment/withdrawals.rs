//! Each kind of credential goes through its documented withdrawal, and is then tried at every port, also after restarts.

use std::net::UdpSocket;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::rig::consul::Consul;
use crate::rig::daemon::start_like_consul;
use crate::rig::issuer::Issuer;
use crate::rig::{Daemon, dns, own_address};

/// The address of the service `shop`, which every credential may read until it is withdrawn.
const SHOP: &str = "192.0.2.1";
const OLD_KEY: &str = "-encrypt=YSBnb3NzaXAga2V5IGZvciB0aGVzZSB0ZXN0cyAzMmI=";
const NEW_KEY: &str = "-encrypt=YW5vdGhlciBrZXkgZm9yIHRoZXNlIHRlc3RzIDMyYi4=";
/// Time after which a process that is shut out counts as not having answered.
const PATIENCE: Duration = Duration::from_secs(3);

/// A use of a credential, which returns whether it was let in.
type Attempt = (String, Box<dyn Fn(&World) -> bool>);
type Withdrawal = Box<dyn FnOnce(&mut World)>;
/// Gives somebody a credential, and returns its uses and the steps that take it back.
type Issue = fn(&mut World) -> (Vec<Attempt>, Withdrawal);

const CREDENTIALS: [(&str, Issue); 9] = [
    ("a server", server),
    ("an agent", agent),
    ("a profile", profile),
    ("a token", token),
    ("a token of Consul's", consul_token),
    ("a login that logs out", |world| login(world, false)),
    ("a login whose method is deleted", |world| login(world, true)),
    ("encrypt", encrypt),
    ("the recovery key", recovery_key),
];

#[test]
#[ignore = "takes long"]
fn a_withdrawn_credential_opens_no_port_even_after_restarts() {
    let mut world = World::new();
    let mut withdrawn = Vec::new();
    for (kind, issue) in CREDENTIALS {
        let (attempts, withdraw) = issue(&mut world);
        world.until_admitted(kind, &attempts);
        withdraw(&mut world);
        world.assert_refused(kind, &attempts);
        withdrawn.push((kind, attempts));
    }
    world.restart();
    world.until_admitted("the operator", &at_every_port(&world.operator));
    for (kind, attempts) in &withdrawn {
        world.assert_refused(&format!("{kind}, after the restarts"), attempts);
    }
}

/// A cluster from `init`, and one under `holdfastd agent`.
struct World {
    fleet: Fleet,
    operator: Holder,
    /// The server and the agent that stay, and then the machines that are shut out.
    machines: Vec<Machine>,
    container: Daemon,
    files: TempDir,
}

impl World {
    fn new() -> World {
        let ((fleet, hf1), files) = (Fleet::init(&[]), tempfile::tempdir().unwrap());
        let web = fleet.join("web", &fleet.agent_token);
        web.register("shop", 200);
        let operator = Holder::of_profile(&fleet);
        let container = start_container(own_address(), files.path(), OLD_KEY);
        World { fleet, operator, machines: vec![hf1, web], container, files }
    }

    fn file(&self, name: &str) -> String {
        self.files.path().join(name).to_str().unwrap().to_owned()
    }

    /// Sends the operator's request to the ACL routes of Consul's port.
    #[track_caller]
    fn consul_acl(&self, method: &str, path: &str, body: &Value) -> Value {
        let consul = self.machines[1].consul().with_token(&self.operator.token);
        let response = consul.request(method, &format!("acl/{path}"), body.to_string());
        assert_eq!(response.status, 200, "{}", response.text());
        response.json()
    }

    fn restart_container(&mut self) {
        self.container.kill();
        self.container = start_container(self.container.rpc, self.files.path(), NEW_KEY);
    }

    fn restart(&mut self) {
        self.machines.iter_mut().for_each(Machine::kill);
        self.machines.iter_mut().for_each(Machine::start);
        self.restart_container();
        self.machines[1].until_found("shop");
    }

    #[track_caller]
    fn until_admitted(&self, kind: &str, attempts: &[Attempt]) {
        for (port, attempt) in attempts {
            until(&format!("{kind} at {port}"), || require(attempt(self), "refused"));
        }
    }

    #[track_caller]
    fn assert_refused(&self, kind: &str, attempts: &[Attempt]) {
        let open: Vec<_> = attempts.iter().filter(|(_, attempt)| attempt(self)).map(|(port, _)| port).collect();
        assert!(open.is_empty(), "{kind} is let in at {open:?}");
    }
}

fn start_container(rpc: SocketAddr, files: &Path, key: &str) -> Daemon {
    let server = start_like_consul(rpc, &files.join("container"), &["-server", "-bootstrap", key]);
    Consul::of(&server).ready();
    server
}

/// The files of a certificate, and a token.
#[derive(Clone)]
struct Holder {
    /// The CA, the certificate and its key.
    tls: [PathBuf; 3],
    token: String,
    /// Whether the token is a login's. Outside Consul's port, it may read only itself.
    is_login: bool,
}

impl Holder {
    fn of_profile(user: &Fleet) -> Holder {
        let profile: Value = serde_json::from_slice(&fs::read(&user.profile).unwrap()).unwrap();
        let tls = ["ca", "certificate", "key"].map(|field| {
            let file = user.profile.with_file_name(field);
            fs::write(&file, profile[field].as_str().unwrap()).unwrap();
            file
        });
        Holder { tls, token: profile["token"].as_str().unwrap().to_owned(), is_login: false }
    }

    fn with_token(&self, token: &str) -> Holder {
        Holder { token: token.trim().to_owned(), ..self.clone() }
    }

    /// Returns this token with the certificate in a machine's directory.
    fn with_certificate(&self, dir: &Path) -> Holder {
        Holder { tls: ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.join(name)), ..self.clone() }
    }
}

#[derive(Clone, Copy, Debug)]
enum Port {
    ServerRpc,
    ServerHttps,
    AgentRpc,
    AgentHttp,
    Consul,
    Dns,
}

impl Port {
    /// Whether this port of a machine shows the holder what it may read.
    fn admits(self, machine: &Machine, holder: &Holder) -> bool {
        let (line, path, wanted) = if holder.is_login && !matches!(self, Port::Consul) {
            (["acl", "token", "self"], "/v1/acl/token/self?stale", holder.token.as_str())
        } else {
            (["service", "info", "shop"], "/v1/service/shop?stale", SHOP)
        };
        let get = |mut client: HttpClient, path: &str, header: &str| {
            let response = client.try_request("GET", path, &[&format!("{header}: {}", holder.token)], b"");
            response.is_ok_and(|response| response.status == 200 && response.text().contains(wanted))
        };
        let http = SocketAddr::new(machine.rpc.ip(), machine.rpc.port() - 1);
        match self {
            Port::ServerRpc | Port::AgentRpc => {
                let mut command = crate::rig::cli::program();
                command.env("HOLDFAST_TOKEN", &holder.token).args(["--address", &machine.rpc.to_string()]);
                if matches!(self, Port::ServerRpc) {
                    for (option, file) in ["--ca-file", "--cert-file", "--key-file"].into_iter().zip(&holder.tls) {
                        command.arg(option).arg(file);
                    }
                }
                Ran::of(command.args(["--timeout", "3s"]).args(line).output().unwrap()).out.contains(wanted)
            }
            Port::ServerHttps => {
                let peer = Peer::dial(http).shake_hands(&trusting(&holder.tls[0]), "server.global.nomad").unwrap();
                get(HttpClient::over(peer), path, "X-Nomad-Token")
            }
            Port::AgentHttp => get(HttpClient::dial(http), path, "X-Nomad-Token"),
            Port::Consul => {
                get(HttpClient::dial(machine.consul().address), "/v1/catalog/service/shop?stale", "X-Consul-Token")
            }
            Port::Dns => {
                let (socket, mut response) = (UdpSocket::bind("127.0.0.1:0").unwrap(), [0; 512]);
                socket.set_read_timeout(Some(PATIENCE)).unwrap();
                socket.send_to(&dns::question("shop"), machine.port(6)).unwrap();
                socket.recv(&mut response).is_ok_and(|length| response[..length].ends_with(&[192, 0, 2, 1]))
            }
        }
    }
}

fn attempt(name: &str, run: impl Fn(&World) -> bool + 'static) -> Attempt {
    (name.to_owned(), Box::new(run))
}

/// Returns the attempts at these ports of the machine with the number `nth`.
fn at(nth: usize, ports: &[Port], holder: &Holder) -> Vec<Attempt> {
    let one = |&port: &Port| {
        let (name, holder) = (format!("{port:?} of machine {nth} with {}", holder.tls[1].display()), holder.clone());
        attempt(&name, move |world| port.admits(&world.machines[nth], &holder))
    };
    ports.iter().map(one).collect()
}

/// Returns the attempts at all ports of the cluster that take a token.
fn at_every_port(holder: &Holder) -> Vec<Attempt> {
    let mut attempts = at(0, &[Port::ServerRpc, Port::ServerHttps], holder);
    attempts.extend(at(1, &[Port::AgentRpc, Port::AgentHttp, Port::Consul], holder));
    attempts
}

/// Returns the attempts with a profile as a whole, and with its token or its certificate alone.
fn with_profile(user: Fleet, operator: &Holder) -> Vec<Attempt> {
    let holder = Holder::of_profile(&user);
    let mut attempts = at_every_port(&operator.with_token(&holder.token));
    attempts.extend(at(0, &[Port::ServerRpc], &holder.with_token(&operator.token)));
    // This keeps the user's files too.
    attempts.push(attempt("the renewal", move |_| user.holdfast(&["profile", "renew"]).status == Some(0)));
    attempts
}

/// Returns the withdrawal that revokes the newest machine, and waits until that has noticed.
fn revoke_machine(name: &'static str) -> Withdrawal {
    Box::new(move |world| {
        until("the revocation", || {
            let ran = world.fleet.holdfast(&["enrolment", "revoke", name]);
            require(ran.status == Some(0), ran)
        });
        world.machines.last().unwrap().log().until("enrolment_refused");
    })
}

fn server(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let hf2 = world.fleet.join("hf2", &world.fleet.server_tokens[0]);
    let (root, dir) = (Fleet::default(), hf2.dir().to_str().unwrap().to_owned());
    root.ok(&["profile", "admin", "--dir", &dir]);
    let mut attempts = with_profile(root, &world.operator);
    attempts.extend(at(0, &[Port::ServerRpc], &world.operator.with_certificate(&hf2.dir().join("enrolment"))));
    attempts.extend(at(world.machines.len(), &[Port::ServerRpc, Port::ServerHttps], &world.operator));
    attempts.push(attempt("profile admin", move |_| {
        Fleet::default().holdfast(&["profile", "admin", "--dir", &dir]).status == Some(0)
    }));
    attempts.push(attempt("the members", |world| world.fleet.ok(&["operator", "raft", "list-peers"]).contains("hf2")));
    world.machines.push(hf2);
    (attempts, revoke_machine("hf2"))
}

fn agent(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let db = world.fleet.join("db", &world.fleet.agent_token);
    let dir = db.dir().join("agent/enrolment");
    let mut attempts = at_every_port(&world.operator.with_token(&fs::read_to_string(dir.join("token")).unwrap()));
    attempts.extend(at(0, &[Port::ServerRpc], &world.operator.with_certificate(&dir)));
    let own = [Port::AgentRpc, Port::AgentHttp, Port::Consul, Port::Dns];
    attempts.extend(at(world.machines.len(), &own, &world.operator));
    attempts.push(attempt("the nodes", |world| {
        world.fleet.json(&["node", "list"]).as_array().unwrap().iter().any(|node| node["name"] == "db")
    }));
    world.machines.push(db);
    (attempts, revoke_machine("db"))
}

fn profile(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let attempts = with_profile(world.fleet.colleague("ann", &["--admin"]), &world.operator);
    (attempts, Box::new(|world| drop(world.fleet.ok(&["enrolment", "revoke", "profile:ann"]))))
}

fn token(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let policy = world.fleet.json(&["acl", "policy", "list"])[0]["name"].take();
    let made = world.fleet.json(&["acl", "token", "create", "--name", "job", "--policy", policy.as_str().unwrap()]);
    let attempts = at_every_port(&world.operator.with_token(made["secret"].as_str().unwrap()));
    let delete = move |world: &mut World| {
        world.fleet.ok(&["acl", "token", "delete", made["accessor"].as_str().unwrap()]);
    };
    (attempts, Box::new(delete))
}

/// Of Consul's tokens, only a management token opens all ports.
fn consul_token(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let made = world.consul_acl("PUT", "token", &json!({ "Policies": [{ "Name": "global-management" }] }));
    let attempts = at_every_port(&world.operator.with_token(made["SecretID"].as_str().unwrap()));
    let path = format!("token/{}", made["AccessorID"].as_str().unwrap());
    (attempts, Box::new(move |world| drop(world.consul_acl("DELETE", &path, &Value::Null))))
}

fn login(world: &mut World, deletes_method: bool) -> (Vec<Attempt>, Withdrawal) {
    let issuer = Issuer::start(None);
    let [method, rule] = issuer.method();
    world.consul_acl("PUT", "auth-method", &method);
    world.consul_acl("PUT", "binding-rule", &rule);
    let jwt = issuer.login(0, "shop");
    let secret = world.consul_acl("POST", "login", &jwt)["SecretID"].as_str().unwrap().to_owned();
    let mut attempts = at_every_port(&Holder { is_login: true, ..world.operator.with_token(&secret) });
    if !deletes_method {
        let log_out = move |world: &mut World| {
            assert!(world.machines[1].consul().with_token(&secret).done("POST", "acl/logout", ""));
        };
        return (attempts, Box::new(log_out));
    }
    attempts.push(attempt("the login", move |world| {
        world.machines[1].consul().request("POST", "acl/login", jwt.to_string()).status == 200
    }));
    (attempts, Box::new(|world| drop(world.consul_acl("DELETE", "auth-method/jobs", &Value::Null))))
}

/// Starts a process with the old `encrypt`, and returns whether it gets to read what is written now.
fn joins(world: &World, rpc: SocketAddr, volume: &Path, role: &[&str]) -> bool {
    let (join, value) = (format!("-retry-join={}", world.container.rpc), format!("{:?}", SystemTime::now()));
    assert!(Consul::of(&world.container).put("latest", &value));
    let process = start_like_consul(rpc, volume, &[&[OLD_KEY, join.as_str()][..], role].concat());
    let address = Consul::of(&process).address;
    until("data or a refusal", || {
        let refusals = ["another server refused this one", "does not have this agent's key"];
        let is_refused = refusals.iter().any(|text| process.log.count(text) > 0);
        let read = crate::rig::http::try_once(address, "GET", "/v1/kv/latest?raw&stale", &[], b"", PATIENCE);
        let has_read = read.is_ok_and(|response| response.text() == value);
        require(has_read || is_refused, process.log.lines()).map(|()| has_read)
    })
}

fn encrypt(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    let ([returning, new], volume) = ([(); 2].map(|()| own_address()), world.files.path().join("lost"));
    let anew = |world: &World, rpc, role: &[&str]| joins(world, rpc, tempfile::tempdir().unwrap().path(), role);
    let attempts = vec![
        attempt("a server with its volume", move |world| joins(world, returning, &volume, &["-server"])),
        attempt("a new server", move |world| anew(world, new, &["-server"])),
        attempt("a new client", move |world| anew(world, own_address(), &[])),
    ];
    let withdraw = move |world: &mut World| {
        let consul = Consul::of(&world.container);
        for lost in [returning, new] {
            until("the removal", || {
                let answer = consul.request("PUT", &format!("agent/force-leave/n{}", lost.port()), "").text();
                require(!consul.get("operator/raft/configuration").text().contains(&lost.to_string()), answer)
            });
        }
        world.restart_container();
        world.container.log.until("all members have the new secret");
    };
    (attempts, Box::new(withdraw))
}

fn recovery_key(world: &mut World) -> (Vec<Attempt>, Withdrawal) {
    fs::write(world.file("key"), world.fleet.ok(&["operator", "keyring", "recovery-key"])).unwrap();
    // That key yields the key ring from any snapshot of this time.
    let ring = world.machines[0].dir().join("data/keyring");
    assert!(Command::new("cp").arg("-a").arg(ring).arg(world.file("ring")).status().unwrap().success());
    world.fleet.ok(&["var", "put", "earlier/db", "password=hunter2"]);
    let opens = |keys: &'static str, path: &'static str| {
        attempt(&format!("{path} in a new snapshot with the {keys}"), move |world| {
            let folder = tempfile::tempdir().unwrap();
            let snapshot = folder.path().join("snap").to_str().unwrap().to_owned();
            world.fleet.ok(&["var", "put", "--force", "later/db", "password=hunter2"]);
            world.fleet.ok(&["operator", "snapshot", "save", &snapshot]);
            let export = ["var", "export", "--snapshot", &snapshot, "--keyring", &world.file(keys), path];
            world.fleet.holdfast(&export).out.contains("hunter2")
        })
    };
    let attempts = vec![opens("key", "later"), opens("ring", "later"), opens("ring", "earlier")];
    (attempts, Box::new(|world| drop(world.fleet.ok(&["operator", "keyring", "recovery-key", "--replace"]))))
}
