//! Tests what `kvstore doctor` reports on healthy and misconfigured machines.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::create::{file_names, with_small_disk},
    support::running::{ServerProcess, expect_exit, free_address, kvstore, run, text},
};

fn doctor(data: &Path, arguments: &[&str]) -> Output {
    let mut command = kvstore(&["doctor", "--data-dir"]);
    command.arg(data).args(arguments);
    run(command, b"")
}

/// Returns the level, detail and advice of one check from the JSON output.
fn check_result(output: &Output, code: i32, check: &str) -> (String, String, String) {
    let document: Value = serde_json::from_str(&expect_exit(output, code)).expect("JSON");
    let field = |found: &Value, name: &str| {
        found.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
    };
    let checks = document.get("checks").and_then(Value::as_array).expect("a list").iter();
    let found = checks.filter(|found| field(found, "check") == check).collect::<Vec<_>>();
    assert_eq!(found.len(), 1, "{check} in {document}");
    let field = |name: &str| found.first().map(|found| field(found, name)).unwrap_or_default();
    (field("level"), field("detail"), field("advice"))
}

#[test]
fn healthy_machine_has_no_problems_and_no_files_are_left() {
    let dir = TempDir::new().expect("a directory");
    let output = doctor(&dir.path().join("data"), &["--listen", &free_address()]);
    let report = expect_exit(&output, 0);
    for check in [
        "settings",
        "port",
        "access",
        "data",
        "space",
        "filesystem",
        "sync",
        "files",
        "memory",
        "clock",
    ] {
        let line = report.lines().find(|line| line.split_whitespace().nth(1) == Some(check));
        assert!(line.is_some_and(|line| !line.starts_with("PROBLEM")), "{check} in {report}");
    }
    assert!(report.contains("a sync takes ") && report.contains("0 problems"), "{report}");
    assert_eq!(file_names(dir.path()), Vec::<String>::new(), "doctor left files behind");
}

#[test]
fn running_server_is_detected_and_is_not_a_problem() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server =
        ServerProcess::start_with(&data, &[], &[("KVSTORE_TOKEN", "a-token-that-is-long-enough")]);
    let address = server.url.trim_start_matches("http://");
    let output = doctor(&data, &["--listen", address, "-o", "json"]);
    let pid = server.pid().as_raw_nonzero().to_string();
    let (level, detail, _) = check_result(&output, 0, "port");
    assert!(
        level == "ok" && detail.contains("a healthy kvstore") && detail.contains(&pid),
        "{detail}"
    );
    let (level, detail, _) = check_result(&output, 0, "data");
    assert!(
        level == "ok" && detail.contains("in use by process") && detail.contains(&pid),
        "{detail}"
    );

    // With a different `--listen` address, the settings describe a second server, which would find
    // the data directory locked.
    let (level, detail, advice) =
        check_result(&doctor(&data, &["--listen", &free_address(), "-o", "json"]), 1, "data");
    assert!(
        level == "problem" && detail.contains(&pid) && advice.contains("stop that process"),
        "{detail}: {advice}"
    );
    server.stop();
    let (level, detail, _) =
        check_result(&doctor(&data, &["--listen", &free_address(), "-o", "json"]), 0, "data");
    assert!(level == "ok" && detail.contains("holds the store"), "{detail}");
}

#[test]
fn port_used_by_another_program_is_a_problem() {
    let dir = TempDir::new().expect("a directory");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    let responder = std::thread::spawn(move || {
        // Simulate another program on the port.
        let (mut stream, _) = listener.accept().expect("a connection");
        std::io::Write::write_all(&mut stream, b"220 mail.example ESMTP\r\n").expect("sent");
    });
    let (level, detail, advice) = check_result(
        &doctor(&dir.path().join("data"), &["--listen", &address, "-o", "json"]),
        1,
        "port",
    );
    assert!(
        level == "problem"
            && detail.contains(&std::process::id().to_string())
            && advice.contains("--listen"),
        "{detail}: {advice}"
    );
    responder.join().expect("doctor connected to the port");
    let (level, detail, _) = check_result(
        &doctor(
            &dir.path().join("data"),
            &["--listen", "192.0.2.1:8000", "--token", "0123456789abcdef", "-o", "json"],
        ),
        1,
        "port",
    );
    assert!(level == "problem" && detail.contains("192.0.2.1"), "{detail}");
}

#[test]
fn files_of_an_interrupted_startup_or_restore_are_ignored() {
    for name in ["LOCK", "IDENTITY.new", "RESTORING.new"] {
        let dir = TempDir::new().expect("a directory");
        fs::write(dir.path().join(name), "").expect("a file");

        let output = doctor(dir.path(), &["--listen", &free_address(), "-o", "json"]);
        let (level, detail, _) = check_result(&output, 0, "data");
        assert!(level == "ok" && detail.contains("is empty"), "{name}: {detail}");
    }
}

