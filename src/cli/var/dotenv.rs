//! Reads and writes `.env` files: one `NAME=VALUE` per line.
//!
//! The format has no specification. The reader accepts the forms that shells and dotenv libraries have in common, and
//! never expands anything. The writer's output has the same meaning for the reader and for a POSIX shell. Both warn of
//! a value that other programs read differently.

use std::collections::BTreeMap;

use crate::cli::Failure;
use crate::cli::var::environment::{is_name, is_reserved, without_line_end};
use crate::cli::var::spec::EMPTY;

const BLANKS: [char; 2] = [' ', '\t'];

/// Names whose value bash evaluates as arithmetic when it is assigned, which can run a command.
const ARITHMETIC_NAMES: [&str; 8] =
    ["BASHPID", "HISTCMD", "LINENO", "MAILCHECK", "OPTIND", "RANDOM", "SECONDS", "SRANDOM"];
/// Names whose value a shell expands later, command substitutions included.
const EXPANDED_NAMES: [&str; 10] =
    ["BASH_ENV", "ENV", "MAILPATH", "PROMPT", "PS0", "PS1", "PS2", "PS3", "PS4", "RPROMPT"];

/// Further names that bash does not let a file set.
const READ_ONLY_NAMES: [&str; 6] = ["_", "EUID", "GROUPS", "PPID", "UID", "FUNCNAME"];

/// The content of a `.env` file.
#[derive(Debug, Default)]
pub(super) struct Parsed {
    pub(super) items: BTreeMap<String, String>,
    /// The items that other readers would read differently, each with the difference.
    pub(super) doubts: BTreeMap<String, &'static str>,
    /// Whether a value has lost quotes or a comment.
    pub(super) has_cuts: bool,
}

/// Splits `[export ]NAME=` from the start of `text`, and returns the name and the text after the `=`.
pub(super) fn assignment(text: &str) -> Option<(&str, &str)> {
    fn plain(text: &str) -> Option<(&str, &str)> {
        let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && !"_.-".contains(c))?);
        let value = rest.trim_start_matches(BLANKS).strip_prefix('=')?;
        (!name.is_empty()).then_some((name, value))
    }
    plain(text).or_else(|| plain(text.strip_prefix("export")?.strip_prefix(BLANKS)?.trim_start_matches(BLANKS)))
}

/// Parses a `.env` file. If a name comes twice, the last value counts.
///
/// # Errors
/// Returns the problem and its line. The error never quotes the text, which may be a secret.
pub(super) fn read(text: &str) -> Result<Parsed, String> {
    let text = text.replace("\r\n", "\n");
    let at = |rest: &str, why: &str| {
        format!("line {}: {why}", text.get(..text.len() - rest.len()).unwrap_or_default().matches('\n').count() + 1)
    };
    let (mut parsed, mut rest) = (Parsed::default(), text.as_str());
    loop {
        rest = rest.trim_start();
        if rest.is_empty() {
            return if parsed.items.is_empty() { Err(EMPTY.to_owned()) } else { Ok(parsed) };
        }
        if rest.starts_with('#') {
            rest = rest.trim_start_matches(|c| c != '\n' && c != '\r');
            continue;
        }
        if rest.starts_with('\u{feff}') {
            return Err(at(rest, "the line begins with a byte-order mark: take it out"));
        }
        let (name, written) = assignment(rest).ok_or_else(|| at(rest, "expected NAME=VALUE"))?;
        let start = written.trim_start_matches(BLANKS);
        let is_exported =
            rest.strip_prefix("export").is_some_and(|after| after.starts_with(BLANKS)) && name != "export";
        let mut doubt = None;
        let read = match start.starts_with(['\'', '"']) {
            true => quoted(start, &mut doubt),
            false => bare(written, is_exported, &mut doubt),
        };
        let (value, after) = read.map_err(|why| at(rest, why))?;
        parsed.has_cuts |= start.split(['\n', '\r']).next().is_some_and(|line| line.trim_end_matches(BLANKS) != value);
        parsed.doubts.remove(name);
        parsed.doubts.extend(doubt.map(|doubt| (name.to_owned(), doubt)));
        parsed.items.insert(name.to_owned(), value);
        rest = after;
    }
}

/// The way in which other readers differ about a value, if they do.
type Doubt = Option<&'static str>;

const NOT_EXPANDED: &str = "$NAME, ${...} and commands are not expanded; single quotes avoid this warning";
const NOT_AN_ESCAPE: &str = "its backslash is not decoded as an escape; single quotes avoid this warning";

