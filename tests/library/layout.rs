//! Holds the source to the table of layers in the docs of `src/lib.rs`: who may import whom, and who may touch the
//! kernel. Says what to use instead.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// What only the layers at the edge may use, and what to use instead.
const KERNEL: &[(&str, &str)] = &[
    ("std::net::Tcp", "bytes come and go by inputs and outputs"),
    ("std::net::Udp", "bytes come and go by inputs and outputs"),
    ("std::fs", "files are the edge's; take their text or bytes"),
    ("std::env", "settings come from `config`"),
    ("std::process", "processes are the edge's"),
    ("std::thread", "threads are the edge's; be a machine"),
    ("std::time::Instant", "take `now: base::time::Instant` as an argument"),
    ("SystemTime", "take `wall: base::time::WallTime` as an argument"),
    ("std::io::stdout", "return what is to be said"),
    ("std::io::stderr", "return what is to be said"),
    ("SystemRandom", "take chance from `base::rng`, or a secret from the edge"),
    ("mio::", "bytes come and go by inputs and outputs"),
    ("println!", "return what is to be said"),
    ("log::info!", "give an output that says it"),
    ("log::warn!", "give an output that says it"),
    ("log::error!", "give an output that says it"),
    ("log::debug!", "give an output that says it"),
    ("HashMap", "iteration order is behaviour: use BTreeMap, imbl::OrdMap, base::lookup or an index"),
];

/// Layers that may touch the kernel.
const EFFECTS: &[&str] = &["edge", "client", "console", "bench", "cli", "bin"];

fn rows() -> BTreeMap<String, usize> {
    let lib = fs::read_to_string(root().join("src/lib.rs")).expect("src/lib.rs");
    let mut rows = BTreeMap::new();
    for line in lib.lines().filter_map(|line| line.strip_prefix("/// ")) {
        let mut words = line.split_whitespace();
        if let Some(row) = words.next().and_then(|word| word.parse::<usize>().ok()) {
            rows.extend(words.map(|layer| (layer.to_owned(), row)));
        }
    }
    assert!(rows.len() > 10, "the table of layers is in the docs of src/lib.rs");
    rows
}

pub fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

pub fn sources(folder: &Path, into: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("a folder of the source") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, into);
        } else if path.extension().is_some_and(|end| end == "rs") {
            into.push(path);
        }
    }
}

/// The code of a file: without comments, and without what is only there for tests, wherever it stands.
pub fn code(text: &str) -> String {
    let (mut kept, mut lines) = (Vec::new(), text.lines());
    while let Some(line) = lines.next() {
        if line.trim_start() == "#[cfg(test)]" {
            skip_item(&mut lines);
        } else {
            kept.push(line.split("//").next().unwrap_or(""));
        }
    }
    kept.join("\n")
}

/// Passes over the item behind an attribute. The formatter puts its end on a line of its own, as deep as its beginning.
fn skip_item<'a>(lines: &mut impl Iterator<Item = &'a str>) {
    let Some(first) = lines.find(|line| !line.trim_start().starts_with(['#', '/'])) else { return };
    if first.ends_with([';', '}', ',']) {
        return;
    }
    let depth = first.len() - first.trim_start().len();
    lines.find(|line| line.len() - line.trim_start().len() == depth && line.trim_start().starts_with('}'));
}

/// Layers named after `crate::`, grouped imports too.
fn imports(code: &str) -> Vec<String> {
    let mut layers = Vec::new();
    for (at, _) in code.match_indices("crate::") {
        let rest = &code[at + "crate::".len()..];
        let list = rest.strip_prefix('{').map(|group| group.split('}').next().unwrap_or("")).unwrap_or(rest);
        for part in list.split(',') {
            let layer: String = part.trim().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            layers.push(layer);
            if !rest.starts_with('{') {
                break;
            }
        }
    }
    layers
}

