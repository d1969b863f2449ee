//! Log representation of a new keyring key, whose secret is only on the servers' disks, and of the recovery key.

use crate::wire::entry::var::EncryptedItems;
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

    /// The recovery key, which encrypts the keys that snapshots carry.
    pub struct RecoveryRecord {
        /// The name of the cluster in its snapshots.
        cluster: String = "c",
        /// Identifies the key, and reveals nothing about it.
        id: String = "i",
        /// The key, encrypted under a key of the key ring.
        encrypted: EncryptedItems = "v",
        /// Whether an administrator has seen the key.
        is_shown: bool = "s",
    }
}
