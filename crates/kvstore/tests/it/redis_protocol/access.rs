//! Tests that tokens, key prefixes, rate limits and TLS apply to the Redis protocol just as they do
//! to HTTP.

use kvstore_testkit::TestCa;
use tempfile::TempDir;

use crate::support::{
    collections::succeed,
    resp_client::{LISTEN, RespClient, assert_starts_with, port, split_command},
    running::{ServerProcess, expect_exit, kvstore, run, text},
};

pub(crate) const ROOT_TOKEN: &str = "first-secret";

pub(crate) fn start_with_root_token(dir: &TempDir) -> ServerProcess {
    ServerProcess::start_with(
        &dir.path().join("data"),
        &[&LISTEN[..], &["--log", "info,requests=debug"]].concat(),
        &[("KVSTORE_TOKEN", ROOT_TOKEN)],
    )
}

pub(crate) fn run_token_command(server: &ServerProcess, arguments: &str) -> String {
    let mut command = kvstore(&["token"]);
    command
        .args(arguments.split(' '))
        .env("KVSTORE_URL", &server.url)
        .env("KVSTORE_TOKEN", ROOT_TOKEN);
    expect_exit(&run(command, b""), 0).trim().to_owned()
}

pub(crate) fn authenticate(server: &ServerProcess, token: &str) -> RespClient {
    let mut wire = RespClient::connect(server);
    assert_eq!(wire.query(&format!("AUTH {token}")), "+OK");
    wire
}

#[test]
fn commands_require_a_token_and_tokens_are_never_logged() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut wire = RespClient::connect(&server);
    for command in [
        "GET k",
        "SET k 1",
        "PING",
        "MULTI",
        "SELECT 1",
        "INFO",
        "SUBSCRIBE a",
        "EVAL return(1) 0",
        "HELLO 3",
    ] {
        assert_starts_with(&wire.query(command), "-NOAUTH");
    }
    for command in ["AUTH wrong", "AUTH other first-secret", "HELLO 3 AUTH default wrong"] {
        assert_starts_with(&wire.query(command), "-WRONGPASS");
    }
    wire.send(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$20000\r\n").expect("sent");
    assert_starts_with(&wire.read_to_end(), "-ERR Protocol error");
    let mut wire = RespClient::connect(&server);
    let replies = wire.query(&format!(
        "HELLO 3 AUTH default first-secret; SET k {}; RESET; GET k",
        "private".repeat(10_000)
    ));
    assert!(replies.ends_with("]; +OK; +RESET; -NOAUTH Authentication required."), "{replies}");
    let log = server.stop();
    assert!(
        log.contains(r#""command":"set""#)
            && !log.contains("first-secret")
            && !log.contains("private"),
        "{log}"
    );
}

#[test]
fn token_can_access_only_its_prefixes_until_it_is_revoked() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let secret = run_token_command(
        &server,
        "create web --rights read,write --prefix web: --prefix db1:w --prefix pubsub:web.",
    );
    let (mut admin, mut web, mut subscriber) = (
        authenticate(&server, "first-secret"),
        authenticate(&server, &secret),
        authenticate(&server, &secret),
    );
    succeed(&mut admin, "SELECT 1; MSET w 1 x 1; SELECT 0; MSET other 1 web:a 1");
    for command in [
        "GET other",
        "MGET web:a other",
        "MSET web:b 1 other 2",
        "DEL web:a other",
        "RENAME web:a other",
        "COPY other web:b",
    ] {
        assert_starts_with(&web.query(command), "-NOPERM");
    }
    for command in [
        "TTL other",
        "WATCH other",
        "MOVE web:a 2",
        "PUBLISH news x",
        "SUBSCRIBE news",
        "SPUBLISH news x",
        "SSUBSCRIBE news",
        "HGETALL other",
    ] {
        assert_starts_with(&web.query(command), "-NOPERM");
    }
    assert_starts_with(&web.query(&format!("DEL {}other", "web:a ".repeat(2_000))), "-NOPERM");
    for command in [
        "COPY web:a web:a DB 2",
        "EVAL return(redis.call('GET','other')) 1 other",
        "EVAL return(redis.call('PUBLISH','news',1)) 0",
    ] {
        assert_starts_with(&web.query(command), "-NOPERM");
    }
    assert_eq!(web.eval("return redis.call('KEYS', '*')"), "[web:a]");
    assert_eq!(
        web.query("INFO keyspace"),
        "# Keyspace\r\ndb0:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n\
         db1:keys=1,expires=0,avg_ttl=0,subexpiry=0\r\n"
    );
    assert_starts_with(
        &web.eval("redis.call('SET', 'web:b', 1) return redis.pcall('GET', 'other')"),
        "-NOPERM",
    );
    assert_starts_with(
        &web.query("UNWATCH; MULTI; SET web:b 1; SET other 2; EXEC"),
        "+OK; +OK; +QUEUED; +QUEUED; -NOPERM",
    );
    assert_eq!(
        web.query("KEYS *; SCAN 0; DBSIZE; RANDOMKEY; FLUSHDB"),
        "[web:a]; [0 [web:a]]; :1; web:a; +OK"
    );
    assert_eq!(admin.query("MGET other web:a; SELECT 1; GET w"), "[1 nil]; +OK; 1");
    assert_eq!(web.query("FLUSHALL"), "+OK");
    assert_eq!(
        admin.query("MGET w x; SELECT 0; MGET other web:a web:b"),
        "[nil 1]; +OK; [1 nil nil]"
    );
    assert_eq!(
        web.query("CLIENT LIST").lines().count(),
        2,
        "a token must see only its own connections"
    );

    assert_eq!(subscriber.query("PSUBSCRIBE *"), "[psubscribe * :1]");
    assert_eq!(admin.query("PUBLISH news hidden; PUBLISH web.news seen"), ":0; :1");
    assert_eq!(subscriber.next(), "[pmessage * web.news seen]");
    assert_eq!(web.query("MULTI; SET web:late 1"), "+OK; +QUEUED");
    run_token_command(&server, "revoke web");
    assert_eq!(subscriber.read_to_end(), "");
    assert_starts_with(&web.query("EXEC"), "-EXECABORT Transaction discarded because of: NOAUTH");
    assert_starts_with(&web.query("GET web:a"), "-NOAUTH");
    assert_eq!(admin.query("GET web:late"), "nil");
}