#[test]
fn every_layer_uses_only_its_allowed_dependencies() {
    let (rows, src) = (rows(), root().join("src"));
    let mut files = Vec::new();
    sources(&src, &mut files);
    let mut violations = Vec::new();
    for file in files {
        let inside = file.strip_prefix(&src).expect("below src");
        let name = inside.display().to_string();
        let text = fs::read_to_string(&file).expect("a source file");
        if !text.starts_with("//!") {
            violations
                .push(format!("{name}: open it with `//!`: what it is, what it never does, the source it follows"));
        }
        let Some(layer) = inside.iter().next().and_then(|part| part.to_str()).filter(|_| inside.iter().count() > 1)
        else {
            continue;
        };
        let Some(row) = rows.get(layer) else {
            violations.push(format!("{name}: the layer `{layer}` has no row in the table of src/lib.rs"));
            continue;
        };
        let code = code(&text);
        for other in imports(&code) {
            let above = rows.get(&other).is_none_or(|its| its < row);
            if other != layer && !above {
                violations.push(format!("{name}: imports `{other}`, which is not in a row above `{layer}`"));
            }
        }
        if !EFFECTS.contains(&layer) {
            // That one hides the order of its map.
            let may = |what: &str| (name.as_str(), what) == ("base/unordered_map.rs", "HashMap");
            for (what, instead) in KERNEL.iter().filter(|(what, _)| code.contains(what) && !may(what)) {
                violations.push(format!("{name}: `{what}` in a sans-IO layer: {instead}"));
            }
        }
    }
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// For each module in a folder below `src`, the names that it imports from that folder: its siblings, and items of
/// the folder's `mod.rs`.
fn imports_within(folder: &str) -> BTreeMap<String, BTreeSet<String>> {
    let (mut files, layer) = (Vec::new(), root().join("src").join(folder));
    let prefix = format!("crate::{}::", folder.replace('/', "::"));
    sources(&layer, &mut files);
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in files {
        let name = file.strip_prefix(&layer).expect("in the layer").with_extension("").display().to_string();
        if name.contains("tests") || name == "mod" {
            continue;
        }
        let path: Vec<&str> = name.trim_end_matches("/mod").split('/').collect();
        let code = code(&fs::read_to_string(&file).expect("a source file"));
        let code = code.replace(&prefix, "@").replace(&"super::".repeat(path.len()), "@");
        let taken = imports(&code.replace("crate::", "").replace('@', "crate::"));
        all.entry(path[0].to_owned()).or_default().extend(taken.into_iter().filter(|other| other != path[0]));
    }
    all
}

#[test]
fn state_machines_do_not_import_the_server() {
    let knows = |taken: &BTreeSet<String>| taken.contains("Server") || taken.contains("dispatch");
    let all = imports_within("server");
    let knowing: Vec<&String> = all.iter().filter(|(_, taken)| knows(taken)).map(|(module, _)| module).collect();
    // `machine` is the trait by which the server is driven.
    assert_eq!(knowing, ["dispatch", "machine"], "return what is to be done, and let `dispatch` pass it on");
}

#[test]
fn the_modules_of_the_server_import_each_other_without_a_cycle() {
    // These folders group independent modules. The files of the others are the parts of one state machine.
    let groups = ["server/calls", "server/context", "server/relay", "server/report", "server/tables", "server/waiting"];
    ["server"].into_iter().chain(groups).for_each(assert_no_cycle);
}

fn assert_no_cycle(folder: &str) {
    let mut left = imports_within(folder);
    // What imports nothing that is left, or is imported by nothing that is left, is in no cycle.
    while let Some(outside) = left.iter().find_map(|(module, taken)| {
        let is_between =
            taken.iter().any(|other| left.contains_key(other)) && left.values().any(|its| its.contains(module));
        (!is_between).then(|| module.clone())
    }) {
        left.remove(&outside);
    }
    assert!(left.is_empty(), "in {folder}, these import each other: {:?}", left.keys());
}

#[test]
fn no_folder_of_the_source_or_of_the_tests_has_more_than_25_files() {
    let mut files = Vec::new();
    sources(&root().join("src"), &mut files);
    sources(&root().join("tests"), &mut files);
    let mut counts: BTreeMap<&Path, usize> = BTreeMap::new();
    for file in &files {
        *counts.entry(file.parent().expect("a folder")).or_default() += 1;
    }
    counts.retain(|_, count| *count > 25);
    assert!(counts.is_empty(), "group these files by subject: {counts:?}");
}

#[test]
fn the_files_that_the_map_names_exist() {
    let lib = fs::read_to_string(root().join("src/lib.rs")).expect("src/lib.rs");
    let named: Vec<&str> = lib.split('`').filter(|text| text.starts_with("src/")).collect();
    let missing: Vec<&&str> = named.iter().filter(|path| !root().join(path).exists()).collect();
    assert!(!named.is_empty() && missing.is_empty(), "{missing:?}");
}

#[test]
fn pem_is_read_in_one_place() {
    // The library's own errors repeat what they could not read, keys too.
    let (mut files, src) = (Vec::new(), root().join("src"));
    sources(&src, &mut files);
    for file in files {
        let name = file.strip_prefix(&src).expect("below src").display().to_string();
        // Those of tests read what they have made.
        let is_test = name.contains("test");
        let text = code(&fs::read_to_string(&file).expect("a source file"));
        let reads = ["PemObject", "KeyPair::from_pem", "from_pem_file"].iter().any(|way| text.contains(way));
        assert!(!reads || is_test || name.starts_with("wire/pem"), "{name}: read PEM by `wire::pem`");
    }
}

#[test]
fn commands_are_built_in_one_place() {
    let (mut files, src) = (Vec::new(), root().join("src"));
    sources(&src, &mut files);
    for file in files {
        let name = file.strip_prefix(&src).expect("below src").display().to_string();
        let builds = code(&fs::read_to_string(&file).expect("a source file")).contains("Command::new(");
        let may_build = name.contains("test") || name == "edge/sys/child.rs";
        assert!(!builds || may_build, "{name}: use `edge::sys::child`, or the process inherits the Raft log");
    }
}

/// Source code that compares a text with the operand that follows.
const COMPARISONS: &[&str] = &[
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
    ".find(",
    ".trim_start_matches(",
    ".replace(",
    "== ",
    "!= ",
];

/// Places that may look for a phrase: the start of a path below `src`, and a part of the line.
const MAY_COMPARE_PHRASES: &[(&str, &str)] = &[
    ("wire/class", ""),
    // The simulation's checkers are independent of the product on purpose.
    ("sim/", ""),
    // These libraries report a cause only as text.
    ("edge/storage/log_store.rs", "Failed to lock file"),
    ("edge/workers/logging.rs", "Truncating log file"),
    ("edge/workers/resolver.rs", ""),
    // Consul has one status for a missing token and for a refusal.
    ("cli/consul/", "refusal.text"),
    ("cli/consul/import/survey.rs", "must be enabled"),
    // The decoder's public error type names its cause by a constant, which quotes no input.
    ("", ".what == "),
    // These phrases are not errors.
    ("base/secret.rs", "PRIVATE KEY"),
    ("wire/pem", "label"),
    ("cli/consul/command/mod.rs", "agent::FLAGS"),
    ("cli/var/", "RESTORE_AUTHOR"),
    ("api/acl/consul/mod.rs", "INITIAL_TOKEN_NAME"),
    ("edge/storage/cluster_file.rs", "ADDRESSES_FORMAT"),
    ("edge/net/own_address.rs", "host LOCAL"),
    ("", "event.message"),
    ("cli/doctor/host.rs", "Max open files"),
    // This response code of DNS is a number, and only has the name of a phrase.
    ("api/dns/recursion.rs", "Rcode::REFUSED"),
];

/// Returns whether source code begins with a string literal of several words.
fn is_phrase(code: &str) -> bool {
    let literal = code.trim_start().strip_prefix('"').and_then(|rest| rest.split('"').next());
    literal.is_some_and(|text| text.split(' ').filter(|word| word.contains(char::is_alphanumeric)).count() > 1)
}

/// Returns the name of each constant, and whether its value is a phrase.
fn constants(code: &str) -> impl Iterator<Item = (&str, bool)> {
    code.split("const ").skip(1).filter_map(|rest| Some((rest.split_once(':')?.0, is_phrase(rest.split_once('=')?.1))))
}

/// Returns the lines that compare a text with a phrase: a literal, a constant of this file, or one of `imported`.
fn phrase_comparisons<'a>(code: &'a str, imported: &BTreeSet<&str>) -> Vec<&'a str> {
    let own: BTreeMap<&str, bool> = constants(code).collect();
    let names_phrase = |operand: &str| {
        let operand = operand.trim_start_matches("Some(").trim_start_matches('&');
        let path = operand.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c)).next().unwrap_or("");
        let name = path.rsplit(':').next().unwrap_or("");
        is_phrase(operand) || own.get(name).copied().unwrap_or_else(|| imported.contains(name))
    };
    code.lines().filter(|line| COMPARISONS.iter().any(|way| line.split(way).skip(1).any(names_phrase))).collect()
}

