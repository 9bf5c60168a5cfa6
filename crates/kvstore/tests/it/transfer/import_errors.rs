//! Tests `kvstore import` with invalid input. Each error must have a specific message that also
//! reports how many entries were stored before it.

use std::{
    io::Write,
    process::{Command, Stdio},
};

use kvstore_testkit::peak_memory_kib;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, kvstore, run, text};

const VALID_LINES: &str = "{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n";

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

fn keys(server: &ServerProcess) -> String {
    expect_exit(&server.client(&["list", "--keys-only"], b""), 0)
}

#[test]
fn invalid_line_is_reported_and_earlier_lines_are_stored() {
    let (server, dir) = server();
    let bad: [(&[u8], &str); 9] = [
        (b"{", "line 3: it is not a valid item: EOF"),
        (b"[]", "line 3: it is an array instead of an item"),
        (b"{\"key\":\"\",\"value\":\"\"}", "line 3: the key is empty"),
        (b"{\"key\":\"k\"}", "line 3: it is not a valid item: missing field `value`"),
        (
            b"{\"key\":\"k\",\"value\":\"v\",\"ttl\":-1}",
            "line 3: ttl must be a positive number of seconds, or be empty for no expiry; got -1",
        ),
        (b"{\"key\":\"k\",\"valeu\":\"v\"}", "valeu"),
        (b"{\"key\":\"k\",\"value\":\"\xff\"}", "line 3: the text is not UTF-8. If the whole"),
        (b"{\"key\":\"k\",\"value\":\"\\ud800\"}", "line 3: the value: "),
        (b"{\"key\":\"k\",\"value\":\"v\",\"encoding\":\"hex\"}", "only \"base64\" is supported"),
    ];
    for (line, expected) in bad {
        let lines =
            [VALID_LINES.as_bytes(), line, b"\n{\"key\":\"after\",\"value\":\"3\"}\n"].concat();
        let output = server.client(&["import", "-"], &lines);
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains(expected) && stderr.contains("2 entries were stored"),
            "{} printed: {stderr}",
            text(line)
        );
    }
    assert_eq!(keys(&server), "a\nb\n");
    // If nothing was sent, there is nothing to resume.
    let file = dir.path().join("bad");
    std::fs::write(&file, "x").expect("a file");
    expect_exit(&server.client(&["import", file.to_str().expect("UTF-8")], b""), 2);
    assert!(
        !dir.path().join("bad.import-state").exists(),
        "an unnecessary state file was left behind"
    );
    server.stop();
}

#[test]
fn invalid_lines_can_be_skipped() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--max-value-bytes", "10"]);
    // The client rejects one line, and the server rejects two.
    let long = "v".repeat(11);
    let lines = format!(
        "{VALID_LINES}x\n{{\"key\":\"long\",\"value\":\"{long}\"}}\n{{\"key\":\"c\",\"value\":\"3\"}}\n{{\"key\":\"longer\",\"value\":\"{long}{long}\"}}\n{{\"key\":\"d\",\"value\":\"4\"}}\n"
    );
    let output = server.client(&["import", "--skip-invalid", "-"], lines.as_bytes());
    assert_eq!(expect_exit(&output, 0), "4 entries stored, 3 skipped\n");
    let stderr = text(&output.stderr);
    for part in [
        "line 3: ",
        "line 4: the value has 11 bytes; the limit is 10",
        "line 6: the value has 22 bytes",
    ] {
        assert!(stderr.contains(part), "{part:?} is missing from {stderr}");
    }
    assert_eq!(keys(&server), "a\nb\nc\nd\n");
    server.stop();
}

#[test]
fn oversized_value_is_rejected_with_its_line_number() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--max-value-bytes", "10"]);
    let output = server.client(&["import", "-"], b"\n{\"key\":\"a\",\"value\":\"12345678901\"}\n");
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("line 2: the value has 11 bytes; the limit is 10")
            && stderr.contains("0 entries were stored"),
        "{stderr}"
    );
    server.stop();
}

