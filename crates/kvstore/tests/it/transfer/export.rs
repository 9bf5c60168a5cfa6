//! Tests the output of `kvstore export`, its destination files, and resuming after an interruption.

use base64::Engine;
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    backup::create::with_small_disk,
    support::{
        noise::noise,
        running::{ServerProcess, expect_exit, kvstore, run, text},
    },
};

/// Starts a server with the given number of entries, which contain both text and binary values.
fn server(entries: usize) -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let lines: String = (0..entries)
        .map(|n| match n % 3 {
            0 => format!("{{\"key\":\"k{n:05}\",\"value\":\"/w==\",\"encoding\":\"base64\"}}\n"),
            1 => format!("{{\"key\":\"k{n:05}\",\"value\":\"a \\\"quoted\\\"\\nline\"}}\n"),
            _ => format!("{{\"key\":\"k{n:05}\",\"value\":\"{}\"}}\n", "v".repeat(n % 500)),
        })
        .collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    (server, dir)
}

#[test]
fn export_contains_the_imported_entries_in_key_order() {
    let (server, dir) = server(12_000);
    let exported = server.client(&["export"], b"");
    let lines = expect_exit(&exported, 0);
    assert_eq!(text(&exported.stderr), "12000 entries exported\n");
    assert_eq!(lines.lines().count(), 12_000);
    assert!(lines.lines().is_sorted(), "the keys are in order");
    assert_eq!(
        lines.lines().next(),
        Some("{\"key\":\"k00000\",\"value\":\"/w==\",\"encoding\":\"base64\"}")
    );
    let other = ServerProcess::start(&dir.path().join("other"), &[]);
    expect_exit(&other.client(&["import", "-"], lines.as_bytes()), 0);
    assert!(
        expect_exit(&other.client(&["export"], b""), 0) == lines,
        "the export differs after a round trip"
    );
    let part = expect_exit(
        &server.client(&["export", "--prefix", "k00", "--start", "k00990", "--end", "k01005"], b""),
        0,
    );
    assert_eq!(part.lines().count(), 10, "{part}");
    other.stop();
    server.stop();
}

#[test]
fn export_includes_metadata_on_request() {
    let (server, _dir) = server(3);
    let lines = expect_exit(&server.client(&["export", "--with-metadata"], b""), 0);
    let listed = expect_exit(&server.client(&["list", "-o", "json"], b""), 0);
    let parsed = |text: &str| {
        text.lines()
            .map(|line| serde_json::from_str::<Value>(line).expect("JSON"))
            .collect::<Vec<_>>()
    };
    assert_eq!(parsed(&lines), parsed(&listed));
    assert!(
        parsed(&lines).iter().all(|entry| entry["version"] == 1 && entry["updated_at"].is_string()),
        "{lines}"
    );
    server.stop();
}

#[test]
fn import_ignores_unknown_fields_from_a_later_version() {
    let (server, dir) = server(3);
    let current_export = expect_exit(&server.client(&["export", "--with-metadata"], b""), 0);
    let future_export = current_export.replace("\"version\":", "\"owner\":\"ada\",\"version\":");
    for (name, options) in [("values", &[][..]), ("entries", &["--with-metadata"])] {
        let other = ServerProcess::start(&dir.path().join(name), &[]);
        let arguments = [&["import", "-", "--accept-loss=extra-fields"], options].concat();
        let imported = other.client(&arguments, future_export.as_bytes());
        assert_eq!(expect_exit(&imported, 0), "3 entries stored\n");
        assert!(
            text(&imported.stderr).contains("3 entries had unknown fields"),
            "{}",
            text(&imported.stderr)
        );
        let export = [&["export"], options].concat();
        assert_eq!(
            expect_exit(&other.client(&export, b""), 0),
            expect_exit(&server.client(&export, b""), 0),
            "{name}"
        );
        other.stop();
    }
    server.stop();
}

/// A line break at the end of a document must not split the entry's line, because the file could
/// then not be imported.
#[test]
fn document_with_trailing_newline_round_trips_on_one_line() {
    let (server, dir) = server(0);
    let documents: [&[u8]; 3] = [b"{\n  \"a\": 1\n}\n", b"{\"a\": 1}\n", b"\r\nnull"];
    for (index, document) in documents.iter().enumerate() {
        expect_exit(
            &server.client(
                &["put", &index.to_string(), "-", "--content-type", "application/json"],
                document,
            ),
            0,
        );
    }
    for (name, options) in [("values", &[][..]), ("entries", &["--with-metadata"])] {
        let lines = expect_exit(&server.client(&[&["export"], options].concat(), b""), 0);
        assert_eq!(lines.lines().count(), documents.len(), "{lines}");
        let other = ServerProcess::start(&dir.path().join(name), &[]);
        expect_exit(&other.client(&[&["import", "-"], options].concat(), lines.as_bytes()), 0);
        for (index, document) in documents.iter().enumerate() {
            assert_eq!(
                other.client(&["get", &index.to_string()], b"").stdout,
                *document,
                "{index} of {name}"
            );
        }
        other.stop();
    }
    server.stop();
}

