//! The settings of Consul's agent, for `holdfastd agent`, `holdfast join --from-consul` and `holdfast consul check`.
//!
//! `table` has a row for each setting, and is the only list of their names. `flags` and `read` collect the values.
//! `values` converts them into [`ConsulSettings`], with `access` for who may call, and `process` and `members` for what
//! only `holdfastd agent` needs. `keys` turns that into holdfast's keys. No message repeats a value, since it may be secret.
//!
//! A new setting needs a row, one consumer and a line in the manual.

mod access;
pub(in crate::edge) mod flags;
pub(in crate::edge) mod keys;
mod members;
mod process;
pub(super) mod read;
pub(super) mod table;
mod values;

pub(crate) use self::access::{LocalTokens, is_storable};
pub(crate) use self::read::Finding;
pub(crate) use self::table::{Mode, Verdict, switches};
pub(crate) use self::values::{CONSUL_UDP_ANSWER_LIMIT, ConsulSettings, quoted};
