//! Tests Redis commands over HTTP, and the log of unsupported commands that both ports share.

use std::{io::Read, net::TcpListener};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::access::{run_token_command, start_with_root_token};
use crate::{
    compat::exchange::send,
    support::{
        backend::{Backend, test_each_backend},
        cluster_nodes::{TestCluster, wait_for_leader},
        resp_client::{RespClient, assert_starts_with, start},
        running::{ServerProcess, expect_exit, kvstore, run, text},
    },
};

test_each_backend!(commands_run_with_the_redis_port_off);

/// A server and a header to send to it.
struct RestClient<'a>(&'a ServerProcess, Option<(&'a str, &'a str)>);

impl RestClient<'_> {
    /// Returns the status followed by the body, or by the `error` field of a problem.
    fn post(&self, path: &str, body: impl ToString) -> String {
        let headers = self.1.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let line = format!("POST /kv-store/v1/redis{path}");
        let response = send(&self.0.url, &line, &headers, Some(body.to_string().as_bytes()));
        let json: Value = serde_json::from_slice(&response.body).expect("JSON");
        let error = json.get("error").and_then(Value::as_str);
        format!("{} {}", response.status, error.unwrap_or(&text(&response.body)))
    }

    /// Sends commands that are separated by `; `, and checks the start of the response.
    #[track_caller]
    fn check(&self, path: &str, commands: &str, expected: &str) {
        let words = |command: &str| command.split(' ').collect::<Value>();
        let body = if path.is_empty() {
            words(commands)
        } else {
            commands.split("; ").map(words).collect()
        };
        assert_starts_with(&self.post(path, body), expected);
    }
}

