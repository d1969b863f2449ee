//! Reads TLS files at intervals, on a thread of its own: those of the HTTPS certificate from a public CA, and under
//! `holdfastd agent` all others too.
//!
//! Reading the contents notices every kind of replacement, including that of a symbolic link anywhere in the path.

use std::thread;
use std::time::Duration;

use log::Level;

use crate::base::time::Clock;
use crate::edge::tls::public::{PublicCertificate, Reading};
use crate::edge::tls::public_keeper::PublicKeeper;
use crate::edge::tls::watched::{self, PARTS, Renewal, Watch};
use crate::edge::workers::inbox::InboxMessage;
use crate::server::io::Input;
use crate::server::machine::Machine;

use super::{EventLoop, Timer};

/// Time between two readings of the files.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The certificates that are read at intervals, and the state of the readings.
#[derive(Debug, Default)]
pub(super) struct CertificateFiles {
    pub(super) public: PublicKeeper,
    /// In the order of [`PARTS`].
    pub(super) watches: [Watch; 2],
    /// Whether a reading is scheduled or in progress.
    is_active: bool,
    /// Whether a reload has overtaken the reading in progress, which may be of other files.
    is_overtaken: bool,
}

impl<M: Machine> EventLoop<M> {
    /// Takes the certificates that were read with the configuration in force, at the start and after a reload.
    pub(super) fn adopt_certificates(&mut self) {
        let Some(reloader) = &self.services.reloader else { return };
        let (material, watches) = (reloader.tls(), watched::has_files(reloader.config()));
        self.certificates.public.attach(material);
        self.certificates.is_overtaken = true;
        for watch in &mut self.certificates.watches {
            *watch = Watch { in_use: None, refusal: watch.refusal.take().filter(|_| watches) };
        }
        let reading = material.public.clone();
        if (reading.is_some() || watches) && !std::mem::replace(&mut self.certificates.is_active, true) {
            // The first reading keeps the files for the next start.
            self.schedule_certificate_reading(if watches { Duration::ZERO } else { READ_INTERVAL });
        }
        self.take_public_reading(reading.transpose());
    }

    /// Starts a reading, whose result arrives as [`InboxMessage::CertificatesRead`].
    pub(super) fn start_certificate_reading(&mut self) {
        let Some(config) = self.services.reloader.as_ref().map(|reloader| reloader.config()) else { return };
        let (https, watched) = (config.tls.https.clone(), watched::has_files(config).then(|| config.clone()));
        if https.cert_file.is_none() && watched.is_none() {
            self.certificates.is_active = false;
            return;
        }
        self.certificates.is_overtaken = false;
        let in_use = self.certificates.watches.each_ref().map(|watch| watch.in_use);
        let (inbox, now) = (self.services.inbox.clone(), self.clock.wall());
        let read = move || {
            let others =
                watched.map(|config| [0, 1].map(|nth| watched::read_again(&config, PARTS[nth], in_use[nth], now)));
            inbox.tell(InboxMessage::CertificatesRead(Box::new((PublicCertificate::read(&https), others))))
        };
        if let Err(error) = thread::Builder::new().name("certificate".to_owned()).spawn(read) {
            log::warn!("certificates not read, trying again: error=\"{error}\"");
            self.schedule_certificate_reading(READ_INTERVAL);
        }
    }

    pub(super) fn end_certificate_reading(&mut self, (public, others): (Reading, Option<[watched::Reading; 2]>)) {
        if !self.certificates.is_overtaken {
            self.take_public_reading(public);
            others.into_iter().flatten().enumerate().for_each(|(nth, reading)| self.take_watched_reading(nth, reading));
        }
        self.schedule_certificate_reading(READ_INTERVAL);
    }

    fn schedule_certificate_reading(&mut self, delay: Duration) {
        self.timers.set(self.clock.now() + delay, Timer::CertificateFiles);
    }

    fn take_public_reading(&mut self, reading: Reading) {
        let news = self.certificates.public.take(reading, self.clock.wall());
        self.report_certificates(news);
    }

    fn take_watched_reading(&mut self, nth: usize, reading: watched::Reading) {
        let news = self.certificates.watches[nth].note(&reading);
        if let (watched::Reading::Renewed(_, found), Some(reloader)) = (reading, &mut self.services.reloader) {
            if let Renewal::Members(tls) = &found {
                self.certificates.public.attach(tls);
                if tls.ends != reloader.tls().ends || !reloader.tls().faults.is_empty() {
                    self.services.expiry.watch_all(tls);
                    self.timers.set(self.clock.now(), Timer::Certificates);
                }
            }
            let tls = reloader.take_certificates(found);
            self.feed(Input::Certificates(Box::new(tls)));
        }
        self.report_certificates(news);
    }

    fn report_certificates(&mut self, news: Option<(Level, String)>) {
        if let Some((level, text)) = news {
            log::log!(level, "{text}");
            // Health and metrics describe the new files from the next turn on.
            self.gauges_at = None;
        }
    }
}
