//! Turns the items of variables into the environment of a command. Messages name items, never their values.

use std::collections::BTreeMap;

use crate::cli::Failure;
use crate::cli::var::changes::Items;
use crate::cli::var::once;

/// Maximum size of `NAME=VALUE` with its final NUL (Linux, `MAX_ARG_STRLEN`).
const ENTRY_BYTES_MAX: usize = 128 * 1024;
/// Maximum number of characters of a name that a message quotes.
const SHOWN_CHARS_MAX: usize = 64;

/// Names by which the loader, the C library, shells, interpreters and common tools find or run code. A final `*`
/// matches any text. Letter case is ignored for such patterns only, because npm ignores it.
const RESERVED: &str = "\
    LD_* GLIBC_TUNABLES GCONV_PATH LOCPATH NLSPATH MALLOC_TRACE HOSTALIASES OPENSSL_CONF OPENSSL_ENGINES OPENSSL_MODULES \
    PATH HOME SHELL IFS ENV CDPATH FPATH ZDOTDIR XDG_CONFIG_* BASH_* BASHOPTS SHELLOPTS GLOBIGNORE PROMPT_COMMAND \
    PS0 PS1 PS2 PS4 \
    PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONINSPECT PYTHONWARNINGS PYTHONBREAKPOINT PYTHONUSERBASE PYTHONPLATLIBDIR \
    PYTHONPYCACHEPREFIX PERL5* PERLLIB RUBYOPT RUBYLIB GEM_HOME GEM_PATH BUNDLE_GEMFILE NODE_OPTIONS NODE_PATH \
    NPM_CONFIG_* CLASSPATH JAVA_HOME JAVA_OPTS JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS PHPRC PHP_INI_SCAN_DIR \
    LUA_* TCLLIBPATH DOTNET_STARTUP_HOOKS CORECLR_* ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS \
    EDITOR VISUAL PAGER MANPAGER BROWSER LESSOPEN LESSCLOSE SSH_ASKPASS SUDO_ASKPASS MAKEFLAGS MAKEFILES TAR_OPTIONS \
    RSYNC_RSH GIT_SSH* GIT_CONFIG* GIT_EXEC_PATH GIT_ASKPASS GIT_EDITOR GIT_PAGER GIT_EXTERNAL_DIFF GIT_PROXY_COMMAND \
    HOLDFAST_*";

/// The additions to a command's environment.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Environment {
    pub(super) values: BTreeMap<String, String>,
    /// A warning for each item that was left out.
    pub(super) warnings: Vec<String>,
}

/// Merges variables, given with their paths. An item of a later variable replaces that of an earlier one.
///
/// # Errors
/// Fails if an item has a reserved name that is not in `allowed`, or a value that no environment can hold.
pub(super) fn build<'a>(
    variables: impl IntoIterator<Item = (&'a String, &'a Items)>,
    prefix: &str,
    allowed: &[String],
) -> Result<Environment, Failure> {
    let mut merged = BTreeMap::new();
    for (path, items) in variables {
        merged.extend(items.iter().map(|(key, value)| (key, (path, without_line_end(value)))));
    }
    // The record of `var lock --once-per` is no setting, and must not restart the command.
    merged.retain(|key, _| *key != once::ITEM);
    let mut environment = Environment::default();
    for (key, (path, value)) in merged {
        let name = format!("{prefix}{key}");
        let item = format!("the item {:?} of {path}", key.chars().take(SHOWN_CHARS_MAX).collect::<String>());
        let refused = |why: &str| Err(Failure::Other(format!("{item} {why}")));
        if !is_name(&name) {
            let rule = "a name in the environment has only letters, digits and _, and begins with no digit";
            environment.warnings.push(format!("warning: {item} is left out: {rule}"));
        } else if is_reserved(&name) && !allowed.contains(&name) {
            return refused(&format!("could make the command run other code: use --prefix, or --allow {name}"));
        } else if value.contains('\0') {
            return refused("contains a NUL byte, which no environment can hold");
        } else if name.len() + value.len() + 2 > ENTRY_BYTES_MAX {
            return refused("is larger than the 128 KiB that the system allows for one value of the environment");
        } else {
            environment.values.insert(name, value.to_owned());
        }
    }
    Ok(environment)
}

