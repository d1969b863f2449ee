//! Walks the table of settings in both modes.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::Path;

use super::interfaces;
use crate::config::keys::KEYS;
use crate::edge::consul::settings::flags::CommandLine;
use crate::edge::consul::settings::keys::translate;
use crate::edge::consul::settings::read::Reader;
use crate::edge::consul::settings::table::{Kind, Setting, TABLE};
use crate::edge::consul::settings::{ConsulSettings, Mode, Verdict};

/// Returns a setting in HCL.
fn setting(path: &str, value: &str) -> String {
    let (blocks, name) = path.rsplit_once('.').unwrap_or(("", path));
    let blocks = blocks.split('.').filter(|block| !block.is_empty());
    blocks.rev().fold(format!("{name:?} = {value:?}"), |inner, block| format!("{block} {{ {inner} }}"))
}

/// Returns a value that is not the default, and the settings without which it would do nothing.
fn sample(row: &Setting) -> (&'static str, String) {
    let https = |without: &str| {
        let all = [("ports.https", "1"), ("cert_file", "/c"), ("key_file", "/k"), ("ca_file", "/a")];
        all.iter().filter(|(path, _)| !without.ends_with(path)).map(|(path, it)| setting(path, it) + "\n").collect()
    };
    match row.path {
        path if path.ends_with("tls_min_version") => ("TLSv1_3", String::new()),
        "auto_encrypt.tls" => ("true", https("")),
        "auto_encrypt.dns_san" | "auto_encrypt.ip_san" => {
            ("10.0.0.9", "ca_file = \"/a\" ports { https = 1 } auto_encrypt { tls = true }".to_owned())
        }
        path if path.starts_with("tls.internal_rpc.") && path.ends_with("_file") => ("/x", https("") + "server = true"),
        path if path.starts_with("tls.internal_rpc.") || path.ends_with("_rpc") || path.ends_with("allow_tls") => {
            ("true", https("") + "server = true")
        }
        "tls.https.ca_file" => ("/x", https(row.path) + "verify_incoming = true"),
        path if path.ends_with("_file") && path.starts_with("tls.") => ("/x", https(path)),
        path if path.contains("verify_incoming") || path == "ports.https" => ("1", https(path)),
        "addresses.https" => ("10.0.0.9", https("")),
        "server" | "ui_config.enabled" | "skip_leave_on_interrupt" => ("true", String::new()),
        "bootstrap" | "bootstrap_expect" | "ports.server" | "ports.serf_lan" => ("1", "server = true".to_owned()),
        "retry_join_wan" | "serf_wan_allowed_cidrs" => ("10.0.0.9", "server = true".to_owned()),
        "ports.serf_wan" => ("9", "server = true".to_owned()),
        "leave_on_terminate" => ("true", "server = true".to_owned()),
        "acl.default_policy" => ("deny", setting("acl.enabled", "true") + " retry_join = \"a\""),
        "acl.enabled" | "acl_datacenter" => ("true", "retry_join = \"a\"".to_owned()),
        "encrypt" => ("YSBnb3NzaXAga2V5IGZvciB0aGVzZSB0ZXN0cyAzMmI=", String::new()),
        "log_level" => ("debug", String::new()),
        path if path.starts_with("dns_config.soa.") || path.ends_with("_limit") => ("9", String::new()),
        path if path.contains("addr") || ["retry_join", "recursors"].contains(&path) => ("10.0.0.9", String::new()),
        path if path.ends_with("_time") || path.ends_with("_timeout") || path.contains("ttl") => ("9s", String::new()),
        path if path.starts_with("limits.") => ("600000", String::new()),
        path if path.starts_with("ports.") => ("9", String::new()),
        _ if row.kind == Kind::Flag => ("true", String::new()),
        _ => ("x9", String::new()),
    }
}

fn read(mode: Mode, texts: &[&str]) -> ConsulSettings {
    let mut reader = Reader::new(mode, interfaces());
    texts.iter().for_each(|text| reader.add_file(Path::new("a.hcl"), Ok((*text).to_owned())));
    ConsulSettings::of(reader)
}

