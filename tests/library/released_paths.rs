//! Names every public Rust path of the released versions, so that removing one fails to compile.
//!
//! `tests/released/list_paths` generates the list. To move or rename a listed item, leave an alias in its layer's
//! `compat.rs`.

#![allow(unused_imports, unused_qualifications)]

/// Imports the named items of a module, or the named variants of an enum.
macro_rules! items {
    ($parent:path; $($name:ident)*) => {{
        use $parent as parent;
        use parent::{$($name as _),*};
    }};
}

/// Reads the named fields of a struct.
macro_rules! fields {
    ($owner:ty; $($name:tt)*) => {
        let _ = |value: &$owner| {
            $(let _ = &value.$name;)*
        };
    };
}

/// Refers to the named methods and associated constants of a type.
macro_rules! methods {
    ($owner:ty; $($name:ident)*) => {
        $(let _ = <$owner>::$name;)*
    };
}

const _: fn() = || include!("../released/paths.in");
const _: fn() = || include!("../released/earlier_paths.in");

#[test]
fn the_list_of_paths_is_that_of_the_latest_release() {
    let commit = include_str!("../released/commit").trim();
    let heading = include_str!("../released/paths.in").lines().next().unwrap();
    assert!(heading.contains(commit), "run tests/released/list_paths for {commit}");
}
