//! The manual as a whole: its size, its terms and its samples.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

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

#[test]
fn the_manual_keeps_to_its_budget() {
    let words = |text: &String| text.split_whitespace().count();
    let manual = pages().values().map(words).sum::<usize>() + words(&read("man/README.md"));
    assert!(manual <= 55_000, "man/ has {manual} words");
    let front = words(&read("README.md"));
    assert!(front <= 1_400, "README.md has {front} words");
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
