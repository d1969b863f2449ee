//! Inspects revocation lists: whether TLS can use them, which CA each belongs to, and which ones compete.

use rustls_pki_types::CertificateRevocationListDer;
use x509_parser::oid_registry::{OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Version};

use super::path::Link;

/// Maximum number of [`selections`]. A rotation of a root and an intermediate CA that keep their names needs four.
const SELECTIONS_MAX: usize = 16;

type List = CertificateRevocationListDer<'static>;

/// Parses the lists of a file. Skips those that cannot be parsed, which TLS rejects anyway.
pub(super) fn parse(lists: &[List]) -> Vec<CertificateRevocationList<'_>> {
    lists.iter().filter_map(|der| Some(CertificateRevocationList::from_der(der).ok()?.1)).collect()
}

/// Whether one of the lists is that of `authority`. The name alone does not tell, as two CAs may share it.
pub(super) fn cover(lists: &[CertificateRevocationList<'_>], authority: &Link<'_>) -> bool {
    let (name, key) = (authority.certificate.subject().as_raw(), authority.certificate.public_key());
    lists.iter().any(|list| list.issuer().as_raw() == name && list.verify_signature(key).is_ok())
}

/// Returns the time at which the first list is due to be replaced, in seconds since the Unix epoch.
pub(super) fn next_update(lists: &[CertificateRevocationList<'_>]) -> Option<i64> {
    lists.iter().filter_map(|list| Some(list.next_update()?.timestamp())).min()
}

/// Returns the cause and the remedy if a list has a form that rustls 0.23 rejects.
pub(super) fn unsupported(lists: &[List]) -> Option<(String, &'static str)> {
    let rewrite = "have it written as version 2: set crlnumber in the configuration of \"openssl ca\", or name the \
                   file with --out in \"holdfast tls crl\", which keeps its entries";
    lists.iter().enumerate().find_map(|(at, der)| {
        let (_, list) = CertificateRevocationList::from_der(der).ok()?;
        let (what, remedy) = if list.version().is_none_or(|version| version == X509Version::V1) {
            ("has the obsolete format of version 1", rewrite)
        } else if list.extensions().is_empty() {
            ("lacks the extensions that version 2 requires", rewrite)
        } else if list.next_update().is_none() {
            ("does not say when the next one is due", "have it written with a next update")
        } else if list.extensions().iter().any(|extension| extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR) {
            ("is a delta list, which holds only recent changes", "use the CA's complete list")
        } else {
            return None;
        };
        Some((format!("revocation list {} {what}", at + 1), remedy))
    })
}

/// Returns every way to select one list for each issuer name and scope, or `None` if there are too many.
///
/// rustls 0.23 consults only the first list that has the name of a certificate's issuer. It thus refuses the
/// certificates of a second CA with that name, and overlooks a newer list of the same CA.
pub(super) fn selections(lists: &[List]) -> Option<Vec<Vec<List>>> {
    let mut groups: Vec<(Option<Vec<u8>>, Vec<&List>)> = Vec::new();
    for der in lists {
        let scope = CertificateRevocationList::from_der(der).ok().map(|(_, list)| {
            let point = list.extensions().iter().find(|one| one.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
            [list.issuer().as_raw(), point.map_or(&[][..], |point| point.value)].concat()
        });
        match groups.iter_mut().find(|(other, _)| *other == scope) {
            Some((_, group)) if group.contains(&der) => {}
            Some((_, group)) => group.push(der),
            None => groups.push((scope, vec![der])),
        }
    }
    let mut selections: Vec<Vec<&List>> = vec![Vec::new()];
    for (_, group) in &groups {
        if selections.len() * group.len() > SELECTIONS_MAX {
            return None;
        }
        let extended = selections.iter().flat_map(|start| group.iter().map(|list| [&start[..], &[*list]].concat()));
        selections = extended.collect();
    }
    Some(selections.into_iter().map(|selection| selection.into_iter().cloned().collect()).collect())
}
