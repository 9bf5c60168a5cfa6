//! Tests that a cluster with a token cannot run without a shared secret.

use std::fs;

use crate::support::running::{kvstore, run, text};

#[test]
fn token_requires_a_secret_even_on_loopback() {
    const TOKEN: &str = "--token=a-token-that-is-long-enough";
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("token");
    fs::write(&file, "a-token-that-is-long-enough").expect("a file");
    let token_file = format!("--token-file={}", file.display());

    for (arguments, is_accepted) in [
        (&[][..], true),
        (&[TOKEN, "--cluster-secret=a-secret-that-is-long-enough"], true),
        (&[TOKEN], false),
        (&[&token_file], false),
        (&[TOKEN, "--cluster-secret="], false),
        (&[TOKEN, "--cluster-secret-also=a-secret-that-is-long-enough"], false),
        (&[TOKEN, "--listen=0.0.0.0:1", "--cluster-secret="], false),
    ] {
        // This command checks the settings without connecting to anything.
        let mut command = kvstore(&["config"]);
        command.args(arguments).env("REPLICA_NODES", "127.0.0.1:1,127.0.0.1:2,127.0.0.1:3");
        let output = run(command, b"");

        let stderr = text(&output.stderr);
        assert_eq!(output.status.success(), is_accepted, "{arguments:?}: {stderr}");
        assert!(is_accepted || stderr.contains("set the same KVSTORE_CLUSTER_SECRET"), "{stderr}");
    }
}
