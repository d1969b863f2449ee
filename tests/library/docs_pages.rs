//! The manual as a whole: its terms, and its tables of permissions and HTTP paths.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use holdfast::internal::state::acl::rules::Rules;

/// Methods about Nomad's jobs and auth methods. They return no data, so holdfast-rights(7) has no row for them.
const WITHOUT_DATA: &[&str] = &[
    "ACL.GetClaimPolicies",
    "ACL.ListBindingRules",
    "Alloc.",
    "Allocations.",
    "ClientAllocations.",
    "Deployment.",
    "Eval.",
    "FileSystem.",
    "Job.",
    "Scaling.",
    "System.",
];

pub fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// Returns the text of every page, by its name and section as in `holdfast(1)`.
pub fn pages() -> BTreeMap<String, String> {
    let files = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("man")).unwrap();
    let page = |file: String| {
        let (name, section) = file.trim_end_matches(".md").rsplit_once('.').unwrap();
        (format!("{name}({section})"), read(&format!("man/{file}")))
    };
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name != "README.md").map(page).collect()
}

/// Returns the words of each row in a table of `tests/rights.txt`, which a unit test compares with running servers.
fn permission_table(heading: &str) -> Vec<Vec<String>> {
    let tables = read("tests/rights.txt");
    let rows = tables.split(&format!("\n== {heading}\n")).nth(1).unwrap().lines().take_while(|row| !row.is_empty());
    rows.map(|row| row.split_whitespace().map(str::to_owned).collect()).collect()
}

/// Returns the permission of each row of holdfast-rights(7), and the methods in the comments after it.
fn permission_rows() -> Vec<(String, Vec<String>)> {
    let mut rows: Vec<(String, Vec<String>)> = Vec::new();
    for line in read("man/holdfast-rights.7").lines() {
        if let Some((_, permission)) = line.split_once(" Ta ") {
            rows.push((permission.trim_start_matches("Li ").to_owned(), Vec::new()));
        } else if let Some(methods) = line.strip_prefix(".\\\" methods: ") {
            rows.last_mut().unwrap().1.extend(methods.split(' ').map(str::to_owned));
        }
    }
    rows
}

#[test]
fn the_rights_page_has_the_permission_of_every_guarded_method() {
    let by_method = |(permission, methods): (String, Vec<String>)| {
        methods.into_iter().map(move |method| (method, permission.clone()))
    };
    let mut on_page: BTreeMap<String, String> = permission_rows().into_iter().flat_map(by_method).collect();
    for row in permission_table("METHODS") {
        let (method, needed) = (&row[0], row[1..row.len() - 3].join(" "));
        if let Some(shown) = on_page.remove(method) {
            // The page's text has the alternatives and additions that follow a comma.
            assert!(
                needed == shown || needed.starts_with(&format!("{shown}, ")),
                "{method} needs {needed}, not {shown}"
            );
        } else {
            let is_open = ["none", "filtered", "not served"].contains(&needed.as_str());
            let has_no_data = WITHOUT_DATA.iter().any(|start| method.starts_with(start));
            // Each topic of the event stream has its own row.
            assert!(is_open || has_no_data || method == "Event.Stream", "{method} needs {needed}, and has no row");
        }
    }
    assert!(on_page.is_empty(), "not methods: {on_page:?}");
}

