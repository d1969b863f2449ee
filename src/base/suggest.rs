//! Helps messages suggest things: the known word closest to a misspelled one, and commands that are safe to paste.

use std::path::Path;

use super::secret;

/// Returns the Levenshtein distance: the number of characters to insert, remove or replace to turn `a` into `b`.
pub(crate) fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (nth, from) in a.chars().enumerate() {
        let mut corner = nth;
        let mut left = nth + 1;
        for (to, cell) in b.iter().zip(row.iter_mut().skip(1)) {
            let above = *cell;
            left = (corner + usize::from(from != *to)).min(left + 1).min(above + 1);
            corner = above;
            *cell = left;
        }
        if let Some(first) = row.first_mut() {
            *first = nth + 1;
        }
    }
    row.last().copied().unwrap_or_default()
}

/// Returns `text` as one word of a POSIX shell.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain =
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.,/:@+".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}

/// Returns a path as one word that no command takes for an option.
pub(crate) fn shell_path(path: &Path) -> String {
    let text = secret::path(path);
    shell_word(&if text.starts_with('-') { format!("./{text}") } else { text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_and_no_option() {
        for (name, quoted) in [("/a/b.pem", "/a/b.pem"), ("/srv /", "'/srv /'"), ("-R", "./-R"), ("~'*", "'~'\\''*'")] {
            assert_eq!(shell_path(Path::new(name)), quoted);
        }
    }

    #[test]
    fn distances_are_levenshtein() {
        for (a, b, distance) in
            [("", "", 0), ("abc", "", 3), ("", "ab", 2), ("kitten", "sitting", 3), ("rpc", "rcp", 2), ("a", "a", 0)]
        {
            assert_eq!(edit_distance(a, b), distance, "{a} {b}");
            assert_eq!(edit_distance(b, a), distance, "{b} {a}");
        }
    }
}
