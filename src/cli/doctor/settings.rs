//! Checks the configuration as the server would read it, and the permissions of the files that it names.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::base::secret;
use crate::base::suggest::shell_path;
use crate::cli::Failure;
use crate::config::Config;
use crate::edge::sys::service_user::ServiceUser;
use crate::edge::workers::keyring::check_wrapping_key;
use crate::edge::workers::reload::ConfigSource;

use super::finding::Finding;

/// Reads the configuration, which all other checks need.
///
/// # Errors
/// Fails if the file does not exist.
pub(super) fn read(source: &ConfigSource) -> Result<(Option<Config>, Vec<Finding>), Failure> {
    let mut found = vec![Finding::ok("file", source.name())];
    if let Some(file) = &source.file {
        let meta = match fs::File::open(file).and_then(|open| open.metadata()) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename) => {
                return Err(Failure::Usage(format!("{}: {error}; see --config and --set", file.display())));
            }
            Err(error) => return Ok((None, vec![Finding::unseen("file", &error)])),
            Ok(meta) => meta,
        };
        if meta.is_file() && meta.mode() & 0o022 != 0 {
            let detail = format!("mode {:03o}: writable by users other than its owner", meta.mode() & 0o777);
            found.push(Finding::warn("file mode", detail, format!("chmod go-w {}", shell_path(file))));
        }
    }
    match source.read() {
        Ok(config) => {
            found.extend(config.placeholders.iter().map(|text| Finding::warn("placeholder", text, "")));
            Ok((Some(config), found))
        }
        Err(errors) => {
            let one = |error: &String| Finding::fail("file", error, "see holdfastd.toml(5)");
            Ok((None, errors.iter().map(one).collect()))
        }
    }
}

