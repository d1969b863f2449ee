//! The text of a join token, format 1: `hfj1-`, then the fields as a msgpack array and their CRC-32C, in Base64 for URLs.
//!
//! The last three fields are optional.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};

use crate::base::crc32c::crc32c;
use crate::base::host::split_address;
use crate::base::secret::JOIN_TOKEN_PREFIX;
use crate::wire::certificate::Fingerprint;
use crate::wire::entry::enrolment::{EnrolledRole, JoinTokenRecord};
use crate::wire::msgpack::{Decoder, Msg, owned};

const FORMAT: &str = "1-";
const FIELDS_MIN: usize = 5;
const FIELDS: usize = 7;

/// All that a machine needs to join a cluster.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct JoinToken {
    /// Decides what the machine sets up. The servers go by their own record of the token.
    pub(crate) role: EnrolledRole,
    pub(crate) region: String,
    /// RPC addresses of servers.
    pub(crate) servers: Vec<String>,
    /// Fingerprint of the CA's key.
    pub(crate) authority: Fingerprint,
    pub(crate) secret: [u8; 32],
    /// ID of the enrolment of the cluster's first server, which identifies the cluster; empty if unknown.
    pub(crate) founder: String,
    /// Whether an agent keeps `servers`, instead of learning the advertised addresses.
    pub(crate) has_fixed_servers: bool,
    /// Whether an agent's machine asks for a profile, which has the permissions that the token grants.
    pub(crate) grants_profile: bool,
}

impl fmt::Debug for JoinToken {
    /// Never shows the secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinToken({}, {:?})", self.role.word(), self.servers)
    }
}

/// Returns the digest that the servers store for the secret of a request.
pub(crate) fn digest_of(secret: &str) -> String {
    hex::encode(digest(&SHA256, secret.as_bytes()))
}

impl JoinToken {
    /// Returns the secret as a request carries it.
    pub(crate) fn secret_text(&self) -> String {
        hex::encode(self.secret)
    }

    pub(crate) fn digest(&self) -> String {
        digest_of(&self.secret_text())
    }

    /// Returns the ID under which the servers list the token.
    pub(crate) fn id(&self) -> String {
        JoinTokenRecord::id_of(&self.digest()).to_owned()
    }

    pub(crate) fn to_text(&self) -> String {
        let is_short = self.founder.is_empty() && !self.has_fixed_servers && !self.grants_profile;
        let bytes = owned(|e| {
            e.array(if is_short { FIELDS_MIN } else { FIELDS + usize::from(self.grants_profile) });
            self.role.encode(e);
            e.str(&self.region);
            self.servers.encode(e);
            e.bytes(&self.authority);
            e.bytes(&self.secret);
            if !is_short {
                e.bytes(&hex::decode(&self.founder).unwrap_or_default());
                e.bool(self.has_fixed_servers);
            }
            if self.grants_profile {
                e.bool(true);
            }
        });
        format!("{JOIN_TOKEN_PREFIX}{FORMAT}{}", with_checksum(bytes))
    }

    /// Parses a token. White space is ignored, because terminals and mail wrap long lines.
    ///
    /// # Errors
    /// The text is not a whole token of this format. The message does not quote it.
    pub(crate) fn parse(text: &str) -> Result<JoinToken, &'static str> {
        let text: String = text.split_whitespace().collect();
        let rest = text.strip_prefix(JOIN_TOKEN_PREFIX).ok_or("this is not a join token, which begins with hfj1-")?;
        let rest =
            rest.strip_prefix(FORMAT).ok_or("a later version has made this join token; upgrade holdfast here")?;
        intact_fields(rest)
            .and_then(|fields| decode(&fields))
            .ok_or("the join token is incomplete or mistyped; copy it again")
    }
}

/// Returns the fields of a token with their checksum, as text.
pub(super) fn with_checksum(mut fields: Vec<u8>) -> String {
    fields.extend(crc32c(&fields).to_be_bytes());
    URL_SAFE_NO_PAD.encode(fields)
}

/// Returns the fields in a text from [`with_checksum`], unless it is damaged.
pub(super) fn intact_fields(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (fields, sum) = bytes.split_last_chunk()?;
    (crc32c(fields).to_be_bytes() == *sum).then(|| fields.to_vec())
}

fn decode(fields: &[u8]) -> Option<JoinToken> {
    let d = &mut Decoder::new(fields).within_own_size();
    let count = d.array().ok()?.filter(|count| *count >= FIELDS_MIN)?;
    let (role, region) = (EnrolledRole::decode(d).ok()?, String::decode(d).ok()?);
    let servers = Vec::<String>::decode(d).ok()?;
    let (authority, secret) = (d.bytes().ok()?.try_into().ok()?, d.bytes().ok()?.try_into().ok()?);
    let has_servers = !servers.is_empty() && servers.iter().all(|address| split_address(address).is_ok());
    let (founder, has_fixed_servers) =
        if count >= FIELDS { (hex::encode(d.bytes().ok()?), bool::decode(d).ok()?) } else { Default::default() };
    let grants_profile = count > FIELDS && bool::decode(d).ok()?;
    let token = JoinToken { role, region, servers, authority, secret, founder, has_fixed_servers, grants_profile };
    (has_servers && role != EnrolledRole::Profile).then_some(token)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FORMAT_1: &str = include_str!("../../tests/released/enrolment/join-token-1");
    const WITH_FOUNDER: &str = include_str!("../../tests/released/enrolment/join-token-1-founder");
    const WITH_PROFILE: &str = include_str!("../../tests/released/enrolment/join-token-1-profile");

    #[test]
    fn format_1_is_read_also_when_it_is_wrapped() {
        let servers = vec!["192.0.2.1:4647".to_owned(), "hf2.example:4647".to_owned()];
        let (role, region) = (EnrolledRole::Agent, "global".to_owned());
        let (authority, secret, founder) = ([1; 32], [2; 32], String::new());
        let token = JoinToken {
            role,
            region,
            servers,
            authority,
            secret,
            founder,
            has_fixed_servers: false,
            grants_profile: false,
        };
        let longer = JoinToken { founder: "03".repeat(16), has_fixed_servers: true, ..token.clone() };
        assert_eq!(longer.to_text(), WITH_FOUNDER.trim());
        let granting = JoinToken { grants_profile: true, ..longer.clone() };
        assert_eq!(granting.to_text(), WITH_PROFILE.trim());
        assert_eq!([WITH_FOUNDER, WITH_PROFILE].map(JoinToken::parse), [Ok(longer), Ok(granting)]);
        assert_eq!(token.to_text(), FORMAT_1.trim());
        let (first, second) = FORMAT_1.split_at(80);
        assert_eq!(JoinToken::parse(&format!(" {first}\r\n  {second}")), Ok(token));
        assert!(crate::base::secret::may_be_secret(FORMAT_1));
        assert!(JoinToken::parse(&FORMAT_1.replace("hfj1", "hfj2")).unwrap_err().contains("later version"));
    }

    proptest! {
        #[test]
        fn damage_is_noticed(at in 0..FORMAT_1.trim().len(), noise in "[!-~]{0,3}", fields: Vec<u8>) {
            let (head, tail) = FORMAT_1.split_at(at);
            let damaged = [head, &noise, tail.split_at(1).1].concat();
            prop_assert_eq!(JoinToken::parse(&damaged).is_ok(), damaged == FORMAT_1);
            prop_assert!(JoinToken::parse(head).is_err() && decode(&fields).is_none());
        }
    }
}
