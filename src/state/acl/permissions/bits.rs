//! The capabilities that a rule can grant, and their bits.

use crate::state::acl::capabilities;

/// A capability on a variable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VarCapability {
    /// Seeing that the variable exists.
    List,
    /// Reading the items.
    Read,
    /// Writing the variable and using its lock.
    Write,
    /// Deleting the variable and breaking its lock.
    Destroy,
    /// Seeing who holds the lock and until when (an extension, R8.10). Implied by read.
    LockRead,
    /// Reading earlier versions (an extension). Implies read.
    History,
}

/// A capability of the `operator` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperatorCapability {
    /// Saving snapshots.
    SnapshotSave,
    /// Accepted for compatibility with Nomad's policies.
    LicenseRead,
    /// Listing the key ring.
    KeyringRead,
    /// Creating a new key.
    KeyringRotate,
    /// Deleting a key.
    KeyringDelete,
}

/// A capability on the jobs of a namespace and on the objects that belong to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobCapability {
    /// Listing jobs.
    ListJobs,
    /// Listing and reading allocations, evaluations, deployments and services.
    ReadJob,
    /// Publishing and deleting the instances of services.
    SubmitJob,
    /// Deleting the instances of services.
    DeleteServiceRegistration,
}

/// Capabilities as bits. A set with [`DENY`] allows nothing.
pub(super) type Bits = u8;

const LIST: Bits = 1;
pub(super) const READ: Bits = 1 << 1;
pub(super) const WRITE: Bits = 1 << 2;
pub(super) const DESTROY: Bits = 1 << 3;
const LOCK_READ: Bits = 1 << 4;
/// Any capability of a namespace.
pub(super) const SEES: Bits = 1 << 5;
const HISTORY: Bits = 1 << 6;
pub(super) const DENY: Bits = 1 << 7;

impl VarCapability {
    pub(super) fn bit(self) -> Bits {
        match self {
            VarCapability::List => LIST,
            VarCapability::Read => READ,
            VarCapability::Write => WRITE,
            VarCapability::Destroy => DESTROY,
            VarCapability::LockRead => LOCK_READ,
            VarCapability::History => HISTORY,
        }
    }
}

impl OperatorCapability {
    pub(super) fn bit(self) -> Bits {
        match self {
            OperatorCapability::SnapshotSave => 1,
            OperatorCapability::LicenseRead => 1 << 1,
            OperatorCapability::KeyringRead => 1 << 2,
            OperatorCapability::KeyringRotate => 1 << 3,
            OperatorCapability::KeyringDelete => 1 << 4,
        }
    }
}

impl JobCapability {
    pub(super) fn bit(self) -> Bits {
        match self {
            JobCapability::ListJobs => 1,
            JobCapability::ReadJob => 1 << 1,
            JobCapability::SubmitJob => 1 << 2,
            JobCapability::DeleteServiceRegistration => 1 << 3,
        }
    }
}

pub(super) fn namespace_bits(word: &str) -> Bits {
    match word {
        "list-jobs" => SEES | JobCapability::ListJobs.bit(),
        "read-job" => SEES | JobCapability::ReadJob.bit(),
        "submit-job" => SEES | JobCapability::SubmitJob.bit(),
        "delete-service-registration" => SEES | JobCapability::DeleteServiceRegistration.bit(),
        capabilities::DENY => DENY,
        _ => SEES,
    }
}

pub(super) fn node_pool_bits(word: &str) -> Bits {
    match word {
        "read" => READ,
        "write" => WRITE,
        "delete" => DESTROY,
        capabilities::DENY => DENY,
        _ => 0,
    }
}

pub(super) fn variable_bits(word: &str) -> Bits {
    match word {
        "list" => LIST,
        "read" => READ | LIST | LOCK_READ,
        "write" => WRITE,
        "destroy" => DESTROY,
        "lock-read" => LOCK_READ,
        "history" => HISTORY | READ | LIST | LOCK_READ,
        capabilities::DENY => DENY,
        _ => 0,
    }
}

pub(super) fn operator_bits(word: &str) -> Bits {
    match word {
        "snapshot-save" => OperatorCapability::SnapshotSave.bit(),
        "license-read" => OperatorCapability::LicenseRead.bit(),
        "keyring-read" => OperatorCapability::KeyringRead.bit(),
        "keyring-rotate" => OperatorCapability::KeyringRotate.bit(),
        "keyring-delete" => OperatorCapability::KeyringDelete.bit(),
        capabilities::DENY => DENY,
        _ => 0,
    }
}

pub(super) fn has(bits: Bits, wanted: Bits) -> bool {
    bits & DENY == 0 && bits & wanted != 0
}