#[test]
fn read_and_write_permissions_are_independent() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut writer =
        authenticate(&server, &run_token_command(&server, "create writer --rights write"));
    let mut reader =
        authenticate(&server, &run_token_command(&server, "create reader --rights read"));
    assert_eq!(writer.query("SET k secret NX; EXPIRE k 100; SET j 1; DEL j"), "+OK; :1; +OK; :1");
    for command in [
        "GET k",
        "GETSET k x",
        "SET k x GET",
        "GETDEL k",
        "INCR n",
        "APPEND k x",
        "KEYS *",
        "RENAME k j",
    ] {
        assert_starts_with(&writer.query(command), "-NOPERM");
    }
    for command in ["SET k x", "DEL k", "GETEX k PERSIST", "FLUSHDB", "HSET h a b"] {
        assert_starts_with(&reader.query(command), "-NOPERM");
    }
    assert_eq!(reader.query("GET k"), "secret");
}

/// If MULTI or SELECT were rate limited, the commands after them would run outside the transaction
/// or in the wrong database.
#[test]
fn rate_limit_applies_to_all_commands_except_multi_and_select() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut slow = authenticate(
        &server,
        &run_token_command(&server, "create slow --rights read,write --rate 5"),
    );
    let replies = slow
        .pipeline(
            &[
                vec![split_command("INCR n"); 1_000],
                vec![split_command("SELECT 1"), split_command("MULTI")],
            ]
            .concat(),
        )
        .expect("replies");
    let count =
        |start: &str| replies.iter().filter(|reply| reply.to_string().starts_with(start)).count();
    assert!(count(":") >= 5 && count("-TRYAGAIN") > 500, "{replies:?}");
    assert_eq!((count(":") + count("-TRYAGAIN"), count("+OK")), (1_000, 2));
    assert_eq!(authenticate(&server, "first-secret").query("GET n"), count(":").to_string());
}

