//! Connects a command through the user's profile, or else the machine's.

mod held;
mod in_use;

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use crate::cli::args::{
    ADDRESS_VARIABLE, CA_VARIABLE, CERT_VARIABLE, Global, KEY_VARIABLE, SERVER_NAME_VARIABLE, TOKEN_VARIABLE,
};
use crate::cli::{Context, Failure, environment};
use crate::client::TlsSettings;
use crate::edge::enrolment::call::{Anchor, EnrolmentClient};
use crate::edge::enrolment::store::Credentials;
use crate::server::io::RenewalErrorKind;
use crate::wire::certificate::new_key;
use crate::wire::enrolment::RenewRequest;

use self::held::Held;
pub(in crate::cli) use self::in_use::{Access, ProfileInUse};
use super::machine::has_enrolled_server;
use super::machine_profile::choice;
use super::profile::{self, Profile, Source};

const NEW_PROFILE: &str =
    "get a new profile from \"holdfast profile create\", or from \"holdfast profile admin\" as root on a server";

/// The profile of this process. A [`Context`] has only the values that it had at one time.
static IN_USE: Mutex<Option<ProfileInUse>> = Mutex::new(None);

/// Returns the profile that `context` was set up from.
pub(in crate::cli) fn in_use(context: &Context) -> Option<ProfileInUse> {
    IN_USE.lock().unwrap_or_else(PoisonError::into_inner).clone().filter(|_| context.has_profile)
}

/// Sets up `context` from the profile, and returns `true`, unless there is none or an option disables it.
///
/// # Errors
/// The profile cannot be read, or the cluster no longer accepts it.
pub(in crate::cli) fn apply(global: &Global, context: &mut Context) -> Result<bool, Failure> {
    apply_from(chosen(), global, context)
}

/// Like [`apply`], with the machine profile for a caller who has chosen nothing else.
///
/// # Errors
/// Also fails if that profile is another machine's.
pub(in crate::cli) fn apply_or_machine(global: &Global, context: &mut Context) -> Result<bool, Failure> {
    let source = if is_left_to_machine(global, context) { choice::readable()?.map(Source::File) } else { chosen() };
    apply_from(source, global, context)
}

/// Whether the caller has no profile, and has given no address, TLS option or token.
pub(in crate::cli) fn is_left_to_machine(global: &Global, context: &Context) -> bool {
    !is_disabled(global) && global.token_file.is_none() && context.token.is_empty() && chosen().is_none()
}

/// Whether an option or a variable for the address or for TLS disables all profiles.
fn is_disabled(global: &Global) -> bool {
    disabled_by(global).is_some()
}

/// Returns the name of the first option or variable that disables all profiles.
fn disabled_by(global: &Global) -> Option<&'static str> {
    let sources = [
        (global.address.is_some(), "--address", ADDRESS_VARIABLE),
        (global.ca_file.is_some(), "--ca-file", CA_VARIABLE),
        (global.cert_file.is_some(), "--cert-file", CERT_VARIABLE),
        (global.key_file.is_some(), "--key-file", KEY_VARIABLE),
        (global.tls_server_name.is_some(), "--tls-server-name", SERVER_NAME_VARIABLE),
    ];
    let given =
        |(has_flag, flag, variable)| if has_flag { Some(flag) } else { environment(variable).map(|_| variable) };
    sources.into_iter().find_map(given)
}

fn apply_from(source: Option<Source>, global: &Global, context: &mut Context) -> Result<bool, Failure> {
    if is_disabled(global) {
        return Ok(false);
    }
    let (region, token) = (context.region.clone(), context.token.clone());
    // A profile that cannot be stored has its newest certificate only in memory.
    if let Some(profile) = in_use(context) {
        connect(profile, context)?;
    } else if let Some(source) = source {
        connect(open(&source, context)?, context)?;
    } else {
        let text = choice::with_readers("this server takes only callers with a certificate, and you have no profile");
        return if has_enrolled_server() { Err(Failure::Usage(format!("{text}; {NEW_PROFILE}"))) } else { Ok(false) };
    }
    if global.region.is_some() {
        context.region = region;
    }
    if !token.is_empty() {
        context.token = token;
    }
    Ok(true)
}

/// Reads a profile. Makes no call.
pub(super) fn open(source: &Source, context: &Context) -> Result<ProfileInUse, Failure> {
    let held = Held::read(source.clone())?;
    let held = held.ok_or_else(|| source.fault(format!("{} names no file", profile::VARIABLE)))?;
    Ok(ProfileInUse::new(held, &context.settings))
}

/// Returns the source of the caller's own profile, or else of the machine's.
///
/// # Errors
/// The caller can use neither.
pub(super) fn own_or_machine() -> Result<Source, Failure> {
    chosen().map_or_else(|| choice::readable()?.map(Source::File).ok_or_else(missing), Ok)
}