#[test]
fn truncated_last_line_is_reported() {
    let (server, _dir) = server();
    let output =
        server.client(&["import", "-"], format!("{VALID_LINES}{{\"key\":\"c\",\"val").as_bytes());
    expect_exit(&output, 2);
    let stderr = text(&output.stderr);
    assert!(
        stderr.contains("line 3: ")
            && stderr.contains("no line break, so the input may be truncated"),
        "{stderr}"
    );
    // A last line that lacks only its line break is valid.
    expect_exit(
        &server.client(
            &["import", "-"],
            format!("{VALID_LINES}{{\"key\":\"c\",\"value\":\"3\"}}").as_bytes(),
        ),
        0,
    );
    assert_eq!(keys(&server), "a\nb\nc\n");
    server.stop();
}

#[test]
fn line_of_100_mb_is_rejected_in_bounded_memory() {
    let (server, _dir) = server();
    for (arguments, code) in [(&["import", "-"][..], 2), (&["import", "-", "--skip-invalid"], 0)] {
        let mut command = kvstore(arguments);
        command
            .env("KVSTORE_URL", &server.url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().expect("the import starts");
        let mut pipe = child.stdin.take().expect("a pipe");
        let pid = child.id();
        let writer = std::thread::spawn(move || {
            let megabyte = vec![b'v'; 1_000_000];
            let mut written = pipe
                .write_all(VALID_LINES.as_bytes())
                .and_then(|()| pipe.write_all(b"{\"key\":\"long\",\"value\":\""));
            for _ in 0..100 {
                written = written.and_then(|()| pipe.write_all(&megabyte));
            }
            // The write can fail, because an import that stops at this line does not read the rest
            // of it.
            let _ = written
                .and_then(|()| pipe.write_all(b"\"}\n{\"key\":\"after\",\"value\":\"3\"}\n"));
        });
        let monitor = std::thread::spawn(move || {
            let mut peak_kib = 0;
            while let Some(used_kib) = peak_memory_kib(pid) {
                peak_kib = used_kib.max(peak_kib);
                std::thread::park_timeout(std::time::Duration::from_millis(1));
            }
            peak_kib
        });
        let output = child.wait_with_output().expect("the import exits");
        writer.join().expect("the input is written");
        let peak_kib: u64 = monitor.join().expect("the memory monitor does not panic");
        expect_exit(&output, code);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("line 3: the entry exceeds the import limit of 67108864 bytes")
                && stderr.contains("--max-body-bytes allow it"),
            "{stderr}"
        );
        assert!((1..90 << 10).contains(&peak_kib), "{arguments:?} used {peak_kib} KiB");
    }
    assert_eq!(keys(&server), "a\nafter\nb\n");
    server.stop();
}

/// The suggested way to continue must work. It must keep the URL, cope with spaces in the file
/// name, and not fail on the same line again.
#[test]
fn hint_after_an_invalid_line_completes_the_import() {
    let (server, dir) = server();
    let file = dir.path().join("my file.ndjson");
    let path = file.to_str().expect("UTF-8");
    std::fs::write(&file, format!("{VALID_LINES}x\n{{\"key\":\"c\",\"value\":\"3\"}}\n"))
        .expect("a file");
    let import = |extra_arguments: &[&str]| {
        run(kvstore(&[&["import", path, "--url", &server.url], extra_arguments].concat()), b"")
    };
    for extra_arguments in [&[][..], &["--resume"]] {
        let output = import(extra_arguments);
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("line 3: it is not a valid item")
                && stderr.contains("; fix it, or skip invalid entries"),
            "{stderr}"
        );
        assert!(
            stderr.contains("--skip-invalid")
                && stderr.contains("nothing was stored; it is safe to run the import again"),
            "{stderr}"
        );
    }
    assert_eq!(expect_exit(&import(&["--skip-invalid"]), 0), "3 entries stored, 1 skipped\n");
    server.stop();
}

