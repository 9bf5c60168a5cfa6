//! Compares the public API of the Rust client and `kvstore-types` with the lists of each release in
//! `tests/compat/rust-api`.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

const CRATES: [&str; 2] = ["kvstore-client", "kvstore-types"];

/// Lists the public items of both crates in the checkout at `root`, one per line.
fn public_items(root: &Path) -> String {
    let target = tempfile::tempdir().expect("a directory");
    let mut cargo = Command::new("cargo");
    cargo
        .args(["test", "--quiet", "--locked", "--offline", "--workspace", "--doc"])
        .current_dir(root);
    cargo
        .env("RUSTDOC", Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/rustdoc-json.sh"));
    assert!(cargo.env("JSON_DIR", target.path()).status().expect("Cargo starts").success());
    let list = |name: &str| {
        let json = target.path().join(format!("{}.json", name.replace('-', "_")));
        let api = public_api::Builder::from_rustdoc_json(json).omit_blanket_impls(true).build();
        api.expect("the public-api crate supports this version of rustdoc").to_string()
    };
    let is_unstable =
        |line: &&str| line.contains("::Freeze for") || line.contains("::UnsafeUnpin for");
    CRATES
        .map(list)
        .concat()
        .lines()
        .filter(|line| !is_unstable(line))
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Returns the items that were removed or changed, and the fields and variants that were added to
/// an exhaustive type.
fn breaks(released: &str, current: &str) -> Vec<String> {
    let [released, current] = [released, current].map(|list| list.lines().collect::<BTreeSet<_>>());
    let exhaustive: BTreeSet<_> = released
        .iter()
        .filter_map(|line| {
            ["pub struct ", "pub enum ", "pub "].iter().find_map(|start| path(line, start))
        })
        .collect();
    let added = current.difference(&released).filter(|line| {
        let owner = path(line, "pub ").and_then(|path| path.rsplit_once("::"));
        owner.is_some_and(|(owner, _)| exhaustive.contains(owner))
    });
    let removed = released.difference(&current).filter(|line| !line.contains(" !core::"));
    removed.map(|line| format!("- {line}")).chain(added.map(|line| format!("+ {line}"))).collect()
}

fn path<'a>(line: &'a str, start: &str) -> Option<&'a str> {
    line.strip_prefix(start)?.split([' ', '<', '(']).next()
}

/// With `LIST_RUST_API=CHECKOUT`, this first writes the list of that checkout to `new.txt`.
#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn released_rust_api_is_unchanged() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let lists = here.join("tests/compat/rust-api");
    if let Some(checkout) = std::env::var_os("LIST_RUST_API") {
        fs::write(lists.join("new.txt"), public_items(checkout.as_ref())).expect("writable");
    }
    let current = public_items(&here.join("../.."));
    for list in fs::read_dir(lists).expect("the lists") {
        let list = list.expect("a list").path();
        let found = breaks(&fs::read_to_string(&list).expect("readable"), &current);
        assert!(found.is_empty(), "the API of {} broke:\n{}", list.display(), found.join("\n"));
    }
}

#[test]
fn only_removals_and_additions_to_exhaustive_types_are_breaks() {
    let types = "pub struct a::S<'a>\npub enum a::E\n#[non_exhaustive] pub struct a::N\n";
    let released = format!("{types}pub fn a::old()");
    let current =
        format!("{types}pub a::S::f: u8\npub a::E::V(u8)\npub a::N::f: u8\npub fn a::S::new()");
    assert_eq!(
        breaks(&released, &current),
        ["- pub fn a::old()", "+ pub a::E::V(u8)", "+ pub a::S::f: u8"]
    );
}
