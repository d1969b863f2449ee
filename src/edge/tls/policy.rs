//! Derives the rules for callers' certificates from the TLS files, and warns of a relay's unsuitable certificates.

use std::sync::Arc;

use rustls_pki_types::{CertificateDer, CertificateRevocationListDer};

use crate::api::auth::certificates::{CertificatePolicy, Role};
use crate::config::TlsConfig;
use crate::conn::tls::PeerCertificate;
use crate::wire::caller::certificate_id;

use super::members::may_dial;

const MAKE_BOTH: &str = "make the relay's two certificates with \"holdfast tls cert --relay\"";

/// Builds the policy of a process that dials with `dial_chain`.
pub(super) fn policy(
    config: &TlsConfig,
    region: &str,
    dial_chain: &[CertificateDer<'_>],
    lists: &[CertificateRevocationListDer<'static>],
) -> CertificatePolicy {
    let lists = super::lists::parse(lists);
    let revoked = lists.iter().flat_map(|list| {
        list.iter_revoked_certificates().map(move |one| certificate_id(list.issuer().as_raw(), one.raw_serial()))
    });
    let has_only_tls = config.http && config.rpc && !config.rpc_upgrade_mode;
    CertificatePolicy {
        trusted_relays: config.trusted_relays.clone(),
        revoked: Arc::new(revoked.collect()),
        requires_certificate: config.verify_https_client && (config.dials || has_only_tls),
        dials_as: if config.dials { role_of(dial_chain, region) } else { Role::User },
        servers_check_names: config.verify_server_hostname && !config.rpc_upgrade_mode,
    }
}

/// Returns the highest role that a server might find in a certificate of this process.
fn role_of(chain: &[CertificateDer<'_>], region: &str) -> Role {
    let role = |name: &String| match name.to_ascii_lowercase() {
        // Servers admit those of other regions.
        name if name.starts_with("server.") && name.ends_with(".nomad") => Role::Server,
        name => Role::of_name(&name, &region.to_ascii_lowercase()),
    };
    let parsed = PeerCertificate::from_chain(chain.iter().map(|der| der.to_vec()).collect());
    parsed.names.iter().map(role).max().unwrap_or_default()
}

/// Returns warnings about the certificates that a relay listens and dials with, each given with its configuration key.
pub(super) fn relay_warnings(
    config: &TlsConfig,
    region: &str,
    listens: (&str, &[CertificateDer<'_>]),
    dials: (&str, &[CertificateDer<'_>]),
) -> Vec<String> {
    let mut warnings = Vec::new();
    let could_join =
        |chain: &[CertificateDer<'_>]| role_of(chain, region) == Role::Server && chain.first().is_some_and(may_dial);
    if let Some((key, _)) = [dials, listens].into_iter().find(|(_, chain)| could_join(chain)) {
        warnings
            .push(format!("{key} is a server's certificate, so whoever has its key can join the cluster: {MAKE_BOTH}"));
    }
    if config.rpc && config.verify_server_hostname {
        for ((key, chain), needed, word) in [(listens, Role::Server, "server"), (dials, Role::Node, "client")] {
            if role_of(chain, region) < needed {
                warnings.push(format!(
                    "{key} is not for {word}.{region}.nomad, so agents cannot use this relay: {MAKE_BOTH}"
                ));
            }
        }
    }
    warnings
}
