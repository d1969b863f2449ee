//! The first byte of a connection, or of a stream in a v2 session, which selects the protocol.

/// Recognizes a foreign protocol (HTTP, TLS or SSH) from a peer's first bytes, and returns a message with the remedy.
pub(crate) fn stranger(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [b'H', b'T', b'T', b'P', b'/', ..] => {
            Some("it speaks HTTP: name the RPC port of that server, which is 4647 unless it was told otherwise")
        }
        // An alert.
        [0x15, 0x03, ..] => Some("it speaks TLS from its first byte on: name the RPC port of a server"),
        [b'S', b'S', b'H', b'-', ..] => Some("it speaks SSH: name the RPC port of a server"),
        _ => None,
    }
}

/// First byte of a connection for enrolment: TLS without a client certificate, then [`FirstByte::Rpc`]. Only holdfast
/// has it.
#[cfg(feature = "server")]
pub(crate) const ENROLMENT: u8 = 0xe0;
/// First byte of a connection from another site: TLS with the sites' own keys, then [`FirstByte::MultiplexV2`].
#[cfg(feature = "server")]
pub(crate) const SITE: u8 = 0xe2;

/// First byte of a client of `holdfastd agent` that has no certificate: TLS, then its name and its token, then another
/// first byte. Only holdfast has it.
#[cfg(feature = "server")]
pub(crate) const INTRODUCTION: u8 = 0xe1;

/// First byte of a connection (`RpcType` of Nomad's `helper/pool`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FirstByte {
    /// 0x01: net/rpc straight on the connection, or on a stream of a v2 session.
    Rpc = 0x01,
    /// 0x02: raft.
    Raft = 0x02,
    /// 0x03: yamux; each stream is net/rpc from its first byte.
    MultiplexV1 = 0x03,
    /// 0x04: TLS, then again a first byte inside.
    Tls = 0x04,
    /// 0x05: one streaming call.
    Streaming = 0x05,
    /// 0x06: yamux; each stream begins with 0x01 or 0x05.
    MultiplexV2 = 0x06,
}

impl FirstByte {
    /// Returns the protocol that `byte` selects, if any.
    pub(crate) const fn from_byte(byte: u8) -> Option<FirstByte> {
        Some(match byte {
            0x01 => FirstByte::Rpc,
            0x02 => FirstByte::Raft,
            0x03 => FirstByte::MultiplexV1,
            0x04 => FirstByte::Tls,
            0x05 => FirstByte::Streaming,
            0x06 => FirstByte::MultiplexV2,
            _ => return None,
        })
    }

    /// The byte itself.
    pub(crate) const fn byte(self) -> u8 {
        self as u8
    }
}
