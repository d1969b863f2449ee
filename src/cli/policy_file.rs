//! Reads the rules of a policy from a file, and refuses input that cannot be meant as a policy.

use std::path::Path;

use crate::base::ascii::with_line_feeds;
use crate::base::size::TEXT_FILE_BYTES_MAX;
use crate::cli::Failure;
use crate::cli::input;
use crate::wire::hcl::MAX_TEXT_BYTES;

/// Reads the rules from a file, or from standard input for `-`. `removal` says how to take all rules away instead.
///
/// # Errors
/// Fails if the input cannot be read, is too long, has no rules, or is JSON with comments.
pub(super) fn read(file: &Path, removal: &str) -> Result<String, Failure> {
    let rules = with_line_feeds(input::text(file, TEXT_FILE_BYTES_MAX)?);
    match fault(&rules, removal) {
        Some(why) => Err(Failure::in_file(input::name(file), why)),
        None => Ok(rules),
    }
}

fn fault(text: &str, removal: &str) -> Option<String> {
    if text.len() > MAX_TEXT_BYTES {
        return Some(format!("a policy can have {MAX_TEXT_BYTES} bytes"));
    }
    let content = after_comments(text);
    // Servers accept an empty text, as Nomad's do. It would remove every rule, also those that deny.
    if content.is_empty() {
        let what = if text.trim().is_empty() { "is empty" } else { "has only comments" };
        return Some(format!("the input {what}, so nothing was changed; {removal}"));
    }
    let line = content.starts_with('{').then(|| text.lines().position(has_comment)).flatten()?;
    Some(format!("JSON has no comments: remove the one in line {}", line + 1))
}

/// Skips the white space and the HCL comments at the start of a text.
fn after_comments(mut text: &str) -> &str {
    loop {
        text = text.trim_start();
        text = if text.starts_with('#') || text.starts_with("//") {
            text.split_once('\n').map_or("", |(_, rest)| rest)
        } else if let Some((_, rest)) = text.strip_prefix("/*").and_then(|comment| comment.split_once("*/")) {
            rest
        } else {
            return text;
        };
    }
}

/// Whether a line of JSON has the start of a comment outside of its strings.
fn has_comment(line: &str) -> bool {
    let unescaped = line.replace("\\\\", "").replace("\\\"", "");
    unescaped.split('"').step_by(2).any(|part| ["#", "//", "/*"].iter().any(|start| part.contains(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_without_rules_and_json_with_comments_are_refused() {
        for (text, why) in [
            ("", "the input is empty"),
            (" \r\n\t", "the input is empty"),
            ("# a\n// b\n/* c\nd */ # e", "the input has only comments"),
            ("// web team\n{\"node\":{\"policy\":\"read\"}}", "JSON has no comments: remove the one in line 1"),
            ("\n/* a\n*/{}", "JSON has no comments: remove the one in line 2"),
            ("{\n\"a\\\\\": 1,\n\"b\": 2 # why\n}", "JSON has no comments: remove the one in line 3"),
        ] {
            let found = fault(text, "");
            assert!(found.as_ref().is_some_and(|found| found.starts_with(why)), "{text:?}: {found:?}");
        }
        for text in ["# a\nnode { policy = \"read\" } // b", r##"{"path": {"app/*": "\"#//"}}"##, "/* open"] {
            assert_eq!(fault(text, ""), None, "{text}");
        }
    }
}
