//! The facts about the HTTPS certificate from a public CA that health and metrics report.

use crate::wire::certificate::Validity;

/// The status of `tls.http_cert_file`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PublicCertificateStatus {
    /// File name and validity period of the certificate in use.
    pub(crate) in_use: Option<(String, Validity)>,
    /// Whether the present contents of the files were refused.
    pub(crate) has_faulty_files: bool,
}
