//! Tests token management from the command line: creating, using and revoking tokens, reading the
//! root token from a file, and how tokens appear in the log.

use std::process::Output;

use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::running::{ServerProcess, eventually, expect_exit, kvstore, run, text};

/// Runs a client command that authenticates with `token`.
fn client(server: &ServerProcess, token: &str, arguments: &[&str]) -> Output {
    let mut command = kvstore(arguments);
    command.env("KVSTORE_URL", &server.url).env("KVSTORE_TOKEN", token);
    run(command, b"")
}

#[test]
fn tokens_can_be_created_used_and_revoked() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start_with(
        &data,
        &["--log", "info,requests=debug"],
        &[("KVSTORE_TOKEN", "first")],
    );

    let created = client(
        &server,
        "first",
        &["token", "create", "web", "--rights", "read,write", "--prefix", "web:"],
    );
    let token = expect_exit(&created, 0).trim().to_owned();
    expect_exit(&client(&server, &token, &["put", "web:a", "1"]), 0);
    assert_eq!(expect_exit(&client(&server, &token, &["get", "web:a"]), 0), "1");
    let rejected = client(&server, &token, &["put", "other", "1"]);
    assert!(
        !rejected.status.success() && text(&rejected.stderr).contains("HTTP 403"),
        "{}",
        text(&rejected.stderr)
    );

    let listed = expect_exit(&client(&server, "first", &["token", "list"]), 0);
    assert!(listed.contains("web:") && !listed.contains(&token), "{listed}");
    expect_exit(&client(&server, "first", &["token", "revoke", "web"]), 0);
    assert!(
        !client(&server, &token, &["get", "web:a"]).status.success(),
        "a revoked token is still accepted"
    );

    let log = server.stop();
    assert!(!log.contains(&token), "the log contains a token's secret: {log}");
    let events: Vec<Value> =
        log.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let logged = |predicate: &dyn Fn(&Value) -> bool| events.iter().any(predicate);
    assert!(
        logged(&|event| {
            event["target"] == "requests"
                && event["token"] == "web"
                && event["method"] == "PUT"
                && event["path"].as_str().is_some_and(|path| path.contains("web%3Aa"))
                && event["status"] == 201
                && event["peer"].as_str().is_some_and(|peer| peer.starts_with("127.0.0.1:"))
        }),
        "the PUT request was not logged: {log}"
    );
    assert!(
        logged(&|event| event["by"] == "-"),
        "the log does not attribute the token's creation to the root token: {log}"
    );
}

#[test]
fn token_can_have_different_permissions_per_prefix() {
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start_with(&dir.path().join("data"), &[], &[("KVSTORE_TOKEN", "first")]);
    let create = |arguments: &str| {
        client(
            &server,
            "first",
            &["token", "create", "ada"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>(),
        )
    };
    for invalid in ["--grant read=", "--grant read:team/", "--grant read --prefix team/"] {
        expect_exit(&create(invalid), 2);
    }
    let token = expect_exit(
        &create("--rights read --prefix team/ --grant write=team/a=1, --grant metrics"),
        0,
    )
    .trim()
    .to_owned();
    expect_exit(&client(&server, &token, &["put", "team/a=1,x", "1"]), 0);
    assert_eq!(expect_exit(&client(&server, &token, &["get", "team/a=1,x"]), 0), "1");
    expect_exit(&client(&server, &token, &["put", "team/b", "1"]), 2);
    for (token, subcommand) in [("first", "list"), (&*token, "show")] {
        assert_eq!(
            expect_exit(&client(&server, token, &["token", subcommand]), 0),
            "ada\tread\tteam/\t-\t-\twrite\tteam/a=1,\tmetrics\t\n"
        );
    }
    server.stop();
}

#[test]
fn root_token_file_is_reloaded_on_sighup() {
    let dir = TempDir::new().expect("a directory");
    let (data, file) = (dir.path().join("data"), dir.path().join("token"));
    std::fs::write(&file, "old\n").expect("a file");
    let path = file.to_str().expect("UTF-8");
    let server = ServerProcess::start_with(&data, &[], &[("KVSTORE_TOKEN_FILE", path)]);
    expect_exit(&client(&server, "old", &["put", "a", "1"]), 0);

    std::fs::write(&file, "new\n").expect("a file");
    server.signal(Signal::HUP);
    eventually("the new token is accepted", || {
        client(&server, "new", &["get", "a"]).status.success()
    });
    assert!(
        !client(&server, "old", &["get", "a"]).status.success(),
        "the old token is still accepted"
    );
    server.stop();
}

#[test]
fn store_with_tokens_requires_a_root_token_at_startup() {
    let dir = TempDir::new().expect("a directory");
    let data = dir.path().join("data");
    let server = ServerProcess::start_with(&data, &[], &[("KVSTORE_TOKEN", "first")]);
    expect_exit(&client(&server, "first", &["token", "create", "web", "--rights", "read"]), 0);
    server.stop();

    let mut command = kvstore(&["serve", "--listen", "127.0.0.1:0", "--data-dir"]);
    command.arg(&data);
    let output = run(command, b"");
    assert!(
        !output.status.success() && text(&output.stderr).contains("KVSTORE_TOKEN"),
        "{}",
        text(&output.stderr)
    );
}

#[test]
fn token_list_shows_the_expiration_and_the_rate_limit() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--token", "first"]);
    let create =
        "token create app --rights read,write --prefix a --prefix b --ttl 86400 --rate 100";
    expect_exit(&client(&server, "first", &create.split(' ').collect::<Vec<_>>()), 0);

    let listed = expect_exit(&client(&server, "first", &["token", "list"]), 0);
    let fields: Vec<_> = listed.trim_end().split('\t').collect();
    let ["app", "read,write", "a,b", expiration, "100"] = fields[..] else { panic!("{listed}") };
    expiration.parse::<jiff::Timestamp>().expect("a time");
    server.stop();
}

#[test]
fn revoking_an_unknown_token_exits_with_2() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--token", "first"]);
    expect_exit(&client(&server, "first", &["token", "revoke", "nobody"]), 2);
    server.stop();
}