fn check_commands(server: &ServerProcess) {
    let rest = RestClient(server, None);
    rest.check("", "FLUSHALL", r#"200 {"result":"OK"}"#);
    rest.post("/", r#"["RPUSH", "list", 12345678901234567890123, 1.50, true, "é\n"]"#);
    rest.check(
        "",
        "LRANGE list 0 -1",
        r#"200 {"result":["12345678901234567890123","1.50","true","é\n"]}"#,
    );
    rest.check("", "INCR list", "400 WRONGTYPE");
    rest.check("", "XADD s 1-1 a b", "200");
    rest.check("", "XREAD STREAMS s 0", r#"200 {"result":[["s",[["1-1",["a","b"]]]]]}"#);
    rest.check("/pipeline", "SELECT 1; INCR n; GET; DBSIZE; GET n",
        r#"200 [{"result":"OK"},{"result":1},{"error":"ERR wrong number of arguments for 'get' command"},{"result":1},{"result":"1"}]"#);
    rest.check("/multi-exec", "INCR n; NOPE", "400 ERR unknown command");
    rest.check("/multi-exec", "INCR n; LPOP n", r#"200 [{"result":1},{"error":"WRONGTYPE"#);
    let increments = json!(vec![["INCR", "n"]; 2_500]);
    assert!(rest.post("/pipeline", increments).ends_with(r#"{"result":2501}]"#));
    // A client would repeat the script after a 503.
    rest.check("", "EVAL redis.call('INCR','n')return{err='TRYAGAIN\\32x'} 0", "400 TRYAGAIN");
    RestClient(server, Some(("Upstash-Encoding", "base64"))).check(
        "/pipeline",
        "SET a OK; MGET a b; EVAL return'\\255' 0",
        r#"200 [{"result":"OK"},{"result":["T0s=",null]},{"result":"/w=="}]"#,
    );
    let printed = expect_exit(&server.client(&["redis", "LRANGE", "list", "1", "-2"], b""), 0);
    assert_eq!(printed, "1.50\ntrue\n");
}

fn commands_run_with_the_redis_port_off(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    check_commands(&server);
    server.stop();
}

#[test]
fn cluster_nodes_share_commands_and_scripts_with_the_redis_port_off() {
    let layout = TestCluster::new(3);
    let nodes = layout.spawn_members(&[]);
    wait_for_leader(|node| nodes[node].is_leader());
    nodes.iter().for_each(check_commands);
    let loaded = nodes[0].client(&["redis", "SCRIPT", "LOAD", "return 7"], b"");
    let command = format!("EVALSHA {} 0", expect_exit(&loaded, 0).trim());
    for node in &nodes {
        RestClient(node, None).check("", &command, r#"200 {"result":7}"#);
    }
}

#[test]
fn both_ports_share_scripts_subscribers_and_monitors() {
    let (server, _dir) = start(&[]);
    let (rest, mut wire) = (RestClient(&server, None), RespClient::connect(&server));
    rest.check("", &format!("EVALSHA {} 0", wire.query("SCRIPT LOAD return(7)")), "200");
    wire.query("SUBSCRIBE news");
    let mut monitor = RespClient::connect(&server);
    monitor.query("MONITOR");
    rest.check("", "PUBLISH news hello", r#"200 {"result":1}"#);
    assert_eq!(wire.next(), "[message news hello]");
    assert!(monitor.next().ends_with(r#""PUBLISH" "news" "hello""#));
}

#[test]
fn invalid_requests_and_connection_commands_change_nothing() {
    let (server, _dir) = start(&[]);
    let rest = RestClient(&server, None);
    rest.check("", "BLPOP a 0", "400 ERR 'blpop' cannot block");
    rest.check("", "XREAD BLOCK 0 STREAMS a $", "400 ERR 'xread' cannot block");
    for command in ["SUBSCRIBE a", "MONITOR", "MULTI", "WATCH a", "AUTH a", "HELLO 3", "SELECT 1"] {
        rest.check("", command, "400 ERR '");
    }
    for body in ["", "[]", "{}", "[[]]", r#"["GET", null]"#] {
        for path in ["", "/pipeline", "/multi-exec"] {
            assert_starts_with(&rest.post(path, body), "400");
        }
    }
    assert_starts_with(&rest.post("/pipeline", json!(vec![["INCR", "a"]; 10_001])), "413");
    RestClient(&server, Some(("Origin", "https://other.example"))).check("", "INCR a", "403 This");
    for name in ["Idempotency-Key", "If-Match", "Upstash-Encoding"] {
        RestClient(&server, Some((name, "x"))).check("", "INCR a", "400");
    }
    assert_starts_with(&server.http_get("/kv-store/v1/redis"), "HTTP/1.1 405");
    assert_starts_with(&server.http_get("/kv-store/v1/redis/set/a/1"), "HTTP/1.1 404");
    rest.check("", "DBSIZE", r#"200 {"result":0}"#);
}

#[test]
fn invalid_argument_fails_its_command_or_transaction_but_not_a_pipeline() {
    let (server, _dir) = start(&[]);
    let rest = RestClient(&server, None);
    let others = ["null", "[]", r#"{"a": 1}"#, r#""Party \ud83c""#, r#""\udf89 a""#];
    let binary = [
        "{}",
        r#"["/w=="]"#,
        r#"{"base64": 1}"#,
        r#"{"base64": "/w"}"#,
        r#"{"base64": "/w==", "a": 1}"#,
        r#"{"base64": "/w==", "base64": "/g=="}"#,
    ];
    for invalid in others.into_iter().chain(binary) {
        for position in 0..4 {
            let mut command = [r#""RPUSH""#, r#""list""#, "1", "2"];
            command[position] = invalid;
            let command = format!("[{}]", command.join(","));
            let body = format!(r#"[["INCR", "n"], {command}, ["DEL", "n", "list"]]"#);
            assert_starts_with(&rest.post("", command), "400");
            assert_starts_with(&rest.post("/multi-exec", &body), "400");
            let forms = r#"a Unicode string, a number, a boolean or {"base64": "..."}"#;
            let error = format!("ERR argument {position} must be {forms}");
            let expected = json!([{"result": 1}, {"error": error}, {"result": 1}]);
            assert_eq!(rest.post("/pipeline", &body), format!("200 {expected}"));
        }
    }
}

#[test]
fn binary_arguments_work_on_every_route() {
    let (server, _dir) = start(&[]);
    let rest = RestClient(&server, Some(("Upstash-Encoding", "base64")));
    let push = r#"["RPUSH", {"base64": "/g=="}, {"base64": "\/wA="}, {"base64": ""}]"#;
    assert_eq!(rest.post("", push), r#"200 {"result":2}"#);
    assert_eq!(rest.post("/pipeline", format!("[{push}]")), r#"200 [{"result":4}]"#);
    assert_eq!(rest.post("/multi-exec", format!("[{push}]")), r#"200 [{"result":6}]"#);
    let popped = rest.post("", r#"["RPOP", {"base64": "/g=="}, 2]"#);
    assert_eq!(popped, r#"200 {"result":["","/wA="]}"#);
}

#[test]
fn dropped_reply_of_a_write_has_an_unknown_outcome() {
    let (server, _dir) = start(&[]);
    let rest = RestClient(&server, None);
    // JSON needs six bytes for each NUL, so these replies exceed the limit only once encoded.
    rest.check("", "SETRANGE a 999999 x", "200");
    let read = format!("MGET{}", " a".repeat(12));
    rest.check("", &read, "400 ERR the reply is too large");
    let script = "EVAL redis.call('INCR','n')return(string.rep('\\0',12e6)) 0";
    rest.check("", script, "504 UNKNOWN");
    let response =
        rest.post("/pipeline", json!([read.split(' ').collect::<Value>(), ["GET", "n"]]));
    assert!(response.ends_with(r#"--memory-mb)"},{"result":"1"}]"#), "{response:.300}");
}

#[test]
fn permissions_and_rate_limits_apply() {
    let dir = TempDir::new().expect("a directory");
    let server = start_with_root_token(&dir);
    RestClient(&server, None).check("", "PING", "401 Send a token");
    let tokens = ["app", "web --prefix web:", "slow --rate 5"].map(|name| {
        let arguments = format!("create {name} --rights read,write");
        format!("Bearer {}", run_token_command(&server, &arguments))
    });
    let [app, web, slow] =
        tokens.each_ref().map(|token| RestClient(&server, Some(("Authorization", token.as_str()))));
    web.check("", "GET a", "403 NOPERM");
    web.check("/multi-exec", "INCR web:n; INCR a", "403 NOPERM");
    web.check("/pipeline", "INCR web:n; INCR a", r#"200 [{"result":1},{"error":"NOPERM"#);
    for command in ["FLUSHDB", "FLUSHALL", "EVAL redis.call('FLUSHDB') 0"] {
        app.check("", command, "403 NOPERM");
        app.check("/multi-exec", command, "403 NOPERM");
    }
    app.check(
        "/pipeline",
        "SELECT 1; FLUSHDB; FLUSHALL",
        r#"200 [{"result":"OK"},{"result":"OK"},{"error":"NOPERM"#,
    );
    let pings = slow.post("/pipeline", json!(vec![["PING"]; 100]));
    assert!(pings.contains("PONG") && pings.contains("rate_limited"), "{pings}");
    slow.check("/multi-exec", &["INCR n"; 100].join("; "), "429");
    app.check("", "KEYS *", r#"200 {"result":["web:n"]}"#);
    RestClient(&server, Some(("Authorization", "Bearer first-secret"))).check("", "FLUSHDB", "200");
}

#[test]
fn command_is_not_repeated_after_a_lost_response() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let mut command = kvstore(&["redis", "INCR", "n", "--url", &url]);
    command.env("KVSTORE_RETRIES", "3");
    let client = std::thread::spawn(|| run(command, b""));
    listener.accept().expect("a connection").0.read_exact(&mut [0]).expect("a request");
    assert!(text(&client.join().expect("no panic").stderr).contains("may have taken effect"));
    listener.set_nonblocking(true).expect("an open socket");
    listener.accept().expect_err("there should be no second attempt");
}

#[test]
fn unsupported_commands_are_logged_once_and_within_a_bound() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.query("MIGRATE hidden; migrate hidden; CLIENT PAUSE 1; hidden123; GET");
    RestClient(&server, None).check("/pipeline", "Migrate a; JSON.GET a", "200");
    for (length, letter) in (1..=5).flat_map(|length| ('a'..='z').map(move |c| (length, c))) {
        wire.query(&letter.to_string().repeat(length));
    }
    let log = server.stop();
    let parts = ["MIGRATE", "CLIENT PAUSE", "JSON.GET", "unsupported Redis command"];
    assert_eq!(parts.map(|part| log.matches(part).count()), [1, 1, 1, 100], "{log}");
    assert!(!log.to_lowercase().contains("hidden"), "{log}");
}

#[test]
fn unsupported_options_are_logged_without_their_values() {
    let (server, _dir) = start(&[]);
    let mut wire = RespClient::connect(&server);
    wire.query("SET k v IFEQ hidden; SET k v ifeq hidden; SET k v hidden; SET ifne ifne");
    wire.query("MULTI; SET k v GET IFDEQ hidden; EXEC");
    wire.query(
        "CONFIG SET hash-max-listpack-entries hidden; CONFIG SET notify-keyspace-events KEA",
    );

    let log = server.stop();
    let parts =
        ["SET IFEQ", "SET IFDEQ", "CONFIG SET HASH-MAX-LISTPACK-ENTRIES", "unsupported Redis"];
    assert_eq!(parts.map(|part| log.matches(part).count()), [1, 1, 1, 3], "{log}");
    assert!(!log.to_lowercase().contains("hidden"), "{log}");
}

#[test]
fn failed_command_is_a_problem_with_the_redis_error() {
    let (server, _dir) = start(&[]);
    RestClient(&server, None).check("", "RPUSH list a", "200");
    let headers = "Content-Type: application/json\r\n";
    let response = server.http("POST /kv-store/v1/redis/", headers, r#"["INCR", "list"]"#);
    for part in [r#""type":"urn:kvstore:problem:command-failed""#, r#""detail":"WRONGTYPE "#] {
        assert!(response.contains(part), "{part} is not in {response}");
    }
}

#[test]
fn command_line_prints_a_reply_as_lines_or_json() {
    let (server, _dir) = start(&[]);
    for (line, code, expected) in [
        ("redis ZADD board 10 ada -2.5 bob", 0, "2\n"),
        ("redis ZMSCORE board eve ada", 0, "\n10\n"),
        ("redis -o json -- ZRANGE board -inf 0 BYSCORE", 0, "{\"result\":[\"bob\"]}\n"),
        ("redis INCR board", 2, ""),
    ] {
        let output = server.client(&line.split(' ').collect::<Vec<_>>(), b"");
        assert_eq!(expect_exit(&output, code), expected, "{line}");
    }
}

#[test]
fn binary_result_arrives_unchanged_without_the_encoding_header() {
    let (server, _dir) = start(&[]);
    let client = RestClient(&server, None);
    let binary = json!({"base64": "/wA="});
    client.post("", json!(["RPUSH", "jobs", binary, binary, "é\u{0}", binary]));

    assert_eq!(
        client.post("", json!(["LPOP", "jobs"])),
        format!("200 {}", json!({"result": binary}))
    );
    let replies = client.post("/pipeline", json!([["LPOP", "jobs", 3]]));
    assert_eq!(replies, format!("200 {}", json!([{"result": [binary, "é\u{0}", binary]}])));
}
