//! Accepts the flags of `consul kv`, which have one dash, in a command line of `holdfast kv`.

use std::ffi::OsString;

use clap::error::ErrorKind;

/// Consul's flags without a value, and those with one.
const SWITCHES: [&str; 8] = ["acquire", "base64", "cas", "detailed", "keys", "recurse", "release", "stale"];
const VALUED: [&str; 7] = ["ca-file", "flags", "modify-index", "separator", "session", "tls-server-name", "token-file"];
/// The subcommands that have `--stale`.
const READS: [&str; 5] = ["get", "list", "ls", "export", "sessions"];
/// Consul's flags that cannot be taken, with their replacements.
const REPLACED: [(&str, &str); 5] = [
    ("http-addr", "--address with the RPC port"),
    ("token", "HOLDFAST_TOKEN or --token-file, which other users cannot see"),
    ("datacenter", "--region"),
    ("client-cert", "--cert-file"),
    ("client-key", "--key-file"),
];

/// Returns the first word from position `at` on that is no global flag, with its position. Of those flags, only `--json`
/// has no value.
fn word_of_command(line: &[OsString], mut at: usize) -> Option<(usize, &str)> {
    loop {
        at += match line.get(at)?.to_str()? {
            word if !word.starts_with("--") => return Some((at, word)),
            word if word == "--json" || word.contains('=') => 1,
            _ => 2,
        };
    }
}

/// Returns the command line with holdfast's flags in place of Consul's. Other commands than `kv` stay as they are.
pub(in crate::cli) fn translate(line: &[OsString]) -> Result<Vec<OsString>, clap::Error> {
    let end = line.iter().position(|word| word == "--").unwrap_or(line.len());
    let flags = word_of_command(line, 1).filter(|(_, word)| *word == "kv").map_or(end, |(at, _)| at)..end;
    let is_read = word_of_command(line, flags.start + 1).is_some_and(|(_, word)| READS.contains(&word));
    let mut translated = Vec::new();
    for (at, word) in line.iter().enumerate() {
        let flag = word.to_str().and_then(|word| word.strip_prefix('-')).filter(|_| flags.contains(&at));
        let flag = flag.unwrap_or_default().trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        if let Some((_, instead)) = REPLACED.iter().find(|(known, _)| *known == name) {
            return Err(clap::Error::raw(ErrorKind::UnknownArgument, format!("-{name} is Consul's: use {instead}\n")));
        }
        match (name, SWITCHES.contains(&name), value) {
            // Consul accepts the flag for writes too. A consistent read is a valid answer to a stale one.
            ("stale", ..) if !is_read => {}
            (_, true, "false") => {}
            (_, true, "true") => translated.push(format!("--{name}").into()),
            _ if VALUED.contains(&name) => translated.push(format!("--{flag}").into()),
            _ => translated.push(word.clone()),
        }
    }
    Ok(translated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flags_of_kv_are_translated() {
        let words = |line: &str| line.split(' ').map(OsString::from).collect::<Vec<_>>();
        for (typed, meant) in [
            ("h --address kv kv put -cas -modify-index=3 k -", "h --address kv kv put --cas --modify-index=3 k -"),
            ("h --json kv delete -recurse=false -stale k", "h --json kv delete k"),
            ("h kv get -stale k", "h kv get --stale k"),
            ("h kv put -base64=true k -- -cas", "h kv put --base64 k -- -cas"),
            ("h var lock kv get -recurse", "h var lock kv get -recurse"),
        ] {
            assert_eq!(translate(&words(typed)).unwrap(), words(meant));
        }
        let error = translate(&words("h kv get -token=hunter2 k")).unwrap_err().to_string();
        assert!(error.contains("HOLDFAST_TOKEN") && !error.contains("hunter2"), "{error}");
    }
}
