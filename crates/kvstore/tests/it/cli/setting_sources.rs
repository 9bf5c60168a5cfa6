//! Tests that a setting can be given as a flag, as a variable and in the settings file, under the
//! names that the settings reference lists.

use std::fs;

use tempfile::TempDir;

use crate::support::running::{expect_exit, kvstore, run};

/// The name of a setting in the file, its variable, a value, and how `kvstore config` shows it.
type Setting = (&'static str, &'static str, &'static str, &'static str);

/// Passes each setting through each source in turn. `flags` are the settings that they depend on.
#[track_caller]
fn assert_every_source_works(flags: &[&str], settings: &[Setting]) {
    let dir = TempDir::new().expect("a directory");
    fs::create_dir(dir.path().join("archive")).expect("a directory");
    let config = |arguments: &[&str]| {
        let mut command = kvstore(&["config"]);
        command.args(flags).args(arguments).current_dir(dir.path());
        command
    };

    for &(name, variable, value, shown) in settings {
        let flag = format!("--{}", name.replace('_', "-"));
        let mut with_variable = config(&[]);
        with_variable.env(variable, value);
        fs::write(dir.path().join("kv.toml"), format!("{name} = '{value}'\n")).expect("a file");

        for (command, source) in [
            (config(&[flag.as_str(), value]), format!("flag {flag}")),
            (with_variable, format!("environment {variable}")),
            (config(&["--config", "kv.toml"]), "file kv.toml".to_owned()),
        ] {
            let listing = expect_exit(&run(command, b""), 0);
            let expected = format!("{name}\t{shown}\t{source}");
            assert!(listing.lines().any(|line| line == expected), "no {expected:?} in {listing}");
        }
    }
}

#[test]
fn server_settings_are_read_from_every_source() {
    let node_url = "http://localhost:8001/kv-store/v1";
    let settings = [
        ("data_dir", "KVSTORE_DATA_DIR", "./elsewhere", "./elsewhere"),
        ("storage", "KVSTORE_STORAGE", "embedded", "embedded"),
        ("drain_ms", "KVSTORE_DRAIN_MS", "5000", "5000"),
        ("port", "KVSTORE_PORT", "8002", "8002"),
        ("node_url", "KVSTORE_NODE_URL", node_url, node_url),
        ("token", "KVSTORE_TOKEN", "secret", "(hidden)"),
        ("allowed_hosts", "KVSTORE_ALLOWED_HOSTS", "a.example", "a.example"),
        ("cors_origins", "KVSTORE_CORS_ORIGINS", "https://a.example", "https://a.example"),
        ("archive", "KVSTORE_ARCHIVE", "archive", "archive"),
    ];
    assert_every_source_works(&[], &settings);
}

#[test]
fn limits_and_retention_are_read_from_every_source() {
    let settings = [
        ("max_body_bytes", "KVSTORE_MAX_BODY_BYTES", "20000000", "20000000"),
        ("max_connections", "KVSTORE_MAX_CONNECTIONS", "100", "100"),
        ("free_space_floor_mb", "KVSTORE_FREE_SPACE_FLOOR_MB", "100", "100"),
        ("changes_kept_mb", "KVSTORE_CHANGES_KEPT_MB", "100", "100"),
        ("changes_kept_hours", "KVSTORE_CHANGES_KEPT_HOURS", "2", "2"),
        ("archive_every", "KVSTORE_ARCHIVE_EVERY", "1m", "60"),
        ("archive_keep", "KVSTORE_ARCHIVE_KEEP", "2w", "1209600"),
    ];
    assert_every_source_works(&["--archive", "archive"], &settings);
}

#[test]
fn database_connection_settings_are_read_from_every_source() {
    let settings = [
        ("database_url", "KVSTORE_DATABASE_URL", "postgres://ada@localhost/kv", "(hidden)"),
        ("postgres_host", "POSTGRES_HOST", "localhost", "localhost"),
        ("postgres_port", "POSTGRES_PORT", "5433", "5433"),
        ("postgres_user", "POSTGRES_USER", "ada", "ada"),
        ("postgres_password", "POSTGRES_PASSWORD", "secret", "(hidden)"),
        ("postgres_db", "POSTGRES_DB", "kv", "kv"),
        ("postgres_sslmode", "POSTGRES_SSLMODE", "require", "require"),
        ("postgres_sslrootcert", "POSTGRES_SSLROOTCERT", "ca.pem", "ca.pem"),
    ];
    assert_every_source_works(&["--storage", "postgres"], &settings);
}

#[test]
fn settings_of_a_postgres_node_are_read_from_every_source() {
    let settings = [
        ("database_connections", "KVSTORE_DATABASE_CONNECTIONS", "8", "8"),
        ("database_pooling", "KVSTORE_DATABASE_POOLING", "transaction", "transaction"),
        ("migrate", "KVSTORE_MIGRATE", "check", "check"),
        ("redis_url", "REDIS_URL", "redis://localhost:6379/1", "redis://localhost:6379/1"),
        ("redis_ca_file", "KVSTORE_REDIS_CA_FILE", "ca.pem", "ca.pem"),
        ("replica_nodes", "REPLICA_NODES", "http://localhost:8002", "http://localhost:8002"),
    ];
    let flags = ["--storage", "postgres", "--database-url", "postgres://ada@localhost/kv"];
    assert_every_source_works(&flags, &settings);
}
