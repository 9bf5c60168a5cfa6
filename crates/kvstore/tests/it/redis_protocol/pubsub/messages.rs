//! Published messages and stored keys are separate, although both use the prefix `pubsub:`.

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    support::{
        backend::{Backend, test_each_backend},
        chromium::Browser,
        resp_client::{LISTEN, RespClient, assert_starts_with},
        running::{ServerProcess, expect_exit, kvstore, run, text},
    },
    web::data_browser::wait_for,
};

test_each_backend!(
    a_key_under_the_prefix_is_an_ordinary_key,
    messages_are_not_in_listings_exports_or_the_unfiltered_feed,
    http_clients_receive_and_publish_messages,
    the_data_browser_shows_keys_under_the_prefix_but_no_messages,
);

fn get(server: &ServerProcess, path: &str) -> Value {
    let response = server.http_get(&format!("/kv-store/v1/{path}"));
    let body = response
        .get(response.find('{').expect("a body")..=response.rfind('}').expect("a body"))
        .expect("a body");
    serde_json::from_str(body).expect("JSON")
}

/// Returns the given field of each element of a list in a response.
fn column(response: &Value, list: &str, field: &str) -> Value {
    response
        .get(list)
        .and_then(Value::as_array)
        .expect("a list")
        .iter()
        .filter_map(|element| element.get(field).cloned())
        .collect()
}

fn cursor(server: &ServerProcess) -> String {
    get(server, "changes/").get("next_cursor").and_then(Value::as_str).expect("a cursor").to_owned()
}

fn a_key_under_the_prefix_is_an_ordinary_key(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut wire, mut subscriber) = (RespClient::connect(&server), RespClient::connect(&server));
    subscriber.query("PSUBSCRIBE *");
    assert_eq!(wire.query("SET pubsub:orders:0 precious"), "+OK");
    assert_eq!(wire.query("PUBLISH orders first"), ":1");
    assert_eq!(wire.query("GET pubsub:orders:0; TTL pubsub:orders:0"), "precious; :-1");
    assert_eq!(
        wire.query("HSET pubsub:config:db url private; INCR pubsub:a:count; PUBLISH orders second"),
        ":1; :1; :1"
    );
    assert_eq!(wire.query("EXPIRE pubsub:a:count 900"), ":1");
    assert_eq!(wire.query("PUBLISH orders third"), ":1");
    for payload in ["first", "second", "third"] {
        assert_eq!(subscriber.next(), format!("[pmessage * orders {payload}]"));
    }
    assert_eq!(
        wire.query("KEYS *; DBSIZE"),
        "[pubsub:a:count pubsub:config:db pubsub:orders:0]; :3"
    );
    assert_eq!(wire.query("FLUSHALL; GET pubsub:config:db"), "+OK; nil");
    assert_eq!(wire.eval("redis.call('PUBLISH', 'c', 1) return redis.call('KEYS', '*')"), "[]");
    for command in ["SET pubsub:orders:0\u{fdd0} forged", "GET pubsub:orders:0\u{fdd0}"] {
        assert_starts_with(&wire.query(command), "-NOPERM");
    }
}

fn messages_are_not_in_listings_exports_or_the_unfiltered_feed(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut wire, start) = (RespClient::connect(&server), cursor(&server));
    assert_eq!(wire.query("MSET a 1 z 2"), "+OK");
    // A message can be stored as an entry that expires after one second, so publish new messages
    // before each check.
    let mut publish =
        || assert_eq!(wire.query("PUBLISH news 1; PUBLISH news 2; PUBLISH other 3"), ":0; :0; :0");
    for path in ["kv/", "kv/?limit=2", "kv/?delimiter=:", "kv/?preview=10"] {
        publish();
        let page = get(&server, path);
        assert_eq!(column(&page, "results", "key"), json!(["a", "z"]), "{path}");
        assert!(!page.to_string().contains("pubsub"), "{path}: {page}");
    }
    publish();
    assert_eq!(get(&server, "kv/?count_only=true").get("count"), Some(&json!(2)));
    publish();
    assert_eq!(column(&get(&server, "changes/?initial=true"), "changes", "key"), json!(["a", "z"]));
    publish();
    let export = server.client(&["export"], b"");
    assert!(
        export.status.success()
            && text(&export.stdout).contains(r#""z""#)
            && !text(&export.stdout).contains("pubsub"),
        "{export:?}"
    );
    assert_eq!(wire.query("SET last 3"), "+OK");
    assert_eq!(
        column(&get(&server, &format!("changes/?cursor={start}")), "changes", "key"),
        json!(["a", "z", "last"])
    );
    assert_eq!(
        column(&get(&server, &format!("changes/?cursor={start}&prefix=pub")), "changes", "key"),
        json!([])
    );
}

fn http_clients_receive_and_publish_messages(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut wire, mut subscriber, start) =
        (RespClient::connect(&server), RespClient::connect(&server), cursor(&server));
    subscriber.query("SUBSCRIBE news");
    assert_eq!(wire.query("PUBLISH news hello"), ":1");
    for prefix in ["pubsub:", "pubsub:news:"] {
        let page = get(&server, &format!("changes/?cursor={start}&prefix={prefix}&limit=1"));
        assert_eq!(
            [column(&page, "changes", "key"), column(&page, "changes", "value")],
            [json!(["pubsub:news:0"]), json!(["hello"])]
        );
    }
    expect_exit(&server.client(&["put", "pubsub:news:1", "from HTTP"], b""), 0);
    assert_eq!(
        [subscriber.next(), subscriber.next()],
        ["[message news hello]", "[message news from HTTP]"]
    );
}

#[test]
fn watcher_of_a_single_node_resumes_its_messages_after_a_crash() {
    let dir = TempDir::new().expect("a directory");
    let mut server = ServerProcess::start(dir.path(), &LISTEN);
    let start = cursor(&server);
    let payloads = ["first", &"x".repeat(100_000), "last"].map(str::to_owned);
    let mut wire = RespClient::connect(&server);
    for payload in &payloads {
        assert_eq!(wire.query(&format!("PUBLISH news {payload}")), ":0");
    }
    server.signal(Signal::KILL);
    server.wait();

    let server = ServerProcess::start(dir.path(), &LISTEN);
    let url = format!("{}/kv-store/v1/changes/?cursor={start}&prefix=pubsub:news:", server.url);
    let mut curl = std::process::Command::new("curl");
    curl.args(["--silent", &url]);
    let page = serde_json::from_slice(&run(curl, b"").stdout).unwrap();
    assert_eq!(column(&page, "changes", "value"), json!(payloads));

    server.stop();
    expect_exit(&run(kvstore(&["check", dir.path().to_str().unwrap()]), b""), 0);
}

fn the_data_browser_shows_keys_under_the_prefix_but_no_messages(backend: Backend) {
    let (server, _storage) = backend.start(&LISTEN);
    let (mut wire, browser) = (RespClient::connect(&server), Browser::start());
    assert_eq!(wire.query("SET pubsub:first 1"), "+OK");
    browser.open(&format!("{}/kv-store/admin/#p=pubsub:", server.url));
    wait_for(&browser, "first");
    // A published message expires after one second, so it would appear only briefly. Make the page
    // record everything that it shows.
    browser.run(
        "new MutationObserver(() => window.shown += \
         document.body.innerText).observe(document.body, { childList: true, subtree: true })",
    );
    assert_eq!(wire.query("PUBLISH gossip 1; SET pubsub:second 2"), ":0; +OK");
    browser.wait("the second key", "window.shown?.includes('second')");
    assert_eq!(browser.run("return window.shown.includes('gossip')"), false);
}
