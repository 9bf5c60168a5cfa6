//! Checks that links in Markdown pages point to existing files and headings.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use super::workspace::{assert_no_violations, read, root};

/// Returns the Markdown files under a directory, except for build output and dependencies.
fn pages(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let entry = entry.expect("an entry");
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if name.starts_with('.') || ["target", "node_modules"].contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().expect("a file type").is_dir() {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// Returns the lines outside fenced code blocks.
fn prose_lines(page: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    page.lines().filter(move |line| {
        is_code ^= line.trim_start().starts_with("```");
        !is_code
    })
}

/// Returns the anchors that GitHub generates for the headings of a page.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose_lines(page).filter(|line| line.starts_with('#')) {
        let Some(heading) = line.trim_start_matches('#').strip_prefix(' ') else { continue };
        let mut base = heading.trim().to_lowercase().replace(' ', "-");
        base.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        // A repeated heading gets a numeric suffix.
        let (mut anchor, mut repeats) = (base.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{base}-{repeats}");
        }
    }
    anchors
}

/// Returns the targets of the inline links and the link definition in a line.
fn link_targets(line: &str) -> impl Iterator<Item = &str> {
    let definition = line.strip_prefix('[').and_then(|rest| Some(rest.split_once("]: ")?.1));
    line.split("](").skip(1).chain(definition).filter_map(|rest| rest.split([')', ' ']).next())
}

/// Returns whether a relative link on the page at `path` leads to a file, and to its heading if the
/// link names one.
fn resolves(path: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let linked = if file.is_empty() { path.to_owned() } else { path.with_file_name(file) };
    if anchor.is_empty() {
        return linked.exists();
    }

    let page = if linked.is_dir() { linked.join("README.md") } else { linked };
    page.is_file() && anchors(&read(&page)).contains(anchor)
}

#[test]
fn relative_links_point_to_existing_files_and_headings() {
    let (mut violations, mut checked) = (Vec::new(), 0);
    for path in pages(&root()) {
        let page = read(&path);
        let targets = prose_lines(&page).flat_map(link_targets);
        for target in targets.filter(|target| !target.contains("://") && !target.starts_with('/')) {
            checked += 1;
            if !resolves(&path, target) {
                violations.push(format!("{}: {target}", path.display()));
            }
        }
    }
    assert!(checked > 20, "the search is broken, because it found only {checked} links");
    assert_no_violations(violations, "links to a file or heading that does not exist");
}

#[test]
fn broken_links_are_recognized() {
    let page = root().join("docs/releases.md");
    for (target, expected) in [
        ("../README.md", true),
        ("../examples", true),
        ("../README.md#quick-start", true),
        ("#versioning-policy", true),
        ("missing.md", false),
        ("missing.png", false),
        ("missing.md#quick-start", false),
        ("../README.md#missing", false),
    ] {
        assert_eq!(resolves(&page, target), expected, "{target}");
    }
}
