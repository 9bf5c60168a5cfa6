//! Tests the `batch`, `version`, `completions` and `man` subcommands, and the options that several
//! subcommands share.

use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, expect_exit, free_address, kvstore, run, text};

fn server() -> (ServerProcess, TempDir) {
    let dir = TempDir::new().expect("a directory");
    (ServerProcess::start(&dir.path().join("data"), &[]), dir)
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).map_err(|error| format!("{text}: {error}")).expect("JSON")
}

#[test]
fn batch_is_atomic() {
    let (server, dir) = server();
    let file = dir.path().join("items");
    std::fs::write(
        &file,
        "[{\"key\":\"a\",\"value\":\"1\"},\n \
         {\"key\":\"b\",\"value\":\"/w==\",\"encoding\":\"base64\",\"ttl\":60}]",
    )
    .expect("a file");
    let printed = expect_exit(&server.client(&["batch", file.to_str().expect("UTF-8")], b""), 0);
    let revision = server.revision("a").to_string();
    assert_eq!(printed, format!("2 items done at revision {revision}\n"));
    let lines = "{\"key\":\"a\",\"value\":\"2\",\"if_match\":REVISION}\n{\"key\":\"c\",\"value\":\"3\",\"if_none_match\":\"*\"}\n";
    let lines = lines.replace("REVISION", &revision);
    let response = json(&expect_exit(
        &server.client(&["batch", "-o", "json", "--idempotency-key", "once"], lines.as_bytes()),
        0,
    ));
    assert_eq!(
        (&response["count"], &response["replayed"]),
        (&2.into(), &false.into()),
        "{response}"
    );
    let replayed = json(&expect_exit(
        &server.client(&["batch", "-o", "json", "--idempotency-key", "once"], lines.as_bytes()),
        0,
    ));
    assert_eq!(
        (&replayed["revision"], &replayed["replayed"]),
        (&response["revision"], &true.into()),
        "{replayed}"
    );

    let rejected = server.client(
        &["batch"],
        b"{\"key\":\"new\",\"value\":\"1\"}\n{\"key\":\"a\",\"value\":\"9\",\"if_match\":1}\n",
    );
    expect_exit(&rejected, 8);
    assert!(text(&rejected.stderr).contains("/items/1"), "{}", text(&rejected.stderr));
    expect_exit(&server.client(&["get", "new"], b""), 1);
    for (input, expected) in [
        ("", "the input contains no items"),
        ("{\"key\":\"a\"}", "/items/0: \"a\": an item must have exactly one of value"),
        ("{\"key\"", "line 1: "),
        ("[1", "array"),
    ] {
        let output = server.client(&["batch"], input.as_bytes());
        expect_exit(&output, 2);
        assert!(
            text(&output.stderr).contains(expected),
            "unexpected message for {input}: {}",
            text(&output.stderr)
        );
    }
    let many = "{\"key\":\"k\",\"value\":\"v\"}\n".repeat(10_001);
    let output = server.client(&["batch"], many.as_bytes());
    expect_exit(&output, 2);
    assert!(text(&output.stderr).contains("kvstore import"), "{}", text(&output.stderr));
    server.stop();
}

#[test]
fn single_key_writes_support_conditions_and_idempotency_keys() {
    let (server, dir) = server();
    let put = |arguments: &[&str]| server.client(&[&["put", "k", "v"], arguments].concat(), b"");
    expect_exit(&put(&["--if-match", "*"]), 8);
    let first =
        json(&expect_exit(&put(&["--if-absent", "--idempotency-key", "once", "-o", "json"]), 0));
    assert_eq!((&first["key"], &first["version"]), (&"k".into(), &1.into()), "{first}");
    assert!(first.get("value").is_none(), "the output should not include the value: {first}");
    let replayed =
        json(&expect_exit(&put(&["--if-absent", "--idempotency-key", "once", "-o", "json"]), 0));
    assert_eq!(first, replayed);
    expect_exit(&put(&["--if-match", "*"]), 0);
    let rejected = put(&["--if-match", &first["revision"].to_string()]);
    expect_exit(&rejected, 8);
    assert!(text(&rejected.stderr).contains("read the key again"), "{}", text(&rejected.stderr));
    expect_exit(&put(&["--if-match", "new"]), 2);
    expect_exit(&put(&["--if-match", "1", "--if-absent"]), 2);

    let file = dir.path().join("value");
    expect_exit(&server.client(&["get", "k", "--file", file.to_str().expect("UTF-8")], b""), 0);
    assert_eq!(std::fs::read(&file).expect("the file"), b"v");
    assert_eq!(expect_exit(&server.client(&["get", "k", "-o", "raw"], b""), 0), "v");
    assert_eq!(
        json(&expect_exit(&server.client(&["get", "k", "-o", "json"], b""), 0))["version"],
        2
    );
    expect_exit(&server.client(&["delete", "k", "--if-match", "1"], b""), 8);
    let deleted = json(&expect_exit(
        &server.client(
            &["delete", "k", "--if-match", "*", "--idempotency-key", "d", "-o", "json"],
            b"",
        ),
        0,
    ));
    assert_eq!(deleted["deleted"], true);
    // A retry with the same idempotency key returns the original result.
    expect_exit(
        &server.client(&["delete", "k", "--if-match", "*", "--idempotency-key", "d"], b""),
        0,
    );
    expect_exit(&server.client(&["delete", "k"], b""), 1);
    server.stop();
}

