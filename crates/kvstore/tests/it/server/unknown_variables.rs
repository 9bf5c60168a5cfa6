//! Tests which unknown `KVSTORE_` variables stop a server, and which never do.

use std::process::Output;

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

/// Variables without their prefix, and what the error must recommend.
const MISTAKES: &[(&str, &str)] = &[
    // The setting's variable has no prefix, or the setting has only a flag.
    ("REPLICA_NODES", "REPLICA_NODES"),
    ("REDIS_URL", "REDIS_URL"),
    ("POSTGRES_HOST", "POSTGRES_HOST"),
    ("POSTGRES_PORT", "POSTGRES_PORT"),
    ("INSECURE_NO_AUTH", "--insecure-no-auth"),
    // Typing errors
    ("DATADIR", "KVSTORE_DATA_DIR"),
    ("data_dir", "KVSTORE_DATA_DIR"),
    ("DATA-DIR", "KVSTORE_DATA_DIR"),
    ("_DATA_DIR", "KVSTORE_DATA_DIR"),
    ("MEMRY_MB", "KVSTORE_MEMORY_MB"),
    ("TOKNE", "KVSTORE_TOKEN"),
    ("CACHE_PREFIXES", "KVSTORE_CACHE_PREFIX"),
    ("CORS_ORIGIN", "KVSTORE_CORS_ORIGINS"),
    ("CHANGES_KEEP_HOURS", "KVSTORE_CHANGES_KEPT_HOURS"),
    // An additional word
    ("ARCHIVE_URL", "KVSTORE_ARCHIVE"),
    ("ARCHIVE_INTERVAL", "KVSTORE_ARCHIVE_EVERY"),
    ("BACKUP_INTERVAL", "KVSTORE_BACKUP_EVERY"),
    ("API_KEY", "KVSTORE_TOKEN"),
    ("ROOT_TOKEN", "KVSTORE_TOKEN"),
    ("AUTH_TOKEN", "KVSTORE_TOKEN"),
    ("ROOT_TOKEN_FILE", "KVSTORE_TOKEN_FILE"),
    ("TLS_CERT_FILE", "KVSTORE_TLS_CERT"),
    ("CONFIG_FILE", "KVSTORE_CONFIG"),
    ("LOG_LEVEL", "KVSTORE_LOG"),
    ("LISTEN_ADDR", "KVSTORE_LISTEN"),
    ("HTTP_PORT", "KVSTORE_PORT"),
    ("PORT_NUMBER", "KVSTORE_PORT"),
    // A missing word, another unit or another order
    ("MEMORY", "KVSTORE_MEMORY_MB"),
    ("DATA", "KVSTORE_DATA_DIR"),
    ("MEMORY_GB", "KVSTORE_MEMORY_MB"),
    ("DRAIN_SECONDS", "KVSTORE_DRAIN_MS"),
    ("MAX_CACHE_MB", "KVSTORE_CACHE_MAX_MB"),
    // Another word
    ("DATA_PATH", "KVSTORE_DATA_DIR"),
    ("TOKEN_PATH", "KVSTORE_TOKEN_FILE"),
    ("DB_URL", "KVSTORE_DATABASE_URL"),
    ("SSL_KEY", "KVSTORE_TLS_KEY"),
    ("NODES", "REPLICA_NODES"),
    ("REDIS_PORT", "KVSTORE_REDIS_LISTEN"),
];

/// What Kubernetes and Docker append to the name of a Service or a linked container.
const LINK_VARIABLES: &[(&str, &str)] = &[
    ("SERVICE_HOST", "10.96.0.12"),
    ("SERVICE_PORT", "8000"),
    ("SERVICE_PORT_HTTP", "8000"),
    ("SERVICE_PORT_REDIS_TLS", "6379"),
    ("PORT", "tcp://10.96.0.12:8000"),
    ("PORT_8000_TCP", "tcp://10.96.0.12:8000"),
    ("PORT_8000_TCP_PROTO", "tcp"),
    ("PORT_8000_TCP_PORT", "8000"),
    ("PORT_8000_TCP_ADDR", "10.96.0.12"),
    ("PORT_53_UDP", "udp://[fd00::12]:53"),
    ("PORT_9_SCTP_ADDR", "fd00::12"),
    ("PORT_8000_TCP_PORT_START", "8000"),
    ("NAME", "/web/kvstore"),
    ("ENV_KVSTORE_TOKEN", "of-the-other-container"),
    ("ENV_DATA_DIR", "/data"),
];

