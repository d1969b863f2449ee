//! Opens the web page in the desktop's browser.
//!
//! Every local user can read a command line, and could use a one-time token before the browser does. The browser
//! therefore gets the name of a private file, which redirects it.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::cli::enrolment::profile::withhold;
use crate::cli::private_file::PrivateFile;
use crate::edge::sys::child;

/// The name of the file. Each link replaces the one before, whose token it cancels anyway.
const REDIRECT_FILE: &str = ".holdfast-ui.html";

/// Starts the browser.
///
/// # Errors
/// Returns the reason why it was not started.
pub(super) fn open(url: &str) -> Result<(), String> {
    let mut directories = ["XDG_RUNTIME_DIR", "HOME"].into_iter().filter_map(std::env::var_os).map(PathBuf::from);
    let argument = argument_for(url, directories.find(|path| path.is_absolute()).as_deref())?;
    withhold(&mut child::command("xdg-open"))
        .arg(argument)
        // Ctrl-C must end `--serve`, and not a browser that it has started.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map(drop)
        .map_err(|_| "xdg-open is not installed".to_owned())
}

/// Returns the URL itself if it has no token, and otherwise a file in `directory` that leads to it.
fn argument_for(url: &str, directory: Option<&Path>) -> Result<OsString, String> {
    if !url.contains('?') {
        return Ok(url.into());
    }
    let file = directory.ok_or("neither XDG_RUNTIME_DIR nor HOME is set")?.join(REDIRECT_FILE);
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    let page = format!("<!doctype html>\n<meta http-equiv=\"refresh\" content=\"0; url={url}\">\n");
    let written = PrivateFile::create(&file).and_then(|private| private.write_and_keep(page.as_bytes()));
    written.map_err(|failure| failure.to_string())?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_one_time_token_is_in_a_private_file_and_not_in_the_command_line() {
        let directory = tempfile::tempdir().unwrap();
        let file = argument_for("http://127.0.0.1:1/ui/?ott=secret", Some(directory.path())).unwrap();
        assert_eq!(file, directory.path().join(REDIRECT_FILE));
        assert!(fs::read_to_string(&file).unwrap().contains("url=http://127.0.0.1:1/ui/?ott=secret\""));
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(argument_for("http://127.0.0.1:1/ui/?ott=secret", None).is_err());
        assert_eq!(argument_for("http://127.0.0.1:1/ui/", None).unwrap(), "http://127.0.0.1:1/ui/");
    }
}
