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

#[test]
fn a_file_that_opens_with_the_configured_token_lacks_its_digest_and_still_brings_it_back() {
    const SHA256_OF_ROOT: &str = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2";
    let has_digest = |file: &Path| {
        let (_, state) = holdfast::internal::wire::archive::read(&fs::read(file).unwrap()).unwrap();
        String::from_utf8_lossy(&state).contains(SHA256_OF_ROOT)
    };
    let old_dir = tempfile::tempdir().unwrap();
    let [by_hand, key_file] = ["by-hand", "key"].map(|name| old_dir.path().join(name));
    let (old, root) = start_with(old_dir.path(), "root");
    assert!(root.put("kept", "value"));
    let ask = |line: &[&str]| old.holdfast_as("root", line);
    let recovery_key = eventually("the recovery key", || {
        Some(ask(&["operator", "keyring", "recovery-key"])).filter(|ran| ran.status == Some(0))
    });
    until("the digest", || {
        let _ = fs::remove_file(&by_hand);
        run(&old, "root", &format!("operator snapshot save {}", by_hand.display()));
        require(has_digest(&by_hand), "no digest")
    });
    // The file from before a restore is written like a scheduled one.
    let restored = ask(&["operator", "snapshot", "restore", "--json", by_hand.to_str().unwrap()]).json();
    let file = Path::new(restored["backup"]["file"].as_str().unwrap());
    assert!(!has_digest(file));

    for secret in ["root", recovery_key.out.as_str()] {
        let new_dir = tempfile::tempdir().unwrap();
        let (new, new_root) = start_with(new_dir.path(), "new-root");
        fs::write(&key_file, secret).unwrap();
        run(&new, "new-root", &format!("{} --keyring {}", restore(file), key_file.display()));
        let root = new_root.with_token("root");
        assert_eq!(root.get("kv/kept?raw").text(), "value");
        assert_eq!(root.get("acl/token/self").json()["SecretID"], "root");
    }
}
