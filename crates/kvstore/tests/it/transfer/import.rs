//! Tests what `kvstore import` stores for valid and invalid lines.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

#[test]
fn more_than_one_batch_is_stored_and_later_lines_win() {
    let (server, dir) = server();
    let mut lines: String =
        (0..2_500).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"{n}\"}}\n")).collect();
    lines.push_str("\n{\"key\":\"k0000\",\"value\":\"first\"}\n{\"key\":\"k0000\",\"value\":\"/w==\",\"encoding\":\"base64\"}");
    let file = dir.path().join("lines.ndjson");
    std::fs::write(&file, lines).expect("a file");
    let output = server
        .client(&["import", file.to_str().expect("UTF-8"), "--accept-loss=repeated-keys"], b"");
    assert_eq!(expect_exit(&output, 0), "2502 entries stored\n");
    assert_eq!(
        text(&output.stderr),
        "2 entries replaced an earlier row with the same key: \"k0000\", \"k0000\"\n",
        "no progress bar may be drawn without a terminal"
    );
    assert_eq!(
        expect_exit(&server.client(&["list", "--keys-only"], b""), 0).lines().count(),
        2_500
    );
    assert_eq!(server.client(&["get", "k0000"], b"").stdout, b"\xff");
    server.stop();
}

#[test]
fn prefix_applies_to_collections_and_must_not_change_on_resume() {
    let (server, dir) = server();
    let file = dir.path().join("lines.ndjson");
    let lines = concat!(
        r#"{"key":"jobs","append":{"type":"list","replace":true,"elements":["1"]}}"#,
        "\n{\"key\":\"a\",\"value\":1}\nx\n{\"key\":\"b\",\"value\":2}\n"
    );
    std::fs::write(&file, lines).expect("a file");
    let import = |options: &[&str]| {
        server.client(&[&["import", file.to_str().expect("UTF-8")], options].concat(), b"")
    };
    // Unlike a file, a pipe is stored up to its invalid line.
    let state = format!("--state={}.import-state", file.display());
    expect_exit(&server.client(&["import", "-", "--prefix=p:", &state], lines.as_bytes()), 2);
    let output = import(&["--resume", "--skip-invalid"]);
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("used --prefix \"p:\""), "{}", text(&output.stderr));
    expect_exit(&import(&["--resume", "--skip-invalid", "--prefix=p:"]), 0);
    assert_eq!(expect_exit(&server.client(&["list", "--keys-only"], b""), 0), "p:a\np:b\np:jobs\n");
    server.stop();
}

#[test]
fn list_output_can_be_imported() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "k", "-"], b"\xff\x00"), 0);
    let listed = expect_exit(&server.client(&["list", "-o", "json"], b""), 0);
    expect_exit(&server.client(&["delete", "k"], b""), 0);
    expect_exit(&server.client(&["import", "-"], listed.as_bytes()), 0);
    assert_eq!(server.client(&["get", "k"], b"").stdout, b"\xff\x00");
    server.stop();
}

#[test]
fn empty_import_stores_nothing() {
    let (server, _dir) = server();
    assert_eq!(expect_exit(&server.client(&["import", "-"], b"\n\n"), 0), "0 entries stored\n");
    server.stop();
}

#[test]
fn last_line_wins_for_duplicate_keys() {
    let (server, _dir) = server();
    let lines: String =
        (0..20_000).map(|n| format!("{{\"key\":\"k{}\",\"value\":\"{n}\"}}\n", n % 7)).collect();
    assert_eq!(
        expect_exit(
            &server.client(&["import", "-", "--accept-loss=repeated-keys"], lines.as_bytes()),
            0
        ),
        "20000 entries stored\n"
    );
    let listed = expect_exit(&server.client(&["list"], b""), 0);
    let expected: String = (0..7)
        .map(|key| {
            format!("k{key}\t{}\n", (0..20_000).rev().find(|n| n % 7 == key).expect("a number"))
        })
        .collect();
    assert_eq!(listed, expected);
    server.stop();
}

#[test]
fn batches_with_the_same_keys_are_applied_in_order() {
    let (server, _dir) = server();
    // Every batch contains the same 1,000 keys. If two batches were in flight at the same time,
    // either one could win.
    let lines: String = (0..40_000)
        .map(|n| format!("{{\"key\":\"k{:03}\",\"value\":\"{n}\"}}\n", n % 1_000))
        .collect();
    expect_exit(
        &server.client(&["import", "-", "--accept-loss=repeated-keys"], lines.as_bytes()),
        0,
    );
    let listed = expect_exit(&server.client(&["list"], b""), 0);
    for (key, line) in listed.lines().enumerate() {
        assert_eq!(line, format!("k{key:03}\t{}", 39_000 + key));
    }
    server.stop();
}

