//! No two files of a crate need each other, by whatever detour: a reader can take the files one after the other, from the bottom up.
//!
//! An arrow leads from a file to the one that defines what it names. Re-exports are looked through, and tests do not count.

#![expect(
    clippy::indexing_slicing,
    reason = "paths are cut where their length was looked at, and every module has arrows"
)]

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use syn::{
    Attribute, ItemMod, ItemUse, UseTree, Visibility,
    visit::{self, Visit},
};

/// A module's path from the root of its crate; a name in it may follow.
type Names = Vec<String>;

/// What a file names within its crate.
#[derive(Default)]
struct Named {
    module: Names,
    paths: Vec<Names>,
    /// What it passes on, by its name there.
    reexports: BTreeMap<String, Names>,
}

impl Named {
    /// The path from the crate's root. What another crate has is taken for something below this file, which has no such module.
    fn resolve(&self, path: &[String]) -> Option<Names> {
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

    fn flatten(&mut self, tree: &UseTree, before: &[String], is_passed_on: bool) {
        let (last, shown) = match tree {
            UseTree::Path(path) => {
                return self.flatten(
                    &path.tree,
                    &[before, &[path.ident.to_string()]].concat(),
                    is_passed_on,
                );
            }
            UseTree::Group(group) => {
                return group.items.iter().for_each(|tree| self.flatten(tree, before, is_passed_on));
            }
            UseTree::Name(name) => {
                (Some(name.ident.to_string()).filter(|name| name != "self"), name.ident.to_string())
            }
            UseTree::Rename(rename) => (Some(rename.ident.to_string()), rename.rename.to_string()),
            UseTree::Glob(_) => (None, String::new()),
        };
        let Some(path) =
            self.resolve(&[before, &last.map_or_else(Vec::new, |last| vec![last])].concat())
        else {
            return;
        };
        if is_passed_on {
            self.reexports.insert(shown, path);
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

impl<'ast> Visit<'ast> for Named {
    fn visit_item_mod(&mut self, module: &'ast ItemMod) {
        if !is_for_tests(&module.attrs) {
            visit::visit_item_mod(self, module);
        }
    }

    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        self.flatten(&item.tree, &[], !matches!(item.vis, Visibility::Inherited));
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let names: Names = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        if names.len() > 1 {
            self.paths.extend(self.resolve(&names));
        }
        visit::visit_path(self, path);
    }
}

/// The files of a crate, by their modules.
struct Files(BTreeMap<Names, Named>);

impl Files {
    fn read(folder: &Path) -> Self {
        let mut files = BTreeMap::new();
        for path in super::tidy::rust_files(folder) {
            let relative = path.strip_prefix(folder).expect("below the folder").with_extension("");
            let mut module: Names =
                relative.iter().map(|part| part.to_string_lossy().into_owned()).collect();
            if module.iter().any(|part| part == "tests" || part.ends_with("_tests")) {
                continue;
            }
            module.pop_if(|last| ["mod", "lib", "main"].contains(&last.as_str()));
            let source =
                syn::parse_file(&std::fs::read_to_string(&path).expect("a file")).expect("Rust");
            let mut named = Named { module: module.clone(), ..Named::default() };
            named.visit_file(&source);
            files.insert(module, named);
        }
        Self(files)
    }

    /// The module that defines what a path names.
    fn defining(&self, path: &[String], detours: usize) -> Option<&Names> {
        let depth = (0..=path.len()).rev().find(|depth| self.0.contains_key(&path[..*depth]))?;
        let (module, named) = self.0.get_key_value(&path[..depth])?;
        match path.get(depth).and_then(|name| named.reexports.get(name)) {
            Some(elsewhere) if detours > 0 => {
                self.defining(&[elsewhere, &path[depth + 1..]].concat(), detours - 1)
            }
            _ => Some(module),
        }
    }

    fn arrows(&self) -> BTreeMap<&Names, BTreeSet<&Names>> {
        let from = |(module, named): (_, &Named)| {
            // What another crate has begins with its name, which no module here has: it would lead to the file itself, or to the root.
            let to = named
                .paths
                .iter()
                .filter_map(|path| self.defining(path, 5))
                .filter(|to| *to != module && !to.is_empty());
            (module, to.collect())
        };
        self.0.iter().map(from).collect()
    }
}

/// All that can be reached from a module.
fn reached<'a>(
    arrows: &BTreeMap<&'a Names, BTreeSet<&'a Names>>,
    from: &'a Names,
) -> BTreeSet<&'a Names> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        next.extend(arrows[module].iter().copied().filter(|to| reached.insert(*to)));
    }
    reached
}

#[test]
fn no_files_need_each_other() {
    let (mut rings, mut count) = (BTreeSet::new(), 0);
    for (folder, _) in super::tidy::crates() {
        let name = folder.file_name().expect("a name").to_string_lossy();
        let files = Files::read(&folder.join("src"));
        let arrows = files.arrows();
        count += arrows.values().map(BTreeSet::len).sum::<usize>();
        let reach: BTreeMap<_, _> =
            arrows.keys().map(|module| (*module, reached(&arrows, module))).collect();
        for (module, reached) in reach.iter().filter(|(module, reached)| reached.contains(*module))
        {
            let ring: Vec<_> = reached
                .iter()
                .filter(|other| reach[*other].contains(module))
                .map(|other| other.join("/"))
                .collect();
            rings.insert(format!("{name}: {}", ring.join(", ")));
        }
    }
    assert!(count > 800, "the search is broken: it found only {count} arrows");
    assert!(
        rings.is_empty(),
        "files that need each other; move what both need into a file of its own:\n  {}",
        Vec::from_iter(rings).join("\n  ")
    );
}