#[test]
fn unusable_data_directory_is_reported_with_advice() {
    let dir = TempDir::new().expect("a directory");
    let address = free_address();
    let check_data_dir =
        |data: &Path| check_result(&doctor(data, &["--listen", &address, "-o", "json"]), 1, "data");
    let foreign = dir.path().join("foreign");
    fs::create_dir(&foreign).expect("a directory");
    fs::write(foreign.join("thesis.tex"), "words").expect("a file");
    let (_, detail, advice) = check_data_dir(&foreign);
    assert!(
        detail.contains("not a kvstore data directory") && advice.contains("separate directory"),
        "{detail}: {advice}"
    );
    fs::write(foreign.join("IDENTITY"), "kvstore format 9\nid 00\n").expect("a file");
    let (_, detail, _) = check_data_dir(&foreign);
    assert!(detail.contains("format 9"), "{detail}");
    let (_, detail, _) = check_data_dir(&foreign.join("thesis.tex"));
    assert!(detail.contains("not a directory"), "{detail}");
    let (_, detail, _) = check_data_dir(Path::new("/dev/null/data"));
    assert!(detail.contains("cannot be created in /dev/null"), "{detail}");
    let empty = dir.path().join("empty");
    fs::create_dir(&empty).expect("a directory");
    let (level, detail, _) =
        check_result(&doctor(&empty, &["--listen", &address, "-o", "json"]), 0, "data");
    assert!(level == "ok" && detail.contains("is empty"), "{detail}");
    assert_eq!(file_names(&empty), Vec::<String>::new(), "doctor left files behind");
}

#[test]
fn file_limit_is_compared_with_the_connections_that_the_server_would_allow() {
    let dir = TempDir::new().expect("a directory");
    for (settings, expected_level, connections) in [
        ("--memory-mb 512", "warning", " 8192 connections"),
        ("--memory-mb 512 --max-connections 3000", "warning", " 3000 connections"),
        ("--memory-mb 512 --max-connections 1000", "ok", " 1000 connections"),
        ("--memory-mb 64", "ok", " 1024 connections"),
    ] {
        let script = format!("ulimit -n 6000; exec \"$0\" doctor -o json {settings} \"$@\"");
        let mut shell = Command::new("/bin/sh");
        shell.env_clear().args(["-c", &script, env!("CARGO_BIN_EXE_kvstore")]);
        shell.args(["--listen", &free_address(), "--data-dir"]).arg(dir.path().join("data"));

        let (level, detail, _) = check_result(&run(shell, b""), 0, "files");
        assert!(level == expected_level && detail.contains(connections), "{settings}: {detail}");
    }
}

#[test]
fn memory_and_token_settings_are_checked() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let address = free_address();
    let (level, detail, advice) = check_result(
        &doctor(&data, &["--listen", &address, "--memory-mb", "100000000", "-o", "json"]),
        1,
        "memory",
    );
    assert!(level == "problem" && advice.contains("--memory-mb"), "{detail}: {advice}");
    let (level, _, advice) = check_result(
        &doctor(&data, &["--listen", "0.0.0.0:0", "--insecure-no-auth", "-o", "json"]),
        0,
        "access",
    );
    assert!(level == "warning" && advice.contains("KVSTORE_TOKEN"), "{advice}");
    let (level, detail, _) = check_result(
        &doctor(&data, &["--listen", &address, "--token", "short", "-o", "json"]),
        0,
        "access",
    );
    assert!(
        level == "warning" && detail.contains("can be guessed") && !detail.contains("short"),
        "{detail}"
    );
}

#[test]
fn settings_that_serve_would_reject_are_a_problem() {
    let dir = TempDir::new().expect("a directory");
    let (level, detail, advice) = check_result(
        &doctor(&dir.path().join("data"), &["--listen", "0.0.0.0:0", "-o", "json"]),
        1,
        "settings",
    );
    assert!(
        level == "problem" && detail.contains("KVSTORE_TOKEN") && advice.contains("kvstore config"),
        "{detail}: {advice}"
    );
    let mut command = kvstore(&["doctor", "--listen", &free_address()]);
    command.current_dir(dir.path()).env("KVSTORE_NO_SETTING", "100");
    let report = expect_exit(&run(command, b""), 0);
    assert!(
        report.contains("WARNING  settings") && report.contains("KVSTORE_NO_SETTING"),
        "{report}"
    );
}

#[test]
fn small_tmpfs_is_reported_as_both_full_and_volatile() {
    let dir = TempDir::new().expect("a directory");
    let disk = dir.path().join("disk");
    fs::create_dir(&disk).expect("a directory");
    let line = format!(
        "'{}' doctor --data-dir {}/data --listen {} -o json",
        env!("CARGO_BIN_EXE_kvstore"),
        disk.display(),
        free_address()
    );
    let output = run(with_small_disk(&disk, &line, ""), b"");
    let (level, detail, _) = check_result(&output, 1, "space");
    assert!(level == "problem" && detail.contains("new data is rejected"), "{detail}");
    let (level, detail, _) = check_result(&output, 1, "filesystem");
    assert!(level == "warning" && detail.starts_with("tmpfs is stored in memory"), "{detail}");
    assert_eq!(text(&output.stderr), "");
}

/// Root has write permission for `/proc`, but directories still cannot be created there.
#[test]
fn data_directory_in_proc_cannot_be_created() {
    let output =
        doctor(Path::new("/proc/kvstore/data"), &["--listen", &free_address(), "-o", "json"]);
    let (level, detail, advice) = check_result(&output, 1, "data");
    assert!(
        level == "problem"
            && detail.contains("cannot be created in /proc")
            && advice.contains("--data-dir"),
        "{detail}: {advice}"
    );
}
