//! The secrets of a command, which are all its arguments.

use super::Secrets;

/// The shells that run the word after `-c` as a script.
const SHELLS: [&str; 6] = ["ash", "bash", "dash", "ksh", "sh", "zsh"];
/// The words of a script after which a command begins.
const KEYWORDS: [&str; 9] = ["!", "do", "elif", "else", "exec", "if", "then", "until", "while"];

impl Secrets {
    /// Returns the secrets of a program and its arguments.
    pub(in crate::edge::node) fn of_command(command: &[String]) -> Secrets {
        let mut secrets = Secrets::default();
        for (at, word) in command.iter().enumerate() {
            let is_shell = |word: &String| SHELLS.contains(&word.rsplit('/').next().unwrap_or_default());
            let is_script = at > 1
                && command[at - 1].starts_with('-')
                && command[at - 1].ends_with('c')
                && command[..at].iter().any(is_shell);
            // The first word may be a whole line that was meant for a shell.
            if at == 0 || is_script { secrets.add_script(word) } else { secrets.add_argument(word) }
        }
        secrets
    }

    /// Adds an argument, its value if it is an option or an assignment, and its parts.
    fn add_argument(&mut self, argument: &str) {
        self.add_encoded(argument);
        // As in `-pPASSWORD`.
        self.add(
            argument.strip_prefix('-').filter(|rest| !rest.starts_with('-')).and_then(|it| it.get(1..)).unwrap_or(""),
        );
        self.add_header_or_url(argument);
    }

    fn add_header_or_url(&mut self, text: &str) {
        for separator in ['=', ':'] {
            self.add_encoded(text.split_once(separator).map_or("", |(_, value)| value.trim()));
        }
        // The name of a scheme is no secret.
        let without_schemes = text.split("://").collect::<Vec<_>>();
        for (nth, part) in without_schemes.iter().enumerate() {
            let is_last = nth + 1 == without_schemes.len();
            let part = if is_last { part } else { part.trim_end_matches(|it: char| it.is_ascii_alphanumeric()) };
            self.add_encoded(part.rsplit_once('@').and_then(|(user, _)| user.split_once(':')).map_or("", |it| it.1));
            part.split(|it: char| it.is_whitespace() || "=:@?&,;\"'".contains(it)).for_each(|it| self.add_encoded(it));
        }
        if let Some((_, value)) = text.split_once("Basic ") {
            self.add_header(value);
        }
    }

    /// Adds the arguments of the commands in a script. The words that it prints are its message, so of those only the
    /// ones that look like credentials count.
    fn add_script(&mut self, script: &str) {
        for words in commands_of(script) {
            let start = words.iter().position(|word| !word.contains('=') && !KEYWORDS.contains(&word.as_str()));
            let (before, rest) = words.split_at(start.unwrap_or(words.len()));
            before.iter().filter(|word| word.contains('=')).for_each(|word| self.add_argument(word));
            match rest.split_first() {
                Some((program, message)) if program == "echo" || program == "printf" => {
                    let words = message.iter().flat_map(|text| text.split_whitespace());
                    self.add_values(words.clone().filter(|word| word.contains('=')));
                    words.filter(|word| word.contains("://")).for_each(|url| self.add_header_or_url(url));
                }
                Some((_, arguments)) => arguments.iter().for_each(|word| self.add_argument(word)),
                None => {}
            }
        }
    }
}

/// Splits a script into its commands, and those into words without their quotes.
fn commands_of(script: &str) -> Vec<Vec<String>> {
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