fn config(environment: &[(&str, &str)]) -> Output {
    let mut command = kvstore(&["config"]);
    command.envs(environment.iter().copied());
    run(command, b"")
}

#[test]
fn variable_that_resembles_a_setting_is_refused_with_the_correct_name() {
    for (name, correct) in MISTAKES {
        let name = format!("KVSTORE_{name}");
        let output = config(&[(&name, "6379-secret")]);

        let stderr = text(&output.stderr);
        let expected = format!("{name} is not a setting; use {correct} instead");
        assert!(stderr.contains(&expected) && !stderr.contains("6379-secret"), "{name}: {stderr}");
        expect_exit(&output, 2);
    }
}

#[test]
fn each_command_with_server_settings_refuses_all_such_variables_before_it_acts() {
    let dir = TempDir::new().expect("a directory");
    let commands: [(&[&str], i32); 5] = [
        (&["migrate"], 2),
        (&["cluster", "init"], 2),
        (&["cluster", "recover"], 2),
        (&["doctor"], 1),
        (&["serve"], 2),
    ];
    for (arguments, code) in commands {
        let mut command = kvstore(arguments);
        command.args(["--listen", "127.0.0.1:0"]).current_dir(dir.path());
        command.env("KVSTORE_DATADIR", "data").env("kvstore_token", "secret");
        let output = run(command, b"");

        let printed = expect_exit(&output, code) + &text(&output.stderr);
        for correct in ["use KVSTORE_DATA_DIR", "use KVSTORE_TOKEN"] {
            assert!(printed.contains(correct), "{arguments:?}: {printed}");
        }
        assert_eq!(dir.path().read_dir().expect("a listing").count(), 0, "{arguments:?}");
    }
}

#[test]
fn variables_of_services_clients_and_tests_are_ignored_silently() {
    let mut environment = Vec::new();
    let services = ["", "_REDIS", "_HTTP", "_DATA", "_POSTGRES", "_API", "_HEADLESS", "_0", "2"];
    for service in services {
        for (ending, value) in LINK_VARIABLES {
            environment.push((format!("KVSTORE{service}_{ending}"), *value));
        }
    }
    let own = "URL COMMIT TEST_CLIENTS TEST_DATABASE_URL TEST_DRIVER_PORT TEST_EARLIER_BINARY \
        TEST_POSTGRES TEST_PYTHON TEST_SCREENSHOTS TEST_URL";
    environment.extend(own.split(' ').map(|name| (format!("KVSTORE_{name}"), "1")));
    environment.push(("KVSTORE".into(), "/usr/bin/kvstore"));

    let dir = TempDir::new().expect("a directory");
    let environment: Vec<_> = environment.iter().map(|(name, value)| (&**name, *value)).collect();
    let log = ServerProcess::start_with(dir.path(), &[], &environment).stop();
    assert!(!log.contains("unknown environment variable"), "{log}");
}

#[test]
fn variable_that_loses_no_setting_only_causes_a_warning() {
    let of_applications = "VERSION IMAGE TAG HOST HOME BIN DIR MODE DATE PREFIX NAMESPACE TIMEOUT \
        BASE_URL API_URL ENDPOINT NODE_NAME BILLING_TOKEN READ_TOKEN ENABLED";
    for name in of_applications.split(' ').map(|name| format!("KVSTORE_{name}")) {
        assert_warns(&name, &[(&name, "1")]);
    }

    assert_warns("KVSTORE_DATADIR", &[("KVSTORE_DATADIR", "")]);
    assert_warns("KVSTORE_ROOT_TOKEN", &[("KVSTORE_ROOT_TOKEN", "t"), ("KVSTORE_TOKEN", "t")]);
    expect_exit(&config(&[("KVSTORE_ROOT_TOKEN", "t"), ("KVSTORE_TOKEN", "other")]), 2);
}

#[track_caller]
fn assert_warns(name: &str, environment: &[(&str, &str)]) {
    let output = config(environment);
    let stderr = text(&output.stderr);
    assert!(stderr.contains(&format!("ignoring the unknown variable {name};")), "{stderr}");
    expect_exit(&output, 0);
}

#[test]
fn client_commands_ignore_a_misspelled_server_setting() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &[]);

    let mut command = kvstore(&["put", "k", "v", "--url", &server.url]);
    command.env("KVSTORE_DATADIR", "data");
    expect_exit(&run(command, b""), 0);
}