/// Returns a value as an environment gets it. A single line loses the line end that `echo` or an editor has added; a
/// text of several lines, such as a certificate, stays as it is.
pub(super) fn without_line_end(value: &str) -> &str {
    let line = value.strip_suffix("\r\n").or_else(|| value.strip_suffix('\n'));
    line.filter(|line| !line.contains('\n')).unwrap_or(value)
}

/// Returns whether `text` is a portable name of an environment variable (POSIX, "Environment Variables").
pub(super) fn is_name(text: &str) -> bool {
    text.starts_with(|first: char| !first.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns whether programs find or run code by this name.
pub(super) fn is_reserved(name: &str) -> bool {
    RESERVED.split_whitespace().any(|pattern| match pattern.strip_suffix('*') {
        Some(start) => name.get(..start.len()).is_some_and(|head| head.eq_ignore_ascii_case(start)),
        None => name == pattern,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(variables: &[&[(&str, &str)]], prefix: &str, allowed: &[String]) -> Result<Environment, String> {
        let items = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        let variables: Vec<(String, Items)> =
            variables.iter().enumerate().map(|(nth, pairs)| (format!("p{nth}"), items(pairs))).collect();
        build(variables.iter().map(|(path, items)| (path, items)), prefix, allowed).map_err(|error| error.to_string())
    }

    #[test]
    fn the_last_path_wins_and_invalid_names_are_left_out() {
        let odd =
            ["", "1st", "a=b", "a b", "tls.crt", "BASH_FUNC_ls%%", "a\0", "\u{1b}[2J", "\u{fc}"].map(|key| (key, "x"));
        let built = of(&[&[("a", "1"), ("b", "\0")], &odd, &[("b", "$(2)\n")]], "", &[]).unwrap();
        assert_eq!(built.values, [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "$(2)".to_owned())].into());
        assert_eq!(built.warnings.len(), odd.len());
        assert!(built.warnings.iter().all(|text| text.contains(" of p1 ") && !text.contains(char::is_control)));
    }

    #[test]
    fn only_a_single_line_loses_its_line_end() {
        for (stored, passed) in [("a\n", "a"), (" a \r\n", " a "), ("\n", "")] {
            assert_eq!(without_line_end(stored), passed);
        }
        for kept in ["", "a", "a\r", "a\n\n", "\na", "a\nb\n", "a\r\nb\r\n"] {
            assert_eq!(without_line_end(kept), kept);
        }
    }

    #[test]
    fn names_that_run_code_need_a_prefix_or_permission() {
        for name in
            ["LD_PRELOAD", "PATH", "BASH_ENV", "PS4", "NODE_OPTIONS", "npm_config_script_shell", "HOLDFAST_TOKEN"]
        {
            let variables: &[&[(&str, &str)]] = &[&[(name, "secret")]];
            let message = of(variables, "", &[]).err().unwrap();
            assert!(message.contains(&format!("--allow {name}")) && !message.contains("secret"), "{message}");
            assert!(of(variables, "", &[name.to_owned()]).unwrap().values.contains_key(name));
            assert!(of(variables, "APP_", &[]).unwrap().values.contains_key(&format!("APP_{name}")));
        }
        assert!(of(&[&[(once::ITEM, "x")]], "", &[]).unwrap().values.is_empty());
        assert!(of(&[&[("PRELOAD", "x")]], "LD_", &[]).is_err());
        assert!(of(&[&[("path", "x"), ("LDAP_URL", "x"), ("PYTHONUNBUFFERED", "1")]], "", &[]).is_ok());
    }

    #[test]
    fn values_that_no_environment_holds_are_refused() {
        assert!(of(&[&[("k", "a\0b")]], "", &[]).err().unwrap().contains("\"k\" of p0 contains a NUL"));
        assert!(of(&[&[("k", &"x".repeat(ENTRY_BYTES_MAX - 3))]], "", &[]).is_ok());
        assert!(of(&[&[("k", &"x".repeat(ENTRY_BYTES_MAX - 2))]], "", &[]).is_err());
    }
}