#[test]
fn redis_cli_connects_over_tls() {
    let (dir, authority) = (TempDir::new().expect("a directory"), TestCa::new().expect("a CA"));
    let (certificate, key) = authority
        .issue(&["127.0.0.1"])
        .and_then(|issued| issued.write_to(dir.path()))
        .expect("files");
    let environment = [
        ("KVSTORE_TLS_CERT", certificate.to_str().expect("UTF-8")),
        ("KVSTORE_TLS_KEY", key.to_str().expect("UTF-8")),
    ];
    let server = ServerProcess::start_with(&dir.path().join("data"), &LISTEN, &environment);
    let mut cli = kvstore_testkit::program("redis-cli");
    cli.args(["-h", "127.0.0.1", "-p", &port(&server).to_string(), "--tls", "--cacert"])
        .arg(authority.file());
    assert_eq!(
        expect_exit(&run(cli, b"SETRANGE k 300000 x\nGET k\nSTRLEN k\n"), 0).replace('\0', ""),
        "300001\nx\n300001\n"
    );
    assert_starts_with(&RespClient::connect(&server).query("PING"), "-ERR this port speaks TLS");
}

#[test]
fn listings_terminate_for_a_prefix_inside_another_database() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let mut app = authenticate(
        &server,
        &run_token_command(&server, "create app --rights read,write --prefix db1:app:"),
    );
    app.query("SELECT 1");
    app.fill((0..10_002).map(|number| format!("app:{number}")));
    assert_eq!(
        authenticate(&server, "first-secret").query("KEYS db1:app:*; SCAN 0 MATCH db1:app:*"),
        "[]; [0 []]"
    );
    assert_eq!(
        app.query("INFO keyspace"),
        "# Keyspace\r\ndb1:keys=10002,expires=0,avg_ttl=0,subexpiry=0\r\n"
    );
    assert_eq!(app.query("FLUSHALL; DBSIZE"), "+OK; :0");
}

#[test]
fn message_sequence_number_does_not_grant_channel_access() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    let secret =
        run_token_command(&server, "create one --rights read,write --prefix pubsub:user:1");
    let (mut admin, mut publisher, mut subscriber) = (
        authenticate(&server, "first-secret"),
        authenticate(&server, &secret),
        authenticate(&server, &secret),
    );
    let replies = publisher.query("PUBLISH user:1 allowed; PUBLISH user forged");
    assert_starts_with(&replies, ":0; -NOPERM");
    let mut put = kvstore(&["put", "pubsub:user:1", "forged"]);
    put.env("KVSTORE_URL", &server.url).env("KVSTORE_TOKEN", &secret);
    let error = text(&run(put, b"").stderr);
    assert!(error.contains(r#"lacks the write permission for "pubsub:user:""#), "{error}");
    subscriber.query("PSUBSCRIBE *");
    assert_eq!(
        admin.query("PUBLISH other first; PUBLISH user secret; PUBLISH user:1 own"),
        ":0; :0; :1"
    );
    assert_eq!(subscriber.next(), "[pmessage * user:1 own]");
}

#[test]
fn only_a_token_for_all_keys_flushes_the_scripts() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    for (number, (permissions, reply)) in [
        ("read", "-NOPERM"),
        ("read,write --prefix app:", "-NOPERM"),
        ("write", "+OK"),
        ("admin", "+OK"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_starts_with(
            &authenticate(
                &server,
                &run_token_command(&server, &format!("create t{number} --rights {permissions}")),
            )
            .query("SCRIPT FLUSH"),
            reply,
        );
    }
}
