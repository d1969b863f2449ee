//! The output of a command that changes many variables: a line for each one worth naming, then a summary.

use std::fmt::Display;
use std::io::{self, Write};

use serde_json::json;

use crate::cli::progress::Progress;
use crate::cli::var::dropped;
use crate::cli::{Context, Failure, output};

/// Prints as the command goes, so that memory does not grow. With `--json`, the output is one object.
pub(in crate::cli::var) struct Report<'a> {
    pub(in crate::cli::var) progress: Progress,
    out: &'a mut dyn Write,
    json: bool,
    has_lines: bool,
    /// The first error of the output. It does not stop the command, which would leave its work half done.
    written: io::Result<()>,
}

/// The start of the JSON output.
const JSON_START: &str = "{\n  \"details\": [";

impl<'a> Report<'a> {
    pub(in crate::cli::var) fn new(context: &Context, out: &'a mut dyn Write, progress: Progress) -> Report<'a> {
        Report { progress, out, json: context.json, has_lines: false, written: Ok(()) }
    }

    /// Names a variable, or a namespace if `path` is empty, with one word for its state. A key has no namespace.
    /// `removed` has the names of the items that a replacement removes.
    pub(in crate::cli::var) fn line(&mut self, state: &str, namespace: &str, path: &str, removed: &[String]) {
        let text = if self.json {
            let before = if self.has_lines { "," } else { JSON_START };
            let mut row = json!({ "state": state, "namespace": namespace, "path": path });
            if !removed.is_empty() {
                row["removed_items"] = removed.into();
            }
            format!("{before}\n    {row}")
        } else {
            let path = if path.is_empty() { "(namespace)" } else { path };
            let loss = dropped::phrase(removed).map(|items| format!(" (the file lacks {items})")).unwrap_or_default();
            let gap = if namespace.is_empty() { "" } else { " " };
            format!("{state:<8} {}{gap}{}{loss}\n", output::clean(namespace), output::clean(path))
        };
        self.has_lines = true;
        self.print(&text);
    }

    /// Prints a line that the JSON output does not have.
    pub(in crate::cli::var) fn remark(&mut self, text: &str) {
        if !self.json {
            self.print(&format!("{text}\n"));
        }
    }

    fn print(&mut self, text: &str) {
        if self.written.is_ok() {
            self.written = self.progress.suspend(|| print(self.out, text));
        }
    }

    /// Prints the summary, or with `--json` the counts. A reader that has closed the output is no error.
    pub(in crate::cli::var) fn end(self, summary: &str, counts: &[(&str, impl Display)]) -> Result<(), Failure> {
        drop(self.progress);
        let text = if self.json {
            let counts: Vec<String> = counts.iter().map(|(name, count)| format!("  \"{name}\": {count}")).collect();
            format!("{}],\n{}\n}}", if self.has_lines { "\n  " } else { JSON_START }, counts.join(",\n"))
        } else {
            summary.to_owned()
        };
        match self.written.and_then(|()| print(self.out, &format!("{text}\n"))) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Writes and flushes, so that the text appears at once, and before any message on standard error.
fn print(out: &mut dyn Write, text: &str) -> io::Result<()> {
    out.write_all(text.as_bytes())?;
    out.flush()
}
