//! Log representation of a new keyring key. The secret key is never in the log, only on the servers' disks.

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

wire_structs! {
    /// The public part of a key created by a rotation.
    pub struct RootKey {
        /// A UUID.
        key_id: String = "i",
        /// Raw Ed25519 public key, 32 bytes.
        public_key: Bytes = "p",
        /// Nanoseconds since the Unix epoch.
        create_time: i64 = "t",
        /// Whether all variables must be re-encrypted under this key.
        rekey: bool = "r",
    }
}
