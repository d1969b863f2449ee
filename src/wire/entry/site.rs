//! Log representation of the links to other sites. Times are in seconds since the Unix epoch, and keys are Ed25519
//! public keys in hexadecimal digits.

use crate::base::words::words;
use crate::wire::msgpack::{Bytes, Decoder, Encoder, Msg, Result};
use crate::wire_structs;

words! {
    /// The stage of a link.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum LinkStage {
        /// This site has made an invitation that nobody has used yet.
        #[default]
        Invited = "invited",
        /// This site is using another site's invitation, and waits for that site to call back.
        Joining = "joining",
        /// Calls cross the link.
        Linked = "linked",
        /// A snapshot has brought the link into this cluster, which may be a copy of one that still runs.
        Off = "off",
        /// One of the sites has given up the link or its key.
        Ended = "ended",
    }
    /// Returns the stage's name, which is also its encoding.
    pub(crate) fn word;
    fn from_word;
}

impl Msg for LinkStage {
    fn encode(&self, e: &mut Encoder) {
        e.str(self.word());
    }

    fn decode(d: &mut Decoder<'_>) -> Result<Self> {
        let (unknown, word) = (d.error("unknown stage of a link"), d.str()?);
        LinkStage::from_word(word).ok_or(unknown)
    }
}

wire_structs! {
    /// The key pair by which other sites know this one. It is unrelated to the cluster's CA.
    pub struct SiteIdentity {
        /// The public key.
        key: String = "k",
        /// The seed of the private key. The log has its digest instead.
        seed: String = "s",
        /// The digest of the pass with which a server vouches to the others for a call that has crossed a link.
        pass_digest: String = "p",
    }

    /// A link to another site, or a step towards one.
    pub struct SiteLink {
        /// The stage.
        stage: LinkStage = "t",
        /// The other site's name; empty for an invitation.
        name: String = "n",
        /// The other site's key, or that of an invitation.
        key: String = "k",
        /// The RPC addresses of the other site's servers.
        servers: Vec<String> = "s",
        /// The policy that limits the other site's calls; `None` for the default.
        grant: Option<String> = "g",
        /// The end of an invitation, or of the attempt to use one.
        expires: i64 = "e",
        /// The key of the invitation that makes the link.
        invitation: String = "i",
        /// That invitation's signature of this site's key and name.
        signature: Bytes = "x",
        /// Whether `retry_join_wan` has made the link.
        is_wan: bool = "w",
        /// Whether the other site has ACLs.
        has_acls: bool = "a",
        /// Whether the settings of the other site's leader name the link.
        is_named_there: bool = "m",
        /// Time at which the other site has last changed the row.
        greeted_at: i64 = "h",
        /// Index of the entry that has made the link; 0 in that entry.
        create_index: u64 = "c",
        /// Index of the last change. An entry leaves it out.
        modify_index: u64 = "u",
    }

    /// A change to the links, which is applied wholly or not at all.
    pub struct SitesChange {
        /// This site's first key, or its first since the links were ended.
        identity: Option<SiteIdentity> = "i",
        /// The IDs of the rows that the change depends on, with their indexes; 0 for one that must not exist.
        expected: std::collections::BTreeMap<String, u64> = "e",
        /// The IDs of the rows to remove.
        removed: Vec<String> = "r",
        /// The rows to store.
        stored: Vec<SiteLink> = "s",
        /// Whether the change gives or takes away access, which no restore may undo.
        is_decision: bool = "d",
    }
}

impl SiteLink {
    /// Returns the row's ID. That of a link is the site's name, which has no slash.
    pub(crate) fn id(&self) -> String {
        match self.stage {
            LinkStage::Invited | LinkStage::Joining => format!("{}/{}", self.stage.word(), self.key),
            LinkStage::Linked | LinkStage::Off | LinkStage::Ended => self.name.to_ascii_lowercase(),
        }
    }

    /// Whether the row is an invitation or its use, which expire.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.stage, LinkStage::Invited | LinkStage::Joining)
    }
}
