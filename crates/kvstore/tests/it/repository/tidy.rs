//! Enforces the source tree rules that the compiler does not check, such as the allowed
//! dependencies between crates, where certain names may be used, and module comments.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use figment::{
    Figment,
    providers::{Format, Toml},
};
use serde_json::Value;

/// The allowed dependencies between workspace crates. A new dependency needs a justification and an
/// entry here.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("kvstore-types", &[]),
    ("kvstore-tls", &[]),
    ("kvstore-net", &[]),
    ("kvstore-objects", &["kvstore-tls"]),
    ("kvstore-storage", &["kvstore-types"]),
    ("kvstore-embedded", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-cluster", &["kvstore-embedded", "kvstore-storage", "kvstore-types"]),
    ("kvstore-archive", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-postgres", &["kvstore-storage", "kvstore-tls", "kvstore-types"]),
    ("kvstore-service", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-api", &["kvstore-net", "kvstore-service", "kvstore-types"]),
    ("kvstore-resp", &["kvstore-net", "kvstore-service", "kvstore-types"]),
    ("kvstore-client", &["kvstore-tls", "kvstore-types"]),
    ("kvstore-transfer", &["kvstore-client", "kvstore-storage", "kvstore-tls", "kvstore-types"]),
    (
        "kvstore",
        &[
            "kvstore-api",
            "kvstore-archive",
            "kvstore-client",
            "kvstore-cluster",
            "kvstore-embedded",
            "kvstore-objects",
            "kvstore-postgres",
            "kvstore-resp",
            "kvstore-service",
            "kvstore-storage",
            "kvstore-tls",
            "kvstore-transfer",
            "kvstore-types",
        ],
    ),
    // The tools test and measure the server from the outside.
    ("kvstore-bench", &["kvstore-types", "kvstore-client", "kvstore-testkit"]),
    ("kvstore-torture", &["kvstore-types", "kvstore-client", "kvstore-testkit"]),
    (
        "kvstore-conformance",
        &["kvstore-embedded", "kvstore-storage", "kvstore-testkit", "kvstore-types"],
    ),
    ("kvstore-testkit", &[]),
    ("kvstore-models", &[]),
];
/// The additional dependencies that are only allowed in tests.
const ALLOWED_DEV_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("kvstore-net", &["kvstore-tls"]),
    ("kvstore-objects", &["kvstore-testkit"]),
    ("kvstore-embedded", &["kvstore-conformance", "kvstore-testkit"]),
    ("kvstore-cluster", &["kvstore-conformance", "kvstore-testkit"]),
    ("kvstore-postgres", &["kvstore-conformance", "kvstore-embedded", "kvstore-testkit"]),
    ("kvstore-archive", &["kvstore-embedded", "kvstore-testkit"]),
    ("kvstore-service", &["kvstore-embedded"]),
    ("kvstore-api", &["kvstore-embedded", "kvstore-storage"]),
    ("kvstore", &["kvstore-testkit"]),
];

const HTTP_CRATES: &[&str] = &[
    "axum",
    "axum-server",
    "http",
    "http-body",
    "http-body-util",
    "hyper",
    "hyper-util",
    "reqwest",
    "tower",
    "tower-http",
    "utoipa",
];
const MAY_USE_HTTP: &[&str] =
    &["kvstore-api", "kvstore-client", "kvstore-objects", "kvstore-bench", "kvstore-torture"];
const MAY_USE_ROCKSDB: &[&str] = &["kvstore-embedded"];
const MAY_READ_ENVIRONMENT: &[&str] = &["crates/kvstore/", "tools/"];
/// The crates that contain storage backends, each of which has an `open.rs`.
const DEPLOYMENTS: [&str; 3] = ["crates/embedded", "crates/cluster", "crates/postgres"];

/// The files that may exceed the line limit, each with a reason.
const LONG_FILES: &[(&str, &str)] = &[];
const LINES_MAX: usize = 400;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the workspace root")
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path)
        .map_err(|error| format!("{}: {error}", path.display()))
        .expect("a readable file")
}

fn manifest(path: &Path) -> Value {
    Figment::from(Toml::file_exact(path))
        .extract()
        .map_err(|error| format!("{}: {error}", path.display()))
        .expect("a manifest")
}

/// Returns the directory and manifest of every crate.
pub(crate) fn crates() -> Vec<(PathBuf, Value)> {
    let entries = ["crates", "tools"]
        .into_iter()
        .flat_map(|parent| std::fs::read_dir(root().join(parent)).expect("a directory of crates"));
    entries
        .map(|entry| entry.expect("an entry").path())
        .map(|dir| (dir.clone(), manifest(&dir.join("Cargo.toml"))))
        .collect()
}

