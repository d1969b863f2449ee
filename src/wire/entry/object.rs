//! Log representation of the write of one policy, role or namespace, for [`super::Command::CheckAndSet`].

use crate::wire::body::acl::{AclPolicy, AclRole};
use crate::wire::body::namespace::Namespace;
use crate::wire::msgpack::{Decoder, Encoder, Msg, Result};

/// The write of one object. Encoded as an array of a tag and a value; a tag is never reused.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectWrite {
    /// Adds or replaces a policy.
    PutPolicy(Box<AclPolicy>),
    /// Removes the policy with this name.
    DeletePolicy(String),
    /// Adds or replaces a role.
    PutRole(Box<AclRole>),
    /// Removes the role with this ID.
    DeleteRole(String),
    /// Adds or replaces a namespace.
    PutNamespace(Box<Namespace>),
    /// Removes the namespace with this name.
    DeleteNamespace(String),
}

impl ObjectWrite {
    /// Whether the write removes its object.
    pub(crate) fn is_delete(&self) -> bool {
        matches!(self, ObjectWrite::DeletePolicy(_) | ObjectWrite::DeleteRole(_) | ObjectWrite::DeleteNamespace(_))
    }
}

impl Default for ObjectWrite {
    /// Returns a write that changes nothing, since no policy has an empty name.
    fn default() -> ObjectWrite {
        ObjectWrite::DeletePolicy(String::new())
    }
}

impl Msg for ObjectWrite {
    fn encode(&self, e: &mut Encoder) {
        fn tagged(e: &mut Encoder, tag: u64, value: &impl Msg) {
            e.array(2);
            e.u64(tag);
            value.encode(e);
        }
        match self {
            ObjectWrite::PutPolicy(policy) => tagged(e, 0, &**policy),
            ObjectWrite::DeletePolicy(name) => tagged(e, 1, name),
            ObjectWrite::PutRole(role) => tagged(e, 2, &**role),
            ObjectWrite::DeleteRole(id) => tagged(e, 3, id),
            ObjectWrite::PutNamespace(namespace) => tagged(e, 4, &**namespace),
            ObjectWrite::DeleteNamespace(name) => tagged(e, 5, name),
        }
    }

    fn decode(d: &mut Decoder<'_>) -> Result<ObjectWrite> {
        let unknown = d.error("unknown kind of object write");
        if d.array()? != Some(2) {
            return Err(unknown);
        }
        Ok(match d.u64()? {
            0 => ObjectWrite::PutPolicy(Box::new(Msg::decode(d)?)),
            1 => ObjectWrite::DeletePolicy(Msg::decode(d)?),
            2 => ObjectWrite::PutRole(Box::new(Msg::decode(d)?)),
            3 => ObjectWrite::DeleteRole(Msg::decode(d)?),
            4 => ObjectWrite::PutNamespace(Box::new(Msg::decode(d)?)),
            5 => ObjectWrite::DeleteNamespace(Msg::decode(d)?),
            _ => return Err(unknown),
        })
    }
}
