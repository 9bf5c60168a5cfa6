//! Runs the example that generates clients from the OpenAPI document.

use std::{path::Path, process::Command};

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
