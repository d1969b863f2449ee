//! Converts the secrets in all tables to digests.

use crate::base::id::Index;
use crate::state::{Applied, State};
use crate::wire::entry::secret::SecretCopy;

use super::copies::{Holder, UNENCRYPTED};
use super::{digest_of, is_digest};

/// Collects the copies of the secrets that the tables replace.
#[derive(Default)]
pub(in crate::state) struct Conversion(Vec<SecretCopy>);

impl Conversion {
    /// Returns the digest that replaces `stored`, or `None` if it is one already. With a holder, keeps a copy.
    pub(in crate::state) fn digest(&mut self, stored: &str, holder: Option<Holder<'_>>) -> Option<String> {
        let digest = (!is_digest(stored)).then(|| digest_of(stored))?;
        self.0.extend(holder.map(|holder| holder.unencrypted_copy(&digest, stored)));
        Some(digest)
    }
}

impl State {
    /// Applies `SecretsConvert`. No index that clients see changes, and neither do the indexes by secret.
    pub(in crate::state) fn convert_secrets(&mut self, index: Index) -> Applied {
        let mut conversion = Conversion::default();
        self.nodes.convert_secrets(&mut conversion);
        self.acl.convert_secrets(&mut conversion);
        self.vars.convert_secrets(&mut conversion);
        self.sessions.convert_secrets(&mut conversion);
        conversion.0.into_iter().for_each(|copy| self.secret_copies.put(copy));
        self.secret_copies.index = index;
        Applied::default()
    }

    /// Converts the state of an archive before it goes into the log, and encrypts its copies with `encrypt`.
    pub(crate) fn protect_secrets<E>(
        &mut self,
        encrypt: impl Fn(&SecretCopy) -> Result<SecretCopy, E>,
    ) -> Result<(), E> {
        self.convert_secrets(self.api_index());
        self.protect_urls(self.api_index());
        let copies = self.secret_copies_under(&[UNENCRYPTED]).map(encrypt).collect::<Result<Vec<_>, E>>()?;
        self.keep_copies(&copies);
        Ok(())
    }
}
