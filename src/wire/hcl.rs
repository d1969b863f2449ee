//! Parses the subset of HCL 1 that policies, variables and Consul's files use, and the equivalent JSON, into a tree.
//!
//! Supports labelled blocks, attributes, strings with escapes, heredocs, lists, numbers, booleans and comments. It does
//! not interpret names. Errors give the position in the text. Source: the syntax notes in the README of HCL 1; RFC
//! 8259.

mod json;

use self::json::{JsonSeed, read_json};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt;

use serde::de::DeserializeSeed;

/// Maximum length of the input, in bytes.
pub(crate) const MAX_TEXT_BYTES: usize = 1024 * 1024;

/// Blocks and lists may nest this deep.
pub(crate) const MAX_NESTING: usize = 32;

/// Any value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    /// A string, a heredoc, or the source text of a number.
    Text(String),
    /// A boolean.
    Bool(bool),
    /// JSON's null.
    Null,
    /// A list.
    List(Vec<Value>),
    /// A block, or an object.
    Object(Vec<Item>),
}

/// A block or an attribute: its name, a block's labels, and what it holds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Item {
    /// The name, and a block's labels after it.
    pub(crate) keys: Vec<String>,
    /// True when it was written as a block, so that it can have no labels but those in `keys`.
    pub(crate) is_block: bool,
    /// The item's value, which is an object for a block.
    pub(crate) value: Value,
    /// Position for [`line_of`]: the byte offset in HCL, or the number of preceding keys in JSON.
    pub(crate) at: usize,
}

/// The variant of HCL that a text is written in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// The grammar of version 0.1.1. It must neither change nor grow, because servers of every version parse the stored
    /// policies again.
    Policy,
    /// Also has commas at the top level, octal escapes and bare quotes in `${...}`. `/*/` only opens a comment. Servers
    /// parse the stored policies of Consul with it, so a text that it accepts must keep its meaning.
    Consul,
}

/// Parses a policy or a variable: as JSON if it begins with `{`, and as HCL otherwise.
///
/// # Errors
/// A message with the problem and its position.
pub(crate) fn read(text: &str) -> Result<Vec<Item>, String> {
    check_length(text)?;
    read_unlimited(text)
}

/// Like [`read`], for a text whose length the caller has limited.
pub(crate) fn read_unlimited(text: &str) -> Result<Vec<Item>, String> {
    read_as(text, Dialect::Policy)
}

/// Like [`read`], for one of Consul's policies.
pub(crate) fn read_consul(text: &str) -> Result<Vec<Item>, String> {
    check_length(text)?;
    read_as(text, Dialect::Consul)
}

/// Like [`read`], for a file of Consul's configuration. In JSON, Consul takes only the last of two equal keys.
pub(crate) fn read_consul_file(text: &str) -> Result<Vec<Item>, String> {
    let mut items = read_consul(text)?;
    if is_json(text) {
        drop_repeated(&mut items);
    }
    Ok(items)
}

fn drop_repeated(items: &mut Vec<Item>) {
    fn within(value: &mut Value) {
        match value {
            Value::Object(items) => drop_repeated(items),
            Value::List(values) => values.iter_mut().for_each(within),
            _ => {}
        }
    }
    let mut seen = BTreeSet::new();
    items.reverse();
    items.retain(|item| seen.insert(item.keys.clone()));
    items.reverse();
    items.iter_mut().for_each(|item| within(&mut item.value));
}

/// Refuses a text of more than [`MAX_TEXT_BYTES`].
pub(crate) fn check_length(text: &str) -> Result<(), String> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(format!("the text is longer than {MAX_TEXT_BYTES} bytes"));
    }
    Ok(())
}

fn read_as(text: &str, dialect: Dialect) -> Result<Vec<Item>, String> {
    if is_json(text) {
        return read_json(text);
    }
    Parser { text, pos: 0, dialect }.items(None, 0)
}

