//! The directory of an enrolment, `enrolment.dir`: the key, the certificate, the CAs and a record.
//!
//! Each file is replaced atomically, the record last. Any mixture of older and newer files works, since the key never
//! changes and a new CA is trusted before the one before it is dropped. Without the record there is no enrolment.

use std::fs::File;
use std::io::ErrorKind;
use std::ops::Not;
use std::path::Path;

use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::edge::storage::files::{lock_with_retries, read_whole, unusable, write_whole};
use crate::edge::tls::load::TlsMaterial;
use crate::server::io::HeldCertificate;
use crate::wire::certificate::{Validity, enrolment_id, inspect_first, key_pair, names_issuer_among};
use crate::wire::enrolment::IssuedCertificate;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::pem;

pub(crate) use crate::config::enrolment::{AUTHORITIES, CERTIFICATE, KEY};

/// The file with the secret of an agent's ACL token.
pub(crate) const TOKEN: &str = "token";
pub(crate) const RECORD: &str = "enrolment.json";
/// The format of a record that this build reads and writes.
const FORMAT: u32 = 1;

/// The facts about an enrolment that its certificate does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    format: u32,
    pub(crate) role: String,
    pub(crate) name: String,
    pub(crate) region: String,
    /// Generation of the CA that issued the certificate.
    pub(crate) generation: u64,
    /// RPC addresses of the servers.
    pub(crate) servers: Vec<String>,
    /// The node to which an agent's certificate is bound.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) node_id: String,
    /// ID of the join token with which a server has enrolled.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) join_token: String,
    /// Whether `servers` has fixed addresses, which the advertised ones never replace.
    #[serde(rename = "fixed_servers", skip_serializing_if = "Not::not")]
    pub(crate) has_fixed_servers: bool,
    /// Whether a leader has refused this server's key, and none has accepted it since.
    #[serde(rename = "refused", skip_serializing_if = "Not::not")]
    pub(crate) is_refused: bool,
}

impl Record {
    pub(crate) fn new(role: EnrolledRole, name: &str, region: &str, servers: &[String]) -> Record {
        let (role, name, region) = (role.word().to_owned(), name.to_owned(), region.to_owned());
        Record { format: FORMAT, role, name, region, servers: servers.to_vec(), ..Record::default() }
    }

    /// Reads the record in a directory.
    ///
    /// # Errors
    /// The record is missing, damaged, or of a later format. The message names the file.
    pub(crate) fn read(dir: &Path) -> Result<Record, String> {
        let path = dir.join(RECORD);
        let missing = || format!("{} is missing: run \"holdfast init\" or \"holdfast join\" again", path.display());
        let record: Record = parse(&path, &read_text(&path)?.ok_or_else(missing)?)?;
        record.check_format(&path).map(|()| record)
    }

    /// Checks that this build knows the format of the record that was read from `path`.
    ///
    /// # Errors
    /// The record has another format.
    pub(crate) fn check_format(&self, path: &Path) -> Result<(), String> {
        let wrong = || format!("{} has format {}, and this version reads {FORMAT}", path.display(), self.format);
        if self.format == FORMAT { Ok(()) } else { Err(wrong()) }
    }

    /// Returns the state machine's view of this record and of the certificate in `tls`.
    pub(in crate::edge) fn held(self, tls: &TlsMaterial) -> HeldCertificate {
        let own = tls.ends.first().map(|own| Validity { begins: own.begins_unix_seconds, ends: own.unix_seconds });
        let Record { generation, servers, has_fixed_servers, is_refused, .. } = self;
        let validity = own.unwrap_or_default();
        HeldCertificate {
            validity,
            generation,
            servers,
            has_fixed_servers,
            is_refused,
            kept_until: None,
            further_names: tls.further_names.clone(),
            lacks_name: tls.lacks_name,
        }
    }
}

/// All that the holder of an enrolment has, apart from an ACL token. The texts are PEM.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    #[serde(flatten)]
    pub(crate) record: Record,
    #[serde(rename = "ca")]
    pub(crate) authorities: String,
    #[serde(rename = "certificate")]
    pub(crate) chain: String,
    pub(crate) key: String,
}

impl Credentials {
    /// Reads a directory. A certificate that is missing or damaged is left to the next renewal.
    ///
    /// # Errors
    /// As [`Record::read`], or the key or the CAs cannot be read.
    pub(crate) fn read(dir: &Path) -> Result<Credentials, String> {
        let needed =
            |name| read_text(&dir.join(name))?.ok_or_else(|| format!("{} is missing", dir.join(name).display()));
        let (record, chain) = (Record::read(dir)?, read_text(&dir.join(CERTIFICATE))?.unwrap_or_default());
        Ok(Credentials { record, authorities: needed(AUTHORITIES)?, chain, key: needed(KEY)? })
    }

