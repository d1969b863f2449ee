//! Makes calls in a world of sites and waits for them, and sets the sites up as their operator would.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast::internal::server::io::Settings;
use holdfast::internal::sim::Options;
use holdfast::internal::sim::sites::{Ended, Failure, SITE_NAMES, SiteKey, Sites, root_token};
use serde_json::{Value, json};

pub const EAST: usize = 0;
pub const WEST: usize = 1;
/// Time between two looks at the calls.
pub const TICK: Duration = Duration::from_millis(20);
/// Time in which any call, and any step of the operator, must succeed.
pub const LIMIT: Duration = Duration::from_secs(40);

pub type Answer = Result<Value, Failure>;

/// A world of sites, with a user's connection to each host.
pub struct Rig {
    pub sites: Sites,
    pub ended: BTreeMap<u64, Ended>,
    conns: BTreeMap<usize, u64>,
    invitations: u8,
}

/// Returns a request with further fields.
pub fn with(mut body: Value, more: &Value) -> Value {
    body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    body
}

/// Returns the request that sets a variable.
pub fn set(path: &str, items: &Value) -> Value {
    json!({ "Op": "set", "Var": { "Namespace": "default", "Path": path, "Items": items } })
}

/// Returns a policy that reads the catalog, and has these capabilities on these paths of variables.
pub fn policy(paths: &[String], capabilities: &str) -> String {
    let rules: String = paths.iter().map(|it| format!("path {it:?} {{ capabilities = [{capabilities}] }}\n")).collect();
    format!(
        "namespace \"default\" {{\ncapabilities = [\"read-job\"]\nvariables {{\n{rules}}}\n}}\nnode {{ policy = \"read\" }}\n"
    )
}

impl Rig {
    pub fn new(options: Options, is_tapped: bool, adjust: fn(&mut Settings)) -> Rig {
        let sites = Sites::new(options, is_tapped, adjust);
        Rig { sites, ended: BTreeMap::new(), conns: BTreeMap::new(), invitations: 0 }
    }

    /// Returns sites without faults, of which the first two are linked.
    pub fn linked(sizes: &[usize], adjust: fn(&mut Settings)) -> Rig {
        let brief = Duration::from_micros(50);
        let usual = Options::with_sites(1, sizes);
        let options = Options { latency: brief, sync_time: brief, thread_delay: brief, sync_delays: vec![], ..usual };
        let mut rig = Rig::new(options, false, adjust);
        rig.link(EAST, WEST);
        rig
    }

    /// Makes a call as a user of the host's site.
    pub fn send(&mut self, host: usize, method: &str, body: Value) -> u64 {
        let open = self.conns.get(&host).copied().filter(|conn| self.sites.is_open(*conn));
        let conn = open.unwrap_or_else(|| self.sites.connect(host));
        self.conns.insert(host, conn);
        self.send_on(conn, method, body)
    }

    /// Makes a call on a connection, for the host's own region unless it names one.
    pub fn send_on(&mut self, conn: u64, method: &str, mut body: Value) -> u64 {
        if let Some(fields) = body.as_object_mut() {
            fields.entry("Region").or_insert("global".into());
        }
        self.sites.send(conn, method, body)
    }

    /// Makes a call on a connection, and waits for its end.
    pub fn call(&mut self, conn: u64, method: &str, body: Value) -> Answer {
        let call = self.send_on(conn, method, body);
        self.wait_for(call)
    }

    /// Ends the world, and asserts that it has broken no invariant.
    pub fn finish(self) {
        assert_eq!(self.sites.finish(Vec::new()).violations, [""; 0]);
    }
}

impl Operator for Rig {
    fn rig(&mut self) -> &mut Rig {
        self
    }

    fn tick(&mut self) {
        self.sites.run_for(TICK);
        self.ended.extend(self.sites.take_ended().into_iter().map(|ended| (ended.call, ended)));
    }
}

/// The steps of an operator, during which time passes.
pub trait Operator {
    fn rig(&mut self) -> &mut Rig;

    /// Lets [`TICK`] pass.
    fn tick(&mut self);

    fn now(&mut self) -> Duration {
        self.rig().sites.now()
    }

    fn wait(&mut self, time: Duration) {
        let until = self.now() + time;
        while self.now() < until {
            self.tick();
        }
    }

    fn wait_for(&mut self, call: u64) -> Answer {
        let until = self.now() + LIMIT;
        loop {
            if let Some(ended) = self.rig().ended.remove(&call) {
                return ended.result;
            }
            assert!(self.now() < until, "call {call} has not ended by {until:?}");
            self.tick();
        }
    }

    /// Makes a call with a site's management token until it succeeds. After an attempt of unknown outcome, a refusal
    /// means that the work is done, and the reply is null.
    fn manage(&mut self, site: usize, method: &str, body: Value) -> Value {
        let body = with(body, &json!({ "AuthToken": root_token(site) }));
        let (until, mut may_be_done) = (self.now() + LIMIT, false);
        loop {
            let rig = self.rig();
            let Some(leader) = rig.sites.leader(site) else {
                assert!(self.now() < until, "{} has no leader", SITE_NAMES[site]);
                self.tick();
                continue;
            };
            let call = rig.send(leader, method, body.clone());
            let failure = match self.wait_for(call) {
                Ok(reply) => return reply,
                Err(failure) => failure,
            };
            if may_be_done && ["404", "409", "nonexistent"].iter().any(|it| failure.text.contains(it)) {
                return Value::Null;
            }
            may_be_done |= !failure.class.surely_not_applied();
            assert!(self.now() < until, "{method} at {}: {failure:?}", SITE_NAMES[site]);
            self.wait(5 * TICK);
        }
    }

    /// Makes an invitation, and returns its key.
    fn invite(&mut self, site: usize) -> SiteKey {
        self.rig().invitations += 1;
        let key = SiteKey([self.rig().invitations; 32]);
        self.manage(site, "Holdfast.SiteInvite", json!({ "Key": key.public() }));
        key
    }

    /// Returns the status of each of a site's links to the site with this name.
    fn statuses(&mut self, site: usize, name: &str) -> Vec<String> {
        let listed = self.manage(site, "Holdfast.SiteList", json!({}));
        let named = listed["Links"].as_array().into_iter().flatten().filter(|link| link["Name"] == name);
        named.map(|link| link["Status"].as_str().unwrap().to_owned()).collect()
    }

    /// Links two sites, and waits until both say so.
    fn link(&mut self, inviting: usize, joining: usize) {
        let key = self.invite(inviting);
        let invitation = key.invitation(&self.manage(inviting, "Holdfast.SiteList", json!({})));
        self.manage(joining, "Holdfast.SiteLink", json!({ "Invitation": invitation }));
        let until = self.now() + LIMIT;
        for (site, other) in [(joining, inviting), (inviting, joining)] {
            while self.statuses(site, SITE_NAMES[other]) != ["up"] {
                if self.now() >= until {
                    let lists = [joining, inviting].map(|site| self.manage(site, "Holdfast.SiteList", json!({})));
                    panic!("the link does not come up: {} and {}", lists[0], lists[1]);
                }
                self.wait(5 * TICK);
            }
        }
    }

    /// Sets what a site allows another; `None` is the default.
    fn grant(&mut self, site: usize, to: usize, rules: Option<String>) {
        self.manage(site, "Holdfast.SiteGrant", json!({ "Name": SITE_NAMES[to], "Rules": rules }));
    }
}
