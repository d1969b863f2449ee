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
/// The names of the kept files and their parts, in the order of [`pairs`].
const KEPT: [(&str, Part); 3] =
    [("last-tls.pem", Part::Members), ("last-relay.pem", Part::Members), ("last-https.pem", Part::Https)];

/// All TLS configurations of a process.
#[derive(Debug, Default)]
pub(crate) struct Certificates {
    pub(in crate::edge) tls: TlsMaterial,
    /// For `listen.consul_https`.
    pub(in crate::edge) consul: Security,
}

/// The files that are judged together. A fault in those of one part stops no renewal of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::edge) enum Part {
    Members,
    Https,
}

pub(in crate::edge) const PARTS: [Part; 2] = [Part::Members, Part::Https];

/// The configuration that the files of one part give.
#[derive(Debug)]
pub(crate) enum Renewal {
    Members(Box<TlsMaterial>),
    Https(Security),
}

/// A digest of the contents of a part's files.
type Contents = [u8; 32];

/// The result of reading a part's files again.
#[derive(Debug)]
pub(crate) enum Reading {
    /// The files are those in use.
    Unchanged,
    /// The files changed while they were read.
    Unsettled,
    Renewed(Contents, Renewal),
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

/// Returns the files of each of a part's pairs that is configured, after the name under which it is kept.
fn files_of_pairs(config: &Config, part: Part) -> Vec<(&'static str, [PathBuf; 2])> {
    let mut config = config.clone();
    let all = KEPT.into_iter().zip(pairs(&mut config)).filter(|((_, of), _)| *of == part);
    all.filter_map(|((name, _), [cert, key])| Some((name, [cert.take()?, key.take()?]))).collect()
}

/// Returns the files of a part that a process reads again at intervals.
fn files(config: &Config, part: Part) -> Vec<PathBuf> {
    let others = match part {
        Part::Members => [&config.tls.ca_file, &config.tls.crl_file],
        Part::Https => [&config.consul_tls.client_ca_file, &None],
    };
    let pairs = files_of_pairs(config, part).into_iter().flat_map(|(_, pair)| pair);
    pairs.chain(others.into_iter().flatten().cloned()).filter(|_| config.tls.agent.watches_files).collect()
}

/// Whether a process reads any file again at intervals.
pub(in crate::edge) fn has_files(config: &Config) -> bool {
    PARTS.into_iter().any(|part| !files(config, part).is_empty())
}

fn contents(config: &Config, part: Part) -> Contents {
    let mut digest = Context::new(&SHA256);
    for bytes in files(config, part).iter().map(|file| read_bytes(file).unwrap_or_default()) {
        digest.update(&bytes.len().to_be_bytes());
        digest.update(&bytes);
    }
    digest.finish().as_ref().try_into().unwrap_or_default()
}

fn read(config: &Config, part: Part, region: &str, now: WallTime) -> Result<Renewal, Vec<Fault>> {
    match part {
        Part::Members => load::load(&config.tls, region, now).map(|tls| Renewal::Members(Box::new(tls))),
        Part::Https => load::consul_port(&config.consul_tls, &config.tls.agent).map(Renewal::Https),
    }
}

fn joined(faults: &[Fault]) -> String {
    Vec::from_iter(faults.iter().map(Fault::to_string)).join("; ")
}

/// Like [`read`], but refuses files that peers would refuse.
fn read_good(config: &Config, part: Part, region: &str, now: WallTime) -> Result<Renewal, String> {
    let found = read(config, part, region, now).map_err(|faults| joined(&faults))?;
    if let Renewal::Members(tls) = &found
        && !tls.faults.is_empty()
    {
        return Err(joined(&tls.faults));
    }
    // Nothing else checks the dates for the HTTPS port.
    for (_, [cert, _]) in files_of_pairs(config, part) {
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
    for (path, [cert, key]) in KEPT.map(|(name, _)| dir.join(name)).into_iter().zip(pairs(&mut kept)) {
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
    let mut all = Certificates::default();
    let is_consuls_server = config.tls.agent.domain.is_some() && config.relay.is_none();
    for part in PARTS {
        let good = |config: &Config| read_good(config, part, region, now).ok();
        let found = (!files(config, part).is_empty()).then(|| good(config).or_else(|| good(&with_kept(config)?)));
        match found.flatten().map_or_else(|| read(config, part, region, now), Ok) {
            // The server's own agent could not reach it.
            Ok(Renewal::Members(tls)) if is_consuls_server && !tls.faults.is_empty() => return Err(tls.faults),
            Ok(Renewal::Members(tls)) => all.tls = *tls,
            Ok(Renewal::Https(security)) => all.consul = security,
            // No member needs these files.
            Err(faults)
                if part == Part::Members && config.tls.agent.is_only_offered && !config.tls.agent.admits_clients =>
            {
                all.tls.warnings.push(format!("members cannot use TLS with this server: {}", joined(&faults)));
            }
            Err(faults) => return Err(faults),
        }
    }
    Ok(all)
}

/// Reads a part's files unless they have the contents that are `in_use`, and keeps them if they are good. May block.
pub(in crate::edge) fn read_again(config: &Config, part: Part, in_use: Option<Contents>, now: WallTime) -> Reading {
    let before = contents(config, part);
    if in_use == Some(before) || files(config, part).is_empty() {
        return Reading::Unchanged;
    }
    let found = read_good(config, part, &config.region, now);
    let copy = |(name, [cert, key]): (&'static str, [PathBuf; 2])| {
        let parts = [first_line([&cert, &key]), read_bytes(&cert).ok()?, b"\n".to_vec(), read_bytes(&key).ok()?];
        Some((kept_dir(config)?.join(name), parts.concat()))
    };
    let copies: Vec<_> = files_of_pairs(config, part).into_iter().filter_map(copy).collect();
    match found {
        _ if contents(config, part) != before => Reading::Unsettled,
        Err(why) => Reading::Refused(why),
        Ok(found) => {
            for (path, bytes) in copies.iter().filter(|(path, bytes)| read_bytes(path).ok().as_ref() != Some(bytes)) {
                if let Err(error) = write_whole(path, bytes) {
                    log::warn!("the certificate is not kept for the next start: {}", unusable("writing", path, &error));
                }
            }
            Reading::Renewed(before, found)
        }
    }
}

/// The state of the readings of a part's files.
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