#[test]
fn a_policy_can_grant_every_permission_of_the_rights_page() {
    let (rows, language) = (permission_rows(), read("man/holdfast-policy.5"));
    let permissions: BTreeSet<(&str, &str)> = rows.iter().filter_map(|row| row.0.split_once(':')).collect();
    assert!(permissions.len() > 15, "{permissions:?}");
    for (block, word) in permissions {
        let capabilities = format!("{{ capabilities = [\"{word}\"] }}");
        let policy = match (block, word) {
            ("variables" | "keys", _) => format!("namespace \"a\" {{ {block} {{ path \"a\" {capabilities} }} }}"),
            ("namespace" | "node_pool", _) => format!("{block} \"a\" {capabilities}"),
            (_, "read" | "write") => format!("{block} {{ policy = \"{word}\" }}"),
            _ => format!("{block} {capabilities}"),
        };
        assert_eq!(Rules::parse(&policy).err(), None, "{block}:{word}");
        // A `keys` block has the capabilities of a `variables` block.
        let heading = format!("\n.It Ic {}", if block == "keys" { "variables" } else { block });
        let described = language.split(heading.as_str()).skip(1);
        let mut words = described.flat_map(|rest| rest.split("\n.It Ic ").next().unwrap().split_whitespace());
        // `agent` and `operator` refer to the policies of `node`.
        let is_level = matches!((block, word), ("agent" | "operator", "read" | "write"));
        assert!(is_level || words.any(|other| other == word), "holdfast-policy(5) lacks {block}:{word}");
    }
}

#[test]
fn the_sample_policy_is_accepted() {
    let page = read("man/holdfast-policy.5");
    let sample = page.split(".Bd -literal -offset indent\n").nth(1).unwrap().split(".Ed\n").next().unwrap();
    assert!(sample.contains("node_pool"));
    assert_eq!(Rules::parse(sample).err(), None);
}

/// Expands the one pair of braces that a path may have, and replaces each name in capitals with `*`.
fn expand(path: &str) -> Vec<String> {
    let (start, rest) = path.split_once('{').unwrap_or((path, "}"));
    let (choices, end) = rest.split_once('}').unwrap();
    let pattern = |path: String| {
        let parts = path.split('/').map(|part| if part.starts_with(char::is_uppercase) { "*" } else { part });
        parts.collect::<Vec<_>>().join("/")
    };
    choices.split(',').map(|choice| pattern(format!("{start}{choice}{end}"))).collect()
}

#[test]
fn the_http_page_has_every_route_and_no_other() {
    let page = read("man/holdfast-http.7");
    let section = page.split("\n.Sh PATHS\n").nth(1).unwrap().split("\n.Sh ").next().unwrap();
    let mut on_page = BTreeSet::new();
    for line in section.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let [verbs @ .., path] = &words[..]
            && verbs.first().is_some_and(|verb| ["GET", "PUT", "DELETE"].contains(verb))
        {
            on_page.extend(expand(path).iter().flat_map(|path| verbs.iter().map(move |verb| format!("{verb} {path}"))));
        }
    }
    let route = |row: &Vec<String>| format!("{} {}", row[0], row[1].replace(':', "*"));
    let served: BTreeSet<String> = permission_table("PATHS").iter().map(route).collect();
    let differing: Vec<&String> = on_page.symmetric_difference(&served).collect();
    assert!(differing.is_empty(), "only on the page, or only served: {differing:?}");
}

#[test]
fn the_documents_use_one_word_for_one_thing() {
    let others = ["README.md", "CHANGELOG.md", "packaging/holdfastd.toml"].map(|path| (path.to_owned(), read(path)));
    for (name, text) in pages().into_iter().chain(others) {
        let text = text.to_lowercase();
        for (avoided, usual) in [("folder", "directory"), ("the keyring", "the key ring"), ("founded", "bootstrapped")]
        {
            assert!(!text.contains(avoided), "{name}: write {usual:?} for {avoided:?}");
        }
        assert!(!text.contains("secret show\n") || name == "holdfast(1)", "{name}: secret show needs its directory");
    }
    assert!(!read("man/holdfast-cluster.7.md").contains("snapshot archive"), "write \"snapshot\"");
}

#[test]
fn the_nomad_agent_of_the_guide_has_its_own_port_and_probes_nothing() {
    let page = read("man/holdfast-setups.7.md");
    let agent = page.split("cat >client.hcl").nth(1).unwrap().split("\nEND\n").next().unwrap();
    for setting in ["http = 24646", "disable_update_check = true", "env_aws,env_gce,env_azure,env_digitalocean"] {
        assert!(agent.contains(setting), "{setting}");
    }
}
