//! Tests that progress bars fit the terminal and do not mix with a command's output.

use tempfile::TempDir;

use crate::{
    backup::create::start_filled_server,
    support::running::{ServerProcess, expect_exit, run},
};

/// Runs a client command in a terminal of the given width and returns the terminal output.
fn run_in_terminal(columns: usize, server: &ServerProcess, arguments: &str) -> String {
    let line =
        format!("stty rows 24 cols {columns}; {} {arguments}", env!("CARGO_BIN_EXE_kvstore"));
    let mut script = std::process::Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.env("KVSTORE_URL", &server.url).env("TERM", "xterm").env("SHELL", "/bin/bash");
    expect_exit(&run(script, b""), 0)
}

/// Returns the progress bar frames that were drawn, without escape sequences and trailing padding.
fn frames(screen: &str) -> Vec<String> {
    let mut text = String::new();
    let mut rest = screen;
    while let Some((before, after)) = rest.split_once("\u{1b}[") {
        text.push_str(before);
        text.push('\r');
        rest = after
            .trim_start_matches(|character: char| !character.is_ascii_alphabetic())
            .get(1..)
            .unwrap_or_default();
    }
    text.push_str(rest);
    let is_frame = |line: &&str| line.contains(['█', '░']) || line.contains("/s");
    text.split(['\r', '\n']).filter(is_frame).map(|line| line.trim_end().to_owned()).collect()
}

/// A frame that is wider than the terminal wraps, so every redraw would add a line. Entry rates
/// must also be integers, not values such as "674,448.9413/s".
#[test]
fn no_frame_is_wider_than_the_terminal() {
    let dir = TempDir::new().expect("a directory");
    let server = start_filled_server(&dir.path().join("data"), &[]);
    let lines: String = (0..20_000)
        .map(|n| format!("{{\"key\":\"k{n}\",\"value\":\"{}\"}}\n", "v".repeat(500)))
        .collect();
    let file = dir.path().join("lines.ndjson");
    std::fs::write(&file, lines).expect("a file");
    for columns in [80, 50] {
        let path = |name: &str| dir.path().join(format!("{name}-{columns}")).display().to_string();
        for command in [
            format!("import '{}'", file.display()),
            format!("export '{}'", path("all")),
            format!("backup '{}'", path("copy")),
            format!("restore '{}' --data-dir '{}'", path("copy"), path("restored")),
            format!("check '{}'", path("copy")),
        ] {
            let screen = run_in_terminal(columns, &server, &command);
            let frames = frames(&screen);
            assert!(!frames.is_empty(), "{command} showed no progress: {screen:?}");
            for frame in frames {
                assert!(
                    frame.chars().count() < columns,
                    "{command} on {columns} columns: {frame:?}"
                );
                let rates = frame
                    .split_whitespace()
                    .filter(|word| word.ends_with("/s") && !word.ends_with("B/s"));
                assert!(rates.into_iter().all(|rate| !rate.contains('.')), "{command}: {frame:?}");
            }
        }
    }
    server.stop();
}

/// A progress bar would be drawn in the middle of the exported entries.
#[test]
fn export_to_a_terminal_shows_no_progress_bar() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let lines: String =
        (0..20_000).map(|n| format!("{{\"key\":\"k{n:05}\",\"value\":\"v\"}}\n")).collect();
    expect_exit(&server.client(&["import", "-"], lines.as_bytes()), 0);
    let screen = run_in_terminal(80, &server, "export");
    assert!(
        screen.replace("\r\n", "\n") == format!("{lines}20000 entries exported\n"),
        "the terminal shows more than the entries and the summary"
    );
    server.stop();
}
