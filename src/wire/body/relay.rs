//! The fields that a relay adds to the reply of Holdfast.Health, by which programs tell it from a server.

use crate::wire::body::health::HealthResponse;
use crate::wire_structs;

wire_structs! {
    /// The description of a relay.
    pub struct RelayInfo {
        /// URL of the relay's web UI; empty if that is switched off.
        ui: String = "UI",
        /// Whether the servers behind the relay are Nomad's.
        fronts_nomad: bool = "FrontsNomad",
    }
    /// Reply of Holdfast.Health from a server or a relay.
    pub struct ProcessHealth {
        /// The description of the relay; `None` for a server.
        relay: Option<RelayInfo> = "Relay",
        /// The region of the process; empty from an older one.
        region: String = "Region",
        ..health: HealthResponse,
    }
}
