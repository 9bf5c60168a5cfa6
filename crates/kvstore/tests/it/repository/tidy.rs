//! Enforces the rules for source files that the compiler does not check, such as where certain
//! names may be used, module comments and the maximum length of files and functions.

use std::collections::BTreeMap;

use super::workspace::{assert_no_violations, crates, read, root, rust_files};

const MAY_READ_ENVIRONMENT: &[&str] = &["crates/kvstore/", "tools/"];
/// The crates that contain storage backends, each of which has an `open.rs`.
const BACKEND_CRATES: [&str; 3] = ["crates/embedded", "crates/cluster", "crates/postgres"];

/// The files that may exceed the line limit, each with a reason.
const LONG_FILES: &[(&str, &str)] = &[];
const LINES_MAX: usize = 500;
const FUNCTION_LINES_MAX: usize = 80;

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

/// Returns whether `part` occurs at the start of a name. For example, `rocksdb::` does not match
/// `linked_rocksdb::`.
fn contains_at_name_start(line: &str, part: &str) -> bool {
    let is_name_char = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(part)
        .any(|(at, _)| line.get(..at).is_some_and(|before| !before.ends_with(is_name_char)))
}

/// Counts the lines that are not blank, so that no limit discourages paragraphs.
fn count_filled<'a>(lines: impl Iterator<Item = &'a str>) -> usize {
    lines.filter(|line| !line.trim().is_empty()).count()
}

/// Returns the first line's number and the body's length for each function outside unit tests. This
/// relies on rustfmt, which indents a function's closing brace like its signature.
fn function_lengths(source: &str) -> Vec<(usize, usize)> {
    let mut lengths = Vec::new();
    for (number, line) in code_lines(source, "fn ") {
        let Some((qualifiers, _)) = line.split_once("fn ") else { continue };
        let is_qualifier = |word: &str| word.starts_with("pub") || word.ends_with(')');
        if !qualifiers.split_whitespace().all(|w| is_qualifier(w) || w == "const" || w == "async") {
            continue;
        }

        let mut lines = source.lines().skip(number - 1);
        let signature_end = lines.find(|line| line.ends_with(['{', '}', ';']));
        if signature_end.is_some_and(|line| line.ends_with('{')) {
            let indentation = line.len() - line.trim_start().len();
            let closing_brace = format!("{}}}", " ".repeat(indentation));
            lengths.push((number, count_filled(lines.take_while(|line| *line != closing_brace))));
        }
    }
    lengths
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
fn only_the_binary_and_the_tools_read_the_environment() {
    let mut violations = Vec::new();
    for (path, source) in sources("src") {
        if MAY_READ_ENVIRONMENT.iter().any(|dir| path.starts_with(dir)) {
            continue;
        }
        for part in ["std::env", "env::var", "env::args"] {
            violations
                .extend(code_lines(&source, part).map(|(at, line)| format!("{path}:{at}: {line}")));
        }
    }
    assert_no_violations(violations, "only the binary and the tools may read the environment");
}

#[test]
fn within_the_binary_only_the_settings_read_the_environment() {
    let mut violations = Vec::new();
    for (path, source) in sources("src") {
        if path.starts_with("crates/kvstore/") && !path.starts_with("crates/kvstore/src/settings") {
            violations.extend(
                code_lines(&source, "std::env").map(|(at, line)| format!("{path}:{at}: {line}")),
            );
        }
    }
    assert_no_violations(violations, "only the settings module may read the environment");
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
        "crates/service/src/transactions/view/slots/mod.rs",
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
fn only_open_rs_files_refer_to_concrete_backends() {
    let mut violations = Vec::new();
    let mut references_in_open_rs = 0;
    for (path, source) in sources("src") {
        let backend = [
            "crates/embedded/src/rocksdb",
            "crates/embedded/src/engine/reference_model",
            "crates/postgres/src/database",
        ]
        .iter()
        .any(|own| path.starts_with(own));
        // Skip the backends themselves, unit tests, and the benchmark, which has unrelated modules
        // with the same names as the backends.
        if backend
            || path.starts_with("tools/bench/")
            || path.ends_with("/tests.rs")
            || path.contains("/tests/")
        {
            continue;
        }
        // This module only re-exports the engine for the cluster's `open.rs`.
        if path == "crates/embedded/src/replication.rs" {
            continue;
        }
        for part in [
            "RocksEngine",
            "RocksStorage",
            "MemoryEngine",
            "PostgresStore",
            "rocksdb::",
            "reference_model::",
        ] {
            let found = code_lines(&source, part)
                .filter(|(_, line)| contains_at_name_start(line, part))
                .map(|(at, line)| format!("{path}:{at}: {line}"));
            if BACKEND_CRATES.iter().any(|dir| path == format!("{dir}/src/open.rs")) {
                references_in_open_rs += found.count();
            } else {
                violations.extend(found);
            }
        }
    }
    assert!(
        references_in_open_rs > 0,
        "the search is broken, because open.rs does refer to the backends"
    );
    assert_no_violations(violations, "only open.rs may refer to a concrete backend");
}

#[test]
fn every_open_function_is_covered_by_tests() {
    let open = BACKEND_CRATES.map(|dir| read(&root().join(dir).join("src/open.rs"))).concat();
    let open_functions: Vec<_> = open
        .lines()
        .filter_map(|line| {
            line.trim()
                .replace("pub async fn", "pub fn")
                .strip_prefix("pub fn open_")?
                .split(['(', '<'])
                .next()
                .map(str::to_owned)
        })
        .collect();
    assert!(
        open_functions.len() >= 6,
        "found too few open functions in open.rs: {open_functions:?}"
    );
    let tests: String = BACKEND_CRATES
        .iter()
        .flat_map(|dir| rust_files(&root().join(dir).join("tests")))
        .map(|path| read(&path))
        .collect();
    assert_no_violations(
        open_functions
            .iter()
            .filter(|function| !tests.contains(&format!("open_{function}")))
            .map(ToString::to_string)
            .collect(),
        "open functions that no test calls",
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
fn functions_stay_short() {
    let mut violations = Vec::new();
    for (path, source) in sources("src") {
        let is_test = path.ends_with("tests.rs") || path.contains("/tests/");
        if is_test || !path.starts_with("crates/") {
            continue;
        }

        for (at, lines) in function_lengths(&source) {
            if lines > FUNCTION_LINES_MAX {
                violations.push(format!("{path}:{at}: {lines} lines"));
            }
        }
    }
    assert_no_violations(violations, "functions that are too long and must be split");
}

#[test]
fn blank_lines_do_not_count_toward_the_length_of_a_function() {
    let source =
        "fn a();\nimpl A {\n    pub(crate) async fn b(\n    ) {\n        x;\n\n        y\n    }\n}";
    assert_eq!(function_lengths(source), [(3, 2)]);
}

#[test]
fn only_inline_test_modules_are_exempt_from_the_rules() {
    let source =
        "#[cfg(test)]\nmod tests;\nuse x;\n#[cfg(test)]\nmod more {\n    use x;\n}\nuse x;";
    assert_eq!(Vec::from_iter(code_lines(source, "use x")), [(3, "use x;"), (8, "use x;")]);
}
