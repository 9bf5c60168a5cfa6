//! Checks that the files of each crate have no dependency cycles, so that they can be read one at a
//! time from the bottom up.
//!
//! A file depends on every file that defines an item that it uses, and on every file whose
//! re-export it imports the item through. Re-exporting an item is not a use of it, so a file that
//! only re-exports is never part of a cycle. The crate root and test code are ignored.

#![expect(
    clippy::indexing_slicing,
    reason = "paths are sliced only after a length check, and every module is in the graph"
)]

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use syn::{
    Attribute, ItemMod, ItemUse, UseTree, Visibility,
    visit::{self, Visit},
};

/// A module path relative to the crate root, optionally followed by an item name.
type ModulePath = Vec<String>;

/// The paths that one file refers to within its crate.
#[derive(Default)]
struct FileReferences {
    module: ModulePath,
    paths: Vec<ModulePath>,
    /// The file's re-exports, keyed by their exported names.
    reexports: BTreeMap<String, ModulePath>,
}

impl FileReferences {
    /// Converts a path as written in this file to a path from the crate root. A path into another
    /// crate is treated as a child of this module, which is harmless because no such module exists.
    fn resolve(&self, path: &[String]) -> Option<ModulePath> {
        let supers = path.iter().take_while(|name| *name == "super").count();
        match path.first()?.as_str() {
            "crate" => Some(path[1..].to_vec()),
            "self" => Some([&self.module[..], &path[1..]].concat()),
            "super" => Some(
                [&self.module[..self.module.len().saturating_sub(supers)], &path[supers..]]
                    .concat(),
            ),
            _ => Some([&self.module[..], path].concat()),
        }
    }

    fn flatten(&mut self, tree: &UseTree, prefix: &[String], is_reexport: bool) {
        let (last, exported_name) = match tree {
            UseTree::Path(path) => {
                return self.flatten(
                    &path.tree,
                    &[prefix, &[path.ident.to_string()]].concat(),
                    is_reexport,
                );
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.flatten(tree, prefix, is_reexport));
            }
            UseTree::Name(name) => {
                (Some(name.ident.to_string()).filter(|name| name != "self"), name.ident.to_string())
            }
            UseTree::Rename(rename) => (Some(rename.ident.to_string()), rename.rename.to_string()),
            UseTree::Glob(_) => (None, String::new()),
        };
        let Some(path) =
            self.resolve(&[prefix, &last.map_or_else(Vec::new, |last| vec![last])].concat())
        else {
            return;
        };
        if is_reexport {
            self.reexports.insert(exported_name, path);
        } else {
            self.paths.push(path);
        }
    }
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg")
            && attribute.parse_args::<syn::Ident>().is_ok_and(|on| on == "test")
    })
}

impl<'ast> Visit<'ast> for FileReferences {
    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if !is_for_tests(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        self.flatten(&item.tree, &[], !matches!(item.vis, Visibility::Inherited));
    }

    /// The arguments of a macro are not parsed, so search their text for paths.
    fn visit_macro(&mut self, call: &'ast syn::Macro) {
        let text = call.tokens.to_string().replace(" :: ", "::");
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        for path in words.filter(|word| word.contains("::")) {
            self.paths.extend(self.resolve(&Vec::from_iter(path.split("::").map(str::to_owned))));
        }
        visit::visit_macro(self, call);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: ModulePath =
            path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if names.len() > 1 {
            self.paths.extend(self.resolve(&names));
        }
        visit::visit_path(self, path);
    }
}

/// The files of a crate, keyed by module path.
struct CrateFiles(BTreeMap<ModulePath, FileReferences>);

impl CrateFiles {
    fn read(dir: &Path) -> Self {
        let mut files = BTreeMap::new();
        for path in super::workspace::rust_files(dir) {
            let relative = path
                .strip_prefix(dir)
                .expect("the file is inside the directory")
                .with_extension("");
            let mut module: ModulePath =
                relative.iter().map(|part| part.to_string_lossy().into_owned()).collect();
            if module.iter().any(|part| part == "tests" || part.ends_with("_tests")) {
                continue;
            }
            module.pop_if(|last| ["mod", "lib", "main"].contains(&last.as_str()));
            let source =
                syn::parse_file(&std::fs::read_to_string(&path).expect("a file")).expect("Rust");
            let mut references =
                FileReferences { module: module.clone(), ..FileReferences::default() };
            references.visit_file(&source);
            files.insert(module, references);
        }
        Self(files)
    }

