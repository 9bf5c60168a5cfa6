//! Runs the Debian package example with the full package index against a dedicated server.

use std::{path::Path, process::Command};

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, run};

#[test]
fn the_package_index_is_loaded_paged_and_read() {
    // The test downloads nothing, so the package lists must already be on this machine.
    let index = Command::new("apt-cache")
        .arg("dumpavail")
        .output()
        .expect("apt-cache is installed (this example requires Debian)");
    assert!(
        index.stdout.len() > 1 << 20,
        "`apt-cache dumpavail` printed almost nothing; run `apt-get update` and try again"
    );

    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let script =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/debian-packages/run.sh");
    let mut command = Command::new(script);
    command
        .env("KVSTORE", env!("CARGO_BIN_EXE_kvstore"))
        .env("KVSTORE_URL", &server.url)
        .env_remove("KVSTORE_TOKEN");
    let output = expect_exit(&run(command, b""), 0);

    let stanzas = index
        .stdout
        .split(|byte| *byte == b'\n')
        .filter(|line| line.starts_with(b"Package: "))
        .count();
    assert!(
        output.contains(&format!("{stanzas} entries stored")),
        "the index has {stanzas} stanzas, but the script printed: {output}"
    );
    assert!(output.contains("Package: bash\n"), "the stanza for bash is missing: {output}");
    let python: usize = output
        .lines()
        .find_map(|line| line.strip_prefix("... ")?.strip_suffix(" in all")?.parse().ok())
        .expect("a count");
    assert!(python > 1_000, "only {python} packages begin with python3-");
    server.stop();
}
