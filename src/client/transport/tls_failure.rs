//! Says which side rejected which certificate. rustls names only a code, such as `BadSignature`.

use std::{fmt, io};

use rustls::{AlertDescription as Alert, CertificateError as Fault};

/// A rejected certificate.
#[derive(Debug)]
struct Rejection {
    meaning: &'static str,
    cause: rustls::Error,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.meaning, self.cause)
    }
}

impl std::error::Error for Rejection {}

/// Puts the meaning of a rejected certificate in front of its error. Returns any other error unchanged.
pub(crate) fn explained(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match cause.and_then(|cause| Some(Rejection { meaning: meaning(cause)?, cause: cause.clone() })) {
        Some(rejection) => io::Error::new(error.kind(), rejection),
        None => error,
    }
}

/// Whether the error is a rejected certificate, in which case the server has read no request. With TLS 1.3, the client
/// learns of the server's rejection only after it has sent one.
pub(super) fn is_rejection(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Rejection>())
}

fn meaning(error: &rustls::Error) -> Option<&'static str> {
    Some(match error {
        rustls::Error::InvalidCertificate(fault) => match fault {
            // The signature is bad if the CA has the name of the issuer, but another key.
            Fault::UnknownIssuer | Fault::BadSignature => {
                "the server's certificate is from another CA than the one that this client trusts"
            }
            Fault::NotValidForName | Fault::NotValidForNameContext { .. } => {
                "the server's certificate lacks the expected name"
            }
            Fault::Expired | Fault::ExpiredContext { .. } | Fault::NotValidYet | Fault::NotValidYetContext { .. } => {
                "the server's certificate is not valid at this time: renew it, or correct this machine's clock"
            }
            _ => return None,
        },
        rustls::Error::AlertReceived(alert) => match alert {
            Alert::CertificateRequired => "the server requires a client certificate",
            Alert::UnknownCA | Alert::DecryptError => "the server does not trust the CA of the client certificate",
            Alert::CertificateExpired => "the client certificate is not valid at the server's time",
            Alert::CertificateRevoked => "the client certificate is revoked",
            Alert::BadCertificate | Alert::UnsupportedCertificate | Alert::CertificateUnknown => {
                "the server does not accept the client certificate"
            }
            _ => return None,
        },
        _ => return None,
    })
}
