//! Finds the settings of a relay that are valid on their own but cannot be what the operator means.

use std::net::SocketAddr;
use std::time::Duration;

use super::Config;

/// Longest drain after which a restarted relay is back in time for its agent's next heartbeat.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Whether dialling `address` reaches the process that listens at `listen` and advertises `advertised`. Host names other
/// than `localhost` are not resolved.
pub(super) fn is_own_address(address: &str, listen: SocketAddr, advertised: Option<&str>) -> bool {
    let numeric =
        address.strip_prefix("localhost:").map_or_else(|| address.to_owned(), |port| format!("127.0.0.1:{port}"));
    let reaches = |to: SocketAddr| {
        to == listen || (listen.ip().is_unspecified() && to.ip().is_loopback() && to.port() == listen.port())
    };
    advertised == Some(address) || numeric.parse().is_ok_and(reaches)
}

/// Returns the warnings about a relay's configuration; none for a server.
pub(super) fn warnings(config: &Config) -> Vec<String> {
    let Some(relay) = &config.relay else { return Vec::new() };
    let is_own = |address: &&String| is_own_address(address, config.listen_rpc, config.advertise_rpc.as_deref());
    let own = relay.servers.iter().filter(is_own);
    let mut found: Vec<String> = own.map(|own| format!("relay.servers lists the relay itself: remove {own}")).collect();
    let ignored = [
        ("acl.enabled", config.acl_enabled, "the servers decide whether callers need a token"),
        ("audit.enforce", config.enforces_audit, "set it on the servers"),
        ("cluster.join", !config.join.is_empty(), "list the servers in relay.servers"),
        ("consul.namespace", config.consul_namespace != "default", "the servers apply their own"),
        ("[regions]", !config.regions.is_empty(), "the servers forward calls to other regions"),
        ("backup.every", !config.backup_every.is_zero(), "the servers take the backups"),
    ];
    let ignored = ignored.iter().filter(|(_, is_set, _)| *is_set);
    found.extend(ignored.map(|(key, _, instead)| format!("{key} has no effect on a relay: {instead}")));
    if config.tls.cert_file.is_some() && !config.tls.dials {
        found.push(
            "tls.cert_file has no effect without tls.ca_file: the relay dials its servers without TLS".to_owned(),
        );
    }
    if config.drain_timeout > DRAIN_MAX {
        found.push(
            "rpc.drain_timeout is above 10s: a relay accepts no connection while it drains, and an agent \
                    behind it may lose its allocations"
                .to_owned(),
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Overrides};

    fn parse(lines: &str) -> Result<Vec<String>, String> {
        let config = Config::parse("f", &format!("role = 'relay'\n{lines}"), &Overrides::default(), "host");
        config.map(|config| super::warnings(&config)).map_err(|errors| errors[0].to_string())
    }

    #[test]
    fn a_relay_cannot_be_its_own_server() {
        for lines in [
            "relay.servers = ['127.0.0.1:4647', 'localhost:4647']",
            "relay.servers = ['[::1]:1']\nlisten.rpc = '[::]:1'",
            "relay.servers = ['a:1']\nadvertise.rpc = 'a:1'",
        ] {
            assert!(parse(lines).is_err_and(|error| error.contains("only the relay itself")), "{lines}");
        }
        let warnings = parse("relay.servers = ['127.0.0.1:4647', '127.0.0.2:4647']").unwrap();
        assert_eq!(warnings, ["relay.servers lists the relay itself: remove 127.0.0.1:4647"]);
    }

    #[test]
    fn keys_that_mislead_are_named() {
        assert_eq!(parse("relay.servers = ['a:1']"), Ok(Vec::new()));
        for (key, value) in [("acl.enabled", "true"), ("tls.cert_file", "'/c'"), ("rpc.drain_timeout", "'1m'")] {
            let warnings = parse(&format!("relay.servers = ['a:1']\n{key} = {value}")).unwrap();
            assert!(matches!(warnings.as_slice(), [only] if only.starts_with(key)), "{warnings:?}");
        }
    }
}
