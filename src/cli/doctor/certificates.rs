//! Checks the TLS files: whether they match, which name the certificate proves, and when they expire.

use std::fs;
use std::io;
use std::path::Path;

use rustls_pki_types::CertificateRevocationListDer;
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use crate::base::time::{WallTime, format_rfc3339};
use crate::config::TlsConfig;
use crate::edge::sys::clock;
use crate::edge::tls;
use crate::edge::tls::expiry::{CertificateExpiry, DAY_SECONDS, FEW_DAYS};
use crate::wire::pem;

use super::InspectedServer;
use super::finding::Finding;

/// Hint that points to the command for creating certificates.
const HINT: &str = "see holdfast-setups(7)";

/// Checks all TLS files of the configuration.
pub(super) fn check(server: &InspectedServer) -> Vec<Finding> {
    let config = &server.config;
    if !config.tls.rpc && !config.tls.http && !config.tls.dials {
        let detail = "off: whoever can reach the ports can read and write";
        if config.listen_rpc.ip().is_loopback() && config.listen_http.ip().is_loopback() {
            return vec![Finding::note("tls", "off, and only this machine can reach the ports", HINT)];
        }
        return vec![Finding::warn("tls", detail, HINT)];
    }
    look(&config.tls, &config.region, clock::wall())
}

fn look(tls: &TlsConfig, region: &str, now: WallTime) -> Vec<Finding> {
    let named = [
        ("tls.ca_file", &tls.ca_file),
        ("tls.cert_file", &tls.cert_file),
        ("tls.key_file", &tls.key_file),
        ("tls.http_cert_file", &tls.https.cert_file),
        ("tls.http_key_file", &tls.https.key_file),
        ("relay.cert_file", &tls.relay_cert_file),
        ("relay.key_file", &tls.relay_key_file),
    ];
    for (what, file) in named.iter().filter_map(|(what, file)| Some((what, file.as_deref()?))) {
        match fs::File::open(file) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return vec![Finding::unseen(*what, &error)];
            }
            _ => {}
        }
    }
    // Use the server's own loader, so that the verdict and the wording are the same.
    let material = match tls::load::load(tls, region, now) {
        Ok(material) => material,
        Err(faults) => return faults.iter().map(Finding::of_fault).collect(),
    };
    let mut found = vec![Finding::ok("tls files", "readable, and the key matches the certificate")];
    if material.faults.is_empty() {
        found.push(chain(tls, region, now));
    }
    found.extend(material.faults.iter().map(Finding::of_fault));
    found.extend(material.warnings.iter().map(|warning| Finding::warn("certificate", warning.clone(), HINT)));
    let is_reported = |end: &CertificateExpiry| {
        end.unix_seconds <= now.unix_seconds()
            && material.faults.iter().any(|fault| end.name.split('#').next() == Some(fault.file.as_str()))
    };
    found.extend(material.ends.iter().filter(|end| !is_reported(end)).map(|end| check_expiry(end, now)));
    found.extend(material.public_expiry().map(|end| check_public_expiry(&end, now)));
    if let Some(file) = tls.crl_file.as_deref() {
        found.extend(lists(file, now));
    }
    found
}

/// Reports how a client would assess the chain and the name of an otherwise valid certificate.
fn chain(tls: &TlsConfig, region: &str, now: WallTime) -> Finding {
    let name = format!("server.{region}.nomad");
    if tls.dials {
        return Finding::ok("chain", "the certificate that the relay presents to servers chains to tls.ca_file");
    }
    if !tls.rpc {
        return Finding::ok("chain", "HTTP clients check it against their own CAs");
    }
    let strict = TlsConfig { verify_server_hostname: true, ..tls.clone() };
    let is_for_name = tls::load::load(&strict, region, now).is_ok_and(|material| material.faults.is_empty());
    if is_for_name {
        return Finding::ok("chain", format!("chains to tls.ca_file and is valid for {name}"));
    }
    let detail = format!("chains to tls.ca_file but is not valid for {name}; tls.verify_server_hostname is off");
    Finding::note("chain", detail, "holdfast tls cert --server")
}

fn check_expiry(end: &CertificateExpiry, now: WallTime) -> Finding {
    let (left, when) = (end.unix_seconds - now.unix_seconds(), format_rfc3339(end.unix_seconds, 0));
    let days = left.div_euclid(DAY_SECONDS);
    // Programs renew a short-lived certificate when a third of its lifetime is left.
    let is_near = days < FEW_DAYS && left < (end.unix_seconds - end.begins_unix_seconds) / 3;
    match left {
        // The server's own chain does not depend on it, or loading would have reported a fault.
        i64::MIN..=0 => Finding::warn(
            "expiry",
            format!("{} expired {when}: certificates that it signed are refused", end.name),
            HINT,
        ),
        _ if is_near => Finding::warn("expiry", format!("{} expires in {days} days, {when}", end.name), HINT),
        _ => Finding::ok("expiry", format!("{} expires in {days} days, {when}", end.name)),
    }
}

/// Reports the expiry of the certificate in `tls.http_cert_file`.
fn check_public_expiry(end: &CertificateExpiry, now: WallTime) -> Finding {
    if end.unix_seconds > now.unix_seconds() {
        return check_expiry(end, now);
    }
    let detail = format!("{} expired {}: browsers refuse it", end.name, format_rfc3339(end.unix_seconds, 0));
    Finding::warn("expiry", detail, "check the program that renews it")
}

fn lists(file: &Path, now: WallTime) -> Vec<Finding> {
    // The server's loader has just read this file successfully.
    let read = tls::load::read_bytes(file).and_then(|bytes| pem::revocations(&bytes)).unwrap_or_default();
    read.iter().filter_map(|der| list(file, der, now)).collect()
}

