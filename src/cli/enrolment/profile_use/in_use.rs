//! Keeps the certificate and the addresses of a profile current while a command uses it.
//!
//! **Invariant:** no mutex that [`ProfileInUse::access`] needs is held during a call or a write to disk, since the
//! renewal of a lock must not wait for either.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::base::backoff::Delays;
use crate::cli::Failure;
use crate::cli::hedging::Hedged;
use crate::client::pauses::Pauses;
use crate::client::{self, Client, Settings, TlsSettings};
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::sys::clock;
use crate::server::io::{RenewalError, RenewalErrorKind};
use crate::wire::body::health::HealthResponse;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::status::{ServersRequest, ServersResponse};
use crate::wire::enrolment::RenewRequest;
use crate::wire::methods::{self};

use super::super::explained;
use super::super::profile::Profile;
use super::held::Held;
use super::tls_settings;

/// Time limit for asking an address that may have to be dropped.
const PROBE_WAIT: Duration = Duration::from_secs(2);
/// The wait of one blocking query for a change of the list.
const CHANGE_WAIT: Duration = Duration::from_secs(60);
/// Minimum time between two such queries.
const QUERY_PAUSE: Duration = Duration::from_millis(100);
/// Time after which a running command begins these queries, so that a short one needs no second connection.
const FOLLOW_AFTER: Duration = Duration::from_millis(500);
/// The first and the longest pause after no server has listed the members.
const RETRY_DELAYS: Delays = Duration::from_millis(250)..=Duration::from_secs(15);
/// Least time between two renewals of a running command whose certificate is due, and of one that keeps reconnecting.
const DUE_RETRY: Duration = Duration::from_secs(1);
const RECONNECT_RETRY: Duration = Duration::from_secs(30);
/// Two connections within this time count as reconnecting.
const RECONNECTING: Duration = Duration::from_secs(5);

/// The values with which calls are made at one time.
#[derive(Clone)]
pub(in crate::cli) struct Access {
    pub(in crate::cli) addresses: Vec<String>,
    pub(in crate::cli) region: String,
    pub(in crate::cli) token: String,
    /// Gives each new connection the present certificate.
    pub(in crate::cli) tls: TlsSettings,
    /// Number of times that the file has got another key, token or region.
    pub(in crate::cli) replacements: u64,
}

/// A profile that the threads of a command share.
#[derive(Clone)]
pub(in crate::cli) struct ProfileInUse(Arc<Shared>);

struct Shared {
    held: Mutex<Held>,
    times: Mutex<Times>,
    /// Locked while the file is written, since all threads would use the same temporary file.
    saving: Mutex<()>,
    settings: Settings,
}

struct Times {
    /// The start of the last attempt to renew, or else of the command.
    tried_at: Instant,
    connected_at: Instant,
}

/// The reply of one server to the request for the members.
struct Listing {
    reply: ServersResponse,
    /// The client whose only address has answered.
    client: Client,
    /// The value of [`Held::replacements`] for the key that has asked.
    replacements: u64,
}

impl Listing {
    /// Whether a server has answered that is not in its own list. One that has been removed may still know the leader,
    /// and its address must not be taken for a tunnel's.
    fn is_from_former_member(&self, limit: Duration) -> bool {
        let rows = &self.reply.servers;
        let is_other = |own: HealthResponse| own.relay.is_none() && rows.iter().all(|row| row.name != own.name);
        rows.iter().all(|row| row.address != self.client.address())
            && self.client.invoke_within(methods::HoldfastHealth, &GenericRequest::default(), limit).is_ok_and(is_other)
    }
}

