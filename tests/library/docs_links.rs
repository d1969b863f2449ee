//! The links and references of the documents, and of the programs' messages, lead to pages and sections that exist.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use crate::docs_pages::{pages, read};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the files below a directory, relative to the root.
fn files(directory: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(directory)).unwrap().map(Result::unwrap) {
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() { found.extend(files(&path)) } else { found.push(path) }
    }
    found
}

fn markdown_files() -> Vec<String> {
    let guides = files("man").into_iter().filter(|path| path.ends_with(".md"));
    guides.chain(["README.md", "CHANGELOG.md", "tests/README.md"].map(str::to_owned)).collect()
}

/// Returns the lines outside of fenced code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_fenced = false;
    text.lines().filter(move |line| {
        is_fenced ^= line.trim_start().starts_with("```");
        !is_fenced
    })
}

/// Returns the headings of a text in Markdown or mdoc.
fn headings(text: &str) -> Vec<&str> {
    let marks: &[&str] = if text.starts_with("# ") { &["# ", "## ", "### ", "#### "] } else { &[".Sh ", ".Ss "] };
    let headings = prose(text).filter_map(|line| marks.iter().find_map(|mark| line.strip_prefix(mark)));
    headings.map(|heading| heading.trim_start_matches("\\&")).collect()
}

/// Returns the anchor that a code host gives to a heading.
pub fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// Returns the file and the anchor of each link within the source tree. The anchor may be empty.
fn links(path: &str) -> Vec<(PathBuf, String)> {
    let (text, path) = (read(path), root().join(path));
    let targets = prose(&text).flat_map(|line| line.split("](").skip(1)).map(|rest| rest.split(')').next().unwrap());
    let resolve = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        (if file.is_empty() { path.clone() } else { path.with_file_name(file) }, anchor.to_owned())
    };
    targets.filter(|target| !target.contains("://")).map(resolve).collect()
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let (mut count, mut broken) = (0, Vec::new());
    let link = Regex::new(r"\[[^\[\]]+\]\([^() ]+\)").unwrap();
    for path in markdown_files() {
        for (file, wanted) in links(&path) {
            count += 1;
            let has_heading = |text: String| headings(&text).iter().any(|heading| anchor(heading) == wanted);
            // A code host shows mdoc as plain text, without anchors.
            let is_markdown = file.extension().is_some_and(|extension| extension == "md");
            let exists = match wanted.as_str() {
                "" => file.exists(),
                _ => is_markdown && fs::read_to_string(&file).is_ok_and(has_heading),
            };
            if !exists {
                broken.push(format!("{path}: {}#{wanted}", file.display()));
            }
        }
        // packaging/manual converts a link only if it is on one line.
        let text = read(&path);
        let split = prose(&text).filter(|line| link.find_iter(line).count() != line.matches("](").count());
        broken.extend(split.map(|line| format!("{path}: a link is not on one line: {line}")));
    }
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(count > 100, "{count}");
}

#[test]
fn the_index_links_to_every_page_and_the_readme_to_the_index() {
    let linked = |index| links(index).into_iter().map(|(file, _)| file).collect::<Vec<PathBuf>>();
    let (index, pages) = ("man/README.md", linked("man/README.md"));
    let is_missing = |page: &String| page != index && !pages.contains(&root().join(page));
    assert_eq!(files("man").into_iter().filter(is_missing).collect::<Vec<_>>(), [""; 0]);
    assert!(linked("README.md").contains(&root().join(index)));
}

/// Returns a text on one line, with each reference in the form `"Section" in page(7)`, `SECTION in page(7)` or `page(7)`.
fn plain(text: &str) -> String {
    const REWRITES: [(&str, &str); 6] = [
        (r"(?m)^\.(?:\w\w )*Xr (\S+) (\d)", "$1($2)"),
        (r"man:(holdfast)", "$1"),
        (r#"(?m)^\.(?:Dq|Sx|Qq) "?(.*?)"?$"#, "\"$1\""),
        // The quotes and line breaks of a string in Rust, and the marks of comments.
        (r#"\\"|“|”"#, "\""),
        (r" *\\?\n\s*(?://[/!]?|#)?\s*", " "),
        (r" +\[?(holdfast[\w.-]*\(\d\))", " $1"),
    ];
    static PATTERNS: LazyLock<[(Regex, &str); 6]> =
        LazyLock::new(|| REWRITES.map(|(pattern, new)| (Regex::new(pattern).unwrap(), new)));
    PATTERNS.iter().fold(text.to_owned(), |text, (pattern, new)| pattern.replace_all(&text, *new).into_owned())
}

/// Returns the references of a text to pages and sections that do not exist.
fn dangling(text: &str, pages: &BTreeMap<String, String>) -> Vec<String> {
    static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"(?:"([A-Z][^"]{1,60})" in |[Ss]ee ([A-Z][A-Z ]+) in )?(holdfast[a-z.-]*\([1578]\))"#).unwrap()
    });
    let exists = |found: &regex::Captures<'_>| {
        let section = found.get(1).or(found.get(2)).map(|section| section.as_str());
        pages.get(&found[3]).is_some_and(|page| section.is_none_or(|section| headings(page).contains(&section)))
    };
    REFERENCE.captures_iter(&plain(text)).filter(|found| !exists(found)).map(|found| found[0].to_owned()).collect()
}

#[test]
fn every_page_and_section_that_is_named_exists() {
    let (pages, mut broken) = (pages(), Vec::new());
    for path in [files("src"), files("packaging"), files("man"), markdown_files()].concat() {
        let bytes = fs::read(root().join(&path)).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        if text.contains("holdfast") {
            broken.extend(dangling(&text, &pages).into_iter().map(|reference| format!("{path}: {reference}")));
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn a_dangling_reference_is_found_in_every_notation() {
    let pages = BTreeMap::from([("holdfast-a(7)".to_owned(), "# A\n## Back up\n".to_owned())]);
    for text in [
        "see holdfast-b(7)",
        "Documentation=man:holdfast-b(7)",
        ".Pq Xr holdfast-b 7 .",
        ".Dq Restore\nin\n.Xr holdfast-a 7 .",
        "see \\\"Back \\\n    down\\\" in holdfast-a(7)",
        "See MEMORY in [holdfast-a(7)](holdfast-a.7.md)",
    ] {
        assert_eq!(dangling(text, &pages).len(), 1, "{text}");
    }
    assert_eq!(dangling("# See \"Back\n# up\" in holdfast-a(7).", &pages), [""; 0]);
}
