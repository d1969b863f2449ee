//! Consul's auth methods, their keys and their binding rules, as the log, snapshots and the RPC methods have them.

use crate::wire::msgpack::Bytes;
use crate::wire_structs;

wire_structs! {
    /// An auth method of the type `jwt`.
    pub struct ConsulAuthMethod {
        /// A name that no other method has, in any letter case.
        name: String = "Name",
        /// Any text.
        display_name: String = "DisplayName",
        /// Any text.
        description: String = "Description",
        /// Lifetime of the method's tokens in nanoseconds; 0 for no limit.
        max_token_ttl_nanos: i64 = "MaxTokenTTLNanos",
        /// `local`, `global` or empty.
        token_locality: String = "TokenLocality",
        /// Consul's `Config`, as a JSON object.
        config: String = "Config",
        /// The URL in `config` from which keys are fetched, if there is one. Ignored in a request.
        key_url: String = "KeyURL",
        /// The keys in `config`, or those that were last fetched. Ignored in a request.
        keys: Vec<JwtKey> = "Keys",
        /// Index of the entry that created the method. Ignored in a write.
        create_index: u64 = "CreateIndex",
        /// Index of the last change, apart from one of the fetched keys. Ignored in a write.
        modify_index: u64 = "ModifyIndex",
        + {
            /// Names the encrypted copy of the whole URL, if `config` and `key_url` lack its secrets. Ignored in a
            /// request, and empty in a reply.
            url_copy: String = "URLCopy",
        }
    }

    /// A public key that verifies JWTs.
    pub struct JwtKey {
        /// The `kid`; empty if the key has none.
        id: String = "ID",
        /// `RSA`, `P-256`, `P-384` or `Ed25519`.
        kind: String = "Kind",
        /// The only algorithm that the key is for; empty for any of its kind.
        algorithm: String = "Algorithm",
        /// The modulus without leading zeros, the uncompressed point, or the key of Ed25519.
        public: Bytes = "Public",
        /// The exponent of RSA, without leading zeros.
        exponent: Bytes = "Exponent",
    }

    /// A rule by which a login gets a policy, a role or an identity.
    pub struct ConsulBindingRule {
        /// A UUID.
        id: String = "ID",
        /// Any text.
        description: String = "Description",
        /// Name of the rule's auth method.
        auth_method: String = "AuthMethod",
        /// A filter on the claims; empty for all logins.
        selector: String = "Selector",
        /// `service`, `node`, `role`, `policy` or `templated-policy`.
        bind_type: String = "BindType",
        /// The name of what is bound, in which `${value.NAME}` stands for a claim.
        bind_name: String = "BindName",
        /// The variable `Name` of a templated policy, in the same form.
        bind_variable: String = "BindVariable",
        /// Index of the entry that created the rule. Ignored in a write.
        create_index: u64 = "CreateIndex",
        /// Index of the last change. Ignored in a write.
        modify_index: u64 = "ModifyIndex",
    }
}
