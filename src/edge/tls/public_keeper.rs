//! Keeps the last good certificate from a public CA in use, across faulty files, reloads and renewals.

use std::sync::Arc;

use log::Level;

use crate::base::time::{WallTime, format_rfc3339};
use crate::config::https::FILE_KEYS;
use crate::server::io::PublicCertificateStatus;

use super::load::TlsMaterial;
use super::public::{PublicCertificate, Reading, Slot};
use super::validate::Fault;

/// The public certificate in use, and the fault of its files.
#[derive(Debug, Default)]
pub(in crate::edge) struct PublicKeeper {
    slot: Slot,
    fault: Option<Fault>,
}

impl PublicKeeper {
    /// Passes the certificate in use, and all later ones, to the listener of `material`.
    pub(in crate::edge) fn attach(&mut self, material: &TlsMaterial) {
        material.public_slot.store(self.slot.load_full());
        self.slot = Arc::clone(&material.public_slot);
    }

    /// Puts what was read to use, unless it is faulty. Returns a log line if anything has changed.
    pub(in crate::edge) fn take(&mut self, reading: Reading, now: WallTime) -> Option<(Level, String)> {
        let old = self.slot.load_full();
        let is_valid = |one: &PublicCertificate| (one.validity.begins..one.validity.ends).contains(&now.unix_seconds());
        let fault = match reading {
            Ok(None) => {
                self.slot.store(None);
                self.fault = None;
                return None;
            }
            Ok(Some(new)) if !is_valid(&new) && old.as_deref().is_some_and(is_valid) => {
                let cause = "the certificate has expired or is not valid yet";
                Fault::new(FILE_KEYS[0], &new.file, cause, "renew it, or check this machine's clock")
            }
            Ok(Some(new)) => {
                let is_news =
                    self.fault.take().is_some() || old.is_none_or(|old| old.certified.cert != new.certified.cert);
                let expires = format_rfc3339(new.validity.ends, 0);
                self.slot.store(Some(Arc::new(new)));
                return is_news.then(|| (Level::Info, format!("HTTPS certificate loaded: expires={expires}")));
            }
            Err(fault) => fault,
        };
        let kept = if old.is_some() { "the last good one" } else { "that of tls.cert_file" };
        let text = format!("HTTPS certificate not loaded, {kept} stays in use: {fault}");
        (self.fault.replace(fault) != self.fault).then_some((Level::Error, text))
    }

    /// Returns the facts for health and metrics.
    pub(in crate::edge) fn status(&self) -> PublicCertificateStatus {
        let in_use = self.slot.load().as_deref().map(|one| (one.file.display().to_string(), one.validity));
        PublicCertificateStatus { in_use, has_faulty_files: self.fault.is_some() }
    }
}
