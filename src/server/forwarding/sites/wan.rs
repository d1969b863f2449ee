//! Makes the links of `retry_join_wan`, without an invitation.
//!
//! A server greets each address until a link to the site there is up. The greeting shows what a new member would have
//! to show. The other site stores the link and greets back in the same way. As in Consul, the sites that are linked to
//! one in this way then link to each other too.

use std::collections::BTreeMap;
use std::time::Duration;

use log::Level;
use ring::hmac;

use crate::api::site::usable_addresses;
use crate::base::time::Instant;
use crate::config::Admit;
use crate::conn::Refusal;
use crate::forward::deadline::Deadline;
use crate::forward::outbound::OutboundRequest;
use crate::server::context::ServerContext;
use crate::server::forwarding::{Forwarding, Purpose};
use crate::server::io::Settings;
use crate::state::same_secret_bytes;
use crate::wire::body::query::WriteRequest;
use crate::wire::body::site::{SiteHello, SiteHelloReply, SitePong, WanAdmission, vouched};
use crate::wire::entry::site::LinkStage;
use crate::wire::methods::{self, RpcMethod};
use crate::wire::msgpack::{Bytes, Decoder, Msg};

use super::watching::{GREETING_LIMIT, shown};
use super::{SiteCall, Sites, pooled};

/// Pause after a greeting, and after one to an address of this site.
const PAUSE: Duration = Duration::from_secs(2);
const OWN_PAUSE: Duration = Duration::from_secs(60);
/// Maximum number of other sites' servers that one site may name.
const OTHERS_MAX: usize = 128;

/// An address to greet.
#[derive(Default)]
struct Target {
    /// The name of the site that has last answered there.
    name: String,
    /// The last error, which is logged once.
    fault: String,
    not_before: Instant,
}

#[derive(Default)]
pub(super) struct Wan {
    targets: BTreeMap<String, Target>,
    /// Whether another site has found this one without a key.
    pub(super) is_asked: bool,
    /// Whether the leader is to make that key.
    wants_key: bool,
}

impl Wan {
    /// Whether one of the addresses leads to the site with this name.
    pub(super) fn names(&self, name: &str) -> bool {
        self.targets.values().any(|target| target.name.eq_ignore_ascii_case(name))
    }
}

pub(super) fn others_in(pong: SitePong) -> Vec<String> {
    pong.others.chunks(1).take(OTHERS_MAX).flat_map(usable_addresses).collect()
}

fn gossip_proof(settings: &Settings, text: &str) -> String {
    let secret = &settings.cluster_secrets.given.0;
    let proof = || hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes()));
    if secret.is_empty() { String::new() } else { proof() }
}

/// Whether a greeting from the holder of this key shows what `retry_join` asks of a server.
pub(super) fn admits(cx: &ServerContext<'_>, key: &str, body: &[u8]) -> bool {
    let hello = cx.settings.takes_wan.then(|| SiteHello::decode(&mut Decoder::new(body).within_own_size()).ok());
    let Some(SiteHello { name, admission: Some(admission), .. }) = hello.flatten() else { return false };
    let (text, security) = (vouched(key, &name), &cx.settings.rpc_security);
    let proof = gossip_proof(cx.settings, &text);
    let has_secret = match cx.settings.admit {
        Admit::All => true,
        Admit::File => !proof.is_empty() && same_secret_bytes(admission.proof.as_bytes(), proof.as_bytes()),
        // No other site has this cluster's secret.
        Admit::Secret => security.require_tls && security.raft_name.is_some(),
    };
    let chain = admission.chain.into_iter().map(|der| der.0).collect();
    let (signature, wall) = (&admission.signature.0, cx.ctx.wall);
    has_secret && (!security.require_tls || security.is_signed_by_server(&name, chain, &text, signature, wall))
}

impl Sites {
    /// Returns this server's proofs for a link by `retry_join_wan`.
    pub(super) fn admission(&self, settings: &Settings) -> Option<WanAdmission> {
        let text = vouched(&self.own.as_ref().filter(|_| settings.takes_wan)?.0, &settings.datacenter);
        let (chain, signature) = settings.dial_tls.as_ref().and_then(|tls| tls.sign(&text)).unwrap_or_default();
        let chain = chain.into_iter().map(Bytes).collect();
        Some(WanAdmission { proof: gossip_proof(settings, &text), chain, signature: Bytes(signature) })
    }
}