#[test]
fn only_wire_class_classifies_error_texts() {
    let (mut files, src) = (Vec::new(), root().join("src"));
    sources(&src, &mut files);
    let read = |file: &PathBuf| {
        let name = file.strip_prefix(&src).expect("below src").display().to_string();
        (name, code(&fs::read_to_string(file).expect("a source file")))
    };
    let files: BTreeMap<String, String> = files.iter().map(read).filter(|(name, _)| !name.contains("test")).collect();
    let all = files.values().flat_map(|code| constants(code));
    let phrases = all.filter_map(|(name, is_phrase)| is_phrase.then_some(name)).collect();
    let mut violations = Vec::new();
    for (name, code) in &files {
        for line in phrase_comparisons(code, &phrases) {
            if !MAY_COMPARE_PHRASES.iter().any(|(path, part)| name.starts_with(path) && line.contains(part)) {
                violations.push(format!("{name}: {}", line.trim()));
            }
        }
    }
    assert!(
        violations.is_empty(),
        "decide by a `Class` or an `ErrorKind` of `wire::class`:\n{}",
        violations.join("\n")
    );
}

#[test]
fn top_level_has_only_the_allowed_entries() {
    // R6.13
    const AGREED: &[&str] = &[
        "Cargo.toml",
        "Cargo.lock",
        "README.md",
        "CHANGELOG.md",
        "LICENSE-MIT",
        "LICENSE-APACHE",
        "src",
        "man",
        "tests",
        "packaging",
        "target",
    ];
    let extra: Vec<String> = fs::read_dir(root())
        .expect("the top level")
        .filter_map(|entry| entry.expect("an entry").file_name().into_string().ok())
        .filter(|name| !name.starts_with('.') && !AGREED.contains(&name.as_str()))
        .collect();
    assert!(extra.is_empty(), "at the top level, beyond what was agreed: {extra:?}");
}

