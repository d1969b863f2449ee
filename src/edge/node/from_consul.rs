//! The file in `node.state_dir` through which the registrations of Consul's agent are handed over, by `join
//! --from-consul` or at the first start of `holdfastd agent`.
//!
//! `join` never writes the agent's own files, which a running agent would overwrite. The agent adds the registrations at
//! its next start, and then removes them from this file. The rest tells a later `join` that they have been taken.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::state_dir::{read_stored, write_json};
use super::{NodeFiles, default_token, identity, maintenance, registrations};
use crate::agent::changes::Handover;
use crate::config::Config;
use crate::config::consul::FormerAgent;
use crate::edge::consul::data_dir::ConsulData;
use crate::edge::consul::settings::LocalTokens;

const FILE: &str = "from-consul.json";
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The contents of the file. It has no `Debug`, because it contains tokens.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Record {
    format: u32,
    /// Whether Consul's data directory has been read.
    pub(crate) has_taken: bool,
    /// The tokens that were set through Consul's API.
    pub(crate) tokens: LocalTokens,
    /// The registrations, until the agent has them.
    pub(crate) pending: Option<Handover>,
}

impl Record {
    /// Reads the file, if there is one.
    ///
    /// # Errors
    /// The file is unreadable, damaged or too new.
    pub(crate) fn read(state_dir: &Path) -> Result<Option<Record>, String> {
        let parse = |bytes: &[u8]| serde_json::from_slice(bytes).ok().filter(|record: &Record| record.format == FORMAT);
        let remedy = "delete it, and restart the programs that register services";
        read_stored((&state_dir.join(FILE), FILE_BYTES_MAX), parse, Some(Record::default()), remedy)
    }

    /// Replaces the file and syncs it.
    pub(crate) fn write(&self, state_dir: &Path) -> Result<(), String> {
        write_json(&state_dir.join(FILE), &Record { format: FORMAT, ..self.clone() })
    }
}

/// Returns the files into which `join` copies the tokens for Consul's API and for DNS.
pub(crate) fn token_files(state_dir: &Path) -> [PathBuf; 2] {
    ["consul-token", "dns-token"].map(|name| state_dir.join(name))
}

/// At the first start of `holdfastd agent`, takes what Consul's agent has left in the data directory.
///
/// # Errors
/// That directory cannot be read, unless `consul.start_empty` is set, or the result cannot be stored.
pub(in crate::edge) fn inherit_volume(config: &Config) -> Result<(), String> {
    let (dir, Some(FormerAgent { data_dir, persists_tokens, .. })) = (&config.node.state_dir, &config.node.former)
    else {
        return Ok(());
    };
    if dir.join(identity::FILE).exists() {
        return Ok(());
    }
    let ConsulData { mut handover, tokens, losses } = match ConsulData::read(data_dir, *persists_tokens) {
        Ok(data) => data,
        Err(why) if config.may_start_empty => {
            log::warn!("{why}");
            return Ok(());
        }
        Err(why) => {
            let remedy = "\"--set consul.start_empty=true\" starts without what programs had registered with Consul";
            return Err(format!("{why}; {remedy}"));
        }
    };
    losses.iter().for_each(|loss| log::warn!("{}", loss.text));
    if tokens != LocalTokens::default() {
        default_token::inherit(dir, tokens, [&config.given.consul, &config.given.dns])?;
    }
    for one in &mut handover.services {
        one.namespace.clone_from(&config.consul_namespace);
        // Consul stores the default token for a program that has sent none, which the agent then finds out.
        one.has_default_token = one.token.is_empty().then_some(true);
    }
    if handover.services.is_empty() && handover.ttls.is_empty() {
        return Ok(());
    }
    Record { has_taken: true, pending: Some(handover), ..Record::default() }.write(dir)
}

impl NodeFiles {
    /// Moves pending registrations into the agent's own files. After a crash, the next start does that again.
    pub(in crate::edge) fn take_over(&mut self, config: &Config, node_id: &str) -> Result<(), String> {
        let dir = &config.node.state_dir;
        let Some(mut record) = Record::read(dir)? else { return Ok(()) };
        let Some(handover) = record.pending.take() else { return Ok(()) };
        let (instances, checks) = config.node.to_run();
        let (mut saved, mut orders) = (registrations::load(dir, node_id, false)?, self.maintenance.clone().of(node_id));
        for loss in handover.apply((&config.name, &instances, &checks), &mut saved, &mut orders) {
            log::warn!("{}", loss.text);
        }
        registrations::save(dir, node_id.to_owned(), saved)?;
        maintenance::save(dir, node_id.to_owned(), orders)?;
        self.maintenance = maintenance::Stored::read(dir)?;
        log::info!("registrations taken over from Consul: count={}", handover.services.len());
        record.write(dir)
    }
}