    /// Returns the module that defines the item at `path` and the modules that re-export it on the
    /// way, following at most `max_reexports` re-exports.
    fn providers(&self, path: &[String], max_reexports: usize) -> Vec<&ModulePath> {
        let deepest = (0..=path.len()).rev().find_map(|depth| self.0.get_key_value(&path[..depth]));
        let Some((module, references)) = deepest else { return Vec::new() };
        let mut providers = vec![module];
        if let Some((name, rest)) = path[module.len()..].split_first()
            && let Some(target) = references.reexports.get(name)
            && max_reexports > 0
        {
            providers.extend(self.providers(&[target, rest].concat(), max_reexports - 1));
        }
        providers
    }

    fn dependencies(&self) -> BTreeMap<&ModulePath, BTreeSet<&ModulePath>> {
        let from = |(module, references): (_, &FileReferences)| {
            // A path into another crate matches no module here, so it resolves to this file or to
            // the crate root. Ignore both.
            let to = references
                .paths
                .iter()
                .flat_map(|path| self.providers(path, 5))
                .filter(|to| *to != module && !to.is_empty());
            (module, to.collect())
        };
        self.0.iter().map(from).collect()
    }
}

/// Returns all modules that are reachable from `from`.
fn reachable<'a>(
    dependencies: &BTreeMap<&'a ModulePath, BTreeSet<&'a ModulePath>>,
    from: &'a ModulePath,
) -> BTreeSet<&'a ModulePath> {
    let (mut reachable, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(dependencies[module].iter().copied().filter(|to| reachable.insert(*to)));
    }
    reachable
}

/// Lists the files of each cycle.
fn find_cycles(dependencies: &BTreeMap<&ModulePath, BTreeSet<&ModulePath>>) -> BTreeSet<String> {
    let reach: BTreeMap<_, _> =
        dependencies.keys().map(|module| (*module, reachable(dependencies, module))).collect();
    let cyclic = reach.iter().filter(|(module, reached)| reached.contains(*module));
    cyclic
        .map(|(module, reached)| {
            let members = reached.iter().filter(|other| reach[*other].contains(module));
            Vec::from_iter(members.map(|other| other.join("/"))).join(", ")
        })
        .collect()
}

#[test]
fn cycle_through_a_reexport_and_a_macro_is_found() {
    let dir = tempfile::tempdir().expect("a directory");
    let write = |name, source| std::fs::write(dir.path().join(name), source).expect("a file");
    let cycles = || Vec::from_iter(find_cycles(&CrateFiles::read(dir.path()).dependencies()));
    write("tier.rs", "pub struct Tier;");
    write("engine.rs", "table! { crate::feed::Feed } pub use crate::tier::Tier;");
    write("feed.rs", "use crate::engine::Tier; pub struct Feed;");
    assert_eq!(cycles(), ["engine, feed"]);
    write("feed.rs", "use crate::tier::Tier; pub struct Feed;");
    assert_eq!(cycles(), [""; 0]);
}

#[test]
fn files_have_no_dependency_cycles() {
    let (mut cycles, mut count) = (BTreeSet::new(), 0);
    for (dir, _) in super::workspace::crates() {
        let name = dir.file_name().expect("a name").to_string_lossy();
        let files = CrateFiles::read(&dir.join("src"));
        let dependencies = files.dependencies();
        count += dependencies.values().map(BTreeSet::len).sum::<usize>();
        cycles.extend(find_cycles(&dependencies).iter().map(|cycle| format!("{name}: {cycle}")));
    }
    assert!(count > 800, "the analysis is broken, because it found only {count} dependencies");
    assert!(
        cycles.is_empty(),
        "these files form dependency cycles; move the code that they share into a separate \
         file:\n  {}",
        Vec::from_iter(cycles).join("\n  ")
    );
}
