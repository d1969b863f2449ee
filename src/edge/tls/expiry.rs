//! Tracks certificate expiry and decides when to warn about it (R8.14: 30, 7 and 1 days before).
//!
//! Reads no clock: time is an argument.

use std::path::Path;
use std::time::Duration;

use log::Level;
use rustls_pki_types::CertificateDer;

use crate::base::time::{WallTime, format_rfc3339};
use crate::server::io::TlsStatus;

use super::load::TlsMaterial;
use super::path::{self, Link};
use super::validate::FaultKind;

/// Seconds of a day.
pub(crate) const DAY_SECONDS: i64 = 86_400;
/// A certificate with fewer days left than this expires soon.
pub(crate) const FEW_DAYS: i64 = 30;
/// Days before expiry at which a line is logged, and its level.
const WARNINGS: [(i64, Level); 3] = [(FEW_DAYS, Level::Warn), (7, Level::Warn), (1, Level::Error)];

/// Expiry time of one certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CertificateExpiry {
    /// Name of the file, followed by `#2` and so on for certificates after the first.
    pub name: String,
    /// Seconds since the Unix epoch.
    pub(crate) unix_seconds: i64,
    /// Start of the validity period, in seconds since the Unix epoch.
    pub(crate) begins_unix_seconds: i64,
}

/// Returns the expiry times of a file's certificates. Skips those that cannot be parsed, which TLS rejects anyway.
pub(crate) fn ends(file: &Path, certificates: &[CertificateDer<'_>]) -> Vec<CertificateExpiry> {
    path::parse(certificates).iter().map(|link| of_link(file, link)).collect()
}

pub(super) fn of_link(file: &Path, link: &Link<'_>) -> CertificateExpiry {
    let name = match link.position {
        0 => file.display().to_string(),
        position => format!("{}#{}", file.display(), position + 1),
    };
    CertificateExpiry { name, unix_seconds: link.ends(), begins_unix_seconds: link.begins() }
}

/// Tracks which expiry warnings have been logged for each certificate.
#[derive(Debug, Default)]
pub(crate) struct ExpiryWarnings {
    ends: Vec<(CertificateExpiry, Stage)>,
    status: TlsStatus,
}

/// Number of warnings already due: 0 for none, one more for each threshold, and a last one for expiry itself.
type Stage = usize;

fn stage(seconds_left: i64) -> Stage {
    let passed = WARNINGS.iter().filter(|(days, _)| seconds_left <= days * DAY_SECONDS).count();
    passed + usize::from(seconds_left <= 0)
}

impl ExpiryWarnings {
    /// Replaces the watched certificates.
    pub(crate) fn watch(&mut self, ends: &[CertificateExpiry]) {
        self.ends = ends.iter().map(|end| (end.clone(), 0)).collect();
    }

    /// Watches the certificates of `material`, and records its other properties for [`ExpiryWarnings::status`].
    pub(crate) fn watch_all(&mut self, material: &TlsMaterial) {
        self.watch(&material.ends);
        let has = |kind| material.faults.iter().any(|fault| fault.kind == kind);
        self.status = TlsStatus {
            starts: material.ends.iter().map(|end| (end.name.clone(), end.begins_unix_seconds)).collect(),
            valid_from: material.valid_from,
            lists_due: material.lists_due,
            fails_handshakes: has(FaultKind::Unusable) || has(FaultKind::Lists),
            bars_membership: has(FaultKind::Membership),
            is_enrolled: material.is_enrolled,
            ..TlsStatus::default()
        };
    }

    /// Returns the status of the TLS files in force, apart from their expiry times.
    pub(crate) fn status(&self) -> TlsStatus {
        self.status.clone()
    }

    /// Returns the expiry times in the form of [`crate::server::io::ProcessStats`].
    pub(crate) fn info(&self) -> Vec<(String, i64)> {
        self.ends.iter().map(|(end, _)| (end.name.clone(), end.unix_seconds)).collect()
    }

    /// Returns the log lines that have become due.
    pub(crate) fn due(&mut self, now: WallTime) -> Vec<(Level, String)> {
        let mut lines = Vec::new();
        // Health reports an enrolled process that fails to renew, whatever the lifetime of its certificate.
        for (end, announced) in self.ends.iter_mut().filter(|_| !self.status.is_enrolled) {
            let left = end.unix_seconds - now.unix_seconds();
            let reached = stage(left);
            if reached > *announced {
                lines.push(line(end, left));
            }
            *announced = reached;
        }
        lines
    }

    /// Returns the time until the next warning, or `None` if there will be none.
    pub(crate) fn next(&self, now: WallTime) -> Option<Duration> {
        let steps = WARNINGS.iter().map(|(days, _)| days * DAY_SECONDS).chain([0]);
        let left = |end: &CertificateExpiry| end.unix_seconds - now.unix_seconds();
        let waits = steps.flat_map(|step| self.ends.iter().map(move |(end, _)| left(end) - step));
        let seconds = waits.filter(|wait| *wait > 0).min()?;
        Some(Duration::from_secs(seconds.unsigned_abs()))
    }
}

fn line(end: &CertificateExpiry, seconds_left: i64) -> (Level, String) {
    let when = format_rfc3339(end.unix_seconds, 0);
    if seconds_left <= 0 {
        return (Level::Error, format!("certificate has expired: file={} expired={when}", end.name));
    }
    let level = WARNINGS.iter().rev().find(|(days, _)| seconds_left <= days * DAY_SECONDS);
    let level = level.map_or(Level::Warn, |(_, level)| *level);
    let hours = seconds_left / 3600;
    (level, format!("certificate expires soon: file={} expires={when} left={}d{}h", end.name, hours / 24, hours % 24))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> WallTime {
        WallTime::from_unix_nanos(seconds * 1_000_000_000)
    }

    // R8.14
    #[test]
    fn each_expiry_threshold_is_logged_once() {
        let mut expiry = ExpiryWarnings::default();
        expiry.watch(&[CertificateExpiry {
            name: "server.pem".to_owned(),
            unix_seconds: 100 * DAY_SECONDS,
            begins_unix_seconds: 0,
        }]);
        let mut now = 0;
        let mut messages = Vec::new();
        loop {
            for (level, text) in expiry.due(at(now)) {
                messages.push((now / DAY_SECONDS, level, text));
            }
            assert!(expiry.due(at(now)).is_empty(), "a line comes once");
            let Some(wait) = expiry.next(at(now)) else { break };
            now += i64::try_from(wait.as_secs()).unwrap();
        }
        let days: Vec<_> = messages.iter().map(|(day, level, _)| (*day, *level)).collect();
        assert_eq!(days, [(70, Level::Warn), (93, Level::Warn), (99, Level::Error), (100, Level::Error)]);
        assert_eq!(messages[0].2, "certificate expires soon: file=server.pem expires=1970-04-11T00:00:00Z left=30d0h");
        assert_eq!(messages[3].2, "certificate has expired: file=server.pem expired=1970-04-11T00:00:00Z");
    }

    #[test]
    fn six_day_certificate_warns_at_once_and_then_at_the_next_threshold() {
        let mut expiry = ExpiryWarnings::default();
        expiry.watch(&[CertificateExpiry {
            name: "a".to_owned(),
            unix_seconds: 6 * DAY_SECONDS,
            begins_unix_seconds: 0,
        }]);
        assert_eq!(expiry.due(at(0)).len(), 1);
        assert_eq!(expiry.next(at(0)), Some(Duration::from_secs(5 * 86_400)));
        assert_eq!(expiry.info(), [("a".to_owned(), 6 * DAY_SECONDS)]);
    }
}
