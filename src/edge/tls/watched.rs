//! Takes up renewed TLS files under `holdfastd agent`, and keeps the last good certificates for the next start.
//!
//! A certificate and its key are kept together in one file of the process's own directory. Its first line names the
//! format and the configured files, so that it stands in for no others. CAs are never kept: one that was removed must
//! not come back.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use log::Level;
use ring::digest::{Context, SHA256};

use super::expiry;
use super::load::{self, TlsMaterial, read_bytes};
use super::validate::Fault;
use crate::base::secret;
use crate::base::time::WallTime;
use crate::config::Config;
use crate::conn::Security;
use crate::edge::storage::files::{unusable, write_whole};
use crate::wire::pem;

/// The format of the kept files.
const FORMAT: u32 = 1;
/// The names of the kept files, in the order of [`pairs`].
const KEPT: [&str; 3] = ["last-tls.pem", "last-relay.pem", "last-https.pem"];

/// All TLS configurations of a process.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub(in crate::edge) tls: TlsMaterial,
    /// For `listen.consul_https`.
    pub(in crate::edge) consul: Security,
}

/// A digest of the contents of all files.
type Contents = [u8; 32];

/// The result of reading the files again.
#[derive(Debug)]
pub(crate) enum Reading {
    /// The files are those in use.
    Unchanged,
    /// The files changed while they were read.
    Unsettled,
    Renewed(Contents, Box<Certificates>),
    Refused(String),
}

/// Returns the keys of each certificate and of its private key.
fn pairs(config: &mut Config) -> [[&mut Option<PathBuf>; 2]; 3] {
    let (tls, consul) = (&mut config.tls, &mut config.consul_tls);
    [
        [&mut tls.cert_file, &mut tls.key_file],
        [&mut tls.relay_cert_file, &mut tls.relay_key_file],
        [&mut consul.cert_file, &mut consul.key_file],
    ]
}

/// Returns the files of each pair that is configured, after the name under which it is kept.
fn files_of_pairs(config: &Config) -> Vec<(&'static str, [PathBuf; 2])> {
    let mut config = config.clone();
    let all = KEPT.into_iter().zip(pairs(&mut config));
    all.filter_map(|(name, [cert, key])| Some((name, [cert.take()?, key.take()?]))).collect()
}

/// Returns the files that a process reads again at intervals.
pub(in crate::edge) fn files(config: &Config) -> Vec<PathBuf> {
    let others = [&config.tls.ca_file, &config.tls.crl_file, &config.consul_tls.client_ca_file];
    let all =
        files_of_pairs(config).into_iter().flat_map(|(_, pair)| pair).chain(others.into_iter().flatten().cloned());
    all.filter(|_| config.tls.agent.watches_files).collect()
}

fn contents(config: &Config) -> Contents {
    let mut digest = Context::new(&SHA256);
    for bytes in files(config).iter().map(|file| read_bytes(file).unwrap_or_default()) {
        digest.update(&bytes.len().to_be_bytes());
        digest.update(&bytes);
    }
    digest.finish().as_ref().try_into().unwrap_or_default()
}

fn read(config: &Config, region: &str, now: WallTime) -> Result<Certificates, Vec<Fault>> {
    let tls = load::load(&config.tls, region, now)?;
    Ok(Certificates { tls, consul: load::consul_port(&config.consul_tls, &config.tls.agent)? })
}

/// Like [`read`], but refuses files that peers would refuse.
fn read_good(config: &Config, region: &str, now: WallTime) -> Result<Certificates, String> {
    let joined = |faults: &[Fault]| Vec::from_iter(faults.iter().map(Fault::to_string)).join("; ");
    let found = read(config, region, now).map_err(|faults| joined(&faults))?;
    if !found.tls.faults.is_empty() {
        return Err(joined(&found.tls.faults));
    }
    // Nothing else checks the dates for the HTTPS port.
    for (_, [cert, _]) in files_of_pairs(config) {
        let chain = read_bytes(&cert).and_then(|bytes| pem::certificates(&bytes)).unwrap_or_default();
        let own = expiry::ends(&cert, &chain).into_iter().next();
        if own.is_some_and(|own| !(own.begins_unix_seconds..own.unix_seconds).contains(&now.unix_seconds())) {
            return Err(format!("{}: the certificate has expired or is not valid yet", secret::path(&cert)));
        }
    }
    Ok(found)
}

