//! Tests that an import from Redis takes its password from `REDISCLI_AUTH`.

use kvstore_testkit::RedisServer;

use crate::support::running::{kvstore, run, text};

#[test]
fn variable_is_used_if_the_server_needs_a_password_and_the_url_has_none() {
    let open = RedisServer::start(&[]).expect("Redis starts");
    let user = ["--user", "ann", "on", ">s3cret-2", "~*", "+@all"];
    let guarded = RedisServer::start(&[&["--requirepass", "s3cret/@1"], &user[..]].concat())
        .expect("Redis starts");
    let with_login = |login: &str| guarded.url().replace("://", &format!("://{login}@"));

    for (url, password, is_accepted) in [
        (guarded.url(), "s3cret/@1", true),
        (guarded.url() + "/2", "s3cret/@1", true),
        (with_login("ann"), "s3cret-2", true),
        (with_login("ann:s3cret-2"), "s3cret-wrong", true),
        (open.url(), "s3cret-unneeded", true),
        (guarded.url(), "s3cret-wrong", false),
        (guarded.url(), "", false),
    ] {
        let mut command = kvstore(&["import", "--dry-run", "--from-redis", &url]);
        command.env("REDISCLI_AUTH", password);
        let output = run(command, b"");

        let stderr = text(&output.stderr);
        assert_eq!(output.status.success(), is_accepted, "{url} with {password}: {stderr}");
        assert!(!stderr.contains("s3cret"), "{stderr}");
    }
}
