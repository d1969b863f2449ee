//! Replies of Holdfast.Health and Holdfast.ServerConditions.

use crate::wire_structs;

wire_structs! {
    /// One thing that is wrong with a server. holdfast-health(7) lists the conditions.
    #[derive(Eq)]
    pub struct HealthCondition {
        /// Stable name in snake case. Later versions may add names.
        name: String = "Name",
        /// `notice`, `degraded` or `unavailable`.
        severity: String = "Severity",
        /// Description of what is wrong.
        cause: String = "Cause",
        /// Instruction for the operator.
        remedy: String = "Remedy",
    }
    /// The health of one server or relay, which is also the reply of Holdfast.Health.
    pub struct HealthResponse {
        /// Name of the server, without the region.
        name: String = "Name",
        /// `ok`, or the worst severity above a notice. In a list of servers, `unknown` for one that is silent.
        status: String = "Status",
        /// The conditions, the worst first.
        conditions: Vec<HealthCondition> = "Conditions",
        + {
            /// The region of the process; empty in a list of servers.
            region: String = "Region",
            /// The description of a relay; `None` for a server.
            relay: Option<RelayInfo> = "Relay",
        }
    }
    /// The description of a relay.
    pub struct RelayInfo {
        /// URL of the relay's web UI; empty if that is switched off.
        ui: String = "UI",
        /// Whether the servers behind the relay are Nomad's.
        fronts_nomad: bool = "FrontsNomad",
        + {
            /// Whether the relay is the agent of a node.
            is_agent: bool = "Agent",
        }
    }
    /// Reply of Holdfast.ServerConditions.
    pub struct ServerConditionsResponse {
        /// Every server of the region, as it last reported to the server that answers.
        servers: Vec<HealthResponse> = "Servers",
    }
}

impl HealthCondition {
    /// Whether valid calls fail at the server, so that clients should use another.
    pub fn is_unavailable(&self) -> bool {
        self.severity == "unavailable"
    }

    /// Whether the server counts as healthy in spite of this.
    #[cfg(feature = "server")]
    pub(crate) fn is_notice(&self) -> bool {
        self.severity == "notice"
    }
}

#[cfg(feature = "server")]
impl HealthCondition {
    /// Maximum number of conditions that a server sends, or takes from another.
    const COUNT_MAX: usize = 16;
    /// Maximum number of characters in each of their texts.
    const TEXT_CHARS_MAX: usize = 400;

    /// Returns a copy of the list that is cut to the limits.
    pub(crate) fn bounded(all: &[HealthCondition]) -> Vec<HealthCondition> {
        let cut = |text: &str| text.chars().take(Self::TEXT_CHARS_MAX).collect();
        let copy = |one: &HealthCondition| HealthCondition {
            name: cut(&one.name),
            severity: cut(&one.severity),
            cause: cut(&one.cause),
            remedy: cut(&one.remedy),
        };
        all.iter().take(Self::COUNT_MAX).map(copy).collect()
    }
}
