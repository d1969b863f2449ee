//! The parts that only a process uses whose certificate is from the cluster's own CA.

pub(in crate::server) mod auto_encrypt;
pub(in crate::server) mod guard;
mod rate_limit;
pub(in crate::server) mod renewal;
mod scan;

use std::net::{IpAddr, Ipv6Addr};

use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::server::io::Settings;
use crate::state::State;

use self::rate_limit::RateLimit;
use self::renewal::Renewer;
use self::scan::Scan;

/// The state of an enrolled server or agent.
#[derive(Debug)]
pub(in crate::server) struct Enrolled {
    pub(in crate::server) renewer: Renewer,
    pub(in crate::server) scan: Scan,
    /// The connections of revoked holders that stay open for one answer, and take no further call.
    last_calls: Vec<ConnId>,
    by_address: RateLimit<IpAddr>,
    by_enrolment: RateLimit<String>,
}

impl Enrolled {
    /// Returns `None` unless the process is enrolled.
    pub(in crate::server) fn new(settings: &Settings) -> Option<Enrolled> {
        let renewer = Renewer::new(settings.enrolment.clone()?, settings.seed, settings.relay.is_none());
        Some(Enrolled {
            renewer,
            scan: Scan::default(),
            last_calls: Vec::new(),
            by_address: RateLimit::new(),
            by_enrolment: RateLimit::new(),
        })
    }

    /// Counts a call to enrol or renew, and returns whether it is within the limit.
    ///
    /// A caller that knows the ID of an enrolment in force has a limit of its own, so that no stranger at its address
    /// can keep it from renewing. All others are counted by address, or by their /64 network.
    fn admit(&mut self, now: Instant, address: IpAddr, known_id: Option<&str>) -> bool {
        match (known_id, address.to_canonical()) {
            (Some(id), _) => self.by_enrolment.admit(now, id.to_owned()),
            (None, IpAddr::V6(address)) => {
                self.by_address.admit(now, Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into())
            }
            (None, address) => self.by_address.admit(now, address),
        }
    }
}

/// Whether a certificate with these names is that of a revoked enrolment.
pub(in crate::server) fn is_revoked(state: &State, names: &[String]) -> bool {
    state.enrolment_named(names).is_some_and(|row| row.revoked_at.is_some())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_client_gets_its_burst_and_then_its_rate_while_others_get_theirs() {
        let settings = Settings { enrolment: Some(Default::default()), ..Settings::for_tests() };
        let (mut enrolled, now) = (Enrolled::new(&settings).unwrap(), Instant::ZERO);
        let mut admitted =
            |now, address: &str, id| (0..100).filter(|_| enrolled.admit(now, address.parse().unwrap(), id)).count();
        assert_eq!(
            ["192.0.2.1", "::ffff:192.0.2.1", "192.0.2.2"].map(|address| admitted(now, address, None)),
            [60, 0, 60]
        );
        assert_eq!(
            ["2001:db8::1", "2001:db8::2", "2001:db8:1::"].map(|address| admitted(now, address, None)),
            [60, 0, 60]
        );
        assert_eq!(admitted(now, "192.0.2.1", Some("id")), 60);
        assert_eq!(admitted(now + Duration::from_secs(5), "192.0.2.1", None), 10);
    }
}
