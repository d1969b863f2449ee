//! Encodes the fields of raft frames: structs as arrays in declaration order, and `Vec<u8>` as a byte string.
//!
//! Each element and each copy is charged to the decoder's memory budget, so that a frame of many tiny elements cannot
//! take many times its size in memory.

use crate::wire::body::health::HealthCondition;
use crate::wire::msgpack::{Decoder, Encoder, Result, charge_copy};

use super::{
    Acknowledged, Beat, DiskStatus, Hello, KeyFile, LockWaiter, MetServer, RaftEntry, RaftMessage, Rules, SecretFile,
    ServerHello, SnapshotPosition, Timeline,
};

/// A type that can be a field of a frame.
pub(super) trait Field: Sized {
    /// Writes the value.
    fn put(&self, e: &mut Encoder);
    /// Reads the value.
    fn take(d: &mut Decoder<'_>) -> Result<Self>;
}

/// Marker for structs. A `Vec` of structs is encoded as an array, unlike a `Vec<u8>`.
pub(super) trait Struct: Field {}

/// Reads the header of an array of at least `fields` values, and returns the number of additional values.
pub(super) fn open(d: &mut Decoder<'_>, fields: usize) -> Result<usize> {
    let len = d.array()?.unwrap_or(0);
    len.checked_sub(fields).ok_or_else(|| d.error("too few fields"))
}

/// Reads a field that older builds do not write, or returns its default if it is absent.
fn newer<T: Field + Default>(d: &mut Decoder<'_>, more: &mut usize) -> Result<T> {
    let Some(rest) = more.checked_sub(1) else { return Ok(T::default()) };
    *more = rest;
    T::take(d)
}

/// Skips the fields that a newer build appended.
pub(super) fn close(d: &mut Decoder<'_>, more: usize) -> Result<()> {
    (0..more).try_for_each(|_| d.skip())
}

macro_rules! plain {
    ($($type:ty: |$d:ident| $read:expr, |$v:ident, $e:ident| $write:expr;)*) => {$(
        impl Field for $type {
            fn put(&self, $e: &mut Encoder) {
                let $v = self;
                $write
            }
            fn take($d: &mut Decoder<'_>) -> Result<Self> {
                $read
            }
        }
    )*};
}

plain! {
    bool: |d| d.bool(), |v, e| e.bool(*v);
    u64: |d| d.u64(), |v, e| e.u64(*v);
    u32: |d| { let n = d.u64()?; u32::try_from(n).map_err(|_| d.error("integer out of range")) },
        |v, e| e.u64(u64::from(*v));
    u8: |d| { let n = d.u64()?; u8::try_from(n).map_err(|_| d.error("integer out of range")) },
        |v, e| e.u64(u64::from(*v));
    i64: |d| d.i64(), |v, e| e.i64(*v);
    String: |d| { let s = d.str()?; charge_copy(d, s.len())?; Ok(s.to_owned()) }, |v, e| e.str(v);
    Vec<u8>: |d| { let b = d.bytes()?; charge_copy(d, b.len())?; Ok(b.to_vec()) }, |v, e| e.bytes(v);
    KeyFile: |d| Vec::take(d).map(KeyFile), |v, e| e.bytes(&v.0);
    Vec<u64>: |d| list(d), |v, e| put_list(v, e);
    Vec<String>: |d| list(d), |v, e| put_list(v, e);
    Vec<(String, Vec<String>)>: |d| list(d), |v, e| put_list(v, e);
    (String, Vec<String>): |d| { let more = open(d, 2)?; let pair = (Field::take(d)?, Field::take(d)?); close(d, more)?; Ok(pair) },
        |v, e| { e.array(2); v.0.put(e); v.1.put(e) };
}

impl<T: Struct> Field for Vec<T> {
    fn put(&self, e: &mut Encoder) {
        put_list(self, e);
    }

    fn take(d: &mut Decoder<'_>) -> Result<Self> {
        list(d)
    }
}

impl<T: Struct> Field for Option<T> {
    fn put(&self, e: &mut Encoder) {
        match self {
            Some(value) => value.put(e),
            None => e.nil(),
        }
    }

    fn take(d: &mut Decoder<'_>) -> Result<Self> {
        if d.nil()? { Ok(None) } else { T::take(d).map(Some) }
    }
}

impl<T: Struct> Field for Box<T> {
    fn put(&self, e: &mut Encoder) {
        (**self).put(e);
    }

    fn take(d: &mut Decoder<'_>) -> Result<Self> {
        T::take(d).map(Box::new)
    }
}

fn put_list<T: Field>(values: &[T], e: &mut Encoder) {
    e.array(values.len());
    values.iter().for_each(|value| value.put(e));
}

/// Reads a list. Charges the declared length up front, but grows a long vector only as elements are decoded.
fn list<T: Field>(d: &mut Decoder<'_>) -> Result<Vec<T>> {
    const RESERVED_MAX: usize = 512;
    let len = d.array()?.unwrap_or(0);
    d.charge(len.saturating_mul(size_of::<T>()))?;
    let mut values = Vec::with_capacity(len.min(RESERVED_MAX));
    for _ in 0..len {
        values.push(T::take(d)?);
    }
    Ok(values)
}

macro_rules! arrays {
    ($($name:ident { $($field:ident),* $(; $($newer:ident),*)? })*) => {$(
        impl Field for $name {
            fn put(&self, e: &mut Encoder) {
                e.array(const { [$(stringify!($field),)* $($(stringify!($newer)),*)?].len() });
                $(self.$field.put(e);)*
                $($(self.$newer.put(e);)*)?
            }

            fn take(d: &mut Decoder<'_>) -> Result<Self> {
                #[allow(unused_mut)]
                let mut more = open(d, const { [$(stringify!($field)),*].len() })?;
                let value = $name { $($field: Field::take(d)?,)* $($($newer: newer(d, &mut more)?),*)? };
                close(d, more)?;
                Ok(value)
            }
        }

        impl Struct for $name {}
    )*};
}

// Fields after a semicolon are optional, because older builds do not write them.
arrays! {
    Hello {
        version, cluster_id, server, bootstrap_expect, founders, known, regions, removed;
        challenge, rules, newest_command, acknowledged, met, takes_fragments, memory_bytes, takes_lock_waiters,
        is_guessing, addresses
    }
    LockWaiter { lock, id }
    MetServer { id, rpc_addr }
    Acknowledged { replica, index }
    SecretFile { number, secret, before, is_strict }
    Rules { acl_enabled, variables_max_bytes, locks_min_ttl_ms; consul_namespace, consul_max_value_bytes, consul_allows }
    ServerHello { id, replica, name, region, datacenter, rpc_addr, http_addr, build, since }
    Beat {
        number, term, applied, last_index, leader, leaving, digest_index, digest;
        disk, conditions, wall, timeline, too_small, needed_memory_bytes, is_behind, gives_up_vote
    }
    Timeline { system, number }
    HealthCondition { name, severity, cause, remedy }
    DiskStatus { free_bytes, floor_bytes, is_short; snapshot_bytes, surplus_bytes }
    RaftMessage {
        kind, to, from, term, log_term, index, entries, commit, commit_term, snapshot, request_snapshot, reject,
        reject_hint, context, priority
    }
    RaftEntry { kind, term, index, data }
    SnapshotPosition { index, term, voters, learners, voters_outgoing, learners_next, auto_leave }
}