/// Whether a text is read as JSON.
pub(crate) fn is_json(text: &str) -> bool {
    text.trim_start().starts_with('{')
}

/// The line, from 1, of an item that was read from `text`. For many items, use [`Lines`].
pub(crate) fn line_of(text: &str, item: &Item) -> usize {
    Lines::of(text).get(item)
}

/// For each line of a text but the first, the position of the first item that could be on it or after it.
pub(crate) struct Lines(Vec<usize>);

impl Lines {
    pub(crate) fn of(text: &str) -> Lines {
        if !is_json(text) {
            return Lines(text.match_indices('\n').map(|(at, _)| at + 1).collect());
        }
        // serde_json reports no positions, but takes its bytes from a reader one at a time.
        let (keys, mut starts) = (Cell::new(0), Vec::new());
        let note = |byte: &u8| starts.extend((*byte == b'\n').then(|| keys.get()));
        let mut deserializer = serde_json::Deserializer::from_reader(ByteReader(text.bytes().inspect(note)));
        let _ = JsonSeed { depth: 0, keys: &keys }.deserialize(&mut deserializer);
        Lines(starts)
    }

    /// Returns the line of an item, from 1.
    pub(crate) fn get(&self, item: &Item) -> usize {
        self.0.partition_point(|start| *start <= item.at) + 1
    }
}

/// Reads one byte at a time.
struct ByteReader<I>(I);

impl<I: Iterator<Item = u8>> std::io::Read for ByteReader<I> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        Ok(buffer.iter_mut().zip(&mut self.0).map(|(place, byte)| *place = byte).next().map_or(0, |()| 1))
    }
}

fn lines_before(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

/// Reads HCL at a place in the text.
struct Parser<'a> {
    text: &'a str,
    pos: usize,
    dialect: Dialect,
}

