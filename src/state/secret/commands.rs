//! Replaces the secrets in a command with their digests.

use std::sync::Arc;

use crate::state::State;
use crate::wire::entry::secret::{SecretCopy, WithSecrets};
use crate::wire::entry::var::{EncryptedItems, VarOpKind};
use crate::wire::entry::{Command, Entry};
use crate::wire::msgpack::{Decoder, Encoder, Raw};

use super::copies::{Holder, unencrypted};
use super::{digest_of, is_digest, is_key_digest, key_digest};

/// The origin of a command whose secrets are replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A request. Text that looks like a digest is a secret too, or a backup would supply valid credentials.
    Caller,
    /// The log, in which the secrets have been readable.
    Log,
}

/// Returns `command` with digests in place of its secrets, and with a copy of each that the API can return. `encrypt`
/// gets a digest and its secret.
pub(crate) fn with_digests(
    mut command: Command,
    source: Source,
    encrypt: impl Fn(&str, &str) -> Option<EncryptedItems>,
) -> Command {
    let mut copies = Vec::new();
    let mut replace = |secret: &mut String, source: Source, holder: Option<Holder<'_>>| {
        if secret.is_empty() || (source == Source::Log && is_digest(secret)) {
            return;
        }
        let digest = digest_of(secret);
        copies.extend(holder.map(|holder| SecretCopy {
            holder: holder.key().into(),
            digest: Arc::from(&*digest),
            encrypted: encrypt(&digest, secret).unwrap_or_else(|| unencrypted(secret)),
        }));
        *secret = digest;
    };
    match command.unversioned_mut() {
        Command::VarApply(apply) => {
            for op in &mut apply.ops {
                let holder = (op.kind == VarOpKind::LockAcquire).then_some(Holder::Lock(&op.namespace, &op.path));
                replace(&mut op.lock_id, source, holder);
            }
        }
        Command::LockRenew(name) => replace(&mut name.lock_id, source, None),
        Command::LocksExpire { locks } => {
            locks.iter_mut().for_each(|name| replace(&mut name.lock_id, Source::Log, None));
        }
        Command::AclBootstrap { token, .. } => {
            replace(&mut token.secret_id, source, Some(Holder::Token(&token.accessor_id)));
        }
        Command::AclUpsertTokens { tokens } => {
            for token in tokens {
                replace(&mut token.secret_id, source, Some(Holder::Token(&token.accessor_id)));
            }
        }
        Command::ConsulAclWrite { changes, .. }
        | Command::ConsulAuthWrite { changes, .. }
        | Command::ConsulProtectedWrite { changes, .. } => {
            for token in &mut changes.tokens {
                replace(&mut token.secret_id, source, Some(Holder::Token(&token.accessor_id)));
            }
        }
        Command::Enrol { token: Some(token), .. }
        | Command::EnrolReplacing { token: Some(token), .. }
        | Command::MachineProfileEnrol { token, .. }
        | Command::ExpiringProfileEnrol { token, .. }
        | Command::EnrolmentTokenReplace { token, .. } => {
            replace(&mut token.secret_id, source, Some(Holder::Token(&token.accessor_id)));
        }
        Command::ConsulLogin { token, .. } => {
            replace(&mut token.secret_id, source, Some(Holder::Token(&token.accessor_id)));
        }
        Command::AuthorityReplace(new) => replace(&mut new.key, source, Some(Holder::Authority)),
        Command::SitesChange { change } => {
            change.identity.iter_mut().for_each(|own| replace(&mut own.seed, source, Some(Holder::Site)));
        }
        Command::OneTimeTokenUpsert { token } => {
            replace(&mut token.one_time_secret_id, source, Some(Holder::OneTime(&token.accessor_id)));
        }
        Command::OneTimeTokenTake { secret_id } => replace(secret_id, source, None),
        Command::NodeRegister { node } => {
            let (mut e, mut copied) = (Encoder::new(), 0);
            for (range, secret) in node_secrets(&node.0) {
                let mut secret = secret.to_owned();
                replace(&mut secret, source, None);
                e.raw(&node.0[copied..range.start]);
                e.str(&secret);
                copied = range.end;
            }
            e.raw(&node.0[copied..]);
            *node = Raw(e.out.into());
        }
        Command::SessionOpen(open) if !is_key_digest(&open.key.0) => {
            open.key.0 = key_digest(&open.key.0, source == Source::Log);
        }
        _ => {}
    }
    // Only a state with digests gets this command, so it never comes from the log with a readable URL.
    if let Command::ConsulProtectedWrite { changes, .. } = &mut command {
        for method in changes.methods.iter_mut().filter(|method| method.has_readable_url()) {
            let copy = Holder::Method(&method.name).unencrypted_copy(&method.url_copy, &method.key_url);
            let encrypted = encrypt(&method.url_copy, &method.key_url).unwrap_or(copy.encrypted);
            copies.push(SecretCopy { encrypted, ..copy });
            *method = method.with_public_url();
        }
    }
    if copies.is_empty() { command } else { Command::WithSecrets(WithSecrets { command: Box::new(command), copies }) }
}

