//! Proxies that hold the keys of both sites, and so see the plain text of the connections between them.
//!
//! A tap stands at the host that accepts, so the cuts and delays between the sites apply as without it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::auth::identity::base64url;
use crate::sim::context::{Event, NetEvent, SimContext};
use crate::sim::network::{LinkFailure, LinkId, Party, Side};

use super::pipe::Pipe;
use super::{Sites, tls};

/// The number of the client as which the first host's taps appear.
const FIRST_CLIENT: usize = 100;

struct Tap {
    /// The ends towards the host that has dialled and towards the one that accepts, each with all that it has read.
    ends: [(Pipe, Vec<u8>); 2],
}

#[derive(Default)]
pub(super) struct Taps {
    /// All taps, also those that have closed.
    all: Vec<Tap>,
    /// The tap and the end of each link.
    by_link: BTreeMap<LinkId, (usize, usize)>,
}

impl Taps {
    /// Handles an event of a link, if that is a tap's.
    pub(super) fn serve(&mut self, cx: &mut SimContext, link: LinkId, net: &NetEvent) {
        let Some(&(tap, end)) = self.by_link.get(&link) else { return };
        let ends = &mut self.all[tap].ends;
        let plain = ends[end].0.receive(cx, net);
        ends[end].1.extend_from_slice(&plain);
        ends[end].0.send(cx, &[]);
        ends[1 - end].0.send(cx, &plain);
        if !ends[end].0.is_open {
            ends[1 - end].0.close(cx);
        }
    }
}

impl Sites {
    /// Accepts a connection between sites in place of its host.
    pub(super) fn begin_tap(&mut self, link: LinkId) {
        let Some((Party::Host(from), to)) = self.world.cx.network.link(link).map(|it| (it.from, it.to)) else { return };
        if self.world.cx.network.is_apart(Party::Host(from), Party::Host(to)) {
            return self.world.cx.after(Duration::from_secs(1), Event::Net(NetEvent::Accept(link)));
        }
        let [near, far] = [from, to].map(|host| self.key_of(self.options().site_of(host)));
        let keys = near.zip(far).filter(|_| self.world.process(to).is_some());
        let cx = &mut self.world.cx;
        let Some((Ok(outer), Ok(inner))) = keys.map(|(near, far)| (tls::server(far), tls::client(near, near))) else {
            return cx.abort(link, Side::Server);
        };
        cx.after(cx.latency_of(link), Event::Net(NetEvent::Connected(link)));
        cx.accepted(link);
        let onward = cx.dial(Party::Client(FIRST_CLIENT + from), to, LinkFailure::default());
        let mut pipes = [Pipe::new(link, Side::Server, Some(outer)), Pipe::new(onward, Side::Client, Some(inner))];
        for (end, pipe) in pipes.iter_mut().enumerate() {
            pipe.send(cx, &[]);
            self.taps.by_link.insert(pipe.link, (self.taps.all.len(), end));
        }
        self.taps.all.push(Tap { ends: pipes.map(|pipe| (pipe, Vec::new())) });
    }

    /// Returns whether a tap has seen this text, plainly or in Base64.
    pub fn has_crossed(&self, text: &str) -> bool {
        let bytes = text.as_bytes();
        // Three bytes make four digits, and the text may begin at any of the three.
        let encoded = (0..3).map(|skipped| base64url(&bytes[skipped..][..(bytes.len() - skipped) / 3 * 3]));
        let seen = || self.taps.all.iter().flat_map(|tap| &tap.ends).map(|(_, read)| read);
        let mut forms = [text.to_owned()].into_iter().chain(encoded);
        forms.any(|form| seen().any(|read| memchr::memmem::find(read, form.as_bytes()).is_some()))
    }
}
