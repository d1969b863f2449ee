//! The fields that Consul 1.22 lets a filter select, and that holdfast's rows lack.

use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::api::service::catalog::pack;
use crate::wire::msgpack::owned;

/// For each kind of object, a field by which it is recognized, and its lacking fields with their zero values as msgpack.
/// The first kind that fits counts.
pub(super) static LACKING: LazyLock<[(&str, Vec<u8>); 4]> = LazyLock::new(|| {
    let (connect, proxy) = (json!({"Native": false}), proxy());
    let flat = json!({
        "ServiceKind": "", "ServiceSocketPath": "", "ServiceConnect": connect, "ServiceProxy": proxy, "PeerName": "",
    });
    [
        ("ServicePort", flat),
        ("Weights", json!({"Kind": "", "SocketPath": "", "Connect": connect, "Proxy": proxy, "PeerName": ""})),
        ("CheckID", json!({"PeerName": ""})),
        ("Datacenter", json!({"Partition": "", "PeerName": ""})),
    ]
    .map(|(marker, fields)| (marker, owned(|e| pack(&fields, e))))
});

fn proxy() -> Value {
    json!({
        "DestinationServiceName": "", "DestinationServiceID": "", "LocalServiceAddress": "", "LocalServicePort": 0,
        "LocalServiceSocketPath": "", "Mode": "", "Upstreams": [], "EnvoyExtensions": [],
        "MeshGateway": {"Mode": ""},
        "Expose": {"Checks": false, "Paths": []},
        "TransparentProxy": {"OutboundListenerPort": 0, "DialedDirectly": false},
        "AccessLogs": {
            "Enabled": false, "DisableListenerLogs": false, "Type": "", "Path": "", "JSONFormat": "", "TextFormat": "",
        },
    })
}
