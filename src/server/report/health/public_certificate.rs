//! The conditions of the HTTPS certificate from a public CA. They only degrade a server, since the cluster does not
//! depend on that certificate.

use crate::base::health::Condition;
use crate::server::io::PublicCertificateStatus;

/// Returns the conditions at the time `now`, in seconds since the Unix epoch.
pub(super) fn conditions(status: &PublicCertificateStatus, now: i64) -> impl Iterator<Item = Condition> {
    let of_files = status.has_faulty_files.then(|| {
        let cause = "tls.http_cert_file and tls.http_key_file cannot be used";
        Condition::degraded("https_certificate_refused", cause, "see the log for the fault, and correct the files")
    });
    let of_dates = status.in_use.as_ref().and_then(|(_, validity)| {
        let remedy = "check the program that renews tls.http_cert_file, and this machine's clock";
        if !(validity.begins..validity.ends).contains(&now) {
            let cause = "the HTTPS certificate has expired or is not valid yet";
            return Some(Condition::degraded("https_certificate_expired", cause, remedy));
        }
        let cause = "the HTTPS certificate expires soon";
        (validity.warning_time() <= now).then(|| Condition::degraded("https_certificate_expiring", cause, remedy))
    });
    of_files.into_iter().chain(of_dates)
}