fn name(manifest: &Value) -> &str {
    manifest.pointer("/package/name").and_then(Value::as_str).expect("a name")
}

fn dependencies<'a>(manifest: &'a Value, sections: &[&str]) -> BTreeSet<&'a str> {
    let tables = sections.iter().filter_map(|section| manifest.get(section)?.as_object());
    tables.flat_map(|table| table.keys().map(String::as_str)).collect()
}

const NORMAL: &[&str] = &["dependencies", "build-dependencies"];
const ALL: &[&str] = &["dependencies", "build-dependencies", "dev-dependencies"];

/// Returns all Rust files under a directory.
pub(crate) fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let paths = entries.map(|entry| entry.expect("an entry").path());
    let files = paths.flat_map(|path| if path.is_dir() { rust_files(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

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

#[track_caller]
fn assert_no_violations(violations: Vec<String>, rule: &str) {
    assert!(violations.is_empty(), "{rule}:\n  {}", violations.join("\n  "));
}

/// Returns the lines of code that contain a substring. Comments and unit tests are exempt.
fn code_lines<'a>(source: &'a str, part: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let code = source
        .lines()
        .enumerate()
        .take_while(|(_, line)| !matches!(line.trim(), "#[cfg(test)]" | "#![cfg(test)]"));
    code.filter(move |(_, line)| !line.trim_start().starts_with("//") && line.contains(part))
        .map(|(at, line)| (at + 1, line))
}

#[test]
fn crates_have_only_allowed_dependencies() {
    let allowed_by_crate: BTreeMap<_, _> = ALLOWED_DEPENDENCIES.iter().copied().collect();
    let mut violations = Vec::new();
    for (_, manifest) in crates() {
        let name = name(&manifest);
        let Some(allowed) = allowed_by_crate.get(name) else {
            violations.push(format!("{name} has no entry in ALLOWED_DEPENDENCIES"));
            continue;
        };
        let in_tests = ALLOWED_DEV_DEPENDENCIES
            .iter()
            .find(|(from, _)| *from == name)
            .map_or(&[][..], |(_, to)| to);
        for (sections, permitted) in
            [(NORMAL, allowed.to_vec()), (ALL, [allowed, in_tests].concat())]
        {
            for dependency in dependencies(&manifest, sections)
                .into_iter()
                .filter(|to| allowed_by_crate.contains_key(to))
            {
                if !permitted.contains(&dependency) {
                    violations.push(format!("{name} -> {dependency} ({sections:?})"));
                }
            }
        }
    }
    assert_no_violations(violations, "dependencies that the architecture does not allow");
}

#[test]
fn only_the_api_the_clients_and_the_tools_depend_on_http() {
    let mut violations = Vec::new();
    for (_, manifest) in crates() {
        let http = dependencies(&manifest, ALL)
            .into_iter()
            .filter(|to| HTTP_CRATES.contains(to))
            .collect::<Vec<_>>();
        if !MAY_USE_HTTP.contains(&name(&manifest)) && !http.is_empty() {
            violations.push(format!("{} depends on {http:?}", name(&manifest)));
        }
    }
    assert_no_violations(
        violations,
        "only the api, client and objects crates and the tools may depend on HTTP crates",
    );
}

#[test]
fn only_the_embedded_store_depends_on_rocksdb() {
    let dependents: Vec<_> = crates()
        .iter()
        .filter(|(_, manifest)| dependencies(manifest, ALL).contains("rocksdb"))
        .map(|(_, manifest)| name(manifest).to_owned())
        .collect();
    assert!(
        dependents.contains(&"kvstore-embedded".to_owned()),
        "the search is broken, because the embedded crate does depend on rocksdb"
    );
    assert_no_violations(
        dependents.into_iter().filter(|name| !MAY_USE_ROCKSDB.contains(&name.as_str())).collect(),
        "only the embedded crate may depend on RocksDB",
    );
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
fn only_open_refers_to_concrete_backends() {
    let mut violations = Vec::new();
    let mut opened = 0;
    for (path, source) in sources("src") {
        let backend = [
            "crates/embedded/src/rocksdb",
            "crates/embedded/src/memory",
            "crates/postgres/src/database",
        ]
        .iter()
        .any(|own| path.starts_with(own));
        // The benchmark has unrelated modules with these names, and unit tests are exempt.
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
            "memory::",
        ] {
            let found = code_lines(&source, part).map(|(at, line)| format!("{path}:{at}: {line}"));
            if DEPLOYMENTS.iter().any(|dir| path == format!("{dir}/src/open.rs")) {
                opened += found.count();
            } else {
                violations.extend(found);
            }
        }
    }
    assert!(opened > 0, "the search is broken, because open.rs does refer to the backends");
    assert_no_violations(violations, "only open.rs may refer to a concrete backend");
}

#[test]
fn every_open_function_is_covered_by_tests() {
    let open = DEPLOYMENTS.map(|dir| read(&root().join(dir).join("src/open.rs"))).concat();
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
    let tests: String = DEPLOYMENTS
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
        .map(|(path, source)| (path, source.lines().count()))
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
fn every_crate_inherits_the_workspace_lints() {
    let lax = crates().into_iter().filter(|(_, manifest)| manifest["lints"]["workspace"] != true);
    assert_no_violations(
        lax.map(|(path, _)| path.display().to_string()).collect(),
        "crates without [lints] workspace = true",
    );
}

#[test]
fn one_function_decides_outcomes() {
    let mut violations = Vec::new();
    let mut definitions = 0;
    for (path, source) in sources("src") {
        for (at, line) in code_lines(&source, "pub fn evaluate<") {
            definitions += 1;
            if path != "crates/types/src/evaluate.rs" {
                violations.push(format!("{path}:{at}: {line}"));
            }
        }
    }
    assert_eq!(definitions, 1, "expected one function named evaluate");
    assert_no_violations(
        violations,
        "only types/src/evaluate.rs may decide the outcome of a write",
    );
}

/// Returns all files under a directory.
fn files(dir: &Path) -> Vec<PathBuf> {
    let paths =
        std::fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The web pages must work offline and must not contact third parties, so they may not refer to any
/// external host.
#[test]
fn served_files_refer_to_no_external_host() {
    let web = root().join("crates/api/web");
    let (mut violations, mut seen) = (Vec::new(), 0);
    for path in files(&web) {
        let relative_path =
            path.strip_prefix(root()).expect("under the root").display().to_string();
        let kind = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if !matches!(kind, "html" | "css" | "js" | "svg") {
            continue;
        }
        seen += 1;
        let text = read(&path);
        if relative_path.contains("/vendor/") {
            // Vendored bundles contain URLs of standards and manuals, so only look for patterns
            // that load resources. The browser test checks the actual requests.
            for part in [
                "cdn.",
                "fonts.googleapis",
                "@import",
                "url(http",
                "url(//",
                "navigator.sendBeacon",
            ] {
                violations.extend(text.contains(part).then(|| format!("{relative_path}: {part}")));
            }
        } else {
            let text = text.replace("http://www.w3.org/2000/svg", "");
            let has_url = |scheme: &str| {
                text.split(scheme)
                    .skip(1)
                    .any(|rest| rest.starts_with(|first: char| first.is_ascii_alphanumeric()))
            };
            violations.extend(
                ["http://", "https://", "=\"//", "url(//"]
                    .iter()
                    .filter(|part| has_url(part))
                    .map(|part| format!("{relative_path}: {part}")),
            );
        }
    }
    assert!(seen >= 10, "the search is broken, because it found only {seen} files");
    assert_no_violations(violations, "files that refer to an external host");
}

#[test]
fn vendored_files_have_a_license_and_a_documented_version() {
    let script = read(&root().join("scripts/refresh-web-vendor.sh"));
    let vendor = root().join("crates/api/web/vendor");
    let readme = read(&vendor.join("README.md"));
    for (variable, dir, name) in [
        ("swagger_ui", "swagger-ui", "Swagger UI"),
        ("redoc", "redoc", "ReDoc"),
        ("htm", "preact", "htm"),
    ] {
        let version = script
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{variable}=")))
            .expect("a pinned version");
        assert!(
            readme.contains(&format!("{name} {version} ")),
            "vendor/README.md does not list {name} {version}"
        );
        assert!(vendor.join(dir).join("LICENSE").is_file(), "{dir} has no license");
    }
    let dirs = std::fs::read_dir(&vendor)
        .expect("a directory")
        .filter(|entry| entry.as_ref().is_ok_and(|entry| entry.path().is_dir()));
    assert_eq!(dirs.count(), 3, "there is a vendored directory that this test does not cover");
    assert_no_violations(
        files(&vendor)
            .iter()
            .filter(|path| path.extension().is_some_and(|kind| kind == "map"))
            .map(|path| path.display().to_string())
            .collect(),
        "source maps must not be shipped",
    );
}
