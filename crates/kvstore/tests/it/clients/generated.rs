//! Runs the example that generates clients from the OpenAPI document.

use std::{env, path::Path, process::Command};

use kvstore_testkit::installed_packages;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, run};

#[test]
fn clients_generated_from_openapi_type_check_and_work() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/generated-clients");
    let mut command = Command::new(example.join("run.sh"));
    command
        .arg(installed_packages("generated-clients").expect("packages"))
        .env("KVSTORE_URL", &server.url);
    let output = expect_exit(&run(command, b""), 0);
    let readme = std::fs::read_to_string(example.join("README.md")).expect("the example's README");
    assert!(readme.contains(&output), "README.md does not show the actual output: {output}");
    server.stop();
}

#[test]
#[ignore = "run by make test-generators"]
fn csharp_client_compiles_and_works() {
    run_with_simplified_document("csharp");
}

#[test]
#[ignore = "run by make test-generators"]
fn nswag_client_compiles_and_works() {
    run_with_simplified_document("nswag");
}

#[test]
#[ignore = "run by make test-generators"]
fn java_client_compiles_and_works() {
    run_with_simplified_document("java");
}

#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn run_with_simplified_document(generator: &str) {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/generated-clients");
    let tools = [
        ("dotnet", "env/lib/dotnet"),
        ("nswag", "node_modules/.bin"),
        ("openapi-generator", "bin"),
    ]
    .map(|(name, programs)| installed_packages(name).expect("packages").join(programs));
    let inherited = env::var_os("PATH").unwrap_or_default();
    let path = env::join_paths(tools.into_iter().chain(env::split_paths(&inherited)))
        .expect("a valid PATH");
    let mut command = Command::new(example.join("simplified/run.sh"));
    command.arg(generator).env("PATH", path).env("KVSTORE_URL", &server.url);
    let output = expect_exit(&run(command, b""), 0);
    let readme = std::fs::read_to_string(example.join("README.md")).expect("the example's README");
    let transcript = format!("simplified/run.sh csharp\n{output}```");
    assert!(readme.contains(&transcript), "README.md does not show the actual output: {output}");
    server.stop();
}
