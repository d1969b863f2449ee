//! Reads the settings of Consul's agent, for `holdfastd agent`, `holdfast join --from-consul` and `holdfast consul check`.
//!
//! `flags` and `reader` collect the values, and `template` evaluates those that stand for addresses. `values` takes
//! what every agent needs, `agent` turns all into configuration keys, and `verdicts` judges the rest. No message repeats
//! a value, since it may be secret. `access` has the values that decide who may call, and `data_dir` reads what programs
//! have registered.

pub(crate) mod access;
pub(in crate::edge) mod agent;
pub(crate) mod data_dir;
pub(in crate::edge) mod flags;
mod reader;
pub(in crate::edge) mod server_dir;
mod template;
#[cfg(test)]
mod tests;
pub(crate) mod values;
pub(crate) mod verdicts;
