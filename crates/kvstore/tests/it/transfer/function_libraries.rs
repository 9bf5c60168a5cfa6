//! Tests that exports and imports carry the libraries of Redis functions, or report their loss.

use kvstore_testkit::RedisServer;
use tempfile::TempDir;

use crate::{
    monitoring::keys_and_clients::cli,
    redis_protocol::access::{ROOT_TOKEN, authenticate, run_token_command, start_with_root_token},
    support::{
        libraries::{examples_on, library, load, load_examples, load_pair},
        resp_client::{RespClient, start},
        running::{ServerProcess, expect_exit, kvstore, run, text},
    },
};

/// The exit code of an import that has skipped entries.
const SKIPPED: i32 = 2;

fn start_with_examples() -> (ServerProcess, TempDir) {
    let (server, dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    load_examples(&mut wire);
    assert_eq!(wire.query("SET k v"), "+OK");
    (server, dir)
}

#[track_caller]
fn export(server: &ServerProcess, options: &[&str]) -> String {
    expect_exit(&server.client(&[&["export"], options].concat(), b""), 0)
}

#[test]
fn ndjson_keeps_libraries_with_every_option() {
    let (source, _dir) = start_with_examples();

    for (export_options, import_options) in [
        (&[][..], &[][..]),
        (&["--compact", "--prefix", ""], &[]),
        (&["--skip-unreadable"], &[]),
        (&["--with-metadata"], &["--with-metadata"]),
    ] {
        let lines = export(&source, export_options);
        let (target, _dir) = start(&[]);
        let output = target.client(&[&["import", "-"], import_options].concat(), lines.as_bytes());

        assert_eq!(expect_exit(&output, 0), "3 entries stored\n", "{export_options:?}");
        assert_eq!(examples_on(&target), examples_on(&source), "{export_options:?}");
    }
}

#[test]
fn export_with_only_a_library_replaces_that_library() {
    let (source, _dir) = start(&[]);
    load(&mut RespClient::connect(&source), &library("first", "return 'new'"));
    let (target, _dir) = start_with_examples();

    let output = target.client(&["import", "-"], export(&source, &[]).as_bytes());
    assert_eq!(expect_exit(&output, 0), "1 entry stored\n");
    assert_eq!(RespClient::connect(&target).query("FCALL first 0; FCALL second 0"), "new; :2");
}

#[test]
fn redis_commands_keep_libraries() {
    let (source, _dir) = start_with_examples();
    let (target, _dir) = start(&[]);

    let mut wire = RespClient::connect(&target);
    wire.send(export(&source, &["--format", "resp"]).as_bytes()).expect("sent");
    assert_eq!([(); 4].map(|()| wire.next()), ["+OK", "+OK", "first", "second"]);
    assert_eq!(examples_on(&target), examples_on(&source));
}

#[test]
fn partial_transfers_leave_libraries_out() {
    let (source, _dir) = start_with_examples();
    for range in ["--prefix", "--start", "--end"] {
        assert_eq!(export(&source, &[range, "k"]).lines().count(), 1, "{range}");
    }
    assert!(cli(&source, "export --format csv", 2).contains("which CSV cannot hold"));

    let (target, _dir) = start(&[]);
    let output = target.client(&["import", "-", "--prefix", "p:"], export(&source, &[]).as_bytes());
    assert_eq!(expect_exit(&output, 0), "1 entry stored\n");
    assert!(text(&output.stderr).contains("name=first\" was left out"), "{output:?}");
    assert_eq!(RespClient::connect(&target).query("FUNCTION LIST"), "[]");
}

#[test]
fn reader_exports_libraries_but_writer_cannot_import_new_ones() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut root = authenticate(&server, ROOT_TOKEN);
    load_examples(&mut root);
    let run_with = |rights: &str, arguments: &[&str], input: &[u8]| {
        let token = run_token_command(&server, &format!("create {rights} --rights {rights}"));
        let mut command = kvstore(arguments);
        command.env("KVSTORE_URL", &server.url).env("KVSTORE_TOKEN", token);
        run(command, input)
    };

    let lines = expect_exit(&run_with("read", &["export"], b""), 0);
    assert_eq!(lines.lines().count(), 2);
    assert_eq!(root.query("FUNCTION DELETE first"), "+OK");

    let input = lines + "{\"key\":\"k\",\"value\":1}\n";
    let output = run_with("write", &["import", "-"], input.as_bytes());
    assert!(expect_exit(&output, SKIPPED).starts_with("2 entries stored"), "{output:?}");
    assert!(text(&output.stderr).contains("name=first\" was skipped"), "{output:?}");
    assert_eq!(root.query("GET k; FCALL first 0"), "1; -ERR Function not found");
}