/// Returns the failure of a command that needs a profile.
pub(super) fn missing() -> Failure {
    Failure::Other(choice::with_readers("there is no profile; see \"holdfast profile --help\""))
}

/// Returns the source that the environment gives, or else the user's file if that exists.
fn chosen() -> Option<Source> {
    // A home directory that cannot be entered has no profile.
    Source::of_variable().or_else(|| Source::find().filter(|source| source.file().is_some_and(Path::exists)))
}

/// Returns the token of the user's profile, if that was made on the server with this enrolment.
pub(in crate::cli) fn token_for(enrolment_dir: &Path) -> Option<String> {
    let profile = Source::find()?.read().ok()??;
    (profile.enrolment_dir.as_deref() == Some(enrolment_dir)).then_some(profile.token)
}

/// Returns a remark for a command that has reached no server without the profile, if there is one.
pub(in crate::cli) fn why_unused(global: &Global) -> Option<String> {
    let (whose, cause) = if has_own() {
        ("your", disabled_by(global)?)
    } else {
        choice::readable().ok()??;
        let token = || global.token_file.as_ref().map(|_| "--token-file");
        let variable = || environment(TOKEN_VARIABLE).map(|_| TOKEN_VARIABLE);
        ("this machine's", disabled_by(global).or_else(token).or_else(variable)?)
    };
    Some(format!("{whose} profile was not used, because {cause} disables it"))
}

/// Returns the remedy for servers that have moved, if the command has called the addresses of a profile.
pub(in crate::cli) fn how_to_follow_move(context: &Context) -> Option<String> {
    in_use(context).filter(|profile| profile.origin() == context.address_origin).map(|profile| profile.move_remedy())
}

/// Whether the caller has a profile, used or not.
fn has_own() -> bool {
    chosen().is_some_and(|source| source.file().is_none_or(Path::exists))
}

/// Explains why a server has closed a connection without TLS, if it belongs to a cluster from `init`.
pub(in crate::cli) fn why_closed(context: &Context, failure: &Failure) -> Option<Failure> {
    if !matches!(failure, Failure::Call(error) if error.is_plaintext_refused()) {
        return None;
    }
    // Only such a server begins the handshake of an enrolment. No CA has this fingerprint, so no request follows.
    let servers: Vec<String> = context.settings.addresses().into_iter().map(str::to_owned).collect();
    let client = EnrolmentClient::new(Anchor::Pinned([0; 32]), crate::cli::region::DEFAULT, &servers).ok()?;
    let client = client.within(context.settings.timeout);
    let mut nobody = Credentials { key: new_key().ok()?, ..Credentials::default() };
    client
        .renew(&mut nobody, RenewRequest::default())
        .err()
        .filter(|error| error.kind == RenewalErrorKind::Untrusted)?;
    let text = format!("the server at {} takes only callers with a certificate", context.settings.address);
    Some(Failure::Lost(if has_own() {
        text
    } else {
        format!(
            "{text}, and you have no profile; name yours in {}, or make one on the server with \"holdfast profile \
             admin\", as root or with the server's --dir",
            profile::VARIABLE
        )
    }))
}

/// Gives `context` the servers, the certificate, the region and the token of a profile, which is renewed if necessary.
pub(super) fn adopt(profile: Profile, path: &Path, context: &mut Context) -> Result<(), Failure> {
    connect(ProfileInUse::new(Held::new(profile, Source::File(path.to_owned()))?, &context.settings), context)
}

fn connect(profile: ProfileInUse, context: &mut Context) -> Result<(), Failure> {
    profile.refresh()?;
    let Access { addresses, region, token, tls, .. } = profile.access();
    (context.settings.address, context.settings.tls) = (addresses.join(","), Some(tls));
    (context.region, context.token, context.has_profile) = (region, token, true);
    (context.enrolment_dir, context.address_origin) = (profile.enrolment_dir(), profile.origin());
    *IN_USE.lock().unwrap_or_else(PoisonError::into_inner) = Some(profile);
    Ok(())
}

/// Removes a server's address from those of later calls and from the stored profile, unless it is the only one.
pub(super) fn forget_server(context: &mut Context, address: &str) {
    let others: Vec<&str> = context.settings.addresses().into_iter().filter(|one| *one != address).collect();
    if !others.is_empty() {
        context.settings.address = others.join(",");
    }
    if let Some(profile) = in_use(context) {
        profile.forget(address);
    }
}

/// Returns the TLS settings with which the holder of an enrolment calls its servers.
pub(super) fn tls_settings(held: &Credentials) -> Result<TlsSettings, Failure> {
    let name = crate::cli::region::server_name(&held.record.region);
    TlsSettings::from_pem([&held.authorities, &held.chain, &held.key], &name).map_err(|error| Failure::Other(error.0))
}
