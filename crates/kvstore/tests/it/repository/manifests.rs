//! Checks the manifests of all crates for allowed dependencies and inherited lints.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::workspace::{assert_no_violations, crates};

/// The allowed dependencies between workspace crates. A new dependency needs a justification and an
/// entry here.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("kvstore-types", &[]),
    ("kvstore-text", &[]),
    ("kvstore-tls", &["kvstore-text"]),
    ("kvstore-net", &[]),
    ("kvstore-objects", &["kvstore-text", "kvstore-tls"]),
    ("kvstore-storage", &["kvstore-types"]),
    ("kvstore-embedded", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-cluster", &["kvstore-embedded", "kvstore-storage", "kvstore-types"]),
    ("kvstore-archive", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-postgres", &["kvstore-storage", "kvstore-tls", "kvstore-types"]),
    ("kvstore-structures", &["kvstore-storage", "kvstore-types"]),
    ("kvstore-service", &["kvstore-storage", "kvstore-structures", "kvstore-types"]),
    ("kvstore-api", &["kvstore-net", "kvstore-service", "kvstore-types"]),
    ("kvstore-resp", &["kvstore-net", "kvstore-service", "kvstore-structures", "kvstore-types"]),
    ("kvstore-client", &["kvstore-tls", "kvstore-types"]),
    (
        "kvstore-transfer",
        &["kvstore-client", "kvstore-storage", "kvstore-text", "kvstore-tls", "kvstore-types"],
    ),
    (
        "kvstore-undo",
        &[
            "kvstore-archive",
            "kvstore-client",
            "kvstore-embedded",
            "kvstore-service",
            "kvstore-storage",
            "kvstore-structures",
            "kvstore-transfer",
            "kvstore-types",
        ],
    ),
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
            "kvstore-text",
            "kvstore-tls",
            "kvstore-transfer",
            "kvstore-types",
            "kvstore-undo",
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
    ("kvstore-service", &["kvstore-embedded"]),
    ("kvstore-embedded", &["kvstore-conformance", "kvstore-testkit"]),
    ("kvstore-cluster", &["kvstore-conformance", "kvstore-testkit"]),
    ("kvstore-postgres", &["kvstore-conformance", "kvstore-embedded", "kvstore-testkit"]),
    ("kvstore-archive", &["kvstore-embedded", "kvstore-testkit"]),
    ("kvstore-structures", &["kvstore-embedded"]),
    ("kvstore-api", &["kvstore-embedded", "kvstore-storage"]),
    ("kvstore-resp", &["kvstore-embedded", "kvstore-storage"]),
    ("kvstore", &["kvstore-testkit"]),
];

const HTTP_CRATES: &[&str] = &[
    "axum",
    "axum-core",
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

fn name(manifest: &Value) -> &str {
    manifest.pointer("/package/name").and_then(Value::as_str).expect("a name")
}

fn dependencies<'a>(manifest: &'a Value, sections: &[&str]) -> BTreeSet<&'a str> {
    let tables = sections.iter().filter_map(|section| manifest.get(section)?.as_object());
    tables.flat_map(|table| table.keys().map(String::as_str)).collect()
}

const NON_DEV_SECTIONS: &[&str] = &["dependencies", "build-dependencies"];
const ALL_SECTIONS: &[&str] = &["dependencies", "build-dependencies", "dev-dependencies"];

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
            [(NON_DEV_SECTIONS, allowed.to_vec()), (ALL_SECTIONS, [allowed, in_tests].concat())]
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
        let http = dependencies(&manifest, ALL_SECTIONS)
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
        .filter(|(_, manifest)| dependencies(manifest, ALL_SECTIONS).contains("rocksdb"))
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
fn every_crate_inherits_the_workspace_lints() {
    let lax = crates().into_iter().filter(|(_, manifest)| manifest["lints"]["workspace"] != true);
    assert_no_violations(
        lax.map(|(path, _)| path.display().to_string()).collect(),
        "crates without [lints] workspace = true",
    );
}
