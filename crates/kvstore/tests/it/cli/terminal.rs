//! Tests the output of commands on a terminal.

use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, run};

/// Runs a client command on a pseudo-terminal and returns all of its output.
pub(super) fn on_a_terminal(server: &ServerProcess, arguments: &str) -> String {
    on_a_terminal_with_exit_code(server, arguments, 0)
}

/// Like `on_a_terminal`, but expects the given exit code.
fn on_a_terminal_with_exit_code(server: &ServerProcess, arguments: &str, code: i32) -> String {
    let line = format!("{} {arguments}", env!("CARGO_BIN_EXE_kvstore"));
    let mut script = std::process::Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    // `script` runs the line with `$SHELL`, or with `sh` if that is unset. The quoting in these
    // tests requires bash.
    script.env("KVSTORE_URL", &server.url).env("TERM", "xterm").env("SHELL", "/bin/bash");
    let output = run(script, b"");
    expect_exit(&output, code)
}

#[test]
fn import_shows_progress() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let file = dir.path().join("lines.ndjson");
    let lines: String = (0..20_000)
        .map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"{}\"}}\n", "v".repeat(500)))
        .collect();
    std::fs::write(&file, lines).expect("a file");
    let screen = on_a_terminal(&server, &format!("import '{}'", file.display()));
    assert!(
        screen.contains(" %") && screen.contains("MiB") && screen.contains(" entries"),
        "{screen:?}"
    );
    assert!(screen.contains("20000 entries stored"), "{screen:?}");
    server.stop();
}

#[test]
fn redis_import_estimates_remaining_time_from_the_key_count() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (_redis, port) = crate::transfer::import_foreign::redis(dir.path());
    let sets: String = (0..20_000).map(|n| format!("SET k{n} {n}\n")).collect();
    crate::transfer::import_foreign::redis_cli(port, &[], sets.as_bytes());
    let screen = on_a_terminal(&server, &format!("import --from-redis redis://127.0.0.1:{port}/0"));
    assert!(
        screen.contains(" %") && screen.contains("/20,000 keys") && screen.contains(" left"),
        "{screen:?}"
    );
    // An export does not know the total in advance, so it shows no remaining time.
    let screen = on_a_terminal(&server, "export --dry-run");
    assert!(
        !screen.contains(" left") && screen.contains(" entries ") && screen.contains("/s"),
        "{screen:?}"
    );
    server.stop();
}

#[test]
fn backup_and_check_show_progress() {
    let dir = TempDir::new().expect("a directory");
    let server = crate::backup::create::start_filled_server(&dir.path().join("data"), &[]);
    let copy = dir.path().join("copy");
    let screen = on_a_terminal(&server, &format!("backup '{}' --rate-mb 10", copy.display()));
    assert!(
        screen.contains(" %") && screen.contains("MiB/s") && screen.contains(" left"),
        "{screen:?}"
    );
    assert!(
        screen.contains(&format!("backed up revision {} (", server.revision("noise/11"))),
        "{screen:?}"
    );
    let screen = on_a_terminal(&server, &format!("check '{}'", copy.display()));
    assert!(screen.contains(" %") && screen.contains("sound: "), "{screen:?}");
    server.stop();
}

#[test]
fn stored_control_sequences_are_escaped() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "evil\u{1b}]0;key\u{7}", "a\u{1b}[2Jb\nc"], b""), 0);
    for command in ["list", "get $'evil\\x1b]0;key\\x07'"] {
        let screen = on_a_terminal(&server, command);
        // The table may use its own colors, but the escape sequences in the value must not reach
        // the terminal.
        assert!(
            !screen.contains("\u{1b}[2J") && !screen.contains("\u{1b}]0;"),
            "{command} printed unescaped control characters: {screen:?}"
        );
        assert!(screen.contains("\\u{1b}[2Jb"), "unexpected output of {command}: {screen:?}");
    }
    server.stop();
}

/// A single-character control sequence introducer, a right-to-left override and DEL, in bash escape
/// syntax.
const EVIL: &str = r"\xc2\x9b31m\xe2\x80\xaeabc\x7f";

#[track_caller]
fn assert_escaped(command: &str, screen: &str) {
    assert!(
        !screen.contains(['\u{9b}', '\u{202e}', '\u{7f}']),
        "{command} printed unescaped control characters: {screen:?}"
    );
}

