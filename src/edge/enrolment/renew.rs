//! Renews the certificate of the running process, on a thread of its own.

use std::path::Path;
use std::{io, thread};

use crate::api::enrolment::authority::{Order, SigningAuthority};
use crate::config::{Config, TlsConfig};
use crate::edge::sys::{clock, entropy};
use crate::edge::tls::load::{TlsMaterial, load};
use crate::edge::workers::inbox::{InboxMessage, InboxSender};
use crate::edge::workers::keyring::Keyring;
use crate::server::io::{HeldCertificate, RenewalError, RenewalErrorKind, RenewalOrder, Renewed};
use crate::state::State;
use crate::state::secret::copies::Holder;
use crate::wire::certificate::key_pair;
use crate::wire::enrolment::RenewRequest;
use crate::wire::pem;

use super::call::EnrolmentClient;
use super::store::Credentials;

/// The result of a renewal, with the TLS files as they were read afterwards.
#[derive(Debug)]
pub(crate) struct RenewalResult(pub(in crate::edge) Result<(Renewed, Box<TlsMaterial>), RenewalError>);

/// Starts a renewal, whose result arrives as [`InboxMessage::Renewed`].
///
/// # Errors
/// The thread cannot be spawned.
pub(in crate::edge) fn start(
    order: RenewalOrder,
    config: &Config,
    keyring: Option<Keyring>,
    inbox: &InboxSender,
) -> io::Result<()> {
    let (tls, region, inbox) = (config.tls.clone(), config.region.clone(), inbox.clone());
    let work = move || inbox.tell(InboxMessage::Renewed(RenewalResult(renew(order, &tls, &region, keyring.as_ref()))));
    thread::Builder::new().name("renewal".to_owned()).spawn(work).map(drop)
}

fn renew(
    order: RenewalOrder,
    tls: &TlsConfig,
    region: &str,
    keyring: Option<&Keyring>,
) -> Result<(Renewed, Box<TlsMaterial>), RenewalError> {
    let dir = tls.enrolment_dir.as_deref().ok_or("enrolment.dir is not set".to_owned())?;
    let mut held = Credentials::read(dir)?;
    let former = pem::authorities(held.authorities.as_bytes()).unwrap_or_default();
    let own = order.own_state.zip(keyring).map(|(state, keyring)| sign(&mut held, &order.hosts, &state, keyring));
    let (is_recorded, kept_until) = if let Some(Ok(kept_until)) = own {
        (false, kept_until)
    } else {
        let request = RenewRequest { server_id: order.server_id, hosts: order.hosts, ..RenewRequest::default() };
        let (client, chain) =
            (EnrolmentClient::waiving(&held, &order.servers, order.expiry_waiver)?, held.chain.clone());
        let result = client.fetch(&mut held, request);
        if result.as_ref().is_err_and(|error| error.kind == RenewalErrorKind::NotEnrolled) && keyring.is_some() {
            record_refusal(&mut held, dir);
        }
        let issued = result.map_err(|error| match own {
            Some(Err(why)) => RenewalError { text: format!("this server cannot sign: {why}; {}", error.text), ..error },
            _ => error,
        })?;
        (issued.is_from_leader, (held.chain == chain).then_some(issued.kept_until))
    };
    held.write(dir)?;
    let material = load(tls, region, clock::wall())
        .map_err(|faults| faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))?;
    let trusted = pem::authorities(held.authorities.as_bytes()).unwrap_or_default();
    let renewed = Renewed {
        held: HeldCertificate { kept_until, ..held.record.held(&material) },
        is_recorded,
        drops_authority: former.iter().any(|authority| !trusted.contains(authority)),
        rpc_security: material.rpc.clone(),
        http_security: material.http.clone(),
        dial_tls: material.dial.clone(),
    };
    Ok((renewed, Box::new(material)))
}

/// Records that a server's key was refused, so that it serves nothing after a restart either.
fn record_refusal(held: &mut Credentials, dir: &Path) {
    if !std::mem::replace(&mut held.record.is_refused, true)
        && let Err(why) = held.write(dir)
    {
        log::warn!("the refusal of this server's enrolment is not stored: error={why:?}");
    }
}

/// Gives an enrolment a certificate from the CA in a server's state. Returns as [`Credentials::adopt`].
///
/// # Errors
/// The state does not have the enrolment in force, or the key ring does not open the CA's key.
pub(super) fn sign(
    held: &mut Credentials,
    hosts: &[String],
    state: &State,
    keyring: &Keyring,
) -> Result<Option<i64>, String> {
    let enrolment = state.enrolment_in_force(&held.id()?)?;
    let (region, now) = (&held.record.region, clock::wall().unix_seconds());
    let order = Order { enrolment, region, hosts, now, random: entropy::number()? };
    let (issued, _) = signing_authority(state, keyring)?.issue(&order, &key_pair(&held.key)?)?;
    held.adopt(issued)
}

/// Decrypts the key of the CA in a server's state.
///
/// # Errors
/// The state has no CA, or the key ring does not open its key.
pub(super) fn signing_authority<'a>(state: &'a State, keyring: &Keyring) -> Result<SigningAuthority<'a>, String> {
    let authorities = state.authorities().ok_or("it has not received the CA yet")?;
    let copy = state.secret_copy(Holder::Authority, &authorities.key).ok_or("the CA's key is lost")?;
    let key = keyring.cipher(&copy.encrypted.key_id)?.decrypt_secret(copy).map_err(|_| "the CA's key is damaged")?;
    SigningAuthority::new(authorities, &String::from_utf8_lossy(&key))
}
