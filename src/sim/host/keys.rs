//! The key files of a simulated host.

use std::sync::Arc;

use ring::signature::{Ed25519KeyPair, KeyPair};

use crate::api::auth::identity::Signer;
use crate::api::var::encryption::{EncryptionKey, VariableCipher};
use crate::base::rng::Rng;
use crate::server::io::Input;
use crate::wire::raft::KeyFile;

use super::machine::Host;

impl Host {
    /// Loads the keys, with the `wanted` one as the signing key. Makes a key if there is none, or a `fresh` one is asked for.
    pub(in crate::sim) fn load_keys(
        &mut self,
        rng: &mut Rng,
        wanted: Option<String>,
        fresh: bool,
    ) -> Option<Input<'static>> {
        let keys = &mut self.signing_keys;
        let known = match wanted {
            Some(id) => Some(id).filter(|id| keys.contains_key(id)),
            None => keys.keys().next().cloned(),
        };
        let id = known.filter(|_| !fresh).unwrap_or_else(|| {
            let (id, mut seed) = (rng.uuid(), [0; 32]);
            for part in seed.as_chunks_mut().0 {
                *part = rng.next_u64().to_le_bytes();
            }
            keys.insert(id.clone(), seed);
            id
        });
        let signer = Signer::new(&id, &pkcs8(keys.get(&id)?)?).ok()?;
        let derived = keys.keys().filter_map(|id| EncryptionKey::derive(id, id.as_bytes()).ok());
        Some(Input::Keys { signer: Arc::new(signer), cipher: Arc::new(VariableCipher::new(derived.collect(), &id)?) })
    }

    pub(in crate::sim) fn read_keys(&self, ids: Vec<String>) -> Input<'static> {
        let file = |id: String| self.signing_keys.get(&id).map(|seed| KeyFile(seed.to_vec())).map(|file| (id, file));
        Input::KeyFiles(ids.into_iter().filter_map(file).collect())
    }

    pub(in crate::sim) fn keep_key(&mut self, key_id: String, secret: &KeyFile) -> Input<'static> {
        let seed = secret.0.first_chunk::<32>();
        self.signing_keys.extend(seed.map(|seed| (key_id.clone(), *seed)));
        Input::KeyKept { key_id, error: seed.is_none().then(|| "the key is no key".to_owned()) }
    }
}

/// An Ed25519 key in PKCS#8 version 2 form (RFC 8410, section 7; RFC 5958).
fn pkcs8(seed: &[u8; 32]) -> Option<Vec<u8>> {
    let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
    let mut der = vec![0x30, 0x51, 0x02, 0x01, 0x01, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];
    der.extend(seed);
    der.extend([0x81, 0x21, 0x00]);
    der.extend(pair.public_key().as_ref());
    Some(der)
}
