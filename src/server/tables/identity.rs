//! The identity of a caller, which decides whose requests may share a reply.

use crate::api::Caller;
use crate::api::auth::certificates::Provenance;
use crate::wire::caller::CertificateId;
use crate::wire::msgpack::{Encoder, Msg};
use crate::wire::patch::text_at;

use super::parked::Query;

/// Everything by which another server judges a caller. Equal requests of equal identities get equal replies.
///
/// The node that has proven itself on a connection is no part of it, because the methods of nodes are never shared.
#[derive(PartialEq, Eq)]
pub(in crate::server) struct Identity<'a> {
    pub(in crate::server) token: &'a str,
    tls_names: Option<&'a [String]>,
    certificates: &'a [CertificateId],
    is_behind_relay: bool,
    is_on_loopback: Option<bool>,
}

impl<'a> Identity<'a> {
    pub(in crate::server) fn of(query: &'a Query) -> Identity<'a> {
        Identity::with_token(text_at(&query.body, &["AuthToken"]).unwrap_or_default(), &query.caller)
    }

    pub(in crate::server) fn with_token(token: &'a str, caller: &'a Caller) -> Identity<'a> {
        // Without `..`, a new field of a caller must be considered here.
        let Caller { peer: _, tls_names, proven_node: _, provenance } = caller;
        let Provenance { certificates, relay, is_on_loopback } = provenance;
        Identity {
            token,
            tls_names: tls_names.as_deref(),
            certificates: certificates.as_deref().unwrap_or_default(),
            is_behind_relay: relay.is_some(),
            is_on_loopback: *is_on_loopback,
        }
    }

    /// Writes the identity in a form that no other has, for a hash.
    pub(in crate::server) fn encode(&self, e: &mut Encoder) {
        let Identity { token, tls_names, certificates, is_behind_relay, is_on_loopback } = self;
        e.str(token);
        tls_names.map(<[String]>::to_vec).encode(e);
        e.bytes(certificates.as_flattened());
        is_behind_relay.encode(e);
        is_on_loopback.encode(e);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::api::auth::certificates::RelayHop;
    use crate::wire::msgpack::owned;

    #[test]
    fn identities_differ_by_token_certificate_and_provenance_but_not_by_address() {
        let plain = Caller::at(([127, 0, 0, 1], 1).into());
        let from = |provenance| Caller { provenance, ..plain.clone() };
        let relay = Some(Arc::new(RelayHop { peer: plain.peer, name: String::new() }));
        let others = [
            ("b", plain.clone()),
            ("a", Caller { tls_names: Some(Arc::new([])), ..plain.clone() }),
            ("a", from(Provenance { certificates: Some(Arc::new([Default::default()])), ..Provenance::default() })),
            ("a", from(Provenance { relay, ..Provenance::default() })),
            ("a", from(Provenance { is_on_loopback: Some(true), ..Provenance::default() })),
        ];
        let first = Identity::with_token("a", &plain);
        let compare = |token, caller: &Caller| {
            let other = Identity::with_token(token, caller);
            (other == first, owned(|e| other.encode(e)) == owned(|e| first.encode(e)))
        };
        assert_eq!(others.each_ref().map(|(token, caller)| compare(token, caller)), [(false, false); 5]);
        assert_eq!(compare("a", &Caller::at(([127, 0, 0, 2], 2).into())), (true, true));
    }
}
