//! Reads the files that a command's user names, or standard input for `-`: within a limit, or as a stream.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::SpooledTempFile;

use crate::base::size::{SECRET_FILE_BYTES_MAX, read_within};
use crate::base::{encoding, secret};
use crate::cli::Failure;

/// Size of the copy of a pipe from which it moves from memory to a temporary file.
const COPY_IN_MEMORY_BYTES: usize = 8 * 1024 * 1024;

/// Whether standard input has been read. It can be read only once.
static INPUT_READ: AtomicBool = AtomicBool::new(false);

/// Returns the name by which messages refer to an input.
pub(super) fn name(file: &Path) -> &Path {
    if file.as_os_str() == "-" { Path::new("standard input") } else { file }
}

/// Whether an input cannot be read twice.
pub(super) fn is_pipe(file: &Path) -> bool {
    file.as_os_str() == "-" || !file.is_file()
}

fn unreadable(file: &Path, error: io::Error) -> Failure {
    match error.kind() {
        // The user gave the file's content in place of its name.
        io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename if secret::is_content(file) => {
            Failure::Usage(format!("{}: write the name of a file, not its content", secret::path(file)))
        }
        _ => Failure::in_file(name(file), error),
    }
}

/// Opens an input.
///
/// # Errors
/// The file cannot be opened, or standard input is already in use.
pub(super) fn open(file: &Path) -> Result<Box<dyn Read>, Failure> {
    if file.as_os_str() != "-" {
        return Ok(Box::new(File::open(file).map_err(|error| unreadable(file, error))?));
    }
    if INPUT_READ.swap(true, Ordering::Relaxed) {
        return Err(Failure::Usage("standard input is given twice, but can be read only once".to_owned()));
    }
    Ok(Box::new(io::stdin()))
}

/// Reads an input whole.
///
/// # Errors
/// As [`open`], and if the input has more than `bytes_max` bytes.
pub(super) fn bytes(file: &Path, bytes_max: u64) -> Result<Vec<u8>, Failure> {
    read_within(open(file)?, bytes_max).map_err(|error| unreadable(file, error))
}

/// Reads text, in one of the encodings that editors use.
///
/// # Errors
/// As [`bytes`], and if the content is not text.
pub(super) fn text(file: &Path, bytes_max: u64) -> Result<String, Failure> {
    encoding::read(&bytes(file, bytes_max)?)
        .map_err(|wrong| Failure::Usage(format!("{}:{}: {wrong}", name(file).display(), wrong.line)))
}

/// Reads a value, keeping every byte unchanged.
///
/// # Errors
/// As [`text`].
pub(super) fn value(file: &Path, bytes_max: u64) -> Result<String, Failure> {
    String::from_utf8(bytes(file, bytes_max)?).map_err(|_| Failure::in_file(name(file), "it is not text (UTF-8)"))
}

/// Reads a token that begins with `prefix`, and is given as such or as an input. Returns its text, and that input.
///
/// # Errors
/// As [`text`], and if the argument is neither. The message has `noun`, and does not repeat the argument.
pub(super) fn token<'a>(argument: &'a str, noun: &str, prefix: &str) -> Result<(String, Option<&'a Path>), Failure> {
    if argument.trim_start().starts_with(prefix) {
        return Ok((argument.to_owned(), None));
    }
    let file = Path::new(argument);
    if argument != "-" && !file.exists() {
        return Err(Failure::Usage(format!(
            "the argument is neither {noun}, which begins with {prefix}1-, nor a file"
        )));
    }
    let mut text = text(file, SECRET_FILE_BYTES_MAX)?;
    // A file may have the whole command line, as `init` prints it.
    let start = text.find(prefix).unwrap_or(0);
    Ok((text.split_off(start), Some(file)))
}

/// An input of any size that is read twice: first to check all of it, then to use it.
pub(super) enum Rereadable {
    File(File),
    /// A copy of what has been read so far, which has no name in the file system, and the rest.
    Pipe(SpooledTempFile, Box<dyn Read>),
}

impl Rereadable {
    /// Opens an input, with the errors of [`open`].
    pub(super) fn open(file: &Path) -> Result<Rereadable, Failure> {
        if is_pipe(file) {
            return Ok(Rereadable::copying(open(file)?));
        }
        File::open(file).map(Rereadable::File).map_err(|error| unreadable(file, error))
    }

    pub(super) fn copying(pipe: Box<dyn Read>) -> Rereadable {
        Rereadable::Pipe(SpooledTempFile::new(COPY_IN_MEMORY_BYTES), pipe)
    }

    /// Returns the input at its start.
    pub(super) fn rewound(&mut self) -> io::Result<&mut Rereadable> {
        match self {
            Rereadable::File(file) => file.rewind()?,
            Rereadable::Pipe(copy, _) => copy.rewind()?,
        }
        Ok(self)
    }
}

impl Read for Rereadable {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (copy, pipe) = match self {
            Rereadable::File(file) => return file.read(buffer),
            Rereadable::Pipe(copy, pipe) => (copy, pipe),
        };
        if let count @ 1.. = copy.read(buffer)? {
            return Ok(count);
        }
        let count = pipe.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            // A terminal would wait for more.
            *pipe = Box::new(io::empty());
        }
        copy.write_all(&buffer[..count]).map_err(|error| {
            io::Error::other(format!("cannot copy it to {}: {error}; see TMPDIR", std::env::temp_dir().display()))
        })?;
        Ok(count)
    }
}
