//! The seeded world of two sites. Its operator causes each kind of fault and change once, in a random order.

use std::time::Duration;

use holdfast::internal::sim::context::Nemesis;
use holdfast::internal::sim::sites::{SECRET_START, SITE_NAMES, root_token};
use holdfast::internal::sim::{Options, Report};
use serde_json::{Value, json};

use super::history::{Action, Area, Cut, History, INSTANCES, Level, Timeline, Token, Trouble};
use super::operator::{EAST, LIMIT, Operator, Rig, TICK, WEST, policy, set};
use super::rules::{self, CUT_NOTICED, FOLLOWER_LAG};
use super::workload::Workload;

/// Time in which calls work again after a cut has healed, and after a server has stopped or has been cut off.
const LINK_RECOVERY: Duration = Duration::from_millis(2500);
const SERVER_RECOVERY: Duration = Duration::from_secs(7);

/// A fault or a change.
pub type Episode = fn(&mut Script);

const EPISODES: [Episode; 11] = [
    Script::long_cut,
    Script::short_cut,
    Script::reset,
    Script::crash,
    Script::isolate,
    Script::narrow_grant,
    Script::change_grant,
    Script::revoke,
    Script::revoke_behind_an_isolated_server,
    Script::relink,
    Script::restore_instance,
];

pub struct Script {
    rig: Rig,
    workload: Workload,
    history: History,
    is_busy: bool,
}

/// Returns the options of a seed. The first site has three servers and a relay, and the second one or three servers.
pub fn options(seed: u64) -> Options {
    Options { relays: 1, ..Options::with_sites(seed, &[3, if seed % 4 < 2 { 1 } else { 3 }]) }
}

/// Runs a world with all episodes.
pub fn run(options: Options) -> Report {
    run_with(options, &EPISODES)
}

/// Runs a world. Two seeds of three have taps, without which no rule sees the plain text between the sites.
pub fn run_with(options: Options, episodes: &[Episode]) -> Report {
    let is_tapped = options.seed % 3 != 2;
    let history = History {
        calls: Vec::new(),
        tokens: Vec::new(),
        grants: [Level::Catalog; 2].map(Timeline::new),
        is_linked: Timeline::new(true),
        has_instance: Timeline::new(false),
        cuts: Vec::new(),
        troubles: Vec::new(),
    };
    let rig = Rig::new(options, is_tapped, |_| {});
    let mut script = Script { rig, workload: Workload::default(), history, is_busy: false };
    script.set_up();
    let mut left = episodes.to_vec();
    while !left.is_empty() {
        script.pause(1000);
        let episode = left.swap_remove(script.below(left.len()));
        episode(&mut script);
    }
    script.finish(is_tapped)
}

impl Operator for Script {
    fn rig(&mut self) -> &mut Rig {
        &mut self.rig
    }

    fn tick(&mut self) {
        if self.is_busy && self.below(4) == 0 {
            self.workload.call_at_random(&mut self.rig, &self.history);
        }
        self.rig.tick();
        self.workload.collect(&mut self.rig, &mut self.history);
    }
}

