//! The text of an invitation to link two sites, format 1: `hfs1-`, then the fields in the form of a join token's.

use std::fmt;

use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::base::host::split_address;
use crate::base::secret::INVITATION_PREFIX;
use crate::wire::join_token::{intact_fields, with_checksum};
use crate::wire::msgpack::{Decoder, Msg, owned};

const FORMAT: &str = "1-";
const FIELDS: usize = 4;

/// The seed of an Ed25519 key pair.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Seed(pub(crate) [u8; 32]);

impl Seed {
    fn pair(&self) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed")
    }

    /// Returns the public key in hexadecimal digits.
    pub(crate) fn key(&self) -> String {
        hex::encode(self.pair().public_key())
    }

    pub(crate) fn sign(&self, text: &str) -> Vec<u8> {
        self.pair().sign(text.as_bytes()).as_ref().to_vec()
    }
}

/// Whether a text has the form of [`Seed::key`].
pub(crate) fn is_key(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Whether the holder of this key has signed a text.
pub(crate) fn has_signed(key: &str, text: &str, signature: &[u8]) -> bool {
    hex::decode(key).is_ok_and(|key| UnparsedPublicKey::new(&ED25519, key).verify(text.as_bytes(), signature).is_ok())
}

/// All that a site needs to link to the one that has invited it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Invitation {
    /// The inviting site's name, the RPC addresses of its servers, and its key.
    pub(crate) name: String,
    pub(crate) servers: Vec<String>,
    pub(crate) key: String,
    /// The invitation's own private key. No server stores it.
    pub(crate) seed: Seed,
}

impl fmt::Debug for Invitation {
    /// Never shows the seed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Invitation({:?}, {:?})", self.name, self.servers)
    }
}

impl Invitation {
    pub(crate) fn to_text(&self) -> String {
        let fields = owned(|e| {
            e.array(FIELDS);
            e.str(&self.name);
            self.servers.encode(e);
            e.bytes(&hex::decode(&self.key).unwrap_or_default());
            e.bytes(&self.seed.0);
        });
        format!("{INVITATION_PREFIX}{FORMAT}{}", with_checksum(fields))
    }

    /// Parses an invitation. White space is ignored, because terminals and mail wrap long lines.
    ///
    /// # Errors
    /// The text is not a whole invitation of this format. The message does not quote it.
    pub(crate) fn parse(text: &str) -> Result<Invitation, &'static str> {
        let text: String = text.split_whitespace().collect();
        let rest = text.strip_prefix(INVITATION_PREFIX).ok_or("this is not an invitation, which begins with hfs1-")?;
        let rest =
            rest.strip_prefix(FORMAT).ok_or("a later version has made this invitation; upgrade holdfast here")?;
        intact_fields(rest)
            .and_then(|fields| decode(&fields))
            .ok_or("the invitation is incomplete or mistyped; copy it again")
    }
}

fn decode(fields: &[u8]) -> Option<Invitation> {
    let d = &mut Decoder::new(fields).within_own_size();
    d.array().ok()?.filter(|count| *count >= FIELDS)?;
    let (name, servers) = (String::decode(d).ok()?, Vec::<String>::decode(d).ok()?);
    let (key, seed) = (hex::encode(d.bytes().ok()?), Seed(d.bytes().ok()?.try_into().ok()?));
    let has_servers = !servers.is_empty() && servers.iter().all(|address| split_address(address).is_ok());
    (has_servers && is_key(&key)).then_some(Invitation { name, servers, key, seed })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Invitation {
        let servers = vec!["10.0.0.1:4647".to_owned()];
        Invitation { name: "dc1".to_owned(), servers, key: Seed([1; 32]).key(), seed: Seed([2; 32]) }
    }

    #[test]
    fn an_invitation_of_format_1_is_read_also_if_it_is_wrapped() {
        let text = "hfs1-lKNkYzGRrTEwLjAuMC4xOjQ2NDfaACCKiOPddAnxlf1S2y08ul1yymcJvx2UEhvzdIgBtA9vXNoAIAICAgICAgICAgIC\
                    AgICAgICAgICAgICAgICAgICAgICrKsilg";
        assert_eq!(sample().to_text(), text);
        assert_eq!(Invitation::parse(&format!(" {}\r\n{}\n", &text[..40], &text[40..])), Ok(sample()));
    }

    #[test]
    fn no_part_of_an_invitation_is_one() {
        let text = sample().to_text();
        assert!((0..text.len()).all(|end| Invitation::parse(&text[..end]).is_err()));
    }
}
