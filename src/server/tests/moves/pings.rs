//! Tests of an agent's pings while its clients keep the event loop from firing timers.

use super::*;
use crate::server::forwarding::Purpose;
use crate::server::io::Listener;

#[test]
fn a_burst_of_clients_holds_up_no_ping() {
    let mut fakes = Fakes::new(false);
    fakes.feed(Input::ServicesReloaded(Ok(crate::agent::tests::setup().into())));
    fakes.wait(3 * SECOND);
    // The second client finds the ping unanswered, and only a timer may conclude that its server is silent.
    for (nth, (pause, expected)) in [(Duration::ZERO, 0), (SECOND * 3 / 2, 1), (SECOND, 1)].into_iter().enumerate() {
        fakes.now += pause;
        let (conn, peer) = (ConnId(1000 + nth as u64), "192.0.2.7:4000".parse().unwrap());
        fakes.feed(Input::Accepted { conn, listener: Listener::Consul, peer });
        let pings = fakes.relay.forwarding.outbound.under_way().filter(|(purpose, ..)| **purpose == Purpose::Agent);
        assert_eq!(pings.count(), expected, "client {nth}");
    }
}