/// Whether a shell expands the start of `text`, outside of single quotes.
fn is_expansion(text: &str) -> bool {
    let names_something = |c: char| c.is_ascii_alphanumeric() || "_{($@*#?!-".contains(c);
    text.starts_with('`') || text.strip_prefix('$').is_some_and(|rest| rest.starts_with(names_something))
}

fn suffixes(text: &str) -> impl Iterator<Item = &str> {
    text.char_indices().filter_map(|(at, _)| text.get(at..))
}

/// Whether `text` begins with an assignment that a shell accepts.
fn is_assignment(text: &str) -> bool {
    assignment(text).is_some_and(|(name, _)| is_name(name))
}

/// Reads a value without quotes, which ends with its line or at a comment. Returns it and the text after its line.
fn bare<'a>(text: &'a str, is_exported: bool, doubt: &mut Doubt) -> Result<(String, &'a str), &'static str> {
    let (line, rest) = text.split_at(text.find(['\n', '\r']).unwrap_or(text.len()));
    let comment = [" #", "\t#"].iter().filter_map(|start| line.find(start)).min();
    let value = line.split_at(comment.unwrap_or(line.len())).0.trim_matches(BLANKS);
    if value.starts_with(['`', '\u{2018}', '\u{201c}', '\u{201e}']) {
        return Err("the value begins with a backquote or a typographic quote: put it in straight quotes");
    }
    if value.starts_with("<<") || value.starts_with("$'") {
        return Err("heredocs and $'...' are not read here: put the value in plain quotes");
    }
    // A Windows path may end in a backslash too.
    let next = rest.get(1..).unwrap_or_default();
    if line.ends_with('\\')
        && comment.is_none()
        && !(next.is_empty() || next.starts_with(['\n', '\r', '#']) || is_assignment(next))
    {
        return Err("a backslash does not continue the line here: put the value in quotes");
    }
    let has_second = value.split(BLANKS).skip(1).any(is_assignment);
    if has_second && is_exported {
        return Err("it exports several names: write each on its own line, or put the value in quotes");
    }
    *doubt = match () {
        () if suffixes(value).any(is_expansion) => Some(NOT_EXPANDED),
        () if value.contains('\\') => Some(NOT_AN_ESCAPE),
        () if value.split(':').any(|part| part.starts_with('~')) => {
            Some("~ is not expanded; quotes avoid this warning")
        }
        () if has_second
            || value.split(';').skip(1).any(is_assignment)
            || value.ends_with(';')
            || ["; ", " ;", "&&"].iter().any(|mark| value.contains(mark)) =>
        {
            Some("all of its line counts, also a semicolon or another NAME=; quotes avoid this warning")
        }
        () if value.contains(['"', '\'']) => Some("its quotes are kept; quotes around all of it avoid this warning"),
        () if value.contains('#') => Some("its # does not begin a comment; quotes avoid this warning"),
        () => None,
    };
    Ok((value.to_owned(), rest))
}

/// Reads a value in quotes, which may consist of several parts as in `'it'\''s'`. Returns it and the text after it.
fn quoted<'a>(mut rest: &'a str, doubt: &mut Doubt) -> Result<(String, &'a str), &'static str> {
    let mut value = String::new();
    loop {
        if let Some(inner) = rest.strip_prefix('\'') {
            let (part, after) = inner.split_once('\'').ok_or("a single quote is not closed")?;
            value.push_str(part);
            rest = after;
        } else if let Some(inner) = rest.strip_prefix('"') {
            rest = double_quoted(inner, &mut value, doubt)?;
        } else if let Some(after) = rest.strip_prefix("\\'") {
            value.push('\'');
            rest = after;
        } else {
            let after = rest.trim_start_matches(BLANKS);
            let ends = after.is_empty() || after.starts_with(['\n', '\r']);
            let is_comment = after.starts_with('#') && after.len() < rest.len();
            return if ends || is_comment { Ok((value, after)) } else { Err("there is text after the closing quote") };
        }
    }
}

/// Appends the text up to the closing double quote to `value`, and returns the text after that quote.
fn double_quoted<'a>(text: &'a str, value: &mut String, doubt: &mut Doubt) -> Result<&'a str, &'static str> {
    const OPEN: &str = "a double quote is not closed";
    let mut chars = text.chars();
    // In a Windows path or a regular expression, `\n` and `\t` are not meant as escapes.
    let mut has_literal_backslash = text.get(1..3) == Some(":\\") && text.get(3..4) != Some("\\");
    let mut has_control_escape = false;
    loop {
        if is_expansion(chars.as_str()) {
            *doubt = Some(NOT_EXPANDED);
        }
        match chars.next().ok_or(OPEN)? {
            '"' if has_literal_backslash && has_control_escape => {
                return Err("its backslashes may or may not be escapes: use single quotes, or double each literal one");
            }
            '"' => return Ok(chars.as_str()),
            '\\' => match chars.next().ok_or(OPEN)? {
                same @ ('"' | '\\' | '$' | '`') => value.push(same),
                '\n' => {}
                letter @ ('n' | 'r' | 't') => {
                    has_control_escape = true;
                    value.push(match letter {
                        'n' => '\n',
                        'r' => '\r',
                        _ => '\t',
                    });
                }
                other => {
                    has_literal_backslash = true;
                    *doubt = doubt.or("'abfuvx0".contains(other).then_some(NOT_AN_ESCAPE));
                    value.extend(['\\', other]);
                }
            },
            other => value.push(other),
        }
    }
}