#[test]
fn version_lists_the_supported_formats() {
    let printed = expect_exit(&run(kvstore(&["version"]), b""), 0);
    assert!(
        printed.starts_with(concat!("kvstore ", env!("CARGO_PKG_VERSION"), "\n"))
            && printed.contains("data directory format 6"),
        "{printed}"
    );
    let document = json(&expect_exit(&run(kvstore(&["version", "-o", "json"]), b""), 0));
    assert_eq!(
        (&document["version"], &document["formats"]["data_directory"]),
        (&env!("CARGO_PKG_VERSION").into(), &6.into()),
        "{document}"
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
fn version_shows_the_commit_if_the_source_is_a_git_checkout() {
    let document = json(&expect_exit(&run(kvstore(&["version", "-o", "json"]), b""), 0));
    let is_checkout = std::path::Path::new("../../.git").exists();
    let is_known = is_checkout || std::env::var_os("KVSTORE_COMMIT").is_some();
    assert_eq!(document["commit"].is_string(), is_known, "{document}");
}

#[test]
fn completions_and_manual_pages_cover_every_subcommand() {
    let dir = TempDir::new().expect("a directory");
    let help = expect_exit(&run(kvstore(&["--help"]), b""), 0);
    let commands = help
        .lines()
        .skip_while(|line| !line.starts_with("Commands:"))
        .skip(1)
        .take_while(|line| line.starts_with("  "));
    let subcommands: Vec<_> = commands
        .filter_map(|line| line.split_whitespace().next())
        .filter(|subcommand| *subcommand != "help")
        .collect();
    assert!(subcommands.len() >= 11, "{help}");
    for shell in ["bash", "zsh", "fish"] {
        let script = expect_exit(&run(kvstore(&["completions", shell]), b""), 0);
        assert!(
            subcommands.iter().all(|subcommand| script.contains(subcommand)),
            "the {shell} completions do not include all of {subcommands:?}"
        );
    }
    let checked = run(
        std::process::Command::new("bash"),
        &run(kvstore(&["completions", "bash"]), b"").stdout,
    );
    assert_eq!(text(&checked.stderr), "", "bash should accept the completion script");
    let pages = dir.path().join("man/man1");
    expect_exit(&run(kvstore(&["man", pages.to_str().expect("UTF-8")]), b""), 0);
    let page = |name: &str| {
        std::fs::read_to_string(pages.join(format!("{name}.1")))
            .expect("a page for each subcommand")
    };
    let main = page("kvstore");
    for subcommand in subcommands {
        assert!(
            main.contains(&format!("kvstore\\-{subcommand}(1)")),
            "{subcommand} is not in {main}"
        );
        let (page, help) = (
            page(&format!("kvstore-{subcommand}")),
            expect_exit(&run(kvstore(&[subcommand, "--help"]), b""), 0),
        );
        for part in [
            ".SH NAME",
            ".SH SYNOPSIS",
            ".SH OPTIONS",
            ".SH \"EXIT STATUS\"\n.TP\n\\fB0\\fR",
            concat!("kvstore ", env!("CARGO_PKG_VERSION")),
        ] {
            assert!(page.contains(part), "{subcommand} has no {part}: {page}");
        }
        assert!(help.contains("Exit codes: 0 "), "{subcommand} --help: {help}");
    }
    expect_exit(&run(kvstore(&["man", "/proc/nowhere"]), b""), 2);
}

/// Manual pages must use the standard ENVIRONMENT, EXIT STATUS and EXAMPLES sections.
#[test]
fn manual_page_lists_variables_exit_codes_and_examples() {
    let dir = TempDir::new().expect("a directory");
    expect_exit(&run(kvstore(&["man", dir.path().to_str().expect("UTF-8")]), b""), 0);
    let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).expect("a page");
    let get = page("kvstore-get.1");
    for part in [
        ".SH ENVIRONMENT",
        "\\fBKVSTORE_URL\\fR\nURL of the server; \\-\\-url takes precedence",
        "\\fBKVSTORE_TOKEN\\fR",
        "\\fB1\\fR\nthe key was not found",
        ".TH kvstore-get 1 ",
    ] {
        assert!(get.contains(part), "{part} is not in {get}");
    }
    assert!(!get.contains("\\-\\-json"), "{get}");
    let serve = page("kvstore-serve.1");
    assert!(
        serve.contains("\\fBKVSTORE_LISTEN\\fR") && serve.contains(".SH NOTES\nSettings: "),
        "{serve}"
    );
    assert!(serve.contains("\\fB6\\fR\nthe listen address is unavailable"), "{serve}");
    assert!(
        page("kvstore-man.1").contains(".SH EXAMPLES\n\\fBkvstore man "),
        "{}",
        page("kvstore-man.1")
    );
}

/// If some of a batch's preconditions fail, the error must identify each of them.
#[test]
fn batch_error_lists_the_failed_preconditions() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    expect_exit(&server.client(&["put", "there", "1"], b""), 0);
    let items = br#"[{"key": "there", "value": "2", "if_none_match": "*"}, {"key": "new", "value": "2"}, {"key": "absent", "value": "2", "if_match": "*"}]"#;
    let output = server.client(&["batch"], items);
    expect_exit(&output, 8);
    let printed = text(&output.stderr);
    let existing_key_error = format!(
        "\n  /items/0: \"there\": the precondition failed: the key has revision {}\n",
        server.revision("there")
    );
    let missing_key_error =
        "\n  /items/2: \"absent\": the precondition failed: the key does not exist\n";
    assert!(
        printed.contains(&existing_key_error) && printed.contains(missing_key_error),
        "{printed}"
    );
    let output = server.client(&["batch", "-o", "json"], items);
    expect_exit(&output, 8);
    let errors = json(&text(&output.stderr))["errors"].clone();
    assert_eq!(
        (&errors[0]["pointer"], &errors[1]["pointer"]),
        (&"/items/0".into(), &"/items/2".into()),
        "{errors}"
    );
    let output = server.client(&["batch"], br#"{"key": "k", "value": "v", "ttl": 0}"#);
    expect_exit(&output, 2);
    assert_eq!(text(&output.stderr).matches("\"k\": ").count(), 1, "{}", text(&output.stderr));
    server.stop();
}

/// PowerShell and Notepad start files with a byte order mark, which is not valid JSON.
#[test]
fn batch_accepts_windows_text_encodings() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    let text = "\u{feff}{\"key\": \"é\", \"value\": \"1\"}\r\n{\"key\": \"b\", \"value\": \
        \"2\"}\r\n";
    let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for input in [text.as_bytes(), &utf_16] {
        assert!(expect_exit(&server.client(&["batch"], input), 0).starts_with("2 items done"));
    }
    server.stop();
}

