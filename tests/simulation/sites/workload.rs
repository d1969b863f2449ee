//! The users of both sites, who make calls all the time.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast::internal::sim::sites::SITE_NAMES;
use serde_json::{Value, json};

use super::history::{Action, Area, Call, History};
use super::operator::{EAST, Rig, set, with};

/// Time for which a blocking query waits, in nanoseconds.
const WAIT_NANOS: u64 = 4_000_000_000;
/// Methods that must not cross. Some need no token.
const STAYING: [&str; 5] = ["Status.Leader", "Status.Peers", "ACL.ListTokens", "Holdfast.SiteList", "Keyring.List"];

#[derive(Default)]
pub struct Workload {
    pub pending: BTreeMap<u64, Call>,
    /// The index of the last change to each site's watched variable.
    pub indexes: [u64; 2],
    writes: u64,
}

impl Workload {
    /// Makes a call of any kind at any host.
    pub fn call_at_random(&mut self, rig: &mut Rig, history: &History) {
        let hosts = rig.sites.options().servers + rig.sites.options().relays;
        let host = rig.sites.below(hosts);
        let home = rig.sites.options().site_of(host);
        let own: Vec<usize> = (0..history.tokens.len()).filter(|it| history.tokens[*it].site == home).collect();
        let token = own[rig.sites.below(own.len())];
        let area = Area::ALL[rig.sites.below(5).saturating_sub(2)];
        self.writes += 1;
        let write = |area: Area| Action::Write(area, format!("{}{}", area.written(), self.writes));
        // A site's first token is its management token.
        let (target, token, action) = match rig.sites.below(16) {
            0 => (home, own[0], Action::Read(area)),
            1 => (home, own[0], write(area)),
            2..5 => (1 - home, token, Action::Read(area)),
            5..9 => (1 - home, token, write(area)),
            9 => (1 - home, token, Action::Watch),
            10 => (1 - home, token, Action::List),
            11 => (1 - home, own[0], Action::Stay(STAYING[rig.sites.below(STAYING.len())])),
            13.. if home == EAST => (1 - home, own[0], Action::Query),
            _ => (1 - home, token, Action::Instances),
        };
        self.call(rig, history, (host, target), token, action);
    }

    pub fn call(
        &mut self,
        rig: &mut Rig,
        history: &History,
        (host, target): (usize, usize),
        token: usize,
        action: Action,
    ) {
        let (home, secret) = (rig.sites.options().site_of(host), &history.tokens[token].secret);
        let mut common = json!({ "AuthToken": secret });
        if target != home {
            common["Region"] = SITE_NAMES[target].into();
        }
        let is_dns = rig.sites.below(2) == 0;
        let mut send = |method, body| rig.send(host, method, with(body, &common));
        let number = match &action {
            Action::Read(area) => send("Variables.Read", json!({ "Path": area.fixed() })),
            Action::Watch => {
                let (path, index) = (Area::Both.fixed(), self.indexes[target]);
                send("Variables.Read", json!({ "Path": path, "MinQueryIndex": index, "MaxQueryTime": WAIT_NANOS }))
            }
            Action::List => send("Variables.List", json!({ "Prefix": "fixed/" })),
            Action::Write(_, path) => send("Variables.Apply", set(path, &json!({ "k": "v" }))),
            Action::Instances => send("Holdfast.Catalog", json!({ "View": "health/service", "Name": "web" })),
            Action::Stay(method) => send(method, json!({})),
            Action::Query if is_dns => rig.sites.resolve(host, "web.query.consul"),
            Action::Query => rig.sites.get(host, "/v1/query/web/execute", secret),
        };
        let (sent, ended, answer) = (rig.sites.now(), Duration::MAX, Ok(Value::Null));
        self.pending.insert(number, Call { host, home, target, token, action, sent, ended, answer });
    }

    /// Moves the calls that have ended into the history.
    pub fn collect(&mut self, rig: &mut Rig, history: &mut History) {
        let own = Vec::from_iter(rig.ended.extract_if(.., |number, _| self.pending.contains_key(number)));
        for (number, ended) in own {
            let call = Call { ended: ended.at, answer: ended.result, ..self.pending.remove(&number).unwrap() };
            if rig.sites.options().keep_log {
                rig.sites.note(&format!("{call:?}"));
            }
            history.calls.push(call);
        }
    }
}