/// A dry run must warn about a value that exceeds the server's default size limit.
#[test]
fn dry_run_counts_values_above_the_default_limit() {
    let line = format!("{{\"key\":\"large\",\"value\":\"{}\"}}\n", "v".repeat(17_000_000));
    let output = run(
        kvstore(&["import", "--dry-run", "-"]),
        format!("{VALID_LINES}{line}{}", VALID_LINES.replace("\"key\":\"", "\"key\":\"other "))
            .as_bytes(),
    );
    assert_eq!(
        expect_exit(&output, 2),
        "5 read: 4 would be stored, 0 had expired, 1 can't be stored\n"
    );
    let stderr = text(&output.stderr);
    assert!(
        stderr.starts_with("line 3: the value has 17000000 bytes")
            && stderr.contains("16777216 bytes unless --max-value-bytes"),
        "{stderr}"
    );
    assert_eq!(stderr.lines().count(), 1, "{stderr}");

    let encoded = line.replace('}', ",\"encoding\":\"base64\"}");
    expect_exit(&run(kvstore(&["import", "--dry-run", "-"]), encoded.as_bytes()), 0);
    let append =
        line.replace("\"value\":", r#""append":{"type":"list","elements":["#).replace('}', "]}}");
    let output = run(kvstore(&["import", "--dry-run", "-"]), append.repeat(2).as_bytes());
    assert!(
        expect_exit(&output, 2).ends_with("0 would be stored, 0 had expired, 1 can't be stored\n")
    );
}

#[test]
fn leading_bom_and_misleading_file_extension_are_accepted() {
    let (server, dir) = server();
    let with_bom = format!("\u{feff}{VALID_LINES}");
    let gzip = compress_with("gzip", with_bom.as_bytes());
    expect_exit(&server.client(&["import", "-"], VALID_LINES.as_bytes()), 0);
    let exported = dir.path().join("all.ZSTD");
    expect_exit(&server.client(&["export", exported.to_str().expect("UTF-8")], b""), 0);
    let zstd = std::fs::read(&exported).expect("the export");
    assert!(zstd.starts_with(&[0x28, 0xb5, 0x2f, 0xfd]), "the export is not compressed");
    for (name, bytes) in [
        ("marked", with_bom.as_bytes()),
        ("a.GZ", &gzip),
        ("b.ndjson", &gzip),
        ("c.zstd", &zstd),
        ("d", &zstd),
    ] {
        let file = dir.path().join(name);
        std::fs::write(&file, bytes).expect("a file");
        let output = server.client(&["import", file.to_str().expect("UTF-8")], b"");
        assert_eq!(expect_exit(&output, 0), "2 entries stored\n", "{name}");
    }
    assert_eq!(keys(&server), "a\nb\n");
    // Each of two joined files can start with a byte order mark.
    let output = server.client(&["import", "-"], format!("{VALID_LINES}{with_bom}").as_bytes());
    assert_eq!(expect_exit(&output, 0), "2 entries stored\n");
    server.stop();
}

/// Pipes `bytes` through a compression program and returns its output.
fn compress_with(program: &str, bytes: &[u8]) -> Vec<u8> {
    let output = run(Command::new(program), bytes);
    expect_exit(&output, 0);
    output.stdout
}

#[test]
fn truncated_or_corrupt_compressed_input_is_reported() {
    let (server, dir) = server();
    let lines: String = (0..20_000_u64)
        .map(|n| {
            format!(
                "{{\"key\":\"k{n:05}\",\"value\":\"{:x}\"}}\n",
                n.wrapping_mul(0x9e37_79b9_7f4a_7c15)
            )
        })
        .collect();
    let (gzip, plain) = (compress_with("gzip", lines.as_bytes()), dir.path().join("plain"));
    std::fs::write(&plain, &lines).expect("a file");
    expect_exit(&server.client(&["import", plain.to_str().expect("UTF-8")], b""), 0);
    let exported = dir.path().join("all.zst");
    expect_exit(&server.client(&["export", exported.to_str().expect("UTF-8")], b""), 0);
    let zstd = std::fs::read(exported).expect("the export");
    let mut corrupt = zstd.clone();
    let middle = corrupt.len() / 2;
    corrupt[middle..middle + 8].fill(0xa5);
    let cases = [
        ("cut.gz", &gzip[..gzip.len() / 2], "gzip data ends in the middle"),
        ("cut.zst", &zstd[..zstd.len() / 2], "zstd data ends in the middle"),
        ("damaged.zst", &corrupt[..], "zstd data is corrupt"),
        ("plain.gz", lines.as_bytes(), "gzip data is corrupt"),
        ("plain.zst", lines.as_bytes(), "zstd data is corrupt"),
    ];
    for (name, bytes, expected) in cases {
        let file = dir.path().join(name);
        std::fs::write(&file, bytes).expect("a file");
        let output = server.client(&["import", file.to_str().expect("UTF-8")], b"");
        expect_exit(&output, 2);
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains(expected) && stderr.contains(" stored; "),
            "{name} printed: {stderr}"
        );
    }
    server.stop();
}