fn list(file: &Path, der: &CertificateRevocationListDer<'_>, now: WallTime) -> Option<Finding> {
    let (_, list) = CertificateRevocationList::from_der(der).ok()?;
    let count = list.iter_revoked_certificates().count();
    let name = file.display();
    let Some(next) = list.next_update().map(|time| time.timestamp()) else {
        return Some(Finding::ok("tls.crl_file", format!("{name} revokes {count}")));
    };
    let detail = format!("{name} revokes {count}, a newer one is due {}", format_rfc3339(next, 0));
    if next > now.unix_seconds() {
        return Some(Finding::ok("tls.crl_file", detail));
    }
    Some(Finding::warn("tls.crl_file", detail, "certificates revoked since then are still accepted: holdfast tls crl"))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::super::finding::Verdict;
    use super::*;

    /// Files made by `holdfast tls`.
    fn made(folder: &Path, lines: &[&[&str]]) -> TlsConfig {
        for line in lines {
            let words = [&["holdfast", "tls"], *line, &["--dir", folder.to_str().unwrap()]].concat();
            let exit = crate::cli::run(words.into_iter().map(Into::into), &mut Vec::new(), &mut Vec::new());
            assert_eq!(exit, crate::cli::Exit::Done, "{line:?}");
        }
        let at = |file: &str| -> Option<PathBuf> { Some(folder.join(file)) };
        TlsConfig {
            rpc: true,
            ca_file: at("ca.pem"),
            cert_file: at("server.pem"),
            key_file: at("server-key.pem"),
            verify_server_hostname: true,
            ..TlsConfig::default()
        }
    }

    fn worst(found: &[Finding]) -> Verdict {
        found.iter().map(|one| one.verdict).max().unwrap()
    }

    fn later(days: i64) -> WallTime {
        WallTime::from_unix_nanos(clock::wall().unix_nanos() + days * DAY_SECONDS * 1_000_000_000)
    }

    // R8.14
    #[test]
    fn certificate_verdict_follows_its_validity_period() {
        let folder = tempfile::tempdir().unwrap();
        let tls = made(folder.path(), &[&["ca"], &["cert", "--server", "--days", "90"]]);
        for (days, verdict) in [(0, Verdict::Ok), (65, Verdict::Warn), (91, Verdict::Fail), (-2, Verdict::Fail)] {
            let found = look(&tls, "global", later(days));
            assert_eq!(worst(&found), verdict, "{days}: {found:?}");
        }
    }

    #[test]
    fn a_fresh_certificate_of_one_day_is_no_cause_for_a_warning() {
        let folder = tempfile::tempdir().unwrap();
        let tls = made(folder.path(), &[&["ca"], &["cert", "--server", "--days", "1"]]);
        assert_eq!(worst(&look(&tls, "global", later(0))), Verdict::Ok);
        let evening = WallTime::from_unix_nanos(later(0).unix_nanos() + 20 * 3600 * 1_000_000_000);
        assert_eq!(worst(&look(&tls, "global", evening)), Verdict::Warn);
    }

    #[test]
    fn wrong_certificate_name_fails_only_with_hostname_verification() {
        let folder = tempfile::tempdir().unwrap();
        let mut tls = made(folder.path(), &[&["ca"], &["cert", "--server", "--region", "west"]]);
        let found = look(&tls, "global", later(0));
        assert_eq!(worst(&found), Verdict::Fail);
        assert!(found.iter().any(|one| one.detail.contains("not for server.global.nomad")), "{found:?}");
        tls.verify_server_hostname = false;
        assert_eq!(worst(&look(&tls, "global", later(0))), Verdict::Note);
        assert_eq!(worst(&look(&tls, "west", later(0))), Verdict::Ok);
    }

    #[test]
    fn mismatched_tls_files_fail_with_their_cause() {
        let folder = tempfile::tempdir().unwrap();
        let good = made(folder.path(), &[&["ca"], &["cert", "--server"], &["cert", "--server", "--name", "other"]]);
        let foreign = tempfile::tempdir().unwrap();
        made(foreign.path(), &[&["ca"]]);
        let other_key = TlsConfig { key_file: Some(folder.path().join("other-key.pem")), ..good.clone() };
        let other_ca = TlsConfig { ca_file: Some(foreign.path().join("ca.pem")), ..good.clone() };
        let gone = TlsConfig { cert_file: Some(folder.path().join("gone.pem")), ..good.clone() };
        for (tls, expected) in
            [(other_key, "does not match the key"), (other_ca, "has signed the certificate"), (gone, "gone.pem")]
        {
            let found = look(&tls, "global", later(0));
            assert_eq!(worst(&found), Verdict::Fail);
            assert!(found.iter().any(|one| one.detail.contains(expected)), "{expected}: {found:?}");
        }
        assert_eq!(worst(&look(&good, "global", later(0))), Verdict::Ok);
    }

    // R8.13
    #[test]
    fn outdated_crl_and_revoked_own_certificate_are_reported() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        let (crl, other, own) = (file("crl.pem"), file("other.pem"), file("server.pem"));
        let mut tls = made(
            folder.path(),
            &[
                &["ca"],
                &["cert", "--server"],
                &["cert", "--server", "--name", "other"],
                &["crl", "--out", &crl, "--revoke", &other, "--days", "10"],
            ],
        );
        tls.crl_file = Some(folder.path().join("crl.pem"));
        assert_eq!(worst(&look(&tls, "global", later(0))), Verdict::Ok);
        assert_eq!(worst(&look(&tls, "global", later(11))), Verdict::Warn);
        made(folder.path(), &[&["crl", "--out", &crl, "--revoke", &own]]);
        let found = look(&tls, "global", later(0));
        assert!(found.iter().any(|one| one.detail.contains("this very certificate")), "{found:?}");
    }
}
