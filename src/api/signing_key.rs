//! A private Ed25519 key.
//!
//! Where the processor allows it, graviola signs: it takes two fifths of ring's time, and a signature is the largest part
//! of a registration. Ed25519 draws no chance, so both give the same bytes. Only ring judges keys and signatures.

use ring::signature::{Ed25519KeyPair, KeyPair};

/// The key, in the form of each library that can use it.
pub(super) struct SigningKey {
    pair: Ed25519KeyPair,
    #[cfg(target_arch = "x86_64")]
    fast: Option<graviola::signing::eddsa::Ed25519SigningKey>,
}

impl SigningKey {
    /// Reads a key in PKCS#8 v2 form.
    pub(super) fn from_pkcs8(pkcs8: &[u8]) -> Result<SigningKey, String> {
        Ok(SigningKey {
            pair: Ed25519KeyPair::from_pkcs8(pkcs8).map_err(|e| format!("not an Ed25519 key in PKCS#8 v2: {e}"))?,
            #[cfg(target_arch = "x86_64")]
            fast: runs_graviola()
                .then(|| graviola::signing::eddsa::Ed25519SigningKey::from_pkcs8_der(pkcs8).ok())
                .flatten(),
        })
    }

    /// The raw public key, 32 bytes.
    pub(super) fn public_key(&self) -> &[u8] {
        self.pair.public_key().as_ref()
    }

    pub(super) fn sign(&self, message: &[u8]) -> [u8; 64] {
        #[cfg(target_arch = "x86_64")]
        if let Some(fast) = &self.fast {
            return fast.sign(message);
        }
        self.pair.sign(message).as_ref().try_into().expect("an Ed25519 signature has 64 bytes")
    }
}

/// graviola 0.4 panics on a processor that lacks one of these. Virtual machines often hide some.
#[cfg(target_arch = "x86_64")]
fn runs_graviola() -> bool {
    use std::is_x86_feature_detected as has;
    has!("adx") && has!("aes") && has!("avx") && has!("avx2") && has!("bmi1") && has!("bmi2") && has!("pclmulqdq")
}

#[cfg(test)]
#[cfg(target_arch = "x86_64")]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn both_libraries_give_the_same_signature() {
        for len in 0..700 {
            let pkcs8 = Ed25519KeyPair::generate_pkcs8(&ring::rand::SystemRandom::new()).unwrap();
            let key = SigningKey::from_pkcs8(pkcs8.as_ref()).unwrap();
            assert_eq!(key.fast.is_some(), runs_graviola());
            let message: Vec<u8> = key.public_key().iter().copied().cycle().take(len).collect();
            assert_eq!(key.sign(&message), SigningKey { fast: None, ..key }.sign(&message), "{:?}", pkcs8.as_ref());
        }
    }
}