impl Forwarding {
    /// Greets the addresses whose sites have no working link. Returns whether another round is needed.
    pub(super) fn introduce_to_wan(&mut self, cx: &mut ServerContext<'_>) -> bool {
        if !cx.settings.takes_wan || cx.settings.is_relay() || cx.shutdown.is_draining() {
            return false;
        }
        let (state, Sites { wan, watched, .. }) = (cx.current_state.load_full(), &mut self.sites);
        let is_known = |address: &&String| state.site_links().any(|link| link.servers.contains(address));
        let others = watched.values().flat_map(|it| &it.others).filter(|_| cx.leader.serves());
        let mut former = std::mem::take(&mut wan.targets);
        for address in cx.settings.wan_join.iter().chain(others.clone()) {
            wan.targets.entry(address.clone()).or_insert_with(|| former.remove(address).unwrap_or_default());
        }
        // Such an address needs no greeting to show its site.
        for address in others.filter(is_known) {
            let link = state.site_links().find(|link| link.servers.contains(address));
            wan.targets.get_mut(address).zip(link).into_iter().for_each(|(it, link)| it.name.clone_from(&link.name));
        }
        let is_needed = std::mem::take(&mut wan.is_asked) || !wan.targets.is_empty();
        if state.site_identity().is_none() && is_needed {
            self.ask_for_key(cx);
        }
        // A copy of a cluster must not take the place of the original.
        let is_off = state.site_links().any(|link| link.stage == LinkStage::Off);
        let is_up =
            |name: &str| self.sites.watched.get(&name.to_ascii_lowercase()).is_some_and(|it| it.round_trip().is_some());
        let due = self.sites.wan.targets.iter().filter(|(_, it)| it.not_before <= cx.now && !is_up(&it.name));
        let may_greet = !is_off && self.sites.own.is_some() && !self.known_leader(cx).is_barred;
        for address in Vec::from_iter(due.filter(|_| may_greet).map(|(address, _)| address.clone())) {
            self.sites.wan.targets.entry(address.clone()).or_default().not_before = cx.now + 2 * GREETING_LIMIT;
            let (admission, to) = (self.sites.admission(cx.settings), pooled("", true, &address));
            let hello = SiteHello { is_named: None, admission, ..self.greeting(cx, "") };
            self.outbound.end_backoff(&to);
            let (request, deadline) =
                (OutboundRequest::of(methods::SiteGreet, &hello), Deadline::at(cx.now + GREETING_LIMIT));
            self.call(cx, &to, Purpose::Site(SiteCall::Introduction(address)), request, Some(deadline));
        }
        !self.sites.wan.targets.is_empty()
    }

    fn ask_for_key(&mut self, cx: &mut ServerContext<'_>) {
        if cx.leader.serves() {
            return self.sites.wan.wants_key = true;
        }
        let Some(leader) = self.servers.leader().cloned() else { return };
        let write = WriteRequest { region: cx.settings.region.clone(), forwarded: true, ..WriteRequest::default() };
        let request = OutboundRequest::call(methods::SitePrepare::NAME, write.to_shared());
        self.call(cx, &leader, Purpose::Site(SiteCall::Prepare), request, Some(Deadline::at(cx.now + PAUSE)));
    }

    /// Returns `true` once if this server, which leads, is to make the site's key.
    pub(in crate::server) fn take_wish_for_site_key(&mut self) -> bool {
        std::mem::take(&mut self.sites.wan.wants_key)
    }

    pub(super) fn on_introduced(
        &mut self,
        cx: &mut ServerContext<'_>,
        address: &str,
        result: Result<Box<[u8]>, Refusal>,
    ) {
        // Only the greeting that comes back makes a link, so nothing depends on who has answered.
        self.drop_site_server(cx, &pooled("", true, address));
        let Some(target) = self.sites.wan.targets.get_mut(address) else { return };
        let fault = match result {
            Ok(body) => {
                (target.name = shown(&SiteHelloReply::from_bytes(&body).unwrap_or_default().name), String::new()).1
            }
            Err(refusal) => shown(&refusal.text),
        };
        target.not_before = cx.now + if target.name == cx.settings.datacenter { OWN_PAUSE } else { PAUSE };
        if std::mem::replace(&mut target.fault, fault) != target.fault && !target.fault.is_empty() {
            cx.outputs
                .log(Level::Warn, format!("retry_join_wan: no link yet: address={address} error={:?}", target.fault));
        }
        self.sites.has_news = true;
    }
}