#[test]
fn import_with_metadata_is_exact_and_requires_an_empty_store() {
    let (server, dir) = server(5_000);
    // Create entries with different versions, revisions and timestamps, an expiry time, and a gap
    // in the revisions.
    for key in ["k00001", "k00002", "k00001", "zz"] {
        expect_exit(&server.client(&["put", key, "again", "--ttl", "100000"], b""), 0);
    }
    expect_exit(&server.client(&["delete", "zz"], b""), 0);
    let file = dir.path().join("all.ndjson.zst");
    let path = file.to_str().expect("UTF-8");
    expect_exit(&server.client(&["export", "--with-metadata", path], b""), 0);
    let lines = expect_exit(&server.client(&["export", "--with-metadata"], b""), 0);

    let other = ServerProcess::start(&dir.path().join("other"), &[]);
    expect_exit(&other.client(&["import", "--dry-run", "--with-metadata", path], b""), 0);
    assert_eq!(
        expect_exit(&other.client(&["import", "--with-metadata", path], b""), 0),
        "5000 entries stored\n"
    );
    assert!(
        expect_exit(&other.client(&["export", "--with-metadata"], b""), 0) == lines,
        "the restored store differs"
    );
    // Repeating the import succeeds, because every entry already exists.
    expect_exit(&other.client(&["import", "--with-metadata", path], b""), 0);
    let put = expect_exit(&other.client(&["put", "k00001", "later"], b""), 0);
    assert!(put.contains("version 4"), "{put}");
    let rejected = other.client(&["import", "--with-metadata", path], b"");
    expect_exit(&rejected, 2);
    assert!(
        text(&rejected.stderr).contains("something else has written to it"),
        "{}",
        text(&rejected.stderr)
    );
    // Lines without metadata are rejected.
    let third = ServerProcess::start(&dir.path().join("third"), &[]);
    let rejected =
        third.client(&["import", "--with-metadata", "-"], b"{\"key\":\"a\",\"value\":\"1\"}\n");
    expect_exit(&rejected, 2);
    assert!(
        text(&rejected.stderr).contains("line 1: it has no version"),
        "{}",
        text(&rejected.stderr)
    );
    for server in [server, other, third] {
        server.stop();
    }
}

#[test]
fn large_values_are_exported_across_multiple_pages() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let value = "v".repeat(3 << 20);
    for key in ["a", "b", "c", "d", "e", "f", "g"] {
        expect_exit(&server.client(&["put", key, "-"], value.as_bytes()), 0);
    }
    let lines = expect_exit(&server.client(&["export"], b""), 0);
    assert_eq!(lines.lines().count(), 7);
    assert!(lines.lines().all(|line| line.len() > value.len()), "a value is truncated");
    server.stop();
}

/// Starts a server whose entries do not fit on the small disk, even when they are compressed.
fn large_server(dir: &TempDir) -> ServerProcess {
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let mut lines = String::new();
    for n in 0..12_000 {
        let value = base64::engine::general_purpose::STANDARD.encode(noise(n, 600));
        lines.push_str(&format!("{{\"key\":\"k{n:05}\",\"value\":\"{value}\"}}\n"));
    }
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    server
}

/// Runs a shell script in the directory `disk`, which is a 4 MiB file system. `$K` is the path of
/// the kvstore binary.
fn run_on_small_disk(dir: &TempDir, server: &ServerProcess, script: &str) -> std::process::Output {
    let disk = dir.path().join("disk");
    std::fs::create_dir_all(&disk).expect("a directory");
    let line = format!(
        "cd '{}' && {{ K='{}'; {script}\n}}",
        disk.display(),
        env!("CARGO_BIN_EXE_kvstore")
    );
    run(with_small_disk(&disk, &line, &server.url), b"")
}