/// Returns the members' addresses, unless the server knows no leader. Such a server may have been removed long ago.
fn members(reply: &ServersResponse) -> Option<Vec<String>> {
    let mut members: Vec<String> = reply.servers.iter().map(|server| server.address.clone()).collect();
    members.sort();
    members.dedup();
    (!reply.leader.is_empty() && !members.is_empty()).then_some(members)
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ProfileInUse {
    pub(super) fn new(held: Held, settings: &Settings) -> ProfileInUse {
        let times = Mutex::new(Times { tried_at: Instant::now(), connected_at: Instant::now() });
        let (held, settings) = (Mutex::new(held), settings.clone());
        ProfileInUse(Arc::new(Shared { held, times, saving: Mutex::default(), settings }))
    }

    /// Locks the profile, and takes up a change of its file.
    fn held(&self) -> MutexGuard<'_, Held> {
        let mut held = lock(&self.0.held);
        held.follow_file();
        held
    }

    /// Returns the deadline of work that begins now. It covers all servers and a renewal together.
    fn deadline(&self) -> Instant {
        Instant::now() + self.0.settings.timeout
    }

    fn save(&self) {
        let _saving = lock(&self.0.saving);
        let held = self.held().clone();
        held.save();
    }

    /// Returns the present values. Makes no call.
    pub(in crate::cli) fn access(&self) -> Access {
        let (held, shared) = (self.held(), self.clone());
        Access {
            addresses: held.addresses(),
            region: held.profile.credentials.record.region.clone(),
            token: held.profile.token.clone(),
            tls: held.tls.clone().renewed_by(move || shared.for_next_connection()),
            replacements: held.replacements,
        }
    }

    /// Returns the error for a profile that is known to be revoked. Makes no call.
    pub(in crate::cli) fn revocation(&self) -> Option<Failure> {
        let held = self.held();
        held.is_revoked.then(|| held.revocation())
    }

    /// Returns the generation of the CA that has issued the certificate.
    pub(in crate::cli::enrolment) fn generation(&self) -> u64 {
        self.held().profile.credentials.record.generation
    }

    pub(super) fn enrolment_dir(&self) -> Option<PathBuf> {
        self.held().profile.enrolment_dir.clone()
    }

    pub(super) fn origin(&self) -> String {
        self.held().source.origin()
    }

    pub(super) fn move_remedy(&self) -> String {
        self.held().move_remedy()
    }

    pub(super) fn forget(&self, address: &str) {
        let mut held = self.held();
        held.profile.forget(address);
        held.spare.retain(|one| one != address);
        drop(held);
        self.save();
    }

    /// Asks for the members, and renews the certificate if it is due or refused.
    ///
    /// # Errors
    /// The cluster no longer accepts the profile. It is no error that no server answers.
    pub(in crate::cli) fn refresh(&self) -> Result<(), Failure> {
        self.list_and_renew().map(drop)
    }

    /// Gets a new certificate and the members' addresses, and returns the profile as its file has it afterwards.
    ///
    /// # Errors
    /// [`Failure::Lost`] if another attempt may succeed. Otherwise the profile is revoked, or is not the caller's file.
    pub(in crate::cli::enrolment) fn renew_and_store(&self) -> Result<Profile, Failure> {
        let origin = self.origin();
        self.store_renewed(&format!("the addresses are from {origin}; {}", self.move_remedy()))
    }

    /// Replaces the addresses, and goes on like [`ProfileInUse::renew_and_store`]. The file stays as it is unless a server
    /// accepts the profile. Fixed addresses stay fixed.
    pub(in crate::cli::enrolment) fn set_servers(&self, servers: &[String]) -> Result<Profile, Failure> {
        self.held().profile.credentials.record.servers = servers.to_vec();
        self.store_renewed("the profile keeps its addresses")
    }

    /// Renews and stores the profile. `if_unreached` ends the error if no server answers.
    fn store_renewed(&self, if_unreached: &str) -> Result<Profile, Failure> {
        let before = self.held().clone();
        before.own_file().ok_or_else(|| before.source.fault("only the owner of a profile's file can renew it"))?;
        let deadline = self.deadline();
        self.renew(time_until(deadline)).map_err(|error| {
            self.revocation().unwrap_or_else(|| match explained(&error, before.remedy()) {
                Failure::Lost(text) => Failure::Lost(format!("{text}; {if_unreached}")),
                failure => Failure::Lost(failure.to_string()),
            })
        })?;
        let listing = self.list(deadline).map_err(|error| Failure::Lost(error.to_string()))?;
        self.take(&listing, deadline);
        members(&listing.reply).ok_or_else(|| Failure::Lost("the cluster has no leader; try again".to_owned()))?;
        let stored = before.source.read()?.filter(|stored| *stored == self.held().profile);
        stored.ok_or_else(|| {
            Failure::Lost(format!("{} cannot be written; check its directory and the free space", before.source))
        })
    }

    fn list_and_renew(&self) -> Result<Option<Listing>, Failure> {
        let deadline = self.deadline();
        let listing = match self.list(deadline) {
            Ok(listing) => Some(listing),
            Err(client::Error::Deadline { .. }) => None,
            // The servers may have refused the certificate.
            Err(_) => match self.renew(time_until(deadline)) {
                Ok(()) => self.list(deadline).ok(),
                Err(error) if [RenewalErrorKind::Unreachable, RenewalErrorKind::Failed].contains(&error.kind) => None,
                Err(error) => return Err(self.revocation().unwrap_or_else(|| explained(&error, self.held().remedy()))),
            },
        };
        listing.iter().for_each(|listing| self.take(listing, deadline));
        Ok(listing)
    }

    /// Asks the addresses until a server knows the leader. Otherwise returns the first reply.
    fn list(&self, deadline: Instant) -> Result<Listing, client::Error> {
        let held = self.held().clone();
        let (candidates, limit, shared, own) = (held.candidates(), time_until(deadline), self.clone(), held.clone());
        let ask = move |address: &str, limit| (address.to_owned(), shared.ask(&own, address, limit));
        let mut results = Hedged::new(candidates.clone(), limit, ask);
        let (mut best, mut refusing) = (Err(client::Error::Deadline { sent: false }), Vec::new());
        while let Some((address, result)) = results.next() {
            match result {
                Ok(listing) if members(&listing.reply).is_some() => {
                    best = Ok(listing);
                    break;
                }
                Ok(listing) => best = best.or(Ok(listing)),
                Err(client::Error::Deadline { .. }) => continue,
                Err(error) => {
                    refusing.extend(error.answer().map(|_| address));
                    best = best.or(Err(error));
                }
            }
            // Silent servers must leave time for a renewal, and for the command's call to the server that has answered.
            results.end_by(deadline - limit / 3 * 2);
        }
        let mut now = self.held();
        if now.replacements == held.replacements {
            now.refusing = refusing;
            if !best.as_ref().is_ok_and(|listing| members(&listing.reply).is_some()) {
                now.spare =
                    candidates.into_iter().filter(|address| !held.profile.servers().contains(address)).collect();
            }
        }
        best
    }

    fn ask(&self, held: &Held, address: &str, timeout: Duration) -> Result<Listing, client::Error> {
        let (address, tls) = (address.to_owned(), Some(held.tls.clone()));
        let client = Client::new(Settings { address, tls, timeout, ..self.0.settings.clone() });
        let reply = client.invoke(methods::HoldfastServers, &ServersRequest::default())?;
        Ok(Listing { reply, client, replacements: held.replacements })
    }

    /// Takes up a server's reply, renews the certificate if it is due or of an old CA, and stores the profile.
    /// The command can do without each of these steps, so none takes more than half of the time that is left.
    fn take(&self, listing: &Listing, deadline: Instant) {
        let probe_limit = || (time_until(deadline) / 4).min(PROBE_WAIT);
        let (before, members) = (self.held().clone(), members(&listing.reply));
        let mut answering = Vec::new();
        if members.is_none() || !listing.is_from_former_member(probe_limit()) {
            answering.push(listing.client.address().to_owned());
        }
        // The result is stored, so that each address is probed only once.
        if let Some(members) = members.as_ref().filter(|_| before.own_file().is_some()) {
            let agrees = |address: &String| {
                let other = self.ask(&before, address, probe_limit());
                other.is_ok_and(|other| {
                    self::members(&other.reply).as_ref() == Some(members) && !other.is_from_former_member(probe_limit())
                })
            };
            let unknown = before.profile.of_unknown_origin(members).into_iter();
            answering.extend(unknown.filter(|address| address != listing.client.address()).filter(agrees));
        }
        let mut held = self.held();
        if held.replacements != listing.replacements {
            return;
        }
        held.answering = answering.first().cloned();
        if let Some(members) = members {
            held.profile.learn(&members, &answering);
            held.spare.retain(|address| answering.contains(address) && !members.contains(address));
            held.is_revoked = false;
        }
        let needs_renewal = held.is_due() || listing.reply.generation > held.profile.credentials.record.generation;
        drop(held);
        if !needs_renewal || self.renew(time_until(deadline) / 2).is_err() {
            self.save();
        }
    }

    /// Gets a new certificate and stores the profile, or records that the profile is revoked.
    fn renew(&self, limit: Duration) -> Result<(), RenewalError> {
        lock(&self.0.times).tried_at = Instant::now();
        let before = self.held().clone();
        let (mut credentials, servers) = (before.profile.credentials.clone(), before.candidates());
        let client = EnrolmentClient::trusting(&credentials, &servers)?.within(limit);
        let result = client.renew(&mut credentials, RenewRequest::default());
        let mut held = self.held();
        if let Err(error) = result {
            held.is_revoked |= error.kind == RenewalErrorKind::NotEnrolled && held.replacements == before.replacements;
            return Err(error);
        }
        held.take_certificate(&credentials, tls_settings(&credentials).map_err(|why| why.to_string())?);
        drop(held);
        self.save();
        Ok(())
    }

    /// Returns the settings for a new connection. Renews in the background if the certificate is due, or if connections
    /// keep failing, as they do once the CA is retired. Waits for that only if it has expired.
    fn for_next_connection(&self) -> TlsSettings {
        let (held, mut times) = (self.held().clone(), lock(&self.0.times));
        let is_reconnecting = std::mem::replace(&mut times.connected_at, Instant::now()).elapsed() < RECONNECTING;
        let rested = times.tried_at.elapsed();
        if !((rested >= DUE_RETRY && held.is_due()) || (rested >= RECONNECT_RETRY && is_reconnecting)) {
            return held.tls;
        }
        times.tried_at = Instant::now();
        drop(times);
        if held.profile.credentials.validity().ends <= clock::wall().unix_seconds() + 1 {
            // The connection reports the failure.
            let _ = self.renew(self.0.settings.timeout / 2);
            lock(&self.0.times).tried_at = Instant::now();
        } else {
            let shared = self.clone();
            let _ = thread::Builder::new()
                .name("renewal".to_owned())
                .spawn(move || shared.renew(shared.0.settings.timeout));
        }
        self.held().tls.clone()
    }

    /// Starts a thread that learns of each change of the members and of the CA, for the rest of the process.
    pub(in crate::cli) fn keep_current(&self) {
        let shared = self.clone();
        // Without the thread, the members are still asked for after each failure.
        let _ = thread::Builder::new().name("profile".to_owned()).spawn(move || {
            thread::sleep(FOLLOW_AFTER);
            let mut pauses = Pauses::new(RETRY_DELAYS);
            loop {
                let (began, replacements) = (Instant::now(), shared.held().replacements);
                if shared.list_and_renew().ok().flatten().is_some_and(|listing| shared.await_changes(listing))
                    && began.elapsed() >= DUE_RETRY
                {
                    pauses.reset();
                }
                let until = Instant::now() + pauses.next_pause();
                while Instant::now() < until && shared.held().replacements == replacements {
                    thread::sleep(*RETRY_DELAYS.start());
                }
            }
        });
    }

    /// Takes up each change at the server of `listing`, until that fails, it loses the leader, or the profile no
    /// longer has that key and address. Returns whether it knew the leader at first.
    fn await_changes(&self, mut listing: Listing) -> bool {
        let knew_leader = members(&listing.reply).is_some();
        let is_in_use = |listing: &Listing| {
            let held = self.held();
            held.replacements == listing.replacements
                && held.addresses().iter().any(|one| one == listing.client.address())
        };
        while members(&listing.reply).is_some() && is_in_use(&listing) {
            thread::sleep(QUERY_PAUSE);
            let max_query_time = i64::try_from(CHANGE_WAIT.as_nanos()).unwrap_or(i64::MAX);
            let query = QueryOptions { max_query_time, ..QueryOptions::default() };
            let request = ServersRequest { known: listing.reply.mark, query, ..Default::default() };
            // Servers add up to a sixteenth to the wait.
            let limit = CHANGE_WAIT + CHANGE_WAIT / 16 + self.0.settings.timeout;
            let Ok(reply) = listing.client.invoke_within(methods::HoldfastServers, &request, limit) else { break };
            listing.reply = reply;
            self.take(&listing, self.deadline());
        }
        knew_leader
    }
}
