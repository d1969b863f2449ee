//! Generic formatting of tables and JSON.

use std::collections::BTreeMap;
use std::io;
use std::io::Write;

use serde_json::Value;

/// Writes a table whose columns are as wide as their widest cell, and two spaces apart. The first row is the header.
///
/// # Errors
/// Returns the writer's error.
pub(crate) fn table(out: &mut dyn Write, rows: &[Vec<String>]) -> io::Result<()> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    for row in rows {
        // Pad by hand, because `format!` panics at a width above 65,535.
        let pad = |(cell, width): (&String, &usize)| cell.clone() + &" ".repeat(width - cell.chars().count());
        let cells: Vec<String> = row.iter().zip(&widths).map(pad).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}

/// Writes a table with the headings `head` and a row for each item.
pub(crate) fn list<T, const N: usize>(
    out: &mut dyn Write,
    items: &[T],
    head: [&str; N],
    row: impl Fn(&T) -> [String; N],
) -> io::Result<()> {
    let rows = std::iter::once(head.map(str::to_owned)).chain(items.iter().map(row));
    table(out, &rows.map(Vec::from).collect::<Vec<_>>())
}

/// Writes names and values in two columns.
///
/// # Errors
/// Returns the writer's error.
pub(crate) fn pairs(out: &mut dyn Write, pairs: &[(&str, String)]) -> io::Result<()> {
    let rows: Vec<Vec<String>> = pairs.iter().map(|(name, value)| vec![(*name).to_owned(), value.clone()]).collect();
    table(out, &rows)
}

/// Writes an empty line, a title and the entries of `map`. Writes nothing if there are no entries.
///
/// # Errors
/// Returns the writer's error.
pub(crate) fn map(out: &mut dyn Write, title: &str, map: Option<&BTreeMap<String, String>>) -> io::Result<()> {
    let rows: Vec<_> = map.into_iter().flatten().map(|(key, value)| vec![clean(key), clean(value)]).collect();
    if rows.is_empty() {
        return Ok(());
    }
    writeln!(out, "\n{title}")?;
    table(out, &rows)
}

/// Writes an indented JSON document and a newline.
///
/// # Errors
/// Returns the writer's error.
pub(crate) fn json(out: &mut dyn Write, value: &Value) -> io::Result<()> {
    let text = format!("{value:#}");
    // JSON escapes only the ASCII control characters. The others can occur only inside strings.
    let mut from = 0;
    for (at, c) in text.char_indices().filter(|(_, c)| *c != '\n' && needs_escape(*c)) {
        write!(out, "{}\\u{:04x}", text.get(from..at).unwrap_or_default(), u32::from(c))?;
        from = at + c.len_utf8();
    }
    writeln!(out, "{}", text.get(from..).unwrap_or_default())
}

/// Whether a character can control a terminal, end a line or reverse the direction of the text after it.
fn needs_escape(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control characters, so that text from a server is safe to print on a terminal.
pub(crate) fn clean(text: &str) -> String {
    if text.chars().any(needs_escape) {
        text.chars().flat_map(|c| if needs_escape(c) { c.escape_default().collect() } else { vec![c] }).collect()
    } else {
        text.to_owned()
    }
}

/// Returns the escaped text, or `-` if it is empty.
pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { clean(text) }
}

/// Returns the first eight characters of an ID.
pub(crate) fn short_id(id: &str) -> String {
    clean(&id.chars().take(8).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_and_lines_have_no_tail() {
        let rows = [["a", "bb", ""], ["ccc", "d", ""]].map(|row| row.map(str::to_owned).to_vec());
        let mut out = Vec::new();
        table(&mut out, &rows).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), "a    bb\nccc  d\n");
    }

    #[test]
    fn a_cell_may_be_very_wide() {
        let mut out = Vec::new();
        table(&mut out, &[vec!["a".to_owned(), "b".to_owned()], vec!["x".repeat(70_000)]]).unwrap();
        assert_eq!(out.len(), 70_004 + 70_001);
    }

    #[test]
    fn json_and_cells_escape_unicode_control_characters() {
        let (text, mut out) = ("a\u{9b}2J\u{202e}\u{e9}\n", Vec::new());
        assert_eq!(clean(text), "a\\u{9b}2J\\u{202e}\u{e9}\\n");
        json(&mut out, &Value::from(text)).unwrap();
        assert_eq!(out, "\"a\\u009b2J\\u202e\u{e9}\\n\"\n".as_bytes());
    }

    #[test]
    fn a_servers_text_cannot_steer_the_terminal() {
        assert_eq!(clean("a\u{1b}[2Jb\n"), "a\\u{1b}[2Jb\\n");
        assert_eq!(or_dash(""), "-");
        assert_eq!(short_id("12345678-abcd"), "12345678");
    }
}
