//! Reads the files of the HTTPS certificate from a public CA at intervals, on a thread of its own.
//!
//! Reading the contents notices every kind of replacement, including that of a symbolic link anywhere in the path.

use std::thread;
use std::time::Duration;

use crate::base::time::Clock;
use crate::edge::tls::public::{PublicCertificate, Reading};
use crate::edge::tls::public_keeper::PublicKeeper;
use crate::edge::workers::inbox::InboxMessage;
use crate::server::machine::Machine;

use super::{EventLoop, Timer};

/// Time between two readings of the files.
const READ_INTERVAL: Duration = Duration::from_secs(2);

/// The public certificate, and the state of the readings.
#[derive(Debug, Default)]
pub(super) struct PublicWatch {
    pub(super) keeper: PublicKeeper,
    /// Whether a reading is scheduled or in progress.
    is_active: bool,
    /// Whether a reload has overtaken the reading in progress, which may be of other files.
    is_overtaken: bool,
}

impl<M: Machine> EventLoop<M> {
    /// Takes the certificate that was read with the configuration in force, at the start and after a reload.
    pub(super) fn adopt_public_certificate(&mut self) {
        let Some(material) = self.services.reloader.as_ref().map(|reloader| reloader.tls()) else { return };
        self.public.keeper.attach(material);
        self.public.is_overtaken = true;
        let reading = material.public.clone();
        if reading.is_some() && !std::mem::replace(&mut self.public.is_active, true) {
            self.schedule_public_reading();
        }
        self.take_public_reading(reading.transpose());
    }

    /// Starts a reading, whose result arrives as [`InboxMessage::PublicCertificateRead`].
    pub(super) fn start_public_reading(&mut self) {
        let config = self.services.reloader.as_ref().map(|reloader| reloader.config().tls.https.clone());
        let Some(config) = config.filter(|config| config.cert_file.is_some()) else {
            self.public.is_active = false;
            return;
        };
        self.public.is_overtaken = false;
        let inbox = self.services.inbox.clone();
        let read = move || inbox.tell(InboxMessage::PublicCertificateRead(Box::new(PublicCertificate::read(&config))));
        if let Err(error) = thread::Builder::new().name("certificate".to_owned()).spawn(read) {
            log::warn!("HTTPS certificate not read, trying again: error=\"{error}\"");
            self.schedule_public_reading();
        }
    }

    pub(super) fn end_public_reading(&mut self, reading: Reading) {
        if !self.public.is_overtaken {
            self.take_public_reading(reading);
        }
        self.schedule_public_reading();
    }

    fn schedule_public_reading(&mut self) {
        self.timers.set(self.clock.now() + READ_INTERVAL, Timer::PublicCertificate);
    }

    fn take_public_reading(&mut self, reading: Reading) {
        if let Some((level, text)) = self.public.keeper.take(reading, self.clock.wall()) {
            log::log!(level, "{text}");
            // Health and metrics describe the new files from the next turn on.
            self.gauges_at = None;
        }
    }
}