    /// Stores all but the key.
    ///
    /// # Errors
    /// Another process is writing, or a file cannot be written. The message names it.
    pub(crate) fn write(&self, dir: &Path) -> Result<(), String> {
        // A relay and its successor may both renew, and would share the temporary files.
        let lock = File::open(dir).map_err(|error| unusable("opening", dir, &error))?;
        lock_with_retries(&lock, FlockOperation::NonBlockingLockExclusive)
            .map_err(|error| unusable("locking", dir, &error.into()))?;
        let record = serde_json::to_string_pretty(&self.record).map_err(|error| error.to_string())? + "\n";
        let files = [(AUTHORITIES, &self.authorities), (CERTIFICATE, &self.chain), (RECORD, &record)];
        files.into_iter().try_for_each(|(name, text)| write_text(&dir.join(name), text))
    }

    /// Returns the ID of the enrolment.
    ///
    /// # Errors
    /// The key is damaged.
    pub(crate) fn id(&self) -> Result<String, String> {
        key_pair(&self.key).map(|key| enrolment_id(&key))
    }

    /// Returns the validity period of the certificate; an empty one if there is no certificate.
    pub(crate) fn validity(&self) -> Validity {
        inspect_first(&self.chain).map(|(_, validity)| validity).unwrap_or_default()
    }

    /// Takes a new certificate, or only the CAs if a handover needs the old one. Returns the end of that handover.
    ///
    /// # Errors
    /// The certificate cannot be read, or a server that is behind has issued it under a CA that has been replaced.
    pub(crate) fn adopt(&mut self, issued: IssuedCertificate) -> Result<Option<i64>, String> {
        if issued.generation < self.record.generation && !issued.is_from_leader {
            return Err("the server does not know the present CA yet".to_owned());
        }
        inspect_first(&issued.chain).and(inspect_first(&issued.authorities))?;
        let kept_until = names_issuer_among(&self.chain, &issued.kept_authorities).then_some(issued.kept_until);
        if kept_until.is_none() {
            self.chain = issued.chain;
        }
        self.authorities = issued.authorities;
        (self.record.generation, self.record.node_id) = (issued.generation, issued.node_id);
        if !issued.join_token.is_empty() {
            self.record.join_token = issued.join_token;
        }
        self.record.is_refused &= !issued.is_from_leader;
        if !issued.servers.is_empty() && !self.record.has_fixed_servers {
            self.record.servers = issued.servers;
        }
        Ok(kept_until)
    }
}

/// Reads a small text file; `None` if it does not exist.
///
/// # Errors
/// The file cannot be read. The message names it.
pub(crate) fn read_text(path: &Path) -> Result<Option<String>, String> {
    match read_whole(path, pem::FILE_BYTES_MAX) {
        Ok(bytes) => crate::base::encoding::read(&bytes).map(Some).map_err(|why| format!("{}: {why}", path.display())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable("reading", path, &error)),
    }
}

/// Replaces a file atomically, with mode 0600.
///
/// # Errors
/// The file cannot be written. The message names it.
pub(crate) fn write_text(path: &Path, text: &str) -> Result<(), String> {
    write_whole(path, text.as_bytes()).map_err(|error| unusable("writing", path, &error))
}

/// Parses the JSON of a file that may have secrets.
///
/// # Errors
/// The message names the file and the line, and quotes nothing.
pub(crate) fn parse<T: serde::de::DeserializeOwned>(path: &Path, text: &str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| format!("{}:{}: the file is damaged", path.display(), error.line()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_of_the_record_is_read_and_a_later_one_is_refused() {
        let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/enrolment");
        let servers = ["192.0.2.1:4647".to_owned()];
        let node_id = "00000000-0000-4000-8000-000000000001".to_owned();
        let expected = Record { generation: 3, node_id, ..Record::new(EnrolledRole::Agent, "web", "global", &servers) };
        assert_eq!(Record::read(&fixture), Ok(expected));
        let folder = tempfile::tempdir().unwrap();
        write_text(&folder.path().join(RECORD), "{\"format\": 2}").unwrap();
        assert!(Record::read(folder.path()).unwrap_err().contains("has format 2"));
    }
}
