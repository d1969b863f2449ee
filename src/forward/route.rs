//! Decides which server serves a request, as a pure function (Nomad's `forward`; R1.63 to R1.73).

use crate::api::{Access, Method};
use crate::wire::body::query::RouteFields;
use crate::wire::class::{NO_LEADER, NOT_READY, with_status};

/// Error text for a request that must name a region and does not.
pub(crate) const NO_REGION: &str = "missing region for target RPC";

/// This server's own leadership status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderView {
    /// Whether this server leads.
    pub is_self: bool,
    /// Whether this server has applied an entry of its own term, so that its reads are consistent.
    pub ready: bool,
}

/// The leadership and replica status that a request is routed by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RouteStatus {
    /// Whether this server leads, is ready, and holds a lease during which no other server can lead.
    pub here: bool,
    /// Whether another server leads and its address is known (R1.68).
    pub elsewhere: bool,
    /// API index of the last entry that this server has applied.
    pub applied: u64,
    /// Whether this server must not serve its state: it has none yet, is no member, or lacks the ACLs of the others.
    pub is_barred: bool,
    /// Whether this process is a relay, which keeps no state and forwards everything.
    pub is_relay: bool,
}

/// The routing decision for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Serve the request here, at once.
    Here,
    /// Serve the request here, once this replica has caught up with the leader.
    HereOnceCaughtUp,
    /// Forward the request to the leader.
    Leader,
    /// Forward the request to any server of this region. Only relays do this.
    AnyServer,
    /// Forward the request to a server of the region that it names.
    Region,
    /// Hold the request until there is a leader, then route it again.
    Hold,
    /// Fail with [`NO_REGION`].
    NoRegion,
    /// Fail at once, as this server knows no leader or is not the leader.
    NoLeader,
    /// Fail the request with `No path to region` and log it, because no server of that region is known.
    NoPathToRegion,
}

/// The treatment of a call of a local method that names another region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherRegion {
    /// The call is answered here. Clients use the method to find out where they are connected.
    Ignored,
    /// The call goes to that region, any server of which can answer it.
    Forwarded,
    /// The call fails. It concerns one process, and the caller has not said which one of that region.
    Refused,
}

impl OtherRegion {
    /// Returns the treatment for a method of the class [`Access::Local`].
    pub(crate) fn of(method: &Method) -> OtherRegion {
        match method.row() {
            row if row.any_region => OtherRegion::Ignored,
            // Any server of a region can refuse a method of ACLs, which is all that makes one local.
            row if row.regional || method.is_of_acls() => OtherRegion::Forwarded,
            _ => OtherRegion::Refused,
        }
    }
}

/// Returns the error for a call that concerns the receiving process and names another region.
pub(crate) fn region_refusal(method: &Method, region: &str, own_region: &str) -> Option<String> {
    let is_other = method.access == Access::Local && !region.is_empty() && region != own_region;
    (is_other && OtherRegion::of(method) == OtherRegion::Refused).then(|| {
        with_status(
            400,
            format_args!(
                "No path to region: {} acts only on the process that receives it, which is in region \
             {own_region:?}; connect to a server of the other region",
                method.name
            ),
        )
    })
}

/// Returns whether a request cannot be served while its region has no leader.
pub(crate) fn needs_leader(access: Access, fields: &RouteFields) -> bool {
    match access {
        Access::Write => true,
        Access::Read | Access::LocalRegion => !fields.allow_stale,
        Access::Local | Access::AnyServer => false,
    }
}

