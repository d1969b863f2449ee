//! The results of checks, and their output as text or JSON. Performs no checks itself.

use std::io;
use std::io::Write;

use serde_json::{Value, json};

use crate::cli::output::clean;
use crate::edge::tls::validate::Fault;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// The check passed.
    Ok,
    /// Information, or something that cannot be checked from here.
    Note,
    /// A problem that does not stop the server yet.
    Warn,
    /// A problem that stops the server from working.
    Fail,
}

impl Verdict {
    fn word(self) -> &'static str {
        match self {
            Verdict::Ok => "ok",
            Verdict::Note => "note",
            Verdict::Warn => "warn",
            Verdict::Fail => "fail",
        }
    }

    /// Returns the terminal colour code (ECMA-48, SGR).
    fn colour(self) -> &'static str {
        match self {
            Verdict::Ok => "32",
            Verdict::Note => "36",
            Verdict::Warn => "33",
            Verdict::Fail => "31",
        }
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    /// The subject of the check.
    pub(super) what: String,
    /// The observed state.
    pub(super) detail: String,
    /// The suggested remedy; may be empty.
    pub(super) hint: String,
}

impl Finding {
    fn new(verdict: Verdict, what: impl Into<String>, detail: impl Into<String>, hint: impl Into<String>) -> Finding {
        let [what, detail, hint] =
            [what.into(), detail.into(), hint.into()].map(|text| crate::console::scrubbed(&text));
        Finding { verdict, what, detail, hint }
    }

    pub(super) fn ok(what: impl Into<String>, detail: impl Into<String>) -> Finding {
        Finding::new(Verdict::Ok, what, detail, "")
    }

    pub(super) fn note(what: impl Into<String>, detail: impl Into<String>, hint: impl Into<String>) -> Finding {
        Finding::new(Verdict::Note, what, detail, hint)
    }

    pub(super) fn warn(what: impl Into<String>, detail: impl Into<String>, hint: impl Into<String>) -> Finding {
        Finding::new(Verdict::Warn, what, detail, hint)
    }

    pub(super) fn fail(what: impl Into<String>, detail: impl Into<String>, hint: impl Into<String>) -> Finding {
        Finding::new(Verdict::Fail, what, detail, hint)
    }

    /// Creates a failure with the server's own description and remedy.
    pub(super) fn of_fault(fault: &Fault) -> Finding {
        Finding::fail(fault.key, fault.detail(), &fault.remedy)
    }

    /// Creates a note for something that this user may not inspect, which does not count as a failure.
    pub(super) fn unseen(what: impl Into<String>, error: &io::Error) -> Finding {
        let hint = "run it as root, or as the user that the server runs as";
        Finding::note(what, format!("this user cannot check it: {error}"), hint)
    }
}

/// All findings, by group.
#[derive(Debug, Default)]
pub(super) struct Report {
    groups: Vec<(&'static str, Vec<Finding>)>,
}

impl Report {
    pub(super) fn add(&mut self, group: &'static str, findings: Vec<Finding>) {
        self.groups.push((group, findings));
    }

    fn all(&self) -> impl Iterator<Item = &Finding> {
        self.groups.iter().flat_map(|(_, findings)| findings)
    }

    /// Returns the number of findings with each verdict, from the mildest to the worst.
    fn counts(&self) -> [usize; 4] {
        let count = |verdict| self.all().filter(|finding| finding.verdict == verdict).count();
        [Verdict::Ok, Verdict::Note, Verdict::Warn, Verdict::Fail].map(count)
    }

    /// Returns whether any check failed.
    pub(super) fn has_failed(&self) -> bool {
        self.all().any(|finding| finding.verdict == Verdict::Fail)
    }

    /// Returns the report as JSON.
    pub(super) fn to_json(&self) -> Value {
        let one = |group: &str, finding: &Finding| {
            json!({
                "group": group, "verdict": finding.verdict.word(), "what": finding.what, "detail": finding.detail,
                "hint": finding.hint,
            })
        };
        let rows = self.groups.iter().flat_map(|(group, found)| found.iter().map(move |finding| one(group, finding)));
        let rows: Vec<Value> = rows.collect();
        let [ok, note, warn, fail] = self.counts();
        json!({ "checks": rows, "ok": ok, "note": note, "warn": warn, "fail": fail })
    }

    /// Prints the report as text.
    ///
    /// # Errors
    /// Returns the writer's error.
    pub(super) fn print(&self, out: &mut dyn Write, coloured: bool) -> io::Result<()> {
        let width = self.all().map(|finding| clean(&finding.what).chars().count()).max().unwrap_or(0);
        for (group, findings) in self.groups.iter().filter(|(_, findings)| !findings.is_empty()) {
            writeln!(out, "{group}")?;
            for finding in findings {
                let verdict = format!("{:<4}", finding.verdict.word());
                let verdict =
                    if coloured { format!("\x1b[{}m{verdict}\x1b[0m", finding.verdict.colour()) } else { verdict };
                let (what, detail) = (clean(&finding.what), clean(&finding.detail));
                writeln!(out, "{}", format!("  {verdict}  {what:<width$}  {detail}").trim_end())?;
                if !finding.hint.is_empty() {
                    writeln!(out, "        {}", clean(&finding.hint))?;
                }
            }
        }
        let [ok, note, warn, fail] = self.counts();
        writeln!(out, "\n{ok} ok, {note} notes, {warn} warnings, {fail} failures")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_has_a_line_per_check_with_its_remedy() {
        let mut report = Report::default();
        report.add("disk", vec![Finding::ok("space", "9 GiB free"), Finding::warn("sync", "20ms", "a faster disk")]);
        report.add("empty", Vec::new());
        let text = |coloured| {
            let mut out = Vec::new();
            report.print(&mut out, coloured).unwrap();
            String::from_utf8(out).unwrap()
        };
        let plain = "disk\n  ok    space  9 GiB free\n  warn  sync   20ms\n        a faster disk\n\n\
                     1 ok, 0 notes, 1 warnings, 0 failures\n";
        assert_eq!(text(false), plain);
        assert!(text(true).contains("\x1b[33mwarn\x1b[0m") && !report.has_failed());
        report.add("ports", vec![Finding::fail("rpc\x1b[2J", "taken", "")]);
        assert!(report.has_failed());
        let json = report.to_json();
        assert_eq!((&json["fail"], &json["checks"][2]["group"]), (&json!(1), &json!("ports")));
        let mut out = Vec::new();
        report.print(&mut out, false).unwrap();
        assert!(!String::from_utf8(out).unwrap().contains('\x1b'), "a name cannot steer the terminal");
    }
}