#[test]
fn compression_is_detected_by_file_name_or_pipe_content() {
    let (server, dir) = server();
    let lines: String =
        (0..3_000).map(|n| format!("{{\"key\":\"k{n:04}\",\"value\":\"{n}\"}}\n")).collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    for name in ["all.ndjson.gz", "all.ndjson.zst"] {
        let file = dir.path().join(name);
        let path = file.to_str().expect("UTF-8");
        expect_exit(&server.client(&["export", path], b""), 0);
        let compressed = std::fs::read(&file).expect("the file");
        assert!(compressed.len() < lines.len() / 2, "{name} has {} bytes", compressed.len());
        assert_eq!(expect_exit(&server.client(&["import", path], b""), 0), "3000 entries stored\n");
        assert_eq!(
            expect_exit(&server.client(&["import", "-"], &compressed), 0),
            "3000 entries stored\n"
        );
        assert!(
            !dir.path().join(format!("{name}.import-state")).exists(),
            "the state file of a completed import was left behind"
        );
    }
    server.stop();
}

#[test]
fn a_dry_run_checks_every_line_and_stores_nothing() {
    let dir = TempDir::new().expect("a directory");
    let file = dir.path().join("lines");
    std::fs::write(
        &file,
        "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"\"}\n\n{\"key\":\"b\",\"value\":\"2\"}\nx\n",
    )
    .expect("a file");
    let path = file.to_str().expect("UTF-8");
    // A dry run does not contact the server.
    let output = run(kvstore(&["import", "--dry-run", path, "--url", "http://127.0.0.1:1"]), b"");
    assert_eq!(
        expect_exit(&output, 2),
        "4 read: 2 would be stored, 0 had expired, 2 can't be stored\n"
    );
    let stderr = text(&output.stderr);
    assert!(stderr.contains("line 2: ") && stderr.contains("line 5: "), "{stderr}");
    let output = run(kvstore(&["import", "--dry-run", "-"]), b"{\"key\":\"a\",\"value\":\"1\"}\n");
    expect_exit(&output, 0);
    assert_eq!(
        std::fs::read_dir(dir.path()).expect("the directory").count(),
        1,
        "a dry run left a file"
    );
}

#[test]
fn expired_entries_are_skipped_and_expiry_times_are_kept() {
    let (server, _dir) = server();
    let lines = "{\"key\":\"gone\",\"value\":\"1\",\"expires_at\":\"2020-01-01T00:00:00Z\"}\n{\"key\":\"soon\",\"value\":\"2\",\"ttl\":1000}\n";
    assert_eq!(
        expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0),
        "1 entry stored, 1 had expired\n"
    );
    let exported = expect_exit(&server.client(&["export"], b""), 0);
    assert!(
        exported.contains("\"key\":\"soon\"")
            && exported.contains("expires_at")
            && !exported.contains("gone"),
        "{exported}"
    );
    expect_exit(&server.client(&["delete", "soon"], b""), 0);
    expect_exit(&server.client(&["import", "-"], exported.as_bytes()), 0);
    let reimported = expect_exit(&server.client(&["get", "soon", "-o", "json"], b""), 0);
    assert!(reimported.contains("expires_at"), "{reimported}");
    server.stop();
}

#[test]
fn json_progress_is_reported_as_ndjson() {
    let (server, dir) = server();
    let file = dir.path().join("lines");
    let lines: String =
        (0..5_000).map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"v\"}}\n")).collect();
    std::fs::write(&file, &lines).expect("a file");
    let output =
        server.client(&["import", "--progress", "json", file.to_str().expect("UTF-8")], b"");
    expect_exit(&output, 0);
    let last: serde_json::Value = text(&output.stderr)
        .lines()
        .last()
        .and_then(|line| serde_json::from_str(line).ok())
        .expect("a line of JSON");
    assert_eq!(
        (&last["event"], &last["entries"], &last["bytes"]),
        (&"end".into(), &5_000.into(), &lines.len().into()),
        "{last}"
    );
    assert!(last["bytes_total"] == lines.len() && last["entries_per_second"].is_u64(), "{last}");
    server.stop();
}

#[test]
fn import_from_a_named_pipe_writes_no_state_file() {
    let (server, _dir) = server();
    let binary = env!("CARGO_BIN_EXE_kvstore");
    let mut shell = std::process::Command::new("bash");
    let line = format!(
        "{binary} import <(echo '{{\"key\":\"a\",\"value\":\"1\"}}') && {binary} import \
         /dev/stdin"
    );
    shell.args(["-c", &line]).env("KVSTORE_URL", &server.url);
    let output = run(shell, b"{\"key\":\"b\",\"value\":\"2\"}\n");
    assert_eq!(expect_exit(&output, 0), "1 entry stored\n1 entry stored\n");
    assert_eq!(text(&output.stderr), "");
    server.stop();
}