/// Routes a request by its method's access class and its routing fields.
pub(crate) fn route(access: Access, fields: &RouteFields, own_region: &str, known: RouteStatus) -> Decision {
    // Only the leader can vouch that nothing has changed, so a query waits there.
    let is_for_replica = fields.consistent && (fields.min_query_index == 0 || fields.allow_stale);
    if known.is_relay {
        // Spare the leader the requests that do not need it. The server that serves a request also validates it.
        let is_of_leader = needs_leader(access, fields) && (access == Access::Write || !is_for_replica);
        let is_own = fields.region == own_region || fields.region.is_empty();
        return if known.elsewhere && is_own && is_of_leader { Decision::Leader } else { Decision::AnyServer };
    }
    if fields.region.is_empty() && !matches!(access, Access::Local | Access::LocalRegion) {
        return Decision::NoRegion;
    }
    if !fields.region.is_empty() && fields.region != own_region {
        // The sender's region table differs from ours, so forwarding the request again could loop.
        return if fields.forwarded || fields.hop { Decision::NoPathToRegion } else { Decision::Region };
    }
    if access == Access::Local {
        return Decision::Here;
    }
    let reads = matches!(access, Access::Read | Access::LocalRegion);
    // R2.30: a caller that has seen a later index than this server's is never shown older state.
    let is_behind = fields.allow_stale && fields.seen > known.applied;
    if reads && (is_for_replica || is_behind || (fields.consistent && known.here)) && !known.is_barred {
        return Decision::HereOnceCaughtUp;
    }
    if (!needs_leader(access, fields) && !known.is_barred) || known.here {
        return Decision::Here;
    }
    match (known.elsewhere, fields.hop) {
        (true, false) => Decision::Leader,
        // R1.73: the forwarder routes the request again, and may know the new leader by then.
        (true, true) => Decision::NoLeader,
        (false, _) => Decision::Hold,
    }
}