/// Formats the items of the variable at `path` as a `.env` file, with the values that `var exec` would pass. Also
/// returns the warnings about them.
///
/// # Errors
/// Names an item that a shell would not take as a plain assignment.
pub(super) fn export(items: &BTreeMap<String, String>, path: &str) -> Result<(String, Vec<String>), Failure> {
    let items = items.iter().map(|(name, value)| (name.clone(), without_line_end(value).to_owned())).collect();
    let text = write(&items).map_err(|why| Failure::Other(format!("{path}: {why}")))?;
    let warnings = items.iter().flat_map(|(name, value)| {
        let runs_code = is_reserved(name).then_some("could make programs run other code");
        runs_code
            .into_iter()
            .chain(misreading(name, value))
            .map(move |what| format!("warning: the item {name} of {path} {what}"))
    });
    Ok((text, warnings.collect()))
}

/// Says which readers misread an item as [`quote`] writes it. No quoting suits them all: python-dotenv takes two
/// backslashes in single quotes for one, it and dotenv-expand expand names there, and libraries neither join quoted
/// parts nor keep a carriage return.
fn misreading(name: &str, value: &str) -> Option<&'static str> {
    let has_name = |rest: &str| {
        rest.strip_prefix('$')
            .is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_alphabetic() || "_{".contains(c)))
    };
    match () {
        () if READ_ONLY_NAMES.contains(&name) || ARITHMETIC_NAMES.contains(&name) => {
            Some("has a name that bash sets itself")
        }
        () if value.contains('\'') && !fits_double_quotes(value) => {
            Some("has quotes that only a shell reads correctly; see --json")
        }
        () if suffixes(value).any(has_name) => Some("has a $ that some dotenv libraries expand; see --json"),
        () if value.contains("\\\\") || value.contains("\\$") || value.ends_with('\\') || value.contains('\r') => {
            Some("has a backslash or a carriage return that some dotenv libraries change; see --json")
        }
        () => None,
    }
}

fn fits_double_quotes(value: &str) -> bool {
    !value.contains(['"', '$', '`', '\\', '!', '\r'])
}

fn write(items: &BTreeMap<String, String>) -> Result<String, String> {
    let line = |(name, value): (&String, &String)| match objection(name, value) {
        Some(why) => Err(format!("the item {name:?} cannot be in a .env file: {why}; see --item and --json")),
        None => Ok(format!("{name}={}\n", quote(value))),
    };
    items.iter().map(line).collect()
}

fn objection(name: &str, value: &str) -> Option<&'static str> {
    let is_run = name == "PROMPT_COMMAND"
        || (ARITHMETIC_NAMES.contains(&name) && !value.bytes().all(|byte| byte.is_ascii_digit()))
        || (EXPANDED_NAMES.contains(&name) && value.contains(['$', '`', '\\']));
    if !is_name(name) {
        Some("a name there has letters, digits and _, and does not begin with a digit")
    } else if value.contains('\0') {
        Some("its value contains a NUL character")
    } else {
        is_run.then_some("a shell evaluates the value of this name")
    }
}

