//! Reads the settings of Consul's agent, for `holdfastd agent`, `holdfast join --from-consul` and `holdfast consul check`.
//!
//! `flags` and `reader` collect the values, and `template` evaluates those that stand for addresses. `values` takes
//! what every agent needs, `agent` turns all into configuration keys, and `verdicts` judges the rest. No message repeats
//! a value, since it may be secret.

pub(in crate::edge) mod agent;
pub(in crate::edge) mod data_dir;
pub(in crate::edge) mod flags;
mod reader;
mod template;
#[cfg(test)]
mod tests;
pub(crate) mod values;
pub(crate) mod verdicts;
