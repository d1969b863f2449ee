//! Helps messages suggest commands that are safe to paste.

use std::path::Path;

use super::secret;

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
}