/// Checks who may read the secrets on disk: the TLS key, the wrapping key and the key ring.
pub(super) fn check(config: &Config, user: Option<&ServiceUser>) -> Vec<Finding> {
    let mut found = Vec::from_iter(open_to_all(config));
    let data_dir = config.data_dir.as_deref();
    if let Some(key_file) = config.tls.key_file.as_deref() {
        found.extend(key_finding("tls.key_file", key_file));
    }
    found.extend(wrapping_key(config));
    if let Some(user) = user {
        found.extend(user.cannot_read(config).iter().map(Finding::of_fault));
    }
    if let Some(dir) = data_dir {
        let ring = dir.join("keyring");
        match fs::metadata(&ring) {
            Ok(meta) if meta.mode() & 0o007 != 0 => found.push(Finding::fail(
                "key ring",
                format!(
                    "{} has mode {:03o}: others can read the keys of variables",
                    ring.display(),
                    meta.mode() & 0o777
                ),
                format!("chmod go= {}", shell_path(&ring)),
            )),
            Ok(_) => {
                found.push(Finding::ok("key ring", format!("{} is not accessible to other users", ring.display())))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => found.push(Finding::unseen("key ring", &error)),
        }
    }
    found
}

/// Checks that the wrapping key opens the data directory, and that other users cannot read it.
fn wrapping_key(config: &Config) -> Option<Finding> {
    let (what, file) = ("cluster.wrapping_key_file", config.wrapping_key_file.as_deref());
    if let Some(Err(error)) = file.map(fs::File::open)
        && error.kind() == io::ErrorKind::PermissionDenied
    {
        return Some(Finding::unseen(what, &error));
    }
    match check_wrapping_key(config) {
        Err(why) => Some(Finding::fail(what, why, "see holdfastd.toml(5)")),
        Ok(Some(warning)) if file.is_some() => Some(Finding::warn(what, warning, "restart the server")),
        Ok(Some(warning)) => Some(Finding::note(what, warning, "")),
        Ok(None) => key_finding(what, file?),
    }
}

/// Warns if ACLs are off and other hosts can reach the ports, which gives them full access.
fn open_to_all(config: &Config) -> Option<Finding> {
    let is_here_only = config.listen_rpc.ip().is_loopback() && config.listen_http.ip().is_loopback();
    // Behind a relay, the servers decide.
    if config.acl_enabled || is_here_only || config.relay.is_some() {
        return None;
    }
    let detail = "off, and other machines can reach the ports: any caller has full access";
    Some(Finding::warn("acl", detail, "see acl.enabled, and \"holdfast acl bootstrap\""))
}

/// Checks whether other users can read a key file. The certificate checks report its other problems.
pub(super) fn key_finding(what: &str, file: &Path) -> Option<Finding> {
    let name = secret::path(file);
    let mode = match fs::metadata(file) {
        Ok(meta) if meta.is_file() => meta.mode() & 0o777,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Some(Finding::unseen(what, &error)),
        _ => return None,
    };
    Some(if mode & 0o007 != 0 {
        let detail = format!("{name} has mode {mode:03o}: every user of this machine can use it");
        Finding::fail(what, detail, format!("chmod o= {}", shell_path(file)))
    } else {
        Finding::ok(what, format!("{name} is not accessible to other users"))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::finding::Verdict;
    use super::*;
    use crate::config::Overrides;

    fn read(file: &Path) -> Result<(Option<Config>, Vec<Finding>), Failure> {
        super::read(&crate::cli::config_source(file, &[]))
    }

    #[test]
    fn each_configuration_error_is_a_finding_with_its_line() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("holdfastd.toml");
        assert!(matches!(read(&file), Err(Failure::Usage(_))));
        fs::write(&file, "data_dir = \"/tmp\"\nnome = \"x\"\n[rpc]\nhold_timeout = 5\n").unwrap();
        let (config, found) = read(&file).unwrap();
        assert!(config.is_none());
        assert!(found.len() == 2 && found.iter().all(|one| one.verdict == Verdict::Fail), "{found:?}");
        assert!(found[0].detail.contains(":2: nome"), "{found:?}");
        fs::write(&file, "data_dir = \"/tmp\"\n").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o666)).unwrap();
        let (config, found) = read(&file).unwrap();
        assert!(config.is_some());
        assert_eq!(found.iter().map(|one| one.verdict).collect::<Vec<_>>(), [Verdict::Ok, Verdict::Warn]);
    }

    #[test]
    fn public_listener_without_acls_warns() {
        let with = |lines: &str| {
            let text = format!("data_dir = \"/nowhere/at/all\"\n{lines}");
            let config = Config::parse("file", &text, &Overrides::default(), "host").unwrap();
            check(&config, None).iter().filter(|one| one.what == "acl").map(|one| one.verdict).collect::<Vec<_>>()
        };
        assert_eq!(with(""), []);
        assert_eq!(with("[listen]\nrpc = \"0.0.0.0:4647\"\n"), [Verdict::Warn]);
        assert_eq!(with("[listen]\nrpc = \"0.0.0.0:4647\"\n[acl]\nenabled = true\n"), []);
    }

    #[test]
    fn world_readable_key_file_fails() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key.pem");
        assert_eq!(key_finding("key", &file), None);
        fs::write(&file, "").unwrap();
        for (mode, verdict) in
            [(0o644, Verdict::Fail), (0o604, Verdict::Fail), (0o640, Verdict::Ok), (0o600, Verdict::Ok)]
        {
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(key_finding("key", &file).unwrap().verdict, verdict, "{mode:o}");
        }
    }

    #[test]
    fn configured_file_access_is_checked_for_the_service_user() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key.pem");
        fs::write(&file, "").unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        let gid = fs::metadata(&file).unwrap().gid();
        let text = format!(
            "data_dir = \"/nowhere\"\n[tls]\nrpc = true\nca_file = {file:?}\ncert_file = {file:?}\nkey_file = {file:?}\n"
        );
        let config = Config::parse("file", &text, &Overrides::default(), "host").unwrap();
        let failed = |gids: &[u32]| -> Vec<String> {
            let user = ServiceUser { name: "keeper".to_owned(), uid: 54_321, gids: gids.to_vec() };
            let found = check(&config, Some(&user));
            found.iter().filter(|one| one.verdict == Verdict::Fail).map(|one| format!("{one:?}")).collect()
        };
        assert_eq!(failed(&[54_321, gid]), [""; 0]);
        let failures = failed(&[54_321]);
        assert_eq!(failures.len(), 3, "{failures:#?}");
        assert!(
            failures[2].contains("tls.key_file")
                && failures[2].contains("keeper")
                && failures[2].contains("setfacl -m u:keeper:r "),
            "{failures:#?}"
        );
    }
}
