//! The system's source of randomness: the seed of every generator, and identities that must be unique.

use ring::rand::{SecureRandom, SystemRandom};

use crate::base::rng::Rng;

/// Returns 64 random bits from the system.
///
/// # Errors
/// The system's random number generator failed.
pub(crate) fn seed() -> Result<u64, String> {
    let mut bytes = [0; 8];
    SystemRandom::new().fill(&mut bytes).map_err(|_| "the system's random number generator failed".to_owned())?;
    Ok(u64::from_ne_bytes(bytes))
}

/// Returns 32 random bytes from the system, for secrets.
///
/// # Errors
/// As [`seed`].
pub(crate) fn bytes() -> Result<[u8; 32], String> {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).map_err(|_| "the system's random number generator failed".to_owned())?;
    Ok(bytes)
}

/// Returns 128 random bits from the system, for serial numbers.
pub(crate) fn number() -> Result<u128, String> {
    bytes().map(|bytes| u128::from_be_bytes(std::array::from_fn(|nth| bytes[nth])))
}

/// Returns a version 4 UUID whose random bits all come from the system, so that it can serve as a secret.
pub(crate) fn secret_uuid() -> Result<String, String> {
    number().map(crate::api::auth::secrets::uuid_of)
}

/// A version 4 UUID made from a fresh seed. Unique, not secret.
///
/// # Errors
/// As [`seed`].
pub(crate) fn uuid() -> Result<String, String> {
    Ok(Rng::from_seed(seed()?).uuid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_and_uuids_differ_between_calls() {
        assert_ne!(seed().unwrap(), seed().unwrap());
        assert_ne!(uuid().unwrap(), uuid().unwrap());
    }
}