#[test]
fn no_runtime_and_no_foreign_framer_is_in_the_tree() {
    // R6.1, R6.4, R6.5; the lock file holds all features, all targets, build and dev parts.
    const FORBIDDEN: &[&str] = &[
        "tokio",
        "async-std",
        "async-executor",
        "async-io",
        "async-global-executor",
        "smol",
        "futures-executor",
        "actix-rt",
        "glommio",
        "monoio",
        "compio",
        "hyper",
        "h2",
        "tonic",
        "reqwest",
        "yamux",
        "msgpack-rpc",
    ];
    let lock = fs::read_to_string(root().join("Cargo.lock")).expect("Cargo.lock");
    let names: Vec<&str> =
        lock.lines().filter_map(|line| line.strip_prefix("name = \"")).map(|rest| rest.trim_end_matches('"')).collect();
    let found: Vec<&&str> = names
        .iter()
        .filter(|name| FORBIDDEN.iter().any(|bad| *name == bad || name.starts_with(&format!("{bad}-"))))
        .collect();
    assert!(found.is_empty(), "{found:?}");
    for core in ["mio", "rustls", "crossbeam-channel", "rmp", "log", "env_logger", "signal-hook"] {
        assert!(names.contains(&core), "{core} is one of the seven core packages");
    }
}

#[test]
fn source_has_no_futures_keywords_or_unlisted_unsafe_code() {
    // R6.2, R6.10
    let (mut files, words) = (Vec::new(), [["as", "ync"].concat(), [".aw", "ait"].concat()]);
    sources(&root().join("src"), &mut files);
    sources(&root().join("tests"), &mut files);
    let allowed_unsafe =
        ["src/edge/database/postgres/libpq.rs", "src/edge/database/postgres/libpq/functions.rs", "src/edge/sys/os.rs"];
    for file in files {
        let text = fs::read_to_string(&file).expect("a source file");
        for word in &words {
            let found = text.match_indices(word.as_str()).any(|(at, _)| {
                let before = text[..at].chars().next_back();
                let after = text[at + word.len()..].chars().next();
                let part_of_word = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == '-');
                !part_of_word(after) && (word.starts_with('.') || !part_of_word(before))
            });
            assert!(!found, "{}: {word}", file.display());
        }
        let name = file.strip_prefix(root()).expect("below the top level").display().to_string();
        let uses_unsafe = [" {", " fn"].iter().any(|after| code(&text).contains(&["unsafe", after].concat()));
        assert!(!uses_unsafe || allowed_unsafe.contains(&name.as_str()), "{name}: unsafe");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_scanner_skips_only_test_code() {
        let text = "mod a;\n#[cfg(test)]\nmod b;\nuse crate::x;\n#[cfg(test)]\n#[path = \"c.rs\"]\nmod c {\n    fn f() {\n    }\n}\n\
                    impl A {\n    #[cfg(test)]\n    fn g() {\n        h();\n    }\n    fn i() {}\n}";
        assert_eq!(code(text), "mod a;\nuse crate::x;\nimpl A {\n    fn i() {}\n}");
    }

    #[test]
    fn comparisons_with_literal_and_named_phrases_are_found() {
        let found = ["a.contains(\"no leader\")", "a == Some(OWN)", "a.ends_with(class::IMPORTED)"];
        let others = "const OWN: &str =\n\"not found\";\nconst WORD: &str = \"ok\";\na == WORD\na == \"ok\"\nErr(OWN)";
        let code = format!("{others}\n{}", found.join("\n"));
        assert_eq!(phrase_comparisons(&code, &["IMPORTED", "WORD"].into()), found);
    }

    #[test]
    fn grouped_and_single_imports_are_both_seen() {
        let code =
            code("use crate::base::time;\nuse crate::{mux, conn::tls};\n// crate::edge\nfn f() { crate::api::x() }");
        assert_eq!(imports(&code), ["base", "mux", "conn", "api"]);
    }
}
