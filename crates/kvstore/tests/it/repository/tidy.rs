//! Enforces the rules for source files that Clippy does not check, such as where certain
//! names may be used, module comments and the maximum length of a file.

use std::collections::BTreeMap;

use super::workspace::{assert_no_violations, crates, read, root, rust_files};

/// The files that may exceed the line limit, each with a reason.
const LONG_FILES: &[(&str, &str)] = &[];
const LINES_MAX: usize = 500;

/// Returns the relative path and content of every Rust file in this subdirectory of any crate.
fn sources(dir: &str) -> Vec<(String, String)> {
    let files = crates().into_iter().flat_map(|(path, _)| rust_files(&path.join(dir)));
    let sources: Vec<_> = files
        .map(|path| {
            (path.strip_prefix(root()).expect("under the root").display().to_string(), read(&path))
        })
        .collect();
    assert!(sources.len() > crates().len() / 2, "found only {} files under {dir}", sources.len());
    sources
}

/// Returns the lines of code that contain a substring. Comments and unit tests are exempt.
fn code_lines<'a>(source: &'a str, part: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let (mut previous, mut in_tests) = ("", false);
    let lines = (1..).zip(source.lines()).take_while(|(_, line)| *line != "#![cfg(test)]");
    lines.filter(move |&(_, line)| {
        // rustfmt indents everything in a module except its closing brace.
        let starts_tests =
            previous == "#[cfg(test)]" && line.starts_with("mod ") && line.ends_with('{');
        in_tests = starts_tests || (in_tests && line != "}");
        previous = line;
        !in_tests && !line.trim_start().starts_with("//") && line.contains(part)
    })
}

/// Counts the lines that are not blank, so that no limit discourages paragraphs.
fn count_filled<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.filter(|line| !line.trim().is_empty()).count()
}

#[test]
fn only_the_rocksdb_module_uses_the_rocksdb_crate() {
    let (mut violations, mut inside) = (Vec::new(), 0);
    for (path, source) in sources("src").into_iter().filter(|(path, _)| path.starts_with("crates/"))
    {
        // Skip `use crate::` statements, which import the local module of the same name. Unit tests
        // are not exempt from this rule.
        let statements = source.split(';').filter(|statement| !statement.contains("use crate::"));
        let lines = statements
            .flat_map(str::lines)
            .filter(|line| !line.trim_start().starts_with("//") && line.contains("rocksdb::"));
        if path.starts_with("crates/embedded/src/rocksdb/") {
            inside += lines.count();
        } else {
            violations.extend(lines.map(|line| format!("{path}: {line}")));
        }
    }
    assert!(inside > 0, "the search is broken, because the rocksdb module does use the crate");
    assert_no_violations(
        violations,
        "code outside the rocksdb module must use the StorageEngine trait",
    );
}

#[test]
fn only_backends_create_values_without_validation() {
    let backends = [
        "crates/types/",
        "crates/storage/",
        "crates/embedded/",
        "crates/cluster/",
        "crates/postgres/",
        // It writes stored documents back, either unchanged or after an edit that keeps them valid.
        "crates/structures/src/view/slots/mod.rs",
        "tools/conformance/",
    ];
    let mut violations = Vec::new();
    for (path, source) in sources("src")
        .into_iter()
        .filter(|(path, _)| !backends.iter().any(|dir| path.starts_with(dir)))
    {
        violations.extend(
            code_lines(&source, "Value::from_stored")
                .map(|(at, line)| format!("{path}:{at}: {line}")),
        );
    }
    assert_no_violations(
        violations,
        "values from clients must be validated with Value::new or Value::json",
    );
}

#[test]
fn every_file_has_a_module_comment() {
    let mut violations: Vec<_> = sources("src")
        .into_iter()
        .filter(|(_, source)| !source.starts_with("//! "))
        .map(|(path, _)| path)
        .collect();
    violations.extend(
        sources("tests")
            .into_iter()
            .filter(|(_, source)| !source.starts_with("//! "))
            .map(|(path, _)| path),
    );
    assert_no_violations(violations, "files that do not start with a module comment");
}

#[test]
fn files_stay_short() {
    let exempt: BTreeMap<_, _> = LONG_FILES.iter().copied().collect();
    let long: BTreeMap<_, _> = sources("src")
        .into_iter()
        .map(|(path, source)| (path, count_filled(source.lines())))
        .filter(|(_, lines)| *lines > LINES_MAX)
        .collect();
    assert_no_violations(
        long.iter()
            .filter(|(path, _)| !exempt.contains_key(path.as_str()))
            .map(|(path, lines)| format!("{path}: {lines} lines"))
            .collect(),
        "files that are too long and must be split",
    );
    assert_no_violations(
        exempt.keys().filter(|path| !long.contains_key(**path)).map(ToString::to_string).collect(),
        "unnecessary entries in LONG_FILES",
    );
}

#[test]
fn only_inline_test_modules_are_exempt_from_the_rules() {
    let source =
        "#[cfg(test)]\nmod tests;\nuse x;\n#[cfg(test)]\nmod more {\n    use x;\n}\nuse x;";
    assert_eq!(Vec::from_iter(code_lines(source, "use x")), [(3, "use x;"), (8, "use x;")]);
}
