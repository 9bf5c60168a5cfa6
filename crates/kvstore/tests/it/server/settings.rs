//! Tests the sources of settings, their precedence and their validation.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// The flags, the environment variables, and the text that the error must contain.
type InvalidSettingCase =
    (&'static [&'static str], &'static [(&'static str, &'static str)], &'static str);

fn startup_error(arguments: &[&str], environment: &[(&str, &str)]) -> String {
    let dir = TempDir::new().expect("a directory");
    let mut command = kvstore(&["serve", "--data-dir"]);
    command
        .arg(dir.path().join("data"))
        .args(["--listen", "127.0.0.1:0"])
        .args(arguments)
        .envs(environment.iter().copied());
    let output = run(command, b"");
    expect_exit(&output, 2);
    assert!(
        !dir.path().join("data").exists(),
        "a server with invalid settings created its data directory"
    );
    text(&output.stderr)
}

#[test]
fn invalid_settings_are_rejected_with_a_hint() {
    let cases: [InvalidSettingCase; 18] = [
        (&["--storage", "oracle"], &[], "embedded"),
        (&[], &[("KVSTORE_STORAGE", "postgres")], "KVSTORE_DATABASE_URL"),
        (&[], &[("REPLICA_NODES", "[{\"url\":\"http://n2:8000\"}]")], "lists one node"),
        (&[], &[("POSTGRES_HOST", "db")], "POSTGRES_HOST is set"),
        (&[], &[("KVSTORE_DATABASE_URL", "postgres://")], "KVSTORE_DATABASE_URL is set"),
        (
            &["--storage", "postgres"],
            &[("KVSTORE_DATABASE_URL", "postgres://h"), ("POSTGRES_DB", "d")],
            "both",
        ),
        (&["--memory-mb", "1"], &[], "at least 64"),
        (&["--memory-mb", "lots"], &[], "--memory-mb"),
        (&["--max-body-bytes", "10"], &[], "max_value_bytes"),
        (&[], &[("KVSTORE_TOKEN", "two words")], "KVSTORE_TOKEN"),
        (&["--backup-dir", "b", "--backup-every", "often"], &[], "with the unit s, m, h, d or w"),
        (&["--backup-dir", "b", "--backup-every", "0h"], &[], "at least 1 second"),
        (&["--backup-dir", "b", "--backup-keep", "0"], &[], "at least 1"),
        (&["--backup-every", "6h"], &[], "set --backup-dir"),
        (
            &["--storage", "postgres"],
            &[("KVSTORE_DATABASE_URL", "postgres://h"), ("KVSTORE_BACKUP_DIR", "b")],
            "pg_basebackup",
        ),
        (&["--log", "loud=shout"], &[], "log level"),
        (&["--config", "/nowhere.toml"], &[], "/nowhere.toml"),
        (&["--frobnicate"], &[], "--frobnicate"),
    ];
    for (arguments, environment, advice) in cases {
        let stderr = startup_error(arguments, environment);
        assert!(stderr.contains(advice), "{arguments:?} {environment:?} printed: {stderr}");
    }
}

/// An unrecognized level must not be parsed as a target name, because that would disable all
/// logging, including errors.
#[test]
fn unknown_log_level_does_not_disable_logging() {
    let dir = TempDir::new().expect("a directory");
    let assert_logs_warning = |name: &str, arguments: &[&str], environment: &[(&str, &str)]| {
        let server = ServerProcess::start_with(
            &dir.path().join(name),
            arguments,
            &[environment, &[("KVSTORE_NO_SETTING", "1")]].concat(),
        );
        assert!(
            server.stop().contains("ignoring an unknown environment variable"),
            "{name}: a warning is missing"
        );
    };
    assert_logs_warning("warning", &["--log", "Warning"], &[]);
    assert_logs_warning("target", &[], &[("KVSTORE_LOG", "kvstore_storag=debug")]);
    let file = dir.path().join("kvstore.toml");
    std::fs::write(&file, "log = \"Info.\"\n").expect("a file");
    for arguments in
        [&["--log", "verbose"][..], &["--log", ""], &["--config", file.to_str().expect("UTF-8")]]
    {
        let stderr = startup_error(arguments, &[]);
        assert!(
            stderr.contains("log level") && stderr.contains("KVSTORE_LOG"),
            "{arguments:?} printed: {stderr}"
        );
    }
}