/// Quotes a value in the simplest form that is safe, since more programs understand the simpler forms.
fn quote(value: &str) -> String {
    if value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.,/:@%+".contains(&byte)) {
        value.to_owned()
    } else if value.contains('\'') && fits_double_quotes(value) {
        format!("\"{value}\"")
    } else {
        // Quotes between CR and LF keep the pair from being read as a line ending.
        format!("'{}'", value.replace('\'', "'\\''").replace("\r\n", "\r''\n"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn one(name: &str, value: &str) -> BTreeMap<String, String> {
        [(name.to_owned(), value.to_owned())].into()
    }

    #[test]
    fn the_common_forms_are_read_with_either_line_ending() {
        for (text, value) in [
            ("K=v", "v"),
            ("# about it\n\n  export K = two words  # note\n", "two words"),
            ("K=\n", ""),
            ("K= # note\n", ""),
            ("K=#fff\n", "#fff"),
            ("K=a#b=c\n", "a#b=c"),
            ("K=C:\\new\\\n", "C:\\new\\"),
            ("K=$(date) $HOME\n", "$(date) $HOME"),
            ("K=' a # \\n \"b\" ' # note\n", " a # \\n \"b\" "),
            ("K='it'\\''s'\n", "it's"),
            ("K=\"one\ntwo\\n\\\"\\\\\\$\"\n", "one\ntwo\n\"\\$"),
            ("K=\"C:\\Users\\web\"\n", "C:\\Users\\web"),
            ("K=\"C:\\\\new\\n\"\n", "C:\\new\n"),
            ("K=old\nK=new\n", "new"),
        ] {
            for text in [text.to_owned(), text.replace('\n', "\r\n")] {
                assert_eq!(read(&text).unwrap().items, one("K", value), "{text:?}");
            }
        }
    }

    #[test]
    fn a_value_that_other_readers_change_is_doubted() {
        let doubted = [
            "${B}/x",
            "$B/x",
            "\"a $B\"",
            "'a'\"$B\"",
            "a`b`",
            "~/a",
            "a#b",
            "1 B=2",
            "1; export K",
            "1;B=2",
            "a\"b c\"",
            "a\\:b",
            "\"\\u00e9\"",
        ];
        let clear = ["'${B} \\'", "\"\\$B \\n\"", "5$", "a;b", "a~/b", "-Da=1 -Db=2", "\"1 B=2\"", "a # $B"];
        for (values, is_doubted) in [(&doubted[..], true), (&clear[..], false)] {
            for value in values {
                assert_eq!(read(&format!("K={value}\n")).unwrap().doubts.contains_key("K"), is_doubted, "{value}");
            }
        }
        let paths = read("A=C:\\a\\\nB=2\n").unwrap();
        assert_eq!((paths.items.len(), paths.doubts.len(), paths.has_cuts), (2, 1, false));
    }

    #[test]
    fn a_value_that_libraries_misread_is_written_with_a_warning() {
        let warns = |name, value| !export(&one(name, value), "p").unwrap().1.is_empty();
        assert!(["it's $5", "${A}", "a$B", "a\\\\b", "a\\", "a\rb"].into_iter().all(|value| warns("K", value)));
        assert!(!["it's", "5$", "a\\nb", "a \"b\" #c", "one\ntwo", ""].into_iter().any(|value| warns("K", value)));
        assert!(warns("UID", "1000"));
    }

    #[test]
    fn an_unclear_line_is_refused_without_its_text() {
        for (text, part) in [
            ("A=1\ns3cret\n", "line 2: expected NAME=VALUE"),
            ("A: s3cret\n", "line 1: expected NAME=VALUE"),
            ("A=1\n\nB='s3cret\n", "line 3: a single quote"),
            ("A=\"s3cret\nB=\"x\"\n", "line 1: there is text after"),
            ("A=\"s3cret\\\"\n", "a double quote"),
            ("A=\"C:\\temp\\new\"\n", "backslashes"),
            ("A=\u{201c}s3cret\u{201d}\n", "typographic"),
            ("A=$'s3cret\\n'\n", "plain quotes"),
            ("A=1\n\u{feff}B=s3cret", "line 2: the line begins with a byte-order mark"),
            ("# s3cret\n", "empty"),
            ("A=1\nB=-Da=1,\\\n-Db=s3cret\n", "line 2: a backslash does not continue"),
            ("A=1 \\\n  B=s3cret\n", "line 1: a backslash does not continue"),
            ("export A=1 B=s3cret\n", "line 1: it exports several"),
        ] {
            let why = read(text).expect_err(text);
            assert!(why.contains(part) && !why.contains("s3cret"), "{text:?}: {why}");
        }
    }

    #[test]
    fn an_item_that_a_shell_would_run_is_not_written() {
        for (name, value) in [
            ("db-user", "v"),
            ("1st", "v"),
            ("", "v"),
            ("a;b", "v"),
            ("K", "a\0b"),
            ("OPTIND", "OTHER"),
            ("PS4", "$(date)"),
            ("PROMPT_COMMAND", "date"),
        ] {
            assert!(write(&one(name, value)).is_err(), "{name}");
        }
        assert_eq!(write(&one("ENV", "production")).unwrap(), "ENV=production\n");
    }

    proptest! {
        #[test]
        fn any_value_is_read_as_it_was_written(value in "[a'\"\\\\$`!#~= \t\r\n{\u{fc}\u{feff}]{0,12}") {
            let items = one("K", &value);
            prop_assert_eq!(read(&write(&items).unwrap()).unwrap().items, items);
        }
    }
}
