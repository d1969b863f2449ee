//! Reads the script that a check's command gives to a shell, far enough to find its commands and their words.

/// The shells that run the word after `-c` as a script.
const SHELLS: [&str; 6] = ["ash", "bash", "dash", "ksh", "sh", "zsh"];
/// The words of a script after which a command begins.
const KEYWORDS: [&str; 9] = ["!", "do", "elif", "else", "exec", "if", "then", "until", "while"];

pub(super) fn is_shell(program: &str) -> bool {
    SHELLS.contains(&program.rsplit('/').next().unwrap_or_default())
}

/// Whether the word of a command at this position is a script.
pub(super) fn is_script(command: &[String], at: usize) -> bool {
    let [earlier @ .., option] = &command[..at] else { return false };
    option.starts_with('-') && option.ends_with('c') && earlier.iter().any(|word| is_shell(word))
}

/// Splits the words of a script's command into its keywords and assignments, and its program with the arguments.
pub(super) fn split_at_program(words: &[String]) -> (&[String], &[String]) {
    let start = words.iter().position(|word| !word.contains('=') && !KEYWORDS.contains(&word.as_str()));
    words.split_at(start.unwrap_or(words.len()))
}

/// Splits a script into its commands, and those into words without their quotes.
pub(super) fn commands_of(script: &str) -> Vec<Vec<String>> {
    let (mut commands, mut words, mut word) = (Vec::new(), Vec::new(), String::new());
    let (mut characters, mut quote) = (script.chars().chain(['\n']), None);
    while let Some(character) = characters.next() {
        match (character, quote) {
            ('\\', None | Some('"')) => word.extend(characters.next()),
            ('\'' | '"', None) => quote = Some(character),
            (_, Some(open)) if character == open => quote = None,
            (_, None) if character.is_whitespace() || ";|&()`<>".contains(character) => {
                words.extend(Some(std::mem::take(&mut word)).filter(|word| !word.is_empty()));
                if "\n;|&()`".contains(character) {
                    commands.push(std::mem::take(&mut words));
                }
            }
            _ => word.push(character),
        }
    }
    // A quote was not closed.
    words.push(word);
    commands.push(words);
    commands
}