/// Kubernetes sets variables such as `KVSTORE_PORT=tcp://…` for a Service named `kvstore` or
/// `postgres`, and Docker Compose passes unset variables as empty ones. Neither may prevent
/// startup.
#[test]
fn empty_and_kubernetes_service_variables_are_ignored() {
    let dir = TempDir::new().expect("a directory");
    let environment = [
        ("KVSTORE_PORT", "tcp://10.96.12.7:8000"),
        ("KVSTORE_PORT_8000_TCP_ADDR", "10.96.12.7"),
        ("KVSTORE_SERVICE_HOST", "10.96.12.7"),
        ("POSTGRES_PORT", "tcp://10.96.12.8:5432"),
        ("POSTGRES_HOST", ""),
        ("KVSTORE_MEMORY_MB", ""),
        ("KVSTORE_CONFIG", ""),
        ("KVSTORE_LOG", ""),
        ("KVSTORE_CORS_ORIGINS", ""),
    ];
    let stderr = ServerProcess::start_with(&dir.path().join("data"), &[], &environment).stop();
    assert!(
        stderr.contains("budget 512 MiB")
            && stderr.contains("\"stopped\"")
            && !stderr.contains("unknown environment variable"),
        "{stderr}"
    );
    assert!(
        startup_error(&[], &[("KVSTORE_PORT", "eighty")]).contains("--port"),
        "an invalid port must still be rejected"
    );
}

/// In a container that uses a different port, the health check must use that port instead of 8000.
#[test]
fn commands_use_the_server_address_from_the_environment() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let port = server.url.rsplit(':').next().expect("a port").to_owned();
    let file = dir.path().join("kvstore.toml");
    std::fs::write(&file, format!("port = {port}\n")).expect("a file");
    let anywhere = format!("0.0.0.0:{port}");
    for (name, value) in [
        ("KVSTORE_LISTEN", anywhere.as_str()),
        ("KVSTORE_PORT", &port),
        ("KVSTORE_CONFIG", file.to_str().expect("UTF-8")),
    ] {
        let mut command = kvstore(&["health"]);
        command.env(name, value);
        expect_exit(&run(command, b""), 0);
    }
    server.stop();
}

