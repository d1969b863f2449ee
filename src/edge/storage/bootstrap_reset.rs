//! Reads the file `acl-bootstrap-reset`. An operator who lost the first management token writes into it the reset index
//! that a repeated bootstrap reported, and may then bootstrap again.
//!
//! The file is never written or removed here: once used, its index is stale. Source: Nomad `nomad/acl_endpoint.go`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::encoding;
use crate::edge::storage::files::{SERVER_ID_FILE, read_start};
use crate::server::io::{Job, Work};

/// Maximum number of bytes read, which is more than the indexes of many resets need.
const FILE_BYTES_MAX: u64 = 4096;

const NAME: &str = "acl-bootstrap-reset";

/// Possible locations of the reset file.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapReset {
    data_dir: PathBuf,
    consul_dir: Option<PathBuf>,
}

impl BootstrapReset {
    /// Looks for the file in `<data_dir>/server`, as Nomad does, in `data_dir` itself, and in the `-data-dir` of
    /// `holdfastd agent`, as Consul does.
    pub(crate) fn new(data_dir: &Path, consul_dir: Option<&Path>) -> BootstrapReset {
        BootstrapReset { data_dir: data_dir.to_owned(), consul_dir: consul_dir.map(Path::to_owned) }
    }

    /// Returns the result for each place.
    fn indexes(&self) -> impl Iterator<Item = Result<Option<u64>, String>> {
        let own = [self.data_dir.join("server"), self.data_dir.clone()].map(|dir| index_in(&dir.join(NAME)));
        own.into_iter().chain(self.consul_dir.as_ref().map(|dir| self.index_at_consuls_place(&dir.join(NAME))))
    }

    /// A file that was meant for Consul could have this cluster's index by chance, and let anybody bootstrap.
    fn index_at_consuls_place(&self, path: &Path) -> Result<Option<u64>, String> {
        let written = |path: &Path| path.metadata().and_then(|it| it.modified()).ok();
        match index_in(path)? {
            Some(_) if written(path) < written(&self.data_dir.join(SERVER_ID_FILE)) => {
                Err("it is from before holdfast's first start in that directory; write it again".to_owned())
            }
            index => Ok(index),
        }
    }

    /// Returns the highest index in the files. Reset indexes only rise, so a used file hides no new one.
    pub(crate) fn read(&self) -> Option<u64> {
        self.indexes().filter_map(|index| index.ok()?).max()
    }

    /// Gives a job of ACL.Bootstrap the current content of the file, or the reason why it cannot be used.
    pub(crate) fn attach(&self, job: &mut Job) {
        if !matches!(&job.work, Work::Call { method, .. } if method.row().bootstraps) {
            return;
        }
        let ctx = Arc::make_mut(&mut job.ctx);
        ctx.acl_bootstrap_reset = self.read();
        ctx.acl_bootstrap_reset_fault = self.indexes().find_map(Result::err);
    }
}

/// Returns the index in a file, or `None` if the file does not exist. The error names no path and quotes nothing,
/// because callers without a token see it.
fn index_in(path: &Path) -> Result<Option<u64>, String> {
    let bytes = match read_start(path, FILE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return Ok(None),
        Err(error) => return Err(format!("the server's user cannot read it (os error {})", os_code(&error))),
    };
    // Consul deletes a used file, so its guide appends the index.
    let last_line = |text: &str| text.trim().lines().last()?.trim().parse::<u64>().ok();
    let index = encoding::read(&bytes).ok().and_then(|text| last_line(&text)).filter(|index| *index > 0);
    index.map(Some).ok_or_else(|| "it must contain only the reset index".to_owned())
}

/// Returns the number of a system error. Its text could be `Permission denied`, which clients take for an ACL error.
fn os_code(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn reset_index_is_read_from_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let reset = BootstrapReset::new(folder.path(), None);
        assert_eq!(reset.read(), None);
        let top = folder.path().join("acl-bootstrap-reset");
        for (text, number) in [
            ("15", Some(15)),
            (" 15\n", Some(15)),
            ("\u{feff}15\r\n", Some(15)),
            ("7\n15\n\n", Some(15)),
            ("15\nx\n", None),
            ("0", None),
            ("", None),
            ("-1", None),
            ("x", None),
            (&*"1".repeat(100), None),
        ] {
            fs::write(&top, text).unwrap();
            assert_eq!(reset.read(), number, "{text:?}");
        }
        fs::write(&top, "15").unwrap();
        fs::create_dir(folder.path().join("server")).unwrap();
        assert_eq!(reset.read(), Some(15));
        fs::write(folder.path().join("server/acl-bootstrap-reset"), "16").unwrap();
        assert_eq!(reset.read(), Some(16));
        fs::remove_file(&top).unwrap();
        fs::write(folder.path().join("server/acl-bootstrap-reset"), b"\xff").unwrap();
        assert_eq!(reset.read(), None);
    }
}