type Parsed<T> = Result<T, String>;

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.pos..).unwrap_or_default()
    }

    fn peek(&self) -> Option<char> {
        self.rest().chars().next()
    }

    fn bump(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.pos += next.len_utf8();
        Some(next)
    }

    /// Passes over `text` if it comes next.
    fn eat(&mut self, text: &str) -> bool {
        let found = self.rest().starts_with(text);
        if found {
            self.pos += text.len();
        }
        found
    }

    fn error<T>(&self, what: impl fmt::Display) -> Parsed<T> {
        let before = self.text.get(..self.pos).unwrap_or(self.text);
        let line = lines_before(self.text, self.pos) + 1;
        let column = before.rsplit('\n').next().map_or(0, |line| line.chars().count()) + 1;
        Err(format!("At {line}:{column}: {what}"))
    }

    /// Passes over white space and comments.
    fn skip_blank(&mut self) -> Parsed<()> {
        loop {
            let rest = self.rest();
            // Stored policies may have a byte-order mark, which is therefore part of the grammar.
            let blank = rest.len() - rest.trim_start_matches([' ', '\t', '\r', '\n', '\u{feff}']).len();
            self.pos += blank;
            let rest = self.rest();
            if rest.starts_with('#') || rest.starts_with("//") {
                self.pos += rest.find('\n').unwrap_or(rest.len());
            } else if rest.starts_with("/*") {
                self.skip_comment()?;
            } else if blank == 0 {
                return Ok(());
            }
        }
    }

    /// Passes over the comment whose `/*` comes next.
    fn skip_comment(&mut self) -> Parsed<()> {
        let from = if self.dialect == Dialect::Consul { 2 } else { 0 };
        let Some(end) = self.rest().get(from..).and_then(|rest| rest.find("*/")) else {
            return self.error("comment not terminated");
        };
        self.pos += from + end + 2;
        Ok(())
    }

    /// Blocks and attributes, up to `end` or the end of the text.
    fn items(&mut self, end: Option<char>, depth: usize) -> Parsed<Vec<Item>> {
        if depth > MAX_NESTING {
            return self.error(format_args!("nested more than {MAX_NESTING} deep"));
        }
        let mut items = Vec::new();
        loop {
            self.skip_blank()?;
            match self.peek() {
                None if end.is_none() => return Ok(items),
                None => return self.error("object expected closing RBRACE got: EOF"),
                found if found == end => {
                    self.bump();
                    return Ok(items);
                }
                Some(_) => items.push(self.item(depth)?),
            }
            self.skip_blank()?;
            // Items may be parted by commas.
            if end.is_some() || self.dialect == Dialect::Consul {
                self.eat(",");
            }
        }
    }

    fn item(&mut self, depth: usize) -> Parsed<Item> {
        let mut keys = Vec::new();
        let at = self.pos;
        loop {
            self.skip_blank()?;
            match self.peek() {
                Some('=') if !keys.is_empty() => {
                    self.bump();
                    if keys.len() > 1 {
                        return self.error("nested object expected: LBRACE got: ASSIGN");
                    }
                    return Ok(Item { keys, is_block: false, value: self.value(depth)?, at });
                }
                Some('{') if !keys.is_empty() => {
                    self.bump();
                    let value = Value::Object(self.items(Some('}'), depth + 1)?);
                    return Ok(Item { keys, is_block: true, value, at });
                }
                Some('"') => keys.push(self.string()?),
                Some(letter) if letter.is_alphabetic() || letter == '_' => keys.push(self.word().to_owned()),
                Some(other) if keys.is_empty() => {
                    return self.error(format_args!("expected: IDENT | STRING got: {other:?}"));
                }
                Some(other) => {
                    return self.error(format_args!("expected: IDENT | STRING | ASSIGN | LBRACE got: {other:?}"));
                }
                None => return self.error("expected: IDENT | STRING | ASSIGN | LBRACE got: EOF"),
            }
        }
    }

    /// An identifier, or a number: letters, digits, and what else they may have in them.
    fn word(&mut self) -> &'a str {
        let rest = self.rest();
        let len =
            rest.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '-' | '.' | '+')).unwrap_or(rest.len());
        self.pos += len;
        rest.get(..len).unwrap_or_default()
    }

    fn value(&mut self, depth: usize) -> Parsed<Value> {
        self.skip_blank()?;
        match self.peek() {
            Some('"') => Ok(Value::Text(self.string()?)),
            Some('<') => Ok(Value::Text(self.heredoc()?)),
            Some('[') => {
                self.bump();
                Ok(Value::List(self.list(depth + 1)?))
            }
            Some('{') => {
                self.bump();
                Ok(Value::Object(self.items(Some('}'), depth + 1)?))
            }
            Some(first) if first.is_ascii_digit() || first == '-' => self.number(),
            _ => {
                let at = self.pos;
                match self.word() {
                    "true" => Ok(Value::Bool(true)),
                    "false" => Ok(Value::Bool(false)),
                    _ => {
                        self.pos = at;
                        self.error("Unknown token: a value is expected")
                    }
                }
            }
        }
    }

    /// A number, kept as it was written.
    fn number(&mut self) -> Parsed<Value> {
        let at = self.pos;
        let number = self.word();
        let digits = number.strip_prefix('-').unwrap_or(number);
        let is_hex = |hex: &str| !hex.is_empty() && hex.bytes().all(|digit| digit.is_ascii_hexdigit());
        let is_number = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
            Some(hex) => is_hex(hex),
            None => digits.starts_with(|c: char| c.is_ascii_digit()) && digits.parse::<f64>().is_ok(),
        };
        if is_number {
            return Ok(Value::Text(number.to_owned()));
        }
        self.pos = at;
        // The word may be a token without its quotes.
        self.error("this is no number, and a string needs quotes")
    }

    fn list(&mut self, depth: usize) -> Parsed<Vec<Value>> {
        if depth > MAX_NESTING {
            return self.error(format_args!("nested more than {MAX_NESTING} deep"));
        }
        let mut values = Vec::new();
        loop {
            self.skip_blank()?;
            if self.eat("]") {
                return Ok(values);
            }
            values.push(self.value(depth)?);
            self.skip_blank()?;
            if !self.eat(",") && self.peek() != Some(']') {
                return self.error("error parsing list, expected comma or list end");
            }
        }
    }

    /// A string in quotes.
    fn string(&mut self) -> Parsed<String> {
        let at = self.pos;
        self.bump();
        let mut text = String::new();
        loop {
            match self.bump() {
                Some('"') => return Ok(text),
                Some('\\') => match self.escape() {
                    Some(escaped) => text.push(escaped),
                    None => return self.error("illegal char escape"),
                },
                Some('$') if self.dialect == Dialect::Consul => {
                    text.push('$');
                    text.push_str(self.interpolation());
                }
                Some('\n') | None => {
                    self.pos = at;
                    return self.error("literal not terminated");
                }
                Some(other) => text.push(other),
            }
        }
    }

    /// Reads the `{...}` after a dollar sign if it has pairs of bare quotes, which do not end the string.
    fn interpolation(&mut self) -> &'a str {
        let rest = self.rest();
        let end = rest.find(['}', '$', '\\', '\n']).filter(|_| rest.starts_with('{'));
        let is_whole = |it: &&str| it.ends_with('}') && it.matches('"').count().is_multiple_of(2);
        let found = end.and_then(|end| rest.get(..=end)).filter(is_whole).unwrap_or_default();
        self.pos += found.len();
        found
    }

    /// Reads an escape sequence whose backslash has been consumed.
    fn escape(&mut self) -> Option<char> {
        match self.bump()? {
            'a' => Some('\u{7}'),
            'b' => Some('\u{8}'),
            'f' => Some('\u{c}'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\u{b}'),
            same @ ('"' | '\\') => Some(same),
            'x' => self.code(2, 16),
            'u' => self.code(4, 16),
            'U' => self.code(8, 16),
            '0'..='3' if self.dialect == Dialect::Consul => {
                self.pos -= 1;
                self.code(3, 8)
            }
            _ => None,
        }
    }

    /// Reads a code point of so many digits.
    fn code(&mut self, digits: usize, radix: u32) -> Option<char> {
        let code = self.rest().get(..digits).filter(|code| code.bytes().all(|digit| digit.is_ascii_hexdigit()))?;
        self.pos += digits;
        char::from_u32(u32::from_str_radix(code, radix).ok()?)
    }

    /// `<<NAME` and lines up to one that is NAME. After `<<-` the lines lose the indentation of the last.
    fn heredoc(&mut self) -> Parsed<String> {
        let at = self.pos;
        if !self.eat("<<") {
            return self.error("Unknown token: a value is expected");
        }
        let indented = self.eat("-");
        let name = self.word();
        if name.is_empty() || !(self.eat("\n") || self.eat("\r\n")) {
            return self.error("heredoc anchor and a new line are expected");
        }
        let mut lines = Vec::new();
        loop {
            let rest = self.rest();
            let line = rest.split_inclusive('\n').next().unwrap_or_default();
            if line.trim() == name {
                // The line's end stays, for whoever counts lines.
                let indent = line.len() - line.trim_start_matches([' ', '\t']).len();
                self.pos += line.trim_end_matches(['\r', '\n']).len();
                let cut = if indented { common_indent(&lines, indent) } else { 0 };
                return Ok(lines.iter().map(|line: &&str| line.get(cut..).unwrap_or_default()).collect());
            }
            if line.is_empty() {
                self.pos = at;
                return self.error("heredoc not terminated");
            }
            lines.push(line);
            self.pos += line.len();
        }
    }
}

/// Returns the indentation to strip, in bytes: `last` if every line has at least that much, otherwise 0.
fn common_indent(lines: &[&str], last: usize) -> usize {
    let has = |line: &&str| line.bytes().take(last).filter(|byte| matches!(byte, b' ' | b'\t')).count() == last;
    if lines.iter().all(has) { last } else { 0 }
}

#[cfg(test)]
mod tests;