/// If the server treated these empty variables as unset, it would disable authentication or serve a
/// different, empty store.
#[test]
fn empty_token_or_storage_variable_is_rejected() {
    for name in ["KVSTORE_TOKEN", "KVSTORE_STORAGE", "KVSTORE_DATABASE_URL"] {
        let stderr = startup_error(&[], &[(name, "")]);
        assert!(stderr.contains(&format!("{name} is set but empty")), "{stderr}");
    }
    let mut command = kvstore(&["config"]);
    command.env("KVSTORE_DATA_DIR", "");
    let output = run(command, b"");
    expect_exit(&output, 2);
    assert!(
        text(&output.stderr).contains("KVSTORE_DATA_DIR is set but empty"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn non_loopback_listener_needs_a_token_or_insecure_no_auth() {
    let mut command = kvstore(&["serve", "--listen", "0.0.0.0:0", "--data-dir", "/nowhere/at/all"]);
    let stderr = text(&run(command, b"").stderr);
    assert!(stderr.contains("KVSTORE_TOKEN") && stderr.contains("--insecure-no-auth"), "{stderr}");

    // With `--insecure-no-auth`, startup proceeds until it fails on the data directory.
    command = kvstore(&[
        "serve",
        "--listen",
        "0.0.0.0:0",
        "--insecure-no-auth",
        "--data-dir",
        "/dev/null/x",
    ]);
    expect_exit(&run(command, b""), 3);
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("kvstore.toml");
    std::fs::write(
        &file,
        "max_value_bytes = 5\nmemory_mb = 100\nallowed_hosts = [\"kv.example\"]\nlog = \"warn\"\n",
    )
    .expect("a file");
    let file = file.to_str().expect("UTF-8");

    let put = |server: &ServerProcess, length: usize| {
        server.client(&["put", "k", &"x".repeat(length)], b"").status.code()
    };
    let server = ServerProcess::start(&dir.path().join("a"), &["--config", file]);
    assert!(server.log().contains("100 MiB"), "{}", server.log());
    assert_eq!((put(&server, 5), put(&server, 6)), (Some(0), Some(2)), "the file's limit is 5");
    server.stop();

    let environment = [("KVSTORE_MAX_VALUE_BYTES", "7"), ("KVSTORE_CONFIG", file)];
    let server = ServerProcess::start_with(&dir.path().join("b"), &[], &environment);
    assert_eq!(
        (put(&server, 7), put(&server, 8)),
        (Some(0), Some(2)),
        "the environment's limit is 7"
    );
    server.stop();

    let server =
        ServerProcess::start_with(&dir.path().join("c"), &["--max-value-bytes", "9"], &environment);
    assert_eq!((put(&server, 9), put(&server, 10)), (Some(0), Some(2)), "the flag's limit is 9");
    server.stop();
}

#[test]
fn unknown_or_invalid_setting_in_the_file_is_an_error() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("kvstore.toml");
    for (content, advice) in [
        ("memory_md = 100", "memory_md"),
        ("memory_mb = \"many\"", "memory_mb"),
        ("memory_mb =", "TOML"),
    ] {
        std::fs::write(&file, content).expect("a file");
        let stderr = startup_error(&["--config", file.to_str().expect("UTF-8")], &[]);
        assert!(stderr.contains(advice), "{content} printed: {stderr}");
    }
}

#[test]
fn element_of_a_list_in_the_settings_file_keeps_its_meaning() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("kvstore.toml");
    let config = |content: &str| {
        std::fs::write(&file, content).expect("a file");
        run(kvstore(&["config", "-o", "json", "--config", file.to_str().expect("UTF-8")]), b"")
    };

    for (name, given, expected) in [
        ("cache_prefix", r#"["shop,preview/"]"#, r#"["shop,preview/"]"#),
        ("cache_prefix", r#"["a:", ",b:", "-c,"]"#, r#"["a:",",b:","-c,"]"#),
        ("cache_prefix", r#"["a:", "b:"]"#, "a:,b:"),
        ("cache_prefix", r#""a:, b:""#, "a:,b:"),
        ("allowed_hosts", r#"["a.example,b.example", "c"]"#, "a.example,b.example,c"),
        ("cors_origins", r#"["https://a/, https://B"]"#, "https://a,https://b"),
    ] {
        let printed = expect_exit(&config(&format!("{name} = {given}")), 0);
        let printed: serde_json::Value = serde_json::from_str(&printed).expect("JSON");
        let settings = printed["settings"].as_array().expect("a list");
        let setting = settings.iter().find(|setting| setting["name"] == name).expect(name);
        assert_eq!(setting["value"], expected, "{name} = {given}");
    }

    for (content, code, message) in [
        (r#"cache_prefix = ["a:,b:"]"#, 0, "is one prefix that contains a comma"),
        (r#"cache_prefix = [["a:", "b:"]]"#, 2, "expected a single value"),
        (r#"cache_prefix = [""]"#, 2, "would make every key evictable"),
    ] {
        let output = config(content);
        expect_exit(&output, code);
        assert!(text(&output.stderr).contains(message), "{content}: {}", text(&output.stderr));
    }
}

#[test]
fn cache_prefix_with_a_comma_does_not_make_other_keys_evictable() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("kvstore.toml");
    std::fs::write(&file, "cache_prefix = ['shop,preview/']\ncache_max_mb = 1").expect("a file");
    let arguments = ["--config", file.to_str().expect("UTF-8")];
    let server = ServerProcess::start(&dir.path().join("data"), &arguments);

    let durable = ["shop/orders/17", "preview/17"];
    for key in durable {
        expect_exit(&server.client(&["put", key, "kept"], b""), 0);
    }
    for number in 0..20 {
        let key = format!("shop,preview/{number}");
        expect_exit(
            &server.client(&["put", &key, &"v".repeat(100_000), "--retries", "20"], b""),
            0,
        );
    }

    eventually("the oldest key of the cache is evicted", || {
        server.client(&["get", "shop,preview/0"], b"").status.code() == Some(1)
    });
    for key in durable {
        assert_eq!(expect_exit(&server.client(&["get", key], b""), 0), "kept");
    }
}

#[test]
fn unknown_variable_is_reported() {
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start_with(&dir.path().join("data"), &[], &[("KVSTORE_NO_SETTING", "100")]);
    assert!(server.log().contains("KVSTORE_NO_SETTING"), "{}", server.log());
    server.stop();
}

#[test]
fn requests_without_the_correct_token_are_rejected() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start_with(
        &dir.path().join("data"),
        &[],
        &[("KVSTORE_TOKEN", "secret-token")],
    );
    for arguments in [&["put", "k", "v"][..], &["put", "k", "v", "--token", "secret-tokem"]] {
        let output = server.client(arguments, b"");
        expect_exit(&output, 2);
        assert!(text(&output.stderr).contains("KVSTORE_TOKEN"), "{}", text(&output.stderr));
    }
    expect_exit(&server.client(&["put", "k", "v", "--token", "secret-token"], b""), 0);
    assert_eq!(expect_exit(&server.client(&["get", "k", "--token", "secret-token"], b""), 0), "v");
    let stderr = server.stop();
    assert!(!stderr.contains("secret-token"), "the token is in the log: {stderr}");
}