#[test]
fn unusable_server_is_reported_before_any_file_is_created() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--token", "right"]);
    let file = dir.path().join("lines");
    std::fs::write(&file, VALID_LINES).expect("a file");
    let (input, export_path) = (file.to_str().expect("UTF-8"), dir.path().join("made"));
    let output = export_path.to_str().expect("UTF-8");
    let address = server.url.trim_start_matches("http://");
    let cases = [
        ([address, "right"], 2, "has no scheme; write it as http://"),
        (["http://127.0.0.1:1", "right"], 7, "start a server with `kvstore serve`"),
        ([&server.url, "wrong"], 2, "set KVSTORE_TOKEN to a valid token"),
    ];
    for ([url, token], exit, advice) in cases {
        for subcommand in [["import", input], ["export", output]] {
            let result =
                run(kvstore(&[&subcommand[..], &["--url", url, "--token", token]].concat()), b"");
            expect_exit(&result, exit);
            assert!(
                text(&result.stderr).contains(advice),
                "{subcommand:?} at {url} printed: {}",
                text(&result.stderr)
            );
        }
        assert_eq!(
            std::fs::read_dir(dir.path()).expect("the directory").count(),
            2,
            "the command created a file"
        );
    }
    server.stop();
}

#[test]
fn stray_character_is_shown_in_every_format() {
    let (server, _dir) = server();
    let formats = [
        ("import -", r#"{"a": 1, "b": {"c": 2}}"#),
        ("import - --format map", "{\n\"a\": 1\n}"),
        ("import -", r#"{"key": "a", "value": "1"}"#),
        ("import -", r#"[{"key": "a", "value": "1"}]"#),
        ("import - --key id", "{\"id\": 1}\n{\"id\": 2}"),
        ("import - --key id", "[{\n\"id\": \"é\"\n}]"),
        ("import - --format etcd", r#"{"header": {}, "kvs": [{"key": "YQ==", "value": ""}]}"#),
        ("import - --format consul", r#"[{"key": "a", "flags": 0, "value": "YQ=="}]"#),
        ("import -", "key,value\na,1"),
        ("import - --key id", "id,n\na,1"),
        ("batch", r#"[{"key": "a", "value": "1"}]"#),
        ("batch", "{\"items\": [\n{\"key\": \"a\", \"value\": \"1\"}]}"),
    ];
    for (command, valid) in formats {
        let mut variants = vec![(format!("\u{200b}{valid}"), r"\u{200b}")];
        if let Some((before, after)) = valid.rsplit_once('}') {
            variants.extend([
                (format!("```text\n{valid}\n```\n"), "'`'"),
                (format!("{valid}\n~~~"), "found '~'"),
                (format!("{before}\u{feff}}}{after}"), "found a byte order mark"),
                (format!("{before},}}{after}"), "found '}'"),
                (format!("{valid},\n"), "found ','"),
                (valid.replacen('"', "\"\t", 1), r"found '\t'"),
                (format!("// Data\n{valid}"), "'/'"),
                (valid.replace(' ', "\u{a0}"), r"found '\u{a0}'"),
                (valid.replace('"', "”"), "found '”'"),
            ]);
        } else {
            variants.push((format!("```text\n{valid}\n```\n"), "row 4: the row has 1 cell"));
        }
        let arguments: Vec<_> = command.split(' ').collect();
        for (input, cause) in variants {
            let output = server.client(&arguments, input.as_bytes());
            let stderr = text(&output.stderr);
            assert!(
                stderr.contains(cause) && !(valid.contains('}') && stderr.contains("truncated")),
                "{command} {input:?}: {stderr}"
            );
            expect_exit(&output, 2);
        }
    }
    server.stop();
}
