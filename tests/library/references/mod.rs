//! Generates the manual's five references from the source, and checks that the committed pages are current.
//!
//! `HOLDFAST_WRITE_MANUAL=1` writes the pages instead. Only the text between a page's two marks is generated.

mod commands;
mod routes;
mod tables;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

use regex::{Captures, Regex};

use crate::docs_links::anchor;
use crate::docs_pages::read;

const BEGIN: &str = "<!-- generated -->\n";
const END: &str = "<!-- end -->\n";

/// Turns each `page(7)`, with any `"Section" in` before it, into a link.
fn linked(text: &str) -> String {
    static PAGE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"(?:"([A-Z][^"]*)" in )?(holdfast[a-z.-]*)\(([1578])\)"#).unwrap());
    let link = |found: &Captures<'_>| {
        let (name, number) = (&found[2], &found[3]);
        let file = format!("{name}.{number}{}", if number == "8" { "" } else { ".md" });
        match found.get(1).map(|section| section.as_str()) {
            Some(section) if number != "8" => format!("[{section}]({file}#{})", anchor(section)),
            Some(section) => format!("\"{section}\" in [{name}({number})]({file})"),
            None => format!("[{name}({number})]({file})"),
        }
    };
    PAGE.replace_all(text, link).into_owned()
}

/// Returns plain text as Markdown, with options and environment variables as code.
fn marked_up(text: &str) -> String {
    static CODE: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\B--[a-z][a-z0-9-]*|\b[A-Z]+(?:_[A-Z]+)+\b|[*<~\\]").unwrap());
    let mark = |found: &Captures<'_>| match &found[0] {
        sign if sign.len() == 1 => format!("\\{sign}"),
        word => format!("`{word}`"),
    };
    linked(&CODE.replace_all(text, mark))
}

fn check(file: &str, generated: &str) {
    let path = format!("man/{file}");
    let page = read(&path);
    let (before, rest) = page.split_once(BEGIN).unwrap();
    let (_, after) = rest.split_once(END).unwrap();
    let current = format!("{before}{BEGIN}\n{}\n\n{END}{after}", generated.trim());
    if env::var_os("HOLDFAST_WRITE_MANUAL").is_some() {
        fs::write(Path::new(env!("CARGO_MANIFEST_DIR")).join(path), current).unwrap();
    } else {
        let differing = page.lines().zip(current.lines()).find(|(old, new)| old != new);
        assert!(
            page == current,
            "{path} is out of date; run HOLDFAST_WRITE_MANUAL=1 cargo test --test library references\n{differing:#?}"
        );
    }
}

// R6.26
#[test]
fn reference_of_commands_is_current() {
    check("holdfast.1.md", &commands::page());
}

// R6.25
#[test]
fn reference_of_settings_is_current() {
    check("holdfastd.toml.5.md", &tables::settings());
}

#[test]
fn reference_of_routes_is_current() {
    check("holdfast-routes.7.md", &routes::page());
}

#[test]
fn reference_of_conditions_is_current() {
    check("holdfast-health.7.md", &tables::conditions());
}

// R1.101
#[test]
fn reference_of_metrics_is_current() {
    check("holdfast-metrics.7.md", &tables::metrics());
}

#[test]
fn plain_text_becomes_markdown() {
    assert_eq!(marked_up("--dry-run of a--b/*, NO_COLOR"), r"`--dry-run` of a--b/\*, `NO_COLOR`");
    assert_eq!(marked_up("\"Sign in\" in holdfast-access(7)"), "[Sign in](holdfast-access.7.md#sign-in)");
    assert_eq!(marked_up("see holdfastd(8)"), "see [holdfastd(8)](holdfastd.8)");
}
