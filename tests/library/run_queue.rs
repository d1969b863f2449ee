//! Holds the server to one run queue: its methods do not call each other in a cycle, and one loop drains all queues.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::layout::{code, root, sources};

/// Returns the code of each method of `Server` by its name, without spaces.
fn methods() -> BTreeMap<String, String> {
    let (mut files, mut methods) = (Vec::new(), BTreeMap::new());
    sources(&root().join("src/server/dispatch"), &mut files);
    for file in files {
        let code = code(&fs::read_to_string(file).expect("a source file"));
        let blocks = code.split("\nimpl Server {").skip(1).filter_map(|rest| rest.split("\n}").next());
        for method in blocks.flat_map(|block| block.split("\n    }")) {
            if let Some((_, rest)) = method.split_once("fn ") {
                methods.insert(name_at(rest).to_owned(), rest.split_whitespace().collect());
            }
        }
    }
    assert!(methods.len() > 100, "the methods of `Server` are in src/server/dispatch");
    methods
}

fn name_at(code: &str) -> &str {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default()
}

/// Returns the methods that each method calls.
fn calls(methods: &BTreeMap<String, String>) -> BTreeMap<&str, BTreeSet<&str>> {
    let called = |code: &str, name: &str| {
        let mut as_path = ["Self::", "Server::"].into_iter().flat_map(|start| code.split(start).skip(1));
        code.contains(&format!("self.{name}(")) || as_path.any(|rest| name_at(rest) == name)
    };
    let names = || methods.keys().map(String::as_str);
    methods.iter().map(|(name, code)| (&**name, names().filter(|other| called(code, other)).collect())).collect()
}

#[test]
fn no_method_of_the_server_is_entered_again_while_it_runs() {
    let methods = methods();
    let calls = calls(&methods);
    let reaches_itself = |start: &&str| {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![*start]);
        while let Some(name) = pending.pop() {
            pending.extend(calls[name].iter().filter(|called| seen.insert(**called)));
        }
        seen.contains(start)
    };
    let cycle: Vec<&str> = calls.keys().copied().filter(reaches_itself).collect();
    assert!(cycle.is_empty(), "return a `Next`, or queue a step or a `Stage`, to break this cycle: {cycle:?}");
}

#[test]
fn only_settle_drains_the_queues_of_the_server() {
    let methods = methods();
    let using = |is_meant: &dyn Fn(&str) -> bool| -> Vec<&str> {
        methods.iter().filter(|(_, code)| is_meant(code)).map(|(name, _)| &**name).collect()
    };
    // A part hands out its queue with a method `poll_*`. These two read a deadline and a condition instead.
    let is_queue = |rest: &str| !["timeout", "exit"].contains(&name_at(rest));
    let drains = |code: &str| code.split([':', '.']).filter_map(|it| it.strip_prefix("poll_")).any(is_queue);
    // The driver drains the outputs.
    assert_eq!(using(&drains), ["poll_output", "settle"]);
    assert_eq!(using(&|code| code.contains(".pop_front(") || code.contains("self.advance_call(")), ["settle"]);
    assert_eq!(using(&|code| code.contains("self.settle(")), ["handle_input", "sent"]);
}