#[test]
fn unreachable_server_exits_with_7() {
    let url = format!("http://{}", free_address());
    for line in [
        "put k v",
        "delete k",
        "list",
        "health",
        "export --retry-for 0",
        "import - --retry-for 0",
        "cluster status",
    ] {
        let mut command = kvstore(&line.split(' ').collect::<Vec<_>>());
        command.args(["--url", &url]);
        let output = run(command, b"{\"key\":\"k\",\"value\":\"v\"}\n");
        assert_eq!(output.status.code(), Some(7), "{line}: {}", text(&output.stderr));
    }
}

#[test]
fn maintenance_commands_fail_without_their_store() {
    let dir = TempDir::new().expect("a directory");
    for (arguments, code) in
        [(&["migrate"][..], 2), (&["cluster", "recover", "--data-dir", "absent"], 3)]
    {
        let mut command = kvstore(arguments);
        command.current_dir(dir.path());
        expect_exit(&run(command, b""), code);
    }
}

#[test]
fn decimal_option_overrides_the_separator_that_the_delimiter_implies() {
    let (server, _dir) = server();
    expect_exit(&server.client(&["put", "k", "--json", r#"{"n":1.5}"#], b""), 0);
    for (options, row) in [
        (["--delimiter", ",", "--decimal", ","], "\nk,\"1,5\","),
        (["--delimiter", ";", "--decimal", "."], "\nk;1.5;"),
    ] {
        let arguments = [["export", "--format", "csv", "--columns"], options].concat();
        let csv = expect_exit(&server.client(&arguments, b""), 0);
        assert!(csv.contains(row), "{options:?}: {csv}");
    }
    server.stop();
}
