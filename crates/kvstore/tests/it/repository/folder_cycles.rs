//! Checks that sibling folders have no dependency cycles, so that they can be read one at a time from
//! the bottom up. The files within a folder may depend on each other.
//!
//! A folder depends on every folder that defines an item that it uses, and on every folder whose
//! re-export it imports the item through. Re-exporting an item is not a use of it. Test code is
//! ignored.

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

/// The cycles that only a change of design would remove. Do not add to this list.
const KNOWN_CYCLES: [&str; 2] = [
    // The committer freezes the store clock, and the sweeper submits its deletions to the committer.
    "embedded: commit, expiry",
    // The tests of each kind reuse the loads and the deployments of the others.
    "torture: cluster, model, queues",
];

/// A module path relative to the crate root, optionally followed by an item name.
type ModulePath = Vec<String>;

/// The paths that one file refers to within its crate.
#[derive(Default)]
struct FileReferences {
    module: ModulePath,
    is_folder: bool,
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
            let is_folder = path.ends_with("mod.rs");
            module.pop_if(|last| ["mod", "lib", "main"].contains(&last.as_str()));
            let source =
                syn::parse_file(&std::fs::read_to_string(&path).expect("a file")).expect("Rust");
            let mut references =
                FileReferences { module: module.clone(), is_folder, ..FileReferences::default() };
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

    /// Returns the two sibling folders that contain these modules, if there are such folders.
    fn sibling_folders(&self, from: &[String], to: &[String]) -> Option<[&ModulePath; 2]> {
        let depth = from.iter().zip(to).position(|(from, to)| from != to)?;
        let folder = |module: &[String]| {
            let (path, references) = self.0.get_key_value(&module[..=depth])?;
            references.is_folder.then_some(path)
        };
        Some([folder(from)?, folder(to)?])
    }

    /// Returns the sibling folders on which each folder depends.
    fn dependencies(&self) -> BTreeMap<&ModulePath, BTreeSet<&ModulePath>> {
        let mut dependencies = BTreeMap::<_, BTreeSet<_>>::new();
        for (module, references) in &self.0 {
            for provider in references.paths.iter().flat_map(|path| self.providers(path, 5)) {
                if let Some([from, to]) = self.sibling_folders(module, provider) {
                    dependencies.entry(from).or_default().insert(to);
                    dependencies.entry(to).or_default();
                }
            }
        }
        dependencies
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

/// Lists the folders of each cycle.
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
    let write = |name: &str, source| {
        let path = dir.path().join(name);
        std::fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
        std::fs::write(path, source).expect("a file");
    };
    let cycles = || Vec::from_iter(find_cycles(&CrateFiles::read(dir.path()).dependencies()));

    write("tier/mod.rs", "pub struct Tier;");
    write("engine/mod.rs", "table! { crate::feed::page::Page } pub use crate::tier::Tier;");
    write("feed/mod.rs", "use self::page::Page; pub struct Feed;");
    write("feed/page.rs", "use crate::engine::Tier; pub struct Page;");
    assert_eq!(cycles(), ["engine, feed"]);

    write("feed/page.rs", "use crate::{feed::Feed, tier::Tier}; pub struct Page;");
    assert_eq!(cycles(), [""; 0]);
}

#[test]
fn sibling_folders_have_no_new_dependency_cycles() {
    let mut cycles = BTreeSet::new();
    for (dir, _) in super::workspace::crates() {
        let name = dir.file_name().expect("a name").to_string_lossy();
        let files = CrateFiles::read(&dir.join("src"));
        let found = find_cycles(&files.dependencies());
        cycles.extend(found.iter().map(|cycle| format!("{name}: {cycle}")));
    }

    assert_eq!(
        Vec::from_iter(cycles),
        KNOWN_CYCLES,
        "move the code that the folders of a new cycle share, or remove a resolved cycle from the list"
    );
}