/// Returns the error for a call whose hold timeout has expired (R1.72).
pub(crate) fn after_hold(leader: LeaderView) -> &'static str {
    if leader.is_self { NOT_READY } else { NO_LEADER }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOBODY: LeaderView = LeaderView { is_self: false, ready: false };
    const UNREADY: LeaderView = LeaderView { is_self: true, ready: false };

    fn fields(region: &str, allow_stale: bool) -> RouteFields {
        RouteFields { region: region.to_owned(), allow_stale, ..RouteFields::default() }
    }

    #[test]
    fn requests_are_routed_as_in_nomad() {
        // R1.63, R1.64, R1.65, R1.66, R1.67, R1.68, R1.99
        use Access::*;
        const NOBODY: RouteStatus =
            RouteStatus { here: false, elsewhere: false, applied: 0, is_barred: false, is_relay: false };
        const HERE: RouteStatus =
            RouteStatus { here: true, elsewhere: false, applied: 0, is_barred: false, is_relay: false };
        const THERE: RouteStatus =
            RouteStatus { here: false, elsewhere: true, applied: 0, is_barred: false, is_relay: false };
        for (access, region, stale, known, expected) in [
            (Local, "", false, NOBODY, Decision::Here),
            (Local, "mars", false, THERE, Decision::Region),
            (Read, "", false, HERE, Decision::NoRegion),
            (Write, "", false, HERE, Decision::NoRegion),
            (AnyServer, "", true, HERE, Decision::NoRegion),
            (LocalRegion, "", false, HERE, Decision::Here),
            (LocalRegion, "", false, NOBODY, Decision::Hold),
            (LocalRegion, "", false, THERE, Decision::Leader),
            (LocalRegion, "", true, NOBODY, Decision::Here),
            (Read, "mars", true, HERE, Decision::Region),
            (Write, "mars", false, NOBODY, Decision::Region),
            (AnyServer, "mars", false, THERE, Decision::Region),
            (Read, "global", true, NOBODY, Decision::Here),
            (Read, "global", true, THERE, Decision::Here),
            (Read, "global", false, NOBODY, Decision::Hold),
            (Read, "global", false, HERE, Decision::Here),
            (Read, "global", false, THERE, Decision::Leader),
            (Write, "global", true, NOBODY, Decision::Hold),
            (Write, "global", true, THERE, Decision::Leader),
            (Write, "global", false, HERE, Decision::Here),
            (AnyServer, "global", false, NOBODY, Decision::Here),
            (AnyServer, "global", false, THERE, Decision::Here),
        ] {
            let got = route(access, &fields(region, stale), "global", known);
            assert_eq!(got, expected, "{access:?} {region:?} stale={stale} {known:?}");
        }
    }

    #[test]
    fn barred_server_forwards_every_call() {
        let known = RouteStatus { elsewhere: true, is_barred: true, ..RouteStatus::default() };
        for access in [Access::Read, Access::AnyServer, Access::Write, Access::LocalRegion] {
            for consistent in [false, true] {
                let request = RouteFields { consistent, seen: 5, ..fields("global", true) };
                assert_eq!(route(access, &request, "global", known), Decision::Leader);
                let alone = RouteStatus { elsewhere: false, ..known };
                assert_eq!(route(access, &request, "global", alone), Decision::Hold);
            }
        }
    }

    #[test]
    fn a_relay_serves_nothing_itself() {
        let led = RouteStatus { elsewhere: true, is_relay: true, ..RouteStatus::default() };
        for (access, region, stale, expected) in [
            (Access::Write, "global", false, Decision::Leader),
            (Access::Read, "global", false, Decision::Leader),
            (Access::LocalRegion, "", false, Decision::Leader),
            (Access::Read, "global", true, Decision::AnyServer),
            (Access::AnyServer, "global", false, Decision::AnyServer),
            (Access::Local, "", false, Decision::AnyServer),
            (Access::Write, "mars", false, Decision::AnyServer),
        ] {
            assert_eq!(route(access, &fields(region, stale), "global", led), expected, "{access:?} {region:?}");
            let leaderless = RouteStatus { elsewhere: false, ..led };
            assert_eq!(route(access, &fields(region, stale), "global", leaderless), Decision::AnyServer);
        }
    }

    #[test]
    fn forwarded_call_is_not_forwarded_again_within_its_region() {
        // R1.73
        let there = RouteStatus { here: false, elsewhere: true, applied: 0, is_barred: false, is_relay: false };
        let hop = RouteFields { forwarded: true, hop: true, ..fields("global", false) };
        assert_eq!(route(Access::Write, &hop, "global", there), Decision::NoLeader);
        assert_eq!(route(Access::Write, &hop, "global", RouteStatus::default()), Decision::Hold);
        // From another region: its leader is here, but need not be this server.
        let from_afar = RouteFields { forwarded: true, ..fields("global", false) };
        assert_eq!(route(Access::Write, &from_afar, "global", there), Decision::Leader);
        let lost = RouteFields { forwarded: true, ..fields("mars", false) };
        assert_eq!(route(Access::Read, &lost, "global", there), Decision::NoPathToRegion);
    }

    #[test]
    fn consistent_read_is_served_locally_after_catching_up() {
        for known in [
            RouteStatus::default(),
            RouteStatus { here: true, elsewhere: false, applied: 0, is_barred: false, is_relay: false },
            RouteStatus { here: false, elsewhere: true, applied: 0, is_barred: false, is_relay: false },
        ] {
            let request = RouteFields { consistent: true, ..fields("global", true) };
            assert_eq!(route(Access::Read, &request, "global", known), Decision::HereOnceCaughtUp);
            let write = RouteFields { consistent: true, ..fields("global", true) };
            assert_ne!(route(Access::Write, &write, "global", known), Decision::HereOnceCaughtUp);
        }
    }

    #[test]
    fn a_consistent_query_waits_at_the_leader() {
        let request = RouteFields { consistent: true, min_query_index: 7, ..fields("global", false) };
        for (here, elsewhere, is_relay, expected) in [
            (true, false, false, Decision::HereOnceCaughtUp),
            (false, true, false, Decision::Leader),
            (false, true, true, Decision::Leader),
            (false, false, false, Decision::Hold),
        ] {
            let known = RouteStatus { here, elsewhere, is_relay, ..RouteStatus::default() };
            assert_eq!(route(Access::Read, &request, "global", known), expected, "{known:?}");
        }
    }

    #[test]
    fn hold_timeout_error_distinguishes_no_leader_from_not_ready() {
        // R1.72
        assert_eq!(after_hold(NOBODY), "No cluster leader");
        assert_eq!(after_hold(UNREADY), "Not ready to serve consistent reads");
    }

    #[test]
    fn read_with_a_newer_seen_index_waits_for_catch_up() {
        // R2.30
        let known = RouteStatus { applied: 7, ..RouteStatus::default() };
        for (seen, expected) in [(7, Decision::Here), (8, Decision::HereOnceCaughtUp)] {
            let request = RouteFields { seen, ..fields("global", true) };
            assert_eq!(route(Access::Read, &request, "global", known), expected, "{seen}");
        }
    }
}
