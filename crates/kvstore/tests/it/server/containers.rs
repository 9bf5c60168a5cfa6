//! Tests the settings that matter in a container: the memory limit and the Redis port's address.

use std::{fs, net::TcpListener, path::Path, process::Command};

use tempfile::TempDir;

use crate::support::{
    resp_client::{RespClient, port},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

/// Returns a kvstore command that sees a mock cgroup hierarchy with a memory limit. The hierarchy
/// has the files of both cgroup versions, because `/proc/self/cgroup` decides which one is read.
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn with_memory_limit(dir: &Path, limit_mb: u64, arguments: &[&str]) -> Command {
    fs::create_dir_all(dir.join("cgroup/memory")).expect("directories");
    for file in ["cgroup/memory.max", "cgroup/memory/memory.limit_in_bytes"] {
        fs::write(dir.join(file), format!("{}\n", limit_mb << 20)).expect("a file");
    }
    let script = r#"mount --bind cgroup /sys/fs/cgroup && exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "container"]);
    command.arg(env!("CARGO_BIN_EXE_kvstore")).args(arguments).current_dir(dir);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

/// Returns the stdout and stderr of `kvstore config`.
fn config(arguments: &[&str]) -> (String, String) {
    let output = run(kvstore(&[&["config", "--token", "t"], arguments].concat()), b"");
    (expect_exit(&output, 0), text(&output.stderr))
}

#[test]
fn default_memory_budget_is_at_most_half_of_the_cgroup_limit() {
    let dir = TempDir::new().expect("a directory");
    fs::write(dir.path().join("other.toml"), "port = 1").expect("a file");
    fs::write(dir.path().join("memory.toml"), "memory_mb = 512").expect("a file");
    for (limit, arguments, expected, warns) in [
        (256, &["config"][..], "128\tdefault", false),
        (256, &["config", "--config", "other.toml"], "128\tdefault", false),
        (256, &["config", "--config", "memory.toml"], "512\tfile", true),
        (64, &["config"], "64\tdefault", true),
        (4_096, &["config"], "512\tdefault", false),
    ] {
        let output = run(with_memory_limit(dir.path(), limit, arguments), b"");
        let listing = expect_exit(&output, 0);
        assert!(listing.contains(&format!("memory_mb\t{expected}")), "{limit}: {listing}");
        assert_eq!(text(&output.stderr).contains("too large"), warns, "{limit} {arguments:?}");
    }
}

#[test]
fn startup_warns_about_a_budget_that_cannot_fit() {
    let dir = TempDir::new().expect("a directory");
    let serve = ["serve", "--listen", ":0", "--memory-mb", "512"];
    let log = ServerProcess::start_command(with_memory_limit(dir.path(), 256, &serve)).log();
    assert!(log.contains("512 MiB is too large for the cgroup limit of 256 MiB"), "{log}");
}

/// `6379` uses the host of the HTTP listener, whereas `:6379` means loopback. The second form
/// causes a warning if the HTTP listener is not on loopback.
#[test]
fn bare_redis_port_uses_the_http_host_and_a_leading_colon_warns() {
    for (listen, redis, expected, warns) in [
        ("0.0.0.0:8000", "6379", "0.0.0.0:6379", false),
        ("[::]:8000", "6379", "[::]:6379", false),
        ("127.0.0.1:8000", "6379", "127.0.0.1:6379", false),
        ("0.0.0.0:8000", "localhost:6379", "127.0.0.1:6379", false),
        ("0.0.0.0:8000", ":6379", "127.0.0.1:6379", true),
        (":8000", ":6379", "127.0.0.1:6379", false),
    ] {
        let dir = TempDir::new().expect("a directory");
        let file = dir.path().join("kvstore.toml");
        let value = if redis.contains(':') { format!("{redis:?}") } else { redis.to_owned() };
        fs::write(&file, format!("redis_listen = {value}")).expect("a file");
        for source in [["--redis-listen", redis], ["--config", file.to_str().expect("UTF-8")]] {
            let (listing, stderr) = config(&[["--listen", listen], source].concat());
            assert!(listing.contains(&format!("redis_listen\t{expected}\t")), "{listing}");
            assert_eq!(stderr.contains("`--redis-listen 6379`"), warns, "{listen} {source:?}");
        }
    }
}

#[test]
fn invalid_redis_address_is_rejected_with_advice_about_the_redis_port() {
    for (redis, advice) in [("65536", "such as 6379"), ("8000", "cannot share port 8000")] {
        let output = run(kvstore(&["config", "--redis-listen", redis]), b"");
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(stderr.contains(advice) && !stderr.contains("--port"), "{stderr}");
    }
}

#[test]
fn redis_port_is_served_and_shown_on_the_landing_page() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(dir.path(), &["--redis-listen", "0"]);
    assert_eq!(RespClient::connect(&server).query("PING"), "+PONG");
    let mut curl = kvstore_testkit::program("curl");
    curl.args(["-s", "--noproxy", "*", "-H", "Accept: text/html", &server.url]);
    let page = expect_exit(&run(curl, b""), 0);
    assert!(page.contains(&format!("redis://127.0.0.1:{}", port(&server))), "{page}");
}

#[test]
fn settings_without_the_intended_effect_cause_a_warning() {
    assert_eq!(config(&["--memory-mb", "64"]).1, "");
    for (arguments, advice) in [
        (&["--redis-url", "redis://127.0.0.1:1"][..], "use --redis-listen"),
        (&["--redis-ca-file", "ca.pem"], "use --tls-cert"),
        (&["--memory-mb", "64", "--max-value-bytes", "20000000"], "an eighth of the memory"),
        (&["--memory-mb", "64", "--max-connections", "20000"], "only 1024 connections"),
    ] {
        let (_, stderr) = config(arguments);
        assert!(stderr.starts_with("warning: ") && stderr.contains(advice), "{stderr}");
    }
}

#[test]
fn doctor_checks_the_redis_port() {
    let dir = TempDir::new().expect("a directory");
    let doctor = |arguments: &[&str], code: i32| {
        let mut command = kvstore(&["doctor", "--listen", ":0", "--insecure-no-auth"]);
        command.args(arguments).current_dir(dir.path());
        expect_exit(&run(command, b""), code)
    };
    let other_program = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = other_program.local_addr().expect("an address").port().to_string();
    let report = doctor(&["--redis-listen", &taken], 1);
    assert!(report.contains("PROBLEM  redis-port"), "{report}");
    let report = doctor(&["--redis-listen", "0.0.0.0:0", "--redis-url", "redis://127.0.0.1:1"], 0);
    for line in ["ok       redis-port", "WARNING  access", "WARNING  settings   ignoring REDIS_URL"]
    {
        assert!(report.contains(line), "{line:?} is missing from {report}");
    }
}
