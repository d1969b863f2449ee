//! The secrets of a command, which are all its arguments.

use super::Secrets;
use crate::edge::node::shell::{commands_of, is_script, split_at_program};

impl Secrets {
    /// Returns the secrets of a program and its arguments.
    pub(in crate::edge::node) fn of_command(command: &[String]) -> Secrets {
        let mut secrets = Secrets::default();
        for (at, word) in command.iter().enumerate() {
            // The first word may be a whole line that was meant for a shell.
            if at == 0 || is_script(command, at) { secrets.add_script(word) } else { secrets.add_argument(word) }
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
            let (before, rest) = split_at_program(&words);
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
