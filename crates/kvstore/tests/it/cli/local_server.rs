//! Tests that commands find the address and the credentials of the server in their environment.

use std::fs;

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, free_address, kvstore, run, text};

#[test]
fn credentials_are_found_with_the_address_and_sent_nowhere_else() {
    let dir = TempDir::new().expect("a directory");
    fs::write(dir.path().join("token"), "s3cret\n").expect("a file");
    let other = ServerProcess::start(&dir.path().join("other"), &["--token", "s3cret"]);
    for (variable, value, settings) in [
        ("KVSTORE_TOKEN_FILE", "token", ""),
        ("KVSTORE_CONFIG", "settings", "token = 's3cret'"),
        ("KVSTORE_CONFIG", "settings", "token_file = 'token'\ntls_self_signed = true"),
    ] {
        fs::write(dir.path().join("settings"), settings).expect("a file");
        let address = free_address();
        let command = |arguments: &[&str]| {
            let mut command = kvstore(arguments);
            command.current_dir(dir.path()).env("KVSTORE_LISTEN", &address).env(variable, value);
            command
        };
        let server = ServerProcess::start_command(command(&["serve"]));
        for [group, name] in [["token", "list"], ["cluster", "status"], ["archive", "snapshot"]] {
            let help = expect_exit(&run(command(&[group, name, "--help"]), b""), 0);
            assert!(help.contains(&server.url) && !help.contains("s3cret"), "{help}");
        }
        for (arguments, code) in [
            (&["put", "k", "v"][..], 0),
            (&["token", "list"], 0),
            (&["backup", &address.replace(':', "-")], 0),
            (&["list", "--url", &format!("{}/", server.url)], 0),
            (&["list", "--url", &format!("{}/kv-store/v1/", server.url)], 0),
            (&["list", "--token", "wrong"], 2),
            (&["list", "--url", &other.url], 2),
        ] {
            expect_exit(&run(command(arguments), b""), code);
        }
    }
}

#[test]
fn health_check_passes_with_an_unreadable_or_outdated_token_file() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--token", "s3cret"]);
    fs::write(dir.path().join("outdated"), "another").expect("a file");
    for name in ["missing", "outdated"] {
        let mut health = kvstore(&["health"]);
        health
            .env("KVSTORE_LISTEN", server.address())
            .env("KVSTORE_TOKEN_FILE", dir.path().join(name));
        let output = run(health, b"");
        expect_exit(&output, 0);
        assert_eq!(text(&output.stderr).contains("cannot read the token"), name == "missing");
    }
}