fn kept_dir(config: &Config) -> Option<&Path> {
    if config.relay.is_some() { Some(&config.node.state_dir) } else { config.data_dir.as_deref() }
}

fn first_line(pair: [&Path; 2]) -> Vec<u8> {
    let [cert, key] = pair.map(|file| file.as_os_str().as_bytes().escape_ascii());
    format!("format {FORMAT} of {cert} and {key}\n").into_bytes()
}

/// Returns the configuration with the kept files in the place of the pairs that they were made from.
fn with_kept(config: &Config) -> Option<Config> {
    let (dir, mut kept) = (kept_dir(config)?, config.clone());
    for (path, [cert, key]) in KEPT.map(|name| dir.join(name)).into_iter().zip(pairs(&mut kept)) {
        let line = cert.as_deref().zip(key.as_deref()).map(|pair| first_line(pair.into()));
        if line.is_some_and(|line| read_bytes(&path).is_ok_and(|bytes| bytes.starts_with(&line))) {
            (*cert, *key) = (Some(path.clone()), Some(path));
        }
    }
    Some(kept)
}

/// Reads the files for a start or a reload. The kept certificates take the place of those that are refused.
///
/// # Errors
/// The configured files cannot be used, and there are no good kept ones.
pub(in crate::edge) fn read_or_kept(config: &Config, region: &str, now: WallTime) -> Result<Certificates, Vec<Fault>> {
    if files(config).is_empty() {
        return read(config, region, now);
    }
    let good = read_good(config, region, now).ok().or_else(|| read_good(&with_kept(config)?, region, now).ok());
    good.map_or_else(|| read(config, region, now), Ok)
}

/// Reads the files unless they have the contents that are `in_use`, and keeps them if they are good. May block.
pub(in crate::edge) fn read_again(config: &Config, in_use: Option<Contents>, now: WallTime) -> Reading {
    let before = contents(config);
    if in_use == Some(before) {
        return Reading::Unchanged;
    }
    let found = read_good(config, &config.region, now);
    let copy = |(name, [cert, key]): (&'static str, [PathBuf; 2])| {
        let parts = [first_line([&cert, &key]), read_bytes(&cert).ok()?, b"\n".to_vec(), read_bytes(&key).ok()?];
        Some((kept_dir(config)?.join(name), parts.concat()))
    };
    let copies: Vec<_> = files_of_pairs(config).into_iter().filter_map(copy).collect();
    match found {
        _ if contents(config) != before => Reading::Unsettled,
        Err(why) => Reading::Refused(why),
        Ok(found) => {
            for (path, bytes) in copies.iter().filter(|(path, bytes)| read_bytes(path).ok().as_ref() != Some(bytes)) {
                if let Err(error) = write_whole(path, bytes) {
                    log::warn!("the certificate is not kept for the next start: {}", unusable("writing", path, &error));
                }
            }
            Reading::Renewed(before, Box::new(found))
        }
    }
}

/// What a process knows of its files.
#[derive(Debug, Default)]
pub(in crate::edge) struct Watch {
    /// The contents that are in use; `None` until the first good reading after a start or a reload.
    pub(in crate::edge) in_use: Option<Contents>,
    /// The reason why the present contents are not used.
    pub(in crate::edge) refusal: Option<String>,
}

impl Watch {
    /// Notes a reading. Returns a log line if anything has changed.
    pub(in crate::edge) fn note(&mut self, reading: &Reading) -> Option<(Level, String)> {
        let is_news = match reading {
            Reading::Unsettled => false,
            Reading::Unchanged => self.refusal.take().is_some(),
            Reading::Renewed(contents, _) => self.in_use.replace(*contents).is_some() | self.refusal.take().is_some(),
            Reading::Refused(why) => {
                let text = format!("certificates not loaded, the previous ones stay in use: {why}");
                return (self.refusal.replace(why.clone()).as_ref() != Some(why)).then_some((Level::Error, text));
            }
        };
        is_news.then(|| (Level::Info, "certificates loaded".to_owned()))
    }
}
