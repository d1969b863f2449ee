//! Holds `tests/rules.md` to the repository: every number that a comment cites has a row, every row is cited, and every
//! row names tests that exist. Reads files of the crate only.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Where the list is.
const LIST: &str = "tests/rules.md";

/// Where numbers may be cited.
const FOLDERS: [&str; 4] = ["src", "tests", "packaging", "man"];

/// Recorded bytes and archives: what looks like a number there is none.
const DATA: [&str; 2] = ["tests/vectors", "tests/data_dirs"];

/// The number of a rule: its part, and its place there.
type Number = (u32, u32);

/// The texts of the repository, by path.
type Files = BTreeMap<String, String>;

fn add_files(root: &Path, folder: &Path, into: &mut Files) {
    for entry in fs::read_dir(folder).expect("a folder of the crate") {
        let path: PathBuf = entry.expect("an entry").path();
        let name = path.strip_prefix(root).expect("below the crate").display().to_string();
        if path.is_dir() {
            if !DATA.contains(&name.as_str()) {
                add_files(root, &path, into);
            }
        } else if let Ok(text) = fs::read_to_string(&path) {
            into.insert(name, text);
        }
    }
}

/// A text as one line, without the marks at the beginning of comments: a range may go over the end of a line.
fn joined(text: &str) -> String {
    let bare = |line: &str| line.trim_start().trim_start_matches(['/', '!', '#']).trim_start().to_owned();
    text.lines().map(bare).collect::<Vec<_>>().join(" ")
}

/// The number at the beginning of a text, and what follows it.
fn number(text: &str) -> Option<(Number, &str)> {
    let digits = |text: &str| text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (part, rest) = text.strip_prefix('R').map(|rest| rest.split_at(digits(rest)))?;
    let rest = rest.strip_prefix('.')?;
    let (place, rest) = rest.split_at(digits(rest));
    Some(((part.parse().ok()?, place.parse().ok()?), rest))
}

/// The numbers that a text cites, and the ranges of them. `R1.2 to R1.5` and `R1.2-R1.5` are ranges.
fn cited(text: &str) -> Vec<(Number, Number)> {
    let text = joined(text);
    let mut found: Vec<(Number, Number)> = Vec::new();
    let mut goes_on = false;
    for (at, _) in text.match_indices('R') {
        if text[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_') {
            continue;
        }
        let Some((cited, rest)) = number(&text[at..]) else { continue };
        match found.last_mut() {
            Some((_, last)) if goes_on => *last = cited,
            _ => found.push((cited, cited)),
        }
        goes_on = rest.starts_with(" to R") || rest.starts_with("-R");
    }
    found
}

/// A row of the list.
struct Row {
    number: Number,
    tests: Vec<String>,
}

/// The rows of the list. A line that begins like one and is none is an error.
fn rows(list: &str, violations: &mut Vec<String>) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for line in list.lines().filter(|line| line.starts_with("| R")) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [name, rule, tests] = cells[..] else {
            violations.push(format!("{LIST}: not three cells: {line}"));
            continue;
        };
        let Some((number, "")) = number(name) else {
            violations.push(format!("{LIST}: {name} is no number"));
            continue;
        };
        if rule.is_empty() {
            violations.push(format!("{LIST}: {name} says nothing"));
        }
        if rows.iter().any(|row| row.number == number) {
            violations.push(format!("{LIST}: {name} stands twice"));
        }
        rows.push(Row { number, tests: tests.split('`').skip(1).step_by(2).map(str::to_owned).collect() });
    }
    rows
}

/// The test functions of a file, and the rows of its `mutants!` tables, each of which is one.
fn add_tests(text: &str, into: &mut BTreeSet<String>) {
    let (mut after_mark, mut in_table) = (false, false);
    for line in text.lines().map(str::trim) {
        after_mark |= line == "#[test]";
        in_table = line == "mutants! {" || (in_table && line != "}");
        let name = line.split("fn ").nth(1).and_then(|rest| rest.split('(').next());
        match name {
            Some(name) if after_mark => {
                after_mark = false;
                into.insert(name.to_owned());
            }
            _ if in_table && !line.starts_with("//") => {
                into.extend(
                    line.strip_suffix(';').and_then(|row| row.split_once(": ")).map(|(name, _)| name.to_owned()),
                );
            }
            _ => {}
        }
    }
}

/// All that is wrong with the list, a line each.
fn faults(files: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    let rows = rows(&files[LIST], &mut violations);
    let known: BTreeSet<Number> = rows.iter().map(|row| row.number).collect();
    let mut used: BTreeSet<Number> = BTreeSet::new();
    let mut tests = BTreeSet::new();
    for (name, text) in files.iter().filter(|(name, _)| *name != LIST) {
        for (first, last) in cited(text) {
            let ends = BTreeSet::from([first, last]);
            violations.extend(
                ends.difference(&known).map(|(part, place)| format!("{name}: R{part}.{place} has no row in {LIST}")),
            );
            used.extend(known.iter().filter(|number| (first..=last).contains(number)));
        }
        if name.ends_with(".rs") {
            add_tests(text, &mut tests);
        }
    }
    for Row { number, tests: named } in &rows {
        let name = format!("R{}.{}", number.0, number.1);
        if !used.contains(number) {
            violations.push(format!("{LIST}: nothing cites {name}"));
        }
        if named.is_empty() {
            violations.push(format!("{LIST}: {name} names no test"));
        }
        let is_there =
            |test: &&String| if test.contains('/') { files.contains_key(*test) } else { tests.contains(*test) };
        violations.extend(
            named.iter().filter(|test| !is_there(test)).map(|test| format!("{LIST}: {name}: there is no test {test}")),
        );
    }
    violations
}

#[test]
fn every_rule_has_a_row_and_a_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Files::new();
    FOLDERS.iter().for_each(|folder| add_files(root, &root.join(folder), &mut files));
    // The numbers below are made up.
    files.remove(file!());
    let violations = faults(&files);
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

#[test]
fn each_kind_of_fault_is_found() {
    let source = "// R1.1\n#[test]\nfn one() {}\n//! (R1.3 to\n//! R1.5)\nmutants! {\n    ALL;\n    two: Two;\n}\n";
    let list = "| R1.1 | a | `one` |\n| R1.3 | b | `two` |\n| R1.4 | c | `tests/c.sh` |\n| R1.5 | d | `one`, `two` |\n";
    let found = |source: &str, list: &str| {
        let files = [("src/a.rs", source), ("tests/c.sh", ""), (LIST, list)];
        faults(&files.map(|(name, text)| (name.to_owned(), text.to_owned())).into())
    };
    assert_eq!(found(source, list), Vec::<String>::new());
    for (more_source, more_rows, reported) in [
        ("// as R1.9 says", "", "src/a.rs: R1.9 has no row in tests/rules.md"),
        ("", "| R1.6 | e | `one` |", "tests/rules.md: nothing cites R1.6"),
        ("// R1.6", "| R1.6 | e | |", "tests/rules.md: R1.6 names no test"),
        ("// R1.6", "| R1.6 | e | `three` |", "tests/rules.md: R1.6: there is no test three"),
        ("// R1.6", "| R1.6 | e | `tests/d.sh` |", "tests/rules.md: R1.6: there is no test tests/d.sh"),
        ("", "| R1.5 | e | `one` |", "tests/rules.md: R1.5 stands twice"),
        ("", "| R1.x | e | `one` |", "tests/rules.md: R1.x is no number"),
    ] {
        assert_eq!(found(&format!("{source}{more_source}\n"), &format!("{list}{more_rows}\n")), [reported]);
    }
}