/// Standard JSON encoding does not escape characters such as U+009B, so `-o json` and `export` must
/// do that on a terminal.
#[test]
fn json_on_a_terminal_is_escaped_and_equivalent() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let evil = "\u{9b}31m\u{202e}abc\u{7f}";
    expect_exit(&server.client(&["put", &format!("k{evil}"), &format!("v{evil}")], b""), 0);
    for command in ["list -o json", &format!("get $'k{EVIL}' -o json"), "export --progress none"] {
        let screen = on_a_terminal(&server, command);
        assert_escaped(command, &screen);
        // Parse only the first document, because `export` prints a summary after the entry.
        let mut documents =
            serde_json::Deserializer::from_str(&screen).into_iter::<serde_json::Value>();
        let entry = documents
            .next()
            .expect("a document")
            .map_err(|error| format!("{command}: {error}: {screen:?}"))
            .expect("JSON");
        assert_eq!(
            (&entry["key"], &entry["value"]),
            (&format!("k{evil}").into(), &format!("v{evil}").into()),
            "{command}: {screen:?}"
        );
    }
    for command in ["list", "list -o plain", &format!("get $'k{EVIL}'")] {
        assert_escaped(command, &on_a_terminal(&server, command));
    }
    // A pipe receives the stored characters unescaped.
    assert!(expect_exit(&server.client(&["list", "-o", "json"], b""), 0).contains(evil));
    server.stop();
}

#[test]
fn control_characters_in_errors_are_escaped() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let file = dir.path().join("lines");
    std::fs::write(
        &file,
        "{\"key\":\"b\",\"value\":1}\n{\"key\":\"a\",\"a\u{9b}31m\u{202e}\u{7f}\":1}\n",
    )
    .expect("a file");
    let file = file.display();
    for (command, code, expected) in [
        (format!("import '{file}' --dry-run"), 2, r"a\u{9b}31m\u{202e}\u{7f}"),
        (format!("import '{file}' --dry-run --progress json"), 2, r"a\u009b31m\u202e\u007f"),
        (format!("batch '{file}'"), 2, r"a\u{9b}31m\u{202e}\u{7f}"),
        (format!("get $'k{EVIL}'"), 1, r"k\u{9b}31m"),
        (format!("get --nothing$'{EVIL}'"), 2, r"--nothing\u{9b}31m"),
    ] {
        let screen = on_a_terminal_with_exit_code(&server, &command, code);
        assert_escaped(&command, &screen);
        assert!(screen.contains(expected), "unexpected output of {command}: {screen:?}");
    }
    server.stop();
}

#[test]
fn truncated_table_reports_that_more_entries_exist() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let lines: String =
        (0..150).map(|n| format!("{{\"key\":\"k{n:03}\",\"value\":\"v\"}}\n")).collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    let screen = on_a_terminal(&server, "list");
    assert!(
        screen.contains("k099")
            && !screen.contains("k100")
            && screen.contains("showing only the first"),
        "{screen}"
    );
    server.stop();
}

/// Timestamps must not wrap, rows must not be separated by rules, and keys must be complete so that
/// they can be copied.
#[test]
fn table_shows_one_line_per_entry_with_the_full_key() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let (long, words) = ("k".repeat(200), "some words ".repeat(20));
    expect_exit(&server.client(&["put", "a", &words], b""), 0);
    assert!(
        on_a_terminal(&server, "list").lines().all(|line| line.chars().count() <= 80),
        "a long value should be truncated to the terminal width"
    );
    for key in ["a", "a key of some length/with/parts/in/it", &long] {
        for (suffix, value) in
            [("1", "v"), ("2", "a value that is longer than the column"), ("3", &*words)]
        {
            expect_exit(&server.client(&["put", &format!("{key}{suffix}"), value], b""), 0);
        }
    }
    let screen = on_a_terminal(&server, "list");
    let lines: Vec<_> = screen.lines().collect();
    assert_eq!(lines.len(), 2 + 10, "expected a header, a rule and one line per entry: {screen}");
    assert_eq!(
        lines[0].split_whitespace().collect::<Vec<_>>(),
        ["KEY", "VALUE", "VERSION", "REVISION", "UPDATED"],
        "{screen}"
    );
    for line in &lines[2..] {
        let words: Vec<_> = line.split_whitespace().rev().take(3).collect();
        // The timestamp has the format 2026-01-02T03:04:05Z.
        assert!(words[0].len() == 20 && words[0].ends_with('Z') && words[2] == "1", "{line}");
    }
    assert!(
        lines[3].contains(" v ") && lines[5].contains("some words") && lines[11].contains(&long),
        "{screen}"
    );
    let keys = on_a_terminal(&server, "list -k");
    assert!(!keys.contains("VALUE") && keys.lines().count() == 2 + 10, "{keys}");
    server.stop();
}

#[test]
fn benchmark_shows_progress_and_a_latency_histogram() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let screen = on_a_terminal(&server, "bench --seconds 1 --records 1000");
    assert!(screen.contains("operations/s now, p99 ") && screen.contains("loading"), "{screen:?}");
    // The unit of a bucket depends on the machine's speed.
    let is_bucket = |line: &str| [" µs to ", " ms to "].iter().any(|unit| line.contains(unit));
    assert!(screen.lines().any(|line| is_bucket(line) && line.contains('█')), "{screen:?}");
    server.stop();
}