/// Returns all that a mode makes of some files, apart from its verdicts.
fn result(mode: Mode, texts: &[&str]) -> String {
    if mode == Mode::Agent {
        let texts = [&["data_dir = \"/nonexistent\""], texts].concat();
        let words: Vec<OsString> = texts.iter().map(|text| format!("-hcl={text}").into()).collect();
        let mut all = match translate(&CommandLine::parse(&words).unwrap(), interfaces()) {
            Ok(all) => all,
            // A demand for certificates is refused until it has its CA.
            Err(errors) => return errors.concat(),
        };
        all.warnings.clear();
        let keys: Vec<_> = all.overrides.set.iter().map(|set| set.split()).collect();
        let it = &all.secrets;
        let secrets =
            [&it.cluster, &it.initial, &it.consul, &it.dns, &it.node, &it.agent, &it.recovery].map(|it| &it.0);
        return format!("{all:?} {keys:?} {secrets:?}");
    }
    let it = read(mode, texts);
    let acls = (it.acls.are_on(), it.acls.denies, it.acls.persists_tokens, &it.acls.local.default, &it.acls.local.dns);
    let node = (&it.name, &it.datacenter, &it.meta, &it.address, &it.data_dir, it.allows_commands, it.is_server);
    format!("{acls:?} {node:?} {:?}", (&it.zone, &it.switched_on, &it.recursion, &it.http, &it.dns, &it.https, &it.tls))
}

#[test]
fn each_value_changes_the_result_or_yields_its_verdict() {
    for (row, mode) in TABLE.iter().flat_map(|row| [(row, Mode::Join), (row, Mode::Agent)]) {
        let (value, mut context) = sample(row);
        if row.ruling(mode).0 != Verdict::Taken {
            context.clear();
        }
        for path in row.paths() {
            let key = if path == "node_meta" { "k" } else { "*" };
            let path = if row.kind == Kind::Map { format!("{path}.{key}") } else { path.replace('*', "zz") };
            let text = setting(&path, value);
            let findings = read(mode, &[&context, &text]).findings;
            let found = findings.iter().find(|it| it.place.subject == path).map(|it| (it.verdict, &*it.detail));
            if row.ruling(mode).0 != Verdict::Taken {
                assert_eq!(found, Some(row.ruling(mode)), "{path} {mode:?}");
            } else if found.is_some_and(|(verdict, _)| !verdict.is_loss()) {
                assert_ne!(result(mode, &[&context]), result(mode, &[&context, &text]), "{path} {mode:?}");
            } else {
                assert_eq!((&*path, found.is_some()), ("dns_config.node_ttl", true), "{mode:?} {found:?}");
            }
        }
    }
}

#[test]
fn a_name_stands_once_and_every_named_replacement_is_a_key() {
    let mut seen = BTreeSet::new();
    for row in TABLE {
        let flags = row.flags.iter().map(|flag| format!("-{flag}"));
        row.paths().map(str::to_owned).chain(flags).for_each(|name| assert!(seen.insert(name.clone()), "{name}"));
        let words = [Mode::Join, Mode::Agent].into_iter().flat_map(|mode| row.ruling(mode).1.split([' ', ',', ';']));
        for word in words.filter(|word| word.contains(['.', '_']) && word.starts_with(char::is_alphabetic)) {
            assert!(KEYS.iter().any(|key| key.name.trim_end_matches(".*") == word), "{word}");
        }
    }
}

#[test]
fn a_name_without_a_row_is_never_skipped() {
    for mode in [Mode::Join, Mode::Agent] {
        for path in ["zzz", "ports.zzz", "dns_config.zzz", "addresses.zzz", "node_name.zzz", "acl.tokens.zzz"] {
            assert_eq!(read(mode, &[&setting(path, "1")]).losses().count(), 1, "{path} {mode:?}");
        }
    }
}