/// The reported count must match the entries that reached the file, a partial file must not have
/// the final name, and resuming must also work for compressed files.
#[test]
fn export_to_a_full_disk_reports_an_exact_count_and_can_resume() {
    let dir = TempDir::new().expect("a directory");
    let server = large_server(&dir);
    let lines = expect_exit(&server.client(&["export"], b""), 0);
    for name in ["all.ndjson", "all.ndjson.gz", "all.ndjson.zst"] {
        let outside = dir.path().join(name);
        let script = format!(
            "E=\"$K export {name} --allow-changes\"; $E; echo code $?; ls -A; $K import --dry-run - \
             <{name}.part; $E; echo code $?; mount -o remount,size=64m \"$PWD\"; printf torn \
             >>{name}.part; $E --resume; echo code $?; ls -A; cp {name} '{}'",
            outside.display()
        );
        let output = run_on_small_disk(&dir, &server, &script);
        let (stdout, stderr) = (expect_exit(&output, 0), text(&output.stderr));
        let counted = stderr
            .split_once("the export stopped after writing ")
            .and_then(|(_, rest)| rest.split(' ').next())
            .expect("a count");
        assert!((1_000..12_000).contains(&counted.parse::<usize>().expect("a number")), "{stderr}");
        let expected = format!(
            "code 2\n{name}.export-state\n{name}.part\n{counted} \
             read: {counted} would be stored, 0 had expired, 0 can't be stored\ncode 2\n12000 \
             entries exported\ncode 0\n{name}\n"
        );
        assert_eq!(stdout, expected, "{stderr}");
        assert!(
            stderr.contains("No space left on device")
                && stderr.contains("--resume")
                && stderr.contains("free up disk space"),
            "{stderr}"
        );
        assert!(
            stderr.contains("was interrupted, and its output is in ")
                && stderr.contains("resuming after the key \"k"),
            "{stderr}"
        );
        let other = ServerProcess::start(&dir.path().join(format!("other-{name}")), &[]);
        expect_exit(&other.client(&["import", outside.to_str().expect("UTF-8")], b""), 0);
        assert!(
            expect_exit(&other.client(&["export"], b""), 0) == lines,
            "{name} differs from an uninterrupted export"
        );
        other.stop();
    }
    server.stop();
}

#[test]
fn failed_snapshot_leaves_no_file_and_is_not_continued() {
    let dir = TempDir::new().expect("a directory");
    let server = large_server(&dir);
    let script = "$K export all; echo code $?; ls -A; $K delete k00002 >/dev/null; mount -o \
        remount,size=64m \"$PWD\"; $K export all --resume; ls -A; $K export | cmp - all";
    let output = run_on_small_disk(&dir, &server, script);
    let stderr = text(&output.stderr);
    assert_eq!(expect_exit(&output, 0), "code 2\n11999 entries exported\nall\n", "{stderr}");
    assert!(stderr.contains("; run it again"), "{stderr}");
}

/// Resuming with different options would silently mix the entries of two exports in one file.
#[test]
fn export_cannot_be_resumed_with_different_options() {
    let dir = TempDir::new().expect("a directory");
    let server = large_server(&dir);
    let script = "E=\"$K export all --allow-changes\"; $E --prefix k; before=$(cksum <all.part); \
        for other in '--prefix k01' '--prefix k --start k00001' '--prefix k --end k1' '--prefix k \
        --with-metadata' '--prefix k --url http://localhost:1' ''; do $E --resume $other; echo code \
        $?; done; $K export all --prefix k --resume; echo code $?; [ \"$before\" = \"$(cksum \
        <all.part)\" ] && ls -A; rm all.export-state; $E --prefix k --resume; echo code $?";
    // Use a second host name for the same server.
    let script =
        script.replace("http://localhost:1", &server.url.replace("127.0.0.1", "localhost"));
    let output = run_on_small_disk(&dir, &server, &script);
    let stderr = text(&output.stderr);
    assert_eq!(
        expect_exit(&output, 0),
        format!("{}all.export-state\nall.part\ncode 2\n", "code 2\n".repeat(7)),
        "{stderr}"
    );
    let url = &server.url;
    for other in [
        format!(
            "used {url} --prefix \"k\" --allow-changes, but this one uses {url} --prefix \"k01\" \
             --allow-changes; resume with the original options, or start over with --force"
        ),
        format!("this one uses {url} --prefix \"k\" --start \"k00001\""),
        format!("this one uses {url} --prefix \"k\" --end \"k1\""),
        format!("this one uses {url} --prefix \"k\" --with-metadata"),
        format!("this one uses {url} --allow-changes;"),
        format!("this one uses {url} --prefix \"k\";"),
        ".export-state is missing, so ".to_owned(),
    ] {
        assert!(stderr.contains(&other), "{other} is missing from {stderr}");
    }
    server.stop();
}