/// Returns whether [`with_digests`] would change a command from the log.
pub(crate) fn has_secret(command: &Command) -> bool {
    let is_secret = |text: &str| !text.is_empty() && !is_digest(text);
    match command {
        Command::VarApply(apply) => apply.ops.iter().any(|op| is_secret(&op.lock_id)),
        Command::Versioned(versioned) | Command::VersionedFairly(versioned) => has_secret(&versioned.command),
        Command::LockRenew(name) => is_secret(&name.lock_id),
        Command::LocksExpire { locks } => locks.iter().any(|name| is_secret(&name.lock_id)),
        Command::AclBootstrap { token, .. } => is_secret(&token.secret_id),
        Command::AclUpsertTokens { tokens } => tokens.iter().any(|token| is_secret(&token.secret_id)),
        Command::ConsulAclWrite { changes, .. }
        | Command::ConsulAuthWrite { changes, .. }
        | Command::ConsulProtectedWrite { changes, .. } => {
            changes.tokens.iter().any(|token| is_secret(&token.secret_id))
        }
        Command::Enrol { token: Some(token), .. }
        | Command::EnrolReplacing { token: Some(token), .. }
        | Command::MachineProfileEnrol { token, .. }
        | Command::ExpiringProfileEnrol { token, .. }
        | Command::EnrolmentTokenReplace { token, .. } => is_secret(&token.secret_id),
        Command::ConsulLogin { token, .. } => is_secret(&token.secret_id),
        Command::AuthorityReplace(new) => is_secret(&new.key),
        Command::SitesChange { change } => change.identity.as_ref().is_some_and(|own| is_secret(&own.seed)),
        Command::OneTimeTokenUpsert { token } => is_secret(&token.one_time_secret_id),
        Command::OneTimeTokenTake { secret_id } => is_secret(secret_id),
        Command::NodeRegister { node } => node_secrets(&node.0).next().is_some_and(|(_, text)| is_secret(text)),
        Command::SessionOpen(open) => !is_key_digest(&open.key.0),
        _ => false,
    }
}

/// Converts the continuation of a renewal, an array that ends with the lock's ID. Anything else becomes empty, and is
/// then rebuilt from the request.
pub(in crate::state) fn renewal_with_digest(finish: &[u8]) -> Arc<[u8]> {
    let mut d = Decoder::new(finish);
    let mut convert = || {
        (0..d.array().ok()??.checked_sub(1)?).try_for_each(|_| d.skip()).ok()?;
        let (start, id) = (d.position(), d.str().ok()?);
        let mut e = Encoder { out: finish[..start].to_vec() };
        e.str(&if is_digest(id) { id.to_owned() } else { digest_of(id) });
        Some(e.out)
    };
    convert().unwrap_or_default().into()
}

/// Returns the position and the text of each SecretID in an encoded node, as far as the node is well-formed.
fn node_secrets(node: &[u8]) -> impl Iterator<Item = (std::ops::Range<usize>, &str)> {
    let mut d = Decoder::new(node);
    let mut left = d.map().ok().flatten().unwrap_or(0);
    std::iter::from_fn(move || {
        loop {
            left = left.checked_sub(1)?;
            if d.bytes().ok()? == b"SecretID" {
                let (start, secret) = (d.position(), d.str().ok()?);
                return Some((start..d.position(), secret));
            }
            d.skip().ok()?;
        }
    })
}

impl State {
    /// Returns an entry with digests in place of its secrets, if its leader did not know that the state is
    /// converted: the conversion's outcome was unknown, or a restore has brought it.
    pub(in crate::state) fn converted_entry(&self, entry: &Entry) -> Option<Entry> {
        if !self.stores_digests() || !has_secret(&entry.command) {
            return None;
        }
        let mut entry = entry.clone();
        if let (Command::LockRenew(_), Some(stamp)) = (&entry.command, &mut entry.session) {
            stamp.finish = renewal_with_digest(&stamp.finish);
        }
        Some(Entry { command: with_digests(entry.command, Source::Log, |_, _| None), ..entry })
    }
}
