//! Bodies of Keyring.* and Holdfast.RecoveryKey*.
//!
//! Source: Nomad `nomad/structs/keyring.go`.

use crate::wire::body::query::{QueryMeta, WriteMeta, WriteRequest};
use crate::wire::msgpack::Bytes;
use crate::wire_structs;

wire_structs! {
    /// A public signing key.
    pub struct PublicKey {
        /// A UUID, the `kid` of tokens.
        key_id: String = "KeyID",
        /// Raw Ed25519 public key.
        public_key: Bytes = "PublicKey",
        /// `EdDSA`.
        algorithm: String = "Algorithm",
        /// `sig`.
        usage: String = "Use",
        /// Nanoseconds since the Unix epoch.
        create_time: i64 = "CreateTime",
    }
    /// Reply of Keyring.ListPublic.
    pub struct ListPublicResponse {
        /// Every key that tokens may be signed with.
        public_keys: Vec<PublicKey> = "PublicKeys",
        /// Nanoseconds after which a key is replaced.
        rotation_threshold: i64 = "RotationThreshold",
        ..meta: QueryMeta,
    }
    /// Metadata of a keyring key, without the key material.
    pub struct RootKeyMeta {
        /// A UUID.
        key_id: String = "KeyID",
        /// `aes256-gcm`.
        algorithm: String = "Algorithm",
        /// Nanoseconds since the Unix epoch.
        create_time: i64 = "CreateTime",
        /// Index at which the object was created.
        create_index: u64 = "CreateIndex",
        /// Index of the last modification.
        modify_index: u64 = "ModifyIndex",
        /// `active`, `inactive` or `rekeying`.
        state: String = "State",
        /// Always 0: keys are in use as soon as they are there.
        publish_time: i64 = "PublishTime",
    }
    /// Reply of Keyring.List.
    pub struct KeyringListResponse {
        /// Newest first.
        keys: Vec<RootKeyMeta> = "Keys",
        ..meta: QueryMeta,
    }
    /// Reply of Holdfast.RecoveryKeyRead, and without the key and its ID, of Holdfast.RecoveryKeyStatus.
    pub struct RecoveryKeyResponse {
        /// Identifies the key.
        id: String = "ID",
        /// The key.
        key: String = "Key",
        /// Whether backups need a key that no administrator has seen.
        is_unsaved: bool = "Unsaved",
        ..meta: QueryMeta,
    }
    /// Arguments of Holdfast.RecoveryKeyWrite.
    pub struct RecoveryKeyWriteRequest {
        /// ID of the key that an administrator has seen. If it is empty, a new key replaces the present one, and the key
        /// ring is rotated in full.
        shown_id: String = "ShownID",
        ..write: WriteRequest,
    }
    /// Arguments of Keyring.Rotate.
    pub struct KeyringRotateRequest {
        /// `aes256-gcm` or empty.
        algorithm: String = "Algorithm",
        /// Whether to re-encrypt all variables with the new key.
        full: bool = "Full",
        /// Must be 0.
        publish_time: i64 = "PublishTime",
        ..write: WriteRequest,
    }
    /// Reply of Keyring.Rotate.
    pub struct KeyringRotateResponse {
        /// The new key.
        key: Option<RootKeyMeta> = "Key",
        ..meta: WriteMeta,
    }
    /// Arguments of Keyring.Delete.
    pub struct KeyringDeleteRequest {
        /// ID of the key to delete.
        key_id: String = "KeyID",
        ..write: WriteRequest,
    }
}