/// Browsers also use the `.part` suffix for incomplete downloads. Even `--force` must not truncate
/// such a file, or the target of a symlink with that name.
#[test]
fn partial_file_of_another_program_is_not_modified() {
    let (server, dir) = server(3);
    let export = |arguments: &[&str]| {
        let mut command = kvstore(arguments);
        command.args(["--url", &server.url]).current_dir(dir.path());
        run(command, b"")
    };
    let (part, precious) = (dir.path().join("all.part"), dir.path().join("precious"));
    std::fs::write(&part, "precious").expect("a file");
    for options in
        [&["export", "all"][..], &["export", "all", "--force"], &["export", "all", "--resume"]]
    {
        let output = export(options);
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        let advice = if options.contains(&"--resume") { "move that file" } else { "move it, or" };
        assert!(stderr.contains(advice), "{options:?}: {stderr}");
        assert_eq!(std::fs::read_to_string(&part).expect("the file"), "precious", "{options:?}");
    }
    std::fs::rename(&part, &precious).expect("the file is renamed");
    std::os::unix::fs::symlink(&precious, &part).expect("a link");
    for options in [&["export", "all"][..], &["export", "all", "--force"]] {
        expect_exit(&export(options), 2);
        assert_eq!(
            std::fs::read_to_string(&precious).expect("the file"),
            "precious",
            "{options:?}"
        );
    }
    std::fs::remove_file(&part).expect("the link");
    expect_exit(&export(&["export", "all"]), 0);
    server.stop();
}

#[test]
fn existing_file_is_replaced_only_by_a_complete_export() {
    let dir = TempDir::new().expect("a directory");
    let server = large_server(&dir);
    let script = "echo old >all; chmod 600 all; $K export all; echo code $?; $K export all \
        --resume; echo code $?; $K export all --force; echo code $?; cat all; $K export all --force \
        --allow-changes; cat all; mount -o remount,size=64m \"$PWD\"; $K export all --resume \
        --allow-changes; echo code $?; ls -A; wc -l <all; stat \
        -c %a all; $K export all --force --prefix k0000; cat all | wc -l; mkdir folder; $K export \
        folder --force; echo code $?";
    let output = run_on_small_disk(&dir, &server, script);
    let stderr = text(&output.stderr);
    let expected = "code 2\ncode 2\ncode 2\nold\nold\n12000 entries exported\ncode 0\nall\n12000\n600\n\
        10 entries exported\n10\ncode 2\n";
    assert_eq!(expect_exit(&output, 0), expected, "{stderr}");
    assert!(
        stderr.contains("already exists; replace it with --force")
            && stderr.contains("is a directory"),
        "{stderr}"
    );
    assert!(
        stderr.contains(
            "already exists, and there is no interrupted export to resume; replace it with \
             --force instead of --resume"
        ),
        "{stderr}"
    );
    server.stop();
}

#[test]
fn empty_export_is_a_valid_file_for_every_compression() {
    let (server, dir) = server(3);
    for name in ["none", "none.gz", "none.zst"] {
        let file = dir.path().join(name);
        let path = file.to_str().expect("UTF-8");
        let output = server.client(&["export", path, "--prefix", "nobody", "--resume"], b"");
        assert_eq!(expect_exit(&output, 0), "0 entries exported\n");
        assert!(
            text(&output.stderr).contains("starting from the beginning"),
            "{}",
            text(&output.stderr)
        );
        assert_eq!(expect_exit(&server.client(&["import", path], b""), 0), "0 entries stored\n");
    }
    server.stop();
}

#[test]
fn full_disk_error_includes_a_hint() {
    let (server, _dir) = server(2_000);
    let output = server.client(&["export", "/dev/full"], b"");
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("No space left on device") && stderr.contains("free up disk space"),
        "{stderr}"
    );
    let output = server.client(&["export", "/nowhere/file"], b"");
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("/nowhere/file"), "{}", text(&output.stderr));
    server.stop();
}

#[test]
fn a_dry_run_counts_and_writes_nothing() {
    let (server, dir) = server(1_000);
    let file = dir.path().join("nothing");
    let output = server.client(&["export", "--dry-run", file.to_str().expect("UTF-8")], b"");
    assert_eq!(expect_exit(&output, 0), "1000 entries would be exported\n");
    assert!(!file.exists(), "the dry run created a file");
    server.stop();
}
