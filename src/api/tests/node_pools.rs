//! NodePool.*.

use super::acl_world::*;
use super::*;
use crate::state::watch::WatchKey;
use crate::wire::body::node_pool::{NodePoolListResponse, SingleNodePoolResponse};
use crate::wire::body::query::GenericResponse;

fn named(name: &str) -> [(&'static str, Vec<u8>); 1] {
    [("NodePools", list(&[map(&[("Name", text(name)), ("Description", text("with cards"))])]))]
}

fn names(world: &mut World, token: &str) -> Vec<String> {
    let reply: NodePoolListResponse = world.call_as(token, "NodePool.List", &[]).body();
    reply.node_pools.into_iter().map(|pool| pool.name).collect()
}

fn one(world: &mut World, name: &str) -> Option<crate::wire::body::node_pool::NodePool> {
    world.call_as("", "NodePool.GetNodePool", &[("Name", text(name))]).body::<SingleNodePoolResponse>().node_pool
}

#[test]
fn pools_are_written_read_and_removed() {
    let mut world = World::new();
    assert_eq!(names(&mut world, ""), ["all", "default"]);
    let came = world.call_as("", "NodePool.UpsertNodePools", &named("gpu"));
    let index = came.body::<GenericResponse>().meta.index;
    assert_eq!(names(&mut world, ""), ["all", "default", "gpu"]);
    let pool = one(&mut world, "gpu").unwrap();
    assert_eq!((&*pool.description, pool.create_index, pool.modify_index), ("with cards", index, index));
    assert_eq!(pool.node_identity_ttl, 86_400_000_000_000);
    assert!(!pool.hash.is_nil());
    // A reader who waits hears of the next change, and the pool keeps when it was made.
    let wait = [("Name", text("gpu")), ("MinQueryIndex", number(index))];
    let CallResult::Park(park) = world.call_as("", "NodePool.GetNodePool", &wait) else { panic!() };
    assert!(park.keys.contains(&WatchKey::node_pools()));
    world.call_as("", "NodePool.UpsertNodePools", &named("gpu"));
    let again = one(&mut world, "gpu").unwrap();
    assert_eq!((again.create_index, again.modify_index, again.hash), (index, index + 1, pool.hash));
    // All of them, or none.
    let remove = |names: &[&str]| [("Names", list_of(names))];
    assert_eq!(
        world.call_as("", "NodePool.DeleteNodePools", &remove(&["gpu", "nope"])).error(),
        "node pool nope not found"
    );
    world.call_as("", "NodePool.DeleteNodePools", &remove(&["gpu"])).body::<GenericResponse>();
    assert_eq!((one(&mut world, "gpu"), names(&mut world, "").len()), (None, 2));
}

#[test]
fn node_pool_with_nodes_cannot_be_deleted() {
    let mut world = World::new();
    let node = with_field(&node_map(NODE, SECRET, "2.0.5"), "NodePool", &text("gpu"));
    world.call("Node.Register", &[("Node", node)]);
    world.caller = World::connection();
    let error = "1 error occurred:\n\t* node pool \"gpu\" has nodes in regions: [global]\n\n";
    for _ in 0..2 {
        assert_eq!(names(&mut world, ""), ["all", "default", "gpu"]);
        assert_eq!(world.call_as("", "NodePool.DeleteNodePools", &[("Names", list_of(&["gpu"]))]).error(), error);
        world.call_as("", "NodePool.UpsertNodePools", &named("gpu"));
    }
    assert_eq!(one(&mut world, "gpu").unwrap().description, "with cards");
    // The pool outlives its nodes until it is deleted.
    world.write(Command::NodeDeregister { node_ids: vec![NODE.to_owned()] });
    assert_eq!(names(&mut world, ""), ["all", "default", "gpu"]);
    world.call_as("", "NodePool.DeleteNodePools", &[("Names", list_of(&["gpu"]))]).body::<GenericResponse>();
    assert_eq!(names(&mut world, ""), ["all", "default"]);
}

#[test]
fn invalid_node_pool_requests_are_refused() {
    let rule = "must match regex ^[a-zA-Z0-9-_]{1,128}$";
    let long = "n".repeat(129);
    for (name, error) in [
        ("a b", format!("invalid node pool \"a b\": 1 error occurred:\n\t* invalid name \"a b\", {rule}\n\n")),
        ("", format!("invalid node pool \"\": 1 error occurred:\n\t* invalid name \"\", {rule}\n\n")),
        (&long, format!("invalid node pool {long:?}: 1 error occurred:\n\t* invalid name {long:?}, {rule}\n\n")),
        ("all", "modifying node pool \"all\" is not allowed".to_owned()),
        ("default", "modifying node pool \"default\" is not allowed".to_owned()),
    ] {
        let mut world = World::new();
        let came = world.call_as("", "NodePool.UpsertNodePools", &named(name));
        assert_eq!(came.error(), format!("RPC Error:: 400,{error}"));
        assert!(world.written.is_empty());
    }
    let mut world = World::new();
    let none = world.call_as("", "NodePool.UpsertNodePools", &[]);
    assert_eq!(none.error(), "RPC Error:: 400,must specify at least one node pool");
    for (names, error) in [
        (&[][..], "RPC Error:: 400,must specify at least one node pool to delete"),
        (&[""], "RPC Error:: 400,node pool name is empty"),
        (&["default"], "deleting node pool \"default\" is not allowed"),
    ] {
        assert_eq!(world.call_as("", "NodePool.DeleteNodePools", &[("Names", list_of(names))]).error(), error);
    }
}

#[test]
fn node_pool_capabilities_grant_only_their_operation() {
    let mut world = World::with_acls();
    let rules = |words: &str| format!("node_pool \"gpu*\" {{\n capabilities = [{words}]\n}}\n");
    let writes = world.token_with(1, &rules("\"write\""));
    let deletes = world.token_with(2, &rules("\"delete\""));
    let remove = [("Names", list_of(&["gpu"]))];
    assert_eq!(world.call_as(&deletes, "NodePool.UpsertNodePools", &named("gpu")).error(), DENIED);
    assert_eq!(world.call_as(&writes, "NodePool.UpsertNodePools", &named("other")).error(), DENIED);
    world.call_as(&writes, "NodePool.UpsertNodePools", &named("gpu")).body::<GenericResponse>();
    assert_eq!(world.call_as(&writes, "NodePool.DeleteNodePools", &remove).error(), DENIED);
    assert!(names(&mut world, &writes).is_empty(), "writing is not reading");
    world.call_as(&deletes, "NodePool.DeleteNodePools", &remove).body::<GenericResponse>();
}