/// Returns the policy of a grant or of a token, which names [`Area::Both`] and its `own` area.
fn rules_of(level: Level, own: Area) -> Option<String> {
    let paths = [Area::Both, own].map(|area| [area.fixed(), format!("{}*", area.written())]).concat();
    match level {
        Level::Catalog | Level::Everything => None,
        Level::Read => Some(policy(&paths, r#""read", "list""#)),
        Level::Write => Some(policy(&paths, r#""read", "list", "write""#)),
    }
}

impl Script {
    fn below(&mut self, bound: usize) -> usize {
        self.rig.sites.below(bound)
    }

    fn pause(&mut self, most_millis: usize) {
        let time = Duration::from_millis(self.below(most_millis) as u64);
        self.wait(time);
    }

    fn hosts_of(&self, site: usize) -> Vec<usize> {
        let options = self.rig.sites.options();
        (0..options.servers + options.relays).filter(|host| options.site_of(*host) == site).collect()
    }

    fn set_up(&mut self) {
        self.change_delay();
        let inviting = self.below(2);
        self.link(inviting, 1 - inviting);
        for site in [EAST, WEST] {
            let (secret, is_valid) = (root_token(site), Timeline::new(true));
            self.history.tokens.push(Token { site, secret, level: Level::Everything, is_valid });
            for level in [Level::Read, Level::Write] {
                let policy = json!({ "Name": format!("{level:?}"), "Rules": rules_of(level, Area::OnlyToken) });
                self.manage(site, "ACL.UpsertPolicies", json!({ "Policies": [policy] }));
                self.create_token(site, level);
            }
            Area::ALL.into_iter().for_each(|area| self.rewrite(site, area));
            self.set_grant(site, Level::Write);
        }
        self.register(WEST);
        let query = json!({ "Name": "web", "Service": "web", "Datacenters": [SITE_NAMES[WEST]] });
        self.manage(EAST, "Holdfast.QueryApply", json!({ "Action": "create", "Query": query }));
        // The followers have yet to reach the other site.
        self.trouble(None, Duration::ZERO, LINK_RECOVERY);
        self.is_busy = true;
    }

    fn create_token(&mut self, site: usize, level: Level) -> usize {
        let number = self.history.tokens.len();
        let secret = format!("{SECRET_START}{:012x}", 100 + number);
        let token = json!({
            "AccessorID": accessor(number), "SecretID": secret, "Type": "client", "Policies": [format!("{level:?}")],
        });
        self.manage(site, "ACL.UpsertTokens", json!({ "Tokens": [token] }));
        self.history.tokens.push(Token { site, secret, level, is_valid: Timeline::new(true) });
        number
    }

    /// Gives a variable a value that names its site, and a time before which nobody can have read it.
    fn rewrite(&mut self, site: usize, area: Area) {
        let items = json!({ "site": SITE_NAMES[site], "millis": self.now().as_millis().to_string() });
        let reply = self.manage(site, "Variables.Apply", set(&area.fixed(), &items));
        if area == Area::Both {
            self.workload.indexes[site] = reply["Index"].as_u64().unwrap();
        }
    }

    fn register(&mut self, site: usize) {
        let service = json!({ "Name": "web", "Port": 80, "Details": { "i": "web" } });
        let body = json!({ "Node": "web1", "Address": INSTANCES[site], "Service": service });
        self.manage(site, "Holdfast.CatalogRegister", body);
    }

    fn set_grant(&mut self, site: usize, level: Level) {
        let begun = self.now();
        self.grant(site, 1 - site, rules_of(level, Area::OnlyGrant));
        let done = self.now();
        self.history.grants[site].set(level, begun, done);
    }

    /// Records a fault that began at `from`, and from which the sites have `recovery` from now on to recover.
    fn trouble(&mut self, site: Option<usize>, from: Duration, recovery: Duration) {
        let until = self.now() + recovery;
        self.history.troubles.push(Trouble { from, until, site });
    }

    fn change_delay(&mut self) {
        let millis = [1, 25, 50, 200][self.below(4)];
        self.rig.sites.set_delay(Duration::from_millis(millis));
    }

    /// Makes a call with a token at every host of its site.
    fn call_everywhere(&mut self, token: usize, action: &Action) {
        let home = self.history.tokens[token].site;
        for host in self.hosts_of(home) {
            self.workload.call(&mut self.rig, &self.history, (host, 1 - home), token, action.clone());
        }
    }

    /// Takes a permission away while blocking queries with a token wait, and then changes what they watch.
    fn under_watch(&mut self, token: usize, take_away: impl FnOnce(&mut Script)) {
        self.call_everywhere(token, &Action::Watch);
        self.wait(Duration::from_millis(500));
        take_away(self);
        self.call_everywhere(token, &Action::Read(Area::Both));
        self.wait(FOLLOWER_LAG + TICK);
        self.rewrite(1 - self.history.tokens[token].site, Area::Both);
    }

    fn root_of(&self, site: usize) -> usize {
        self.history.tokens.iter().position(|token| token.site == site).unwrap()
    }

    fn cut_for(&mut self, time: Duration) {
        const SILENT: [&[usize]; 4] = [&[EAST], &[WEST], &[EAST, WEST], &[EAST, WEST]];
        let (from, silent) = (self.now(), SILENT[self.below(4)]);
        for site in silent {
            for host in self.hosts_of(*site) {
                self.hosts_of(1 - site).into_iter().for_each(|other| self.rig.sites.cut(host, other));
            }
        }
        self.wait(time);
        self.rig.sites.heal();
        let until = self.now();
        self.history.cuts.push(Cut { from, until, silent });
        self.trouble(None, from, LINK_RECOVERY);
    }

    pub fn long_cut(&mut self) {
        self.rig.sites.record("long cuts");
        // The relay and the servers then have copies of the other site's answers.
        for _ in 0..3 {
            self.call_everywhere(self.root_of(EAST), &Action::Query);
        }
        self.wait(Duration::from_millis(500));
        self.cut_for(CUT_NOTICED + Duration::from_secs(2));
        self.wait(LINK_RECOVERY + Duration::from_secs(1));
    }

    pub fn short_cut(&mut self) {
        self.rig.sites.record("short cuts");
        let time = Duration::from_millis(self.below(3500) as u64);
        self.cut_for(time);
    }

    pub fn reset(&mut self) {
        self.rig.sites.record("resets of the link");
        let from = self.now();
        for _ in 0..3 {
            self.pause(400);
            self.rig.sites.reset_connections();
        }
        self.change_delay();
        self.trouble(None, from, LINK_RECOVERY);
    }

    /// Picks a server of a site, mostly its leader.
    fn pick_server(&mut self, site: usize) -> usize {
        let servers = self.rig.sites.options().servers_of(site);
        let any = servers.start + self.below(servers.len());
        self.rig.sites.leader(site).filter(|_| self.below(3) > 0).unwrap_or(any)
    }

    pub fn crash(&mut self) {
        let site = self.below(2);
        let (host, from) = (self.pick_server(site), self.now());
        let nemesis = [Nemesis::Kill, Nemesis::CutPower, Nemesis::Terminate][self.below(3)].clone();
        self.rig.sites.inject(host, nemesis);
        self.trouble(Some(site), from, SERVER_RECOVERY);
    }

    /// Cuts a server off from its own site, but not from the other.
    fn cut_off(&mut self, host: usize) {
        self.rig.sites.record("isolated servers");
        for other in self.hosts_of(self.rig.sites.options().site_of(host)) {
            self.rig.sites.cut(host, other);
            self.rig.sites.cut(other, host);
        }
    }

    pub fn isolate(&mut self) {
        let site = self.below(2);
        let (host, from) = (self.pick_server(site), self.now());
        self.cut_off(host);
        self.pause(3000);
        self.rig.sites.heal();
        self.trouble(Some(site), from, SERVER_RECOVERY);
    }

    pub fn narrow_grant(&mut self) {
        self.rig.sites.record("narrowed grants");
        let site = self.below(2);
        self.set_grant(site, Level::Write);
        self.under_watch(self.root_of(1 - site), |script| script.set_grant(site, Level::Catalog));
        self.pause(1000);
        self.set_grant(site, Level::Write);
    }

    pub fn change_grant(&mut self) {
        let (site, level) = (self.below(2), [Level::Read, Level::Write][self.below(2)]);
        self.set_grant(site, level);
    }

    fn delete_token(&mut self, token: usize) {
        self.rig.sites.record("revoked tokens");
        let begun = self.now();
        self.manage(self.history.tokens[token].site, "ACL.DeleteTokens", json!({ "AccessorIDs": [accessor(token)] }));
        let done = self.now();
        self.history.tokens[token].is_valid.set(false, begun, done);
    }

    pub fn revoke(&mut self) {
        let site = self.below(2);
        let token = self.create_token(site, Level::Write);
        self.under_watch(token, |script| script.delete_token(token));
    }

    /// Revokes a token while a follower that has its blocking query cannot learn of that.
    pub fn revoke_behind_an_isolated_server(&mut self) {
        // The other two servers must be a majority.
        let troubles = self.history.troubles.iter().filter(|trouble| trouble.site == Some(EAST));
        let left = troubles.map(|trouble| trouble.until).max().unwrap_or_default().saturating_sub(self.now());
        self.wait(left);
        let (token, from) = (self.create_token(EAST, Level::Write), self.now());
        self.under_watch(token, |script| {
            let leader = script.rig.sites.leader(EAST).unwrap_or(0);
            script.cut_off((leader + 1) % 3);
            script.delete_token(token);
            script.pause(1500);
        });
        self.wait(Duration::from_millis(500));
        self.rig.sites.heal();
        self.trouble(Some(EAST), from, SERVER_RECOVERY);
    }

    pub fn relink(&mut self) {
        self.rig.sites.record("unlinkings");
        let (site, from, caller) = (self.below(2), self.now(), self.below(2));
        self.under_watch(self.root_of(caller), |script| {
            let begun = script.now();
            script.manage(site, "Holdfast.SiteUnlink", json!({ "Name": SITE_NAMES[1 - site] }));
            let done = script.now();
            script.history.is_linked.set(false, begun, done);
            script.history.grants[site].set(Level::Catalog, begun, done);
            // A follower may learn of the unlinking only while it routes such a call.
            script.call_everywhere(script.root_of(site), &Action::Read(Area::Both));
        });
        self.pause(1000);
        let (inviting, begun) = (self.below(2), self.now());
        self.link(inviting, 1 - inviting);
        let done = self.now();
        self.history.is_linked.set(true, begun, done);
        self.trouble(None, from, LINK_RECOVERY);
        self.pause(1000);
        self.set_grant(site, Level::Write);
    }

    /// Gives the first site an instance of its own for a while.
    pub fn restore_instance(&mut self) {
        for has_instance in [true, false] {
            let begun = self.now();
            match has_instance {
                true => self.register(EAST),
                false => drop(self.manage(EAST, "Holdfast.CatalogDeregister", json!({ "Node": "web1" }))),
            }
            let done = self.now();
            self.history.has_instance.set(has_instance, begun, done);
            self.wait(FOLLOWER_LAG + TICK);
            self.call_everywhere(self.root_of(EAST), &Action::Query);
            self.wait(Duration::from_millis(500));
        }
    }

    fn finish(mut self, is_tapped: bool) -> Report {
        let calm_at = self.history.troubles.iter().map(|trouble| trouble.until).max().unwrap();
        let left = calm_at.saturating_sub(self.now());
        self.wait(left + Duration::from_secs(1));
        self.is_busy = false;
        // The last blocking queries end with this.
        [EAST, WEST].into_iter().for_each(|site| self.rewrite(site, Area::Both));
        let until = self.now() + LIMIT;
        while !self.workload.pending.is_empty() && self.now() < until {
            self.tick();
        }
        let stored: [Value; 2] =
            [EAST, WEST].map(|site| self.manage(site, "Variables.List", json!({ "Prefix": "written/" })));
        let mut found = rules::check(&self.history, &stored, &mut |kind| self.rig.sites.record(kind));
        found.extend(self.workload.pending.values().map(|call| format!("a call never ends: {call:?}")));
        if self.rig.sites.has_crossed(SECRET_START) {
            found.push("the secret of a token has arrived at the other site".to_owned());
        }
        if is_tapped && !self.rig.sites.has_crossed("Variables.Read") {
            found.push("the taps have seen no call".to_owned());
        }
        self.rig.sites.finish(found)
    }
}

fn accessor(token: usize) -> String {
    format!("00000000-0000-4000-8000-{:012x}", 100 + token)
}
