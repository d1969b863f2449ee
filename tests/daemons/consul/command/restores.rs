//! A container is rebuilt from a snapshot, and restores that snapshot and a later one afterwards.

use super::*;

const SERVICE: &str = "-hcl=service { name = \"web\" port = 80 address = \"10.0.0.7\" }";

/// Starts a server whose configured management token is `secret`.
fn start_with(dir: &Path, secret: &str) -> (Daemon, Consul) {
    let tokens = format!("initial_management = {secret:?} default = {secret:?}");
    let acl = format!("-hcl=acl {{ enabled = true default_policy = \"deny\" tokens {{ {tokens} }} }}");
    let agent = start(own_address(), dir, &["-server", "-bootstrap", &acl, SERVICE]);
    let root = Consul::of(&agent).with_token(secret).ready();
    (agent, root)
}

/// Creates a token, and returns its secret and the path that deletes it.
fn new_token(root: &Consul, name: &str) -> (String, String) {
    let token = root.request("PUT", "acl/token", json!({ "Description": name }).to_string()).json();
    (token["SecretID"].as_str().unwrap().to_owned(), format!("acl/token/{}", token["AccessorID"].as_str().unwrap()))
}

/// Runs a command that may warn, and returns all that it has printed.
#[track_caller]
fn run(agent: &Daemon, token: &str, line: &str) -> String {
    let ran = agent.holdfast_as(token, &line.split_whitespace().collect::<Vec<_>>());
    assert_eq!(ran.status, Some(0), "{ran:?}");
    ran.err + &ran.out
}

/// Returns the line that ends in the restore of a file.
fn restore(file: &Path) -> String {
    format!("operator snapshot restore {}", file.display())
}

#[test]
fn nothing_that_was_deleted_since_a_rebuild_returns_with_a_restore() {
    let [old_dir, new_dir, files] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [early, first, later] = ["early", "first", "later"].map(|name| files.path().join(name));
    let (old, root) = start_with(old_dir.path(), "root");
    let save = |file: &Path| run(&old, "root", &format!("operator snapshot save {}", file.display()));
    let [leaked, dismissed] = ["leaked", "dismissed"].map(|name| new_token(&root, name));
    run(&old, "root", "var put app/db password=erased");
    save(&early);
    run(&old, "root", "var set app/db password=first");
    save(&first);
    root.request("DELETE", &dismissed.1, "");
    let hired = new_token(&root, "hired");
    run(&old, "root", "var set app/db password=later");
    save(&later);
    drop(old);

    let (new, root) = start_with(new_dir.path(), "root");
    run(&new, "root", &restore(&first));
    let own = new_token(&root, "own");
    let working =
        || [&leaked, &dismissed, &hired, &own].map(|it| root.with_token(&it.0).get("acl/token/self").status == 200);
    assert_eq!(working(), [true, true, false, true]);
    root.request("DELETE", &leaked.1, "");
    run(&new, "root", "var history --erase app/db");
    let versions =
        || new.holdfast_as("root", &["var", "history", "--json", "app/db"]).out.matches("\"version\"").count();
    let erased = versions();
    for file in [&first, &early] {
        assert!(run(&new, "root", &restore(file)).contains("\"leaked\""));
        assert_eq!(working(), [false, true, false, true]);
        assert!(*file == early || versions() == erased);
    }

    let said = run(&new, "root", &restore(&later));
    assert!(said.contains("\"leaked\"") && !said.contains("\"hired\""), "{said}");
    assert_eq!(working(), [false, false, true, true]);
    assert!(run(&new, "root", "var get app/db").contains("later"));
    root.request("DELETE", &hired.1, "");
    run(&new, "root", &restore(&later));
    assert_eq!(working(), [false, false, false, true]);

    run(&new, "root", said.lines().last().unwrap().trim().strip_prefix("holdfast ").unwrap());
    assert_eq!(working(), [false, true, false, true]);
    assert!(run(&new, "root", "var get app/db").contains("erased"));
}

#[test]
fn the_configured_token_and_services_outlast_the_restore_of_another_clusters_snapshot() {
    let [old_dir, new_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let file = old_dir.path().join("old.snap");
    let old = start(own_address(), old_dir.path(), &["-server", "-bootstrap", "-hcl=acl { enabled = true }"]);
    Consul::of(&old).ready();
    let secret = old.holdfast(&["acl", "bootstrap", "--json"]).json()["secret"].as_str().unwrap().to_owned();
    run(&old, &secret, &format!("operator snapshot save {}", file.display()));
    drop(old);

    let (new, root) = start_with(new_dir.path(), "new-root");
    assert!(root.put("kept", "before"));
    until_dig(&new, "web", Ok(vec![7]));
    let said = run(&new, "new-root", &restore(&file));
    assert_eq!(root.get("kv/kept").status, 404);
    until_dig(&new, "web", Ok(vec![7]));
    run(&new, "new-root", said.lines().last().unwrap().trim().strip_prefix("holdfast ").unwrap());
    assert_eq!(root.get("kv/kept?raw").text(), "before");
    assert_eq!(root.with_token(&secret).get("kv/kept").status, 403);
}