#[test]
fn libraries_are_imported_from_redis_and_its_dump() {
    let dir = TempDir::new().expect("a directory");
    let redis = RedisServer::start(&["--dir", dir.path().to_str().expect("UTF-8")]).expect("Redis");
    let mut wire = RespClient::connect_to_port(redis.port());
    load_examples(&mut wire);
    assert_eq!(wire.query("SET k v; SAVE"), "+OK; +OK");
    let (expected, _dir) = start_with_examples();

    let dump = dir.path().join("dump.rdb").display().to_string();
    let url = format!("--from-redis redis://127.0.0.1:{}", redis.port());
    for source in [&dump, &url] {
        let (target, _dir) = start(&[]);
        let selected = cli(&target, &format!("import {source} --match k"), 0);
        assert!(
            selected.starts_with("1 entry stored") && selected.contains("left out"),
            "{selected}"
        );

        assert!(cli(&target, &format!("import {source}"), 0).starts_with("3 entries stored"));
        assert_eq!(examples_on(&target), examples_on(&expected), "{source}");
    }

    let (target, _dir) = start(&[]);
    wire.call(&[b"FUNCTION", b"LOAD", &[library("binary", "").as_bytes(), b"--\xff"].concat()]);
    assert!(cli(&target, &format!("import {url}"), SKIPPED).contains("is not valid UTF-8"));

    assert_eq!(wire.query("ACL SETUSER default -function"), "+OK");
    assert!(cli(&target, &format!("import {url}"), SKIPPED).contains("to run FUNCTION LIST"));
}

#[test]
fn import_and_undo_restore_functions_that_have_moved_between_libraries() {
    let (server, dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    load_pair(&mut wire, [&["x", "m"], &["y", "n"]]);
    let lines = export(&server, &[]);
    let backup = dir.path().join("backup").display().to_string();
    cli(&server, &format!("backup {backup}"), 0);

    let changes: [[&[&str]; 2]; 3] =
        [[&["x"], &["y", "m", "n"]], [&["x", "m", "n"], &["y"]], [&["x", "n"], &["y", "m"]]];
    for changed in changes {
        for command in [&["import", "-"][..], &["undo", &backup, "--functions", "--overwrite"]] {
            load_pair(&mut wire, changed);
            expect_exit(&server.client(command, lines.as_bytes()), 0);
            assert_eq!(wire.query("FCALL m 0; FCALL n 0"), "a; b", "{command:?} of {changed:?}");
        }
    }
}

#[test]
fn invalid_library_does_not_keep_its_neighbors_from_being_imported() {
    let (server, _dir) = start(&[]);
    let line = |name, body| serde_json::json!({"function_library": library(name, body)});
    let lines = format!(
        "{}\n{}\n\n{}\n{{\"key\": \"k\", \"value\": 4}}\n",
        line("first", "return 1"),
        line("broken", "return return"),
        line("third", "return 3"),
    );

    let output = server.client(&["import", "-"], lines.as_bytes());
    expect_exit(&output, SKIPPED);
    assert!(text(&output.stderr).contains("line 2: "), "{}", text(&output.stderr));
    let replies = RespClient::connect(&server).query("FCALL first 0; FCALL third 0; GET k");
    assert_eq!(replies, ":1; :3; 4");
}
