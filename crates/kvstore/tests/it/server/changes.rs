//! Tests the change feed from a client's point of view: pagination, long polling, server-sent
//! events, and `kvstore watch` across a server restart.

#![expect(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "the tests are plain functions that `test_each_backend!` calls"
)]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    process::Stdio,
    sync::mpsc,
    time::{Duration, Instant},
};

use kvstore_testkit::wait_until;

use crate::support::{
    backend::{Backend, test_each_backend},
    running::{DEADLINE, ServerProcess, expect_exit, kvstore},
};

test_each_backend!(
    change_feed_supports_pagination_and_long_polling,
    expiry_is_reported_without_a_read_of_the_key,
    head_does_not_wait_for_changes,
    events_stream_live_resume_by_id_and_end_at_shutdown,
    stalled_watchers_block_neither_writes_nor_shutdown,
    memory_for_large_changes_is_released_after_sending,
    non_blocking_reads_succeed_at_the_watcher_limit,
    watch_misses_no_changes_across_a_server_restart,
);

/// Parses the body of a raw HTTP response as JSON.
pub(crate) fn json_body(text: &str) -> serde_json::Value {
    let (_, body) = text.split_once("\r\n\r\n").expect("headers and a body");
    serde_json::from_str(body).expect("JSON")
}

pub(crate) fn changes(server: &ServerProcess, query: &str) -> serde_json::Value {
    json_body(&server.http_get(&format!("/kv-store/v1/changes/?{query}")))
}

pub(crate) fn cursor(page: &serde_json::Value) -> String {
    page["next_cursor"].as_str().expect("every page has a cursor").to_owned()
}

fn change_feed_supports_pagination_and_long_polling(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let start_cursor = cursor(&changes(&server, ""));
    expect_exit(&server.client(&["put", "user:1", "Ada"], b""), 0);
    expect_exit(&server.client(&["put", "other", "x"], b""), 0);
    expect_exit(&server.client(&["delete", "user:1"], b""), 0);
    let page = changes(&server, &format!("cursor={start_cursor}&prefix=user:"));
    let [put, delete] = &page["changes"].as_array().expect("a list")[..] else { panic!("{page}") };
    assert_eq!(
        (&put["type"], &put["key"], &put["value"], &put["version"]),
        (&"put".into(), &"user:1".into(), &"Ada".into(), &1.into())
    );
    let revision = server.revision("other") + 1;
    assert_eq!(
        delete,
        &serde_json::json!({ "type": "delete", "key": "user:1", "revision": revision })
    );
    let position = cursor(&page);
    let long_poll = std::thread::scope(|scope| {
        let long_poll =
            scope.spawn(|| changes(&server, &format!("cursor={position}&wait=50&keys_only=true")));
        expect_exit(&server.client(&["put", "later", "y"], b""), 0);
        long_poll.join().expect("no panic")
    });
    assert!(
        long_poll["changes"][0]["key"] == "later" && long_poll["changes"][0].get("value").is_none(),
        "{long_poll}"
    );
    for (query, status, detail) in [
        ("cursor=nonsense", " 400 ", "Send `next_cursor` unchanged"),
        ("cursor=0-1-0-0-1-40", " 410 ", "list the keys, and then continue from the new cursor"),
        ("wait=51", " 400 ", "up to 50"),
        ("wait=-1", " 400 ", "up to 50"),
        ("limit=0", " 400 ", "limit"),
        ("since=now", " 400 ", "cursor, initial, prefix, limit, wait, keys_only"),
    ] {
        let rejected = server.http_get(&format!("/kv-store/v1/changes/?{query}"));
        assert!(
            rejected.lines().next().is_some_and(|line| line.contains(status))
                && rejected.contains(detail),
            "{query}: {rejected}"
        );
    }
    server.stop();
}

fn expiry_is_reported_without_a_read_of_the_key(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let mut stream = open_event_stream(&server, "");
    expect_exit(&server.client(&["put", "lease", "v", "--ttl", "1"], b""), 0);
    let mut received = Vec::new();
    while received.len() < 2 {
        let (_, page) = next_event(&mut stream);
        received.extend_from_slice(page["changes"].as_array().expect("a list"));
    }
    let [put, expire] = &received[..] else { panic!("{received:?}") };
    assert_eq!(put["type"], "put", "{put}");
    assert_eq!(
        expire,
        &serde_json::json!({ "type": "expire", "key": "lease", "revision": put["revision"] })
    );
    server.stop();
}

fn head_does_not_wait_for_changes(backend: Backend) {
    let (server, _storage) = backend.start(&[]);
    let position = cursor(&changes(&server, ""));
    let started = Instant::now();
    let mut stream = server.connect();
    write!(
        stream,
        "HEAD /kv-store/v1/changes/?cursor={position}&wait=50 HTTP/1.1\r\nHost: localhost\r\n\
         Connection: close\r\n\r\n"
    )
    .expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 200 ") && response.ends_with("\r\n\r\n"), "{response}");
    assert!(started.elapsed() < Duration::from_secs(40), "HEAD waited for changes like GET");
    server.stop();
}

/// Reads server-sent events until one contains data, and returns that event's ID and data.
pub(crate) fn next_event(stream: &mut impl BufRead) -> (String, serde_json::Value) {
    let mut id = String::new();
    loop {
        let mut line = String::new();
        assert!(stream.read_line(&mut line).expect("readable") > 0, "the stream ended");
        if let Some(text) = line.strip_prefix("id: ") {
            text.trim().clone_into(&mut id);
        }
        if let Some(data) = line.strip_prefix("data: ") {
            return (id, serde_json::from_str(data).expect("one line of JSON"));
        }
    }
}

/// Opens an event stream and consumes the response headers.
fn open_event_stream(server: &ServerProcess, extra_headers: &str) -> BufReader<TcpStream> {
    open_event_stream_with_query(server, "", extra_headers)
}

pub(crate) fn open_event_stream_with_query(
    server: &ServerProcess,
    query: &str,
    extra_headers: &str,
) -> BufReader<TcpStream> {
    let mut stream = server.connect();
    let headers = format!(
        "GET /kv-store/v1/changes/{query} HTTP/1.1\r\nHost: localhost\r\nAccept: \
         text/event-stream\r\n"
    );
    write!(stream, "{headers}{extra_headers}\r\n").expect("sent");
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while line != "\r\n" {
        line.clear();
        assert!(
            stream.read_line(&mut line).expect("readable") > 0,
            "the stream ended before the headers did"
        );
        assert!(!line.starts_with("HTTP/") || line.contains(" 200 "), "{line}");
    }
    stream
}

#[test]
fn event_stream_sets_no_transform_for_compressing_proxies() {
    let (server, _storage) = Backend::Embedded.start(&[]);
    let mut stream = server.connect();
    write!(
        stream,
        "GET /kv-store/v1/changes/ HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\
         \r\n"
    )
    .expect("sent");
    let headers: Vec<_> = BufReader::new(stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    assert!(
        headers.iter().any(|line| line == "cache-control: no-store, no-transform"),
        "{headers:?}"
    );
    server.stop();
}

fn events_stream_live_resume_by_id_and_end_at_shutdown(backend: Backend) {
    let (server, _storage) = backend.start(&["--drain-ms", "600000"]);
    let mut stream = open_event_stream(&server, "");
    // A JSON document can contain line breaks, but an event's `data` line cannot.
    let document = "{\"name\":\n\r\n  \"Ada\\n\"}";
    expect_exit(
        &server.client(&["put", "doc", document, "--content-type", "application/json"], b""),
        0,
    );
    let (id, first) = next_event(&mut stream);
    assert_eq!(first["changes"][0]["value"], serde_json::json!({ "name": "Ada\n" }), "{first}");
    expect_exit(&server.client(&["delete", "doc"], b""), 0);
    let (_, second) = next_event(&mut stream);
    assert_eq!(second["changes"][0]["type"], "delete");
    let (_, replayed) =
        next_event(&mut open_event_stream(&server, &format!("Last-Event-ID: {id}\r\n")));
    assert_eq!(replayed["changes"], second["changes"]);
    let started = Instant::now();
    server.stop();
    assert!(started.elapsed() < DEADLINE, "a watcher blocked the shutdown");
    let mut rest = String::new();
    stream.read_to_string(&mut rest).expect("the stream ends cleanly");
}

/// Unsent events must not use up the memory that request bodies need, and shutdown must not wait
/// for them until the drain timeout.
fn stalled_watchers_block_neither_writes_nor_shutdown(backend: Backend) {
    let (server, _storage) = backend.start(&["--memory-mb", "64", "--drain-ms", "600000"]);
    let stalled: Vec<_> = (0..100).map(|_| open_event_stream(&server, "")).collect();
    // Write more data than the kernel's socket buffers can hold for these watchers.
    let value = vec![b'x'; 1 << 20];
    for number in 0..60 {
        let mut writer = server.connect();
        let headers = format!(
            "PUT /kv-store/v1/kv/{number}/ HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\
             Connection: close\r\nPrefer: return=minimal\r\n\r\n",
            value.len()
        );
        writer.write_all(&[headers.as_bytes(), &value].concat()).expect("sent");
        let mut response = String::new();
        writer.read_to_string(&mut response).expect("a response");
        assert!(response.starts_with("HTTP/1.1 201 "), "PUT {number}: {response}");
    }
    let started = Instant::now();
    server.stop();
    assert!(started.elapsed() < DEADLINE, "stalled watchers blocked the shutdown");
    drop(stalled);
}

/// The allocator must not keep each reader thread's buffers, because that would exceed the memory
/// budget.
fn memory_for_large_changes_is_released_after_sending(backend: Backend) {
    const VALUE_BYTES: u64 = 5_000_000;
    let (server, _storage) = backend.start(&["--memory-mb", "64"]);
    let start_cursor = cursor(&changes(&server, ""));
    for number in 0..4 {
        expect_exit(
            &server.client(&["put", &format!("large:{number}")], &vec![b'x'; VALUE_BYTES as usize]),
            0,
        );
    }
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let mut events =
                    open_event_stream(&server, &format!("Last-Event-ID: {start_cursor}\r\n"))
                        .take(4 * VALUE_BYTES);
                assert_eq!(
                    std::io::copy(&mut events, &mut std::io::sink()).expect("readable"),
                    4 * VALUE_BYTES
                );
            });
        }
    });
    let peak_mb = server.peak_memory_kib() >> 10;
    assert!(peak_mb < 64 + 96, "{peak_mb} MiB");
    server.stop();
}

fn non_blocking_reads_succeed_at_the_watcher_limit(backend: Backend) {
    // Watchers can use half of the connections.
    let (server, _storage) = backend.start(&["--max-connections", "4"]);
    let _waiting = [open_event_stream(&server, ""), open_event_stream(&server, "")];
    let position = cursor(&changes(&server, ""));
    expect_exit(&server.client(&["put", "a", "x"], b""), 0);
    assert_eq!(changes(&server, &format!("cursor={position}"))["changes"][0]["key"], "a");
    let rejected = server.http_get(&format!("/kv-store/v1/changes/?cursor={position}&wait=1"));
    assert!(
        rejected.starts_with("HTTP/1.1 503 ")
            && rejected.contains(r#""reason":"too_many_listeners""#),
        "{rejected}"
    );
    server.stop();
}

fn watch_misses_no_changes_across_a_server_restart(backend: Backend) {
    let (mut server, storage) = backend.start(&[]);
    let address = server.address().to_owned();
    let mut watch = kvstore(&["watch", "k", "--url", &server.url]);
    let mut watch = watch.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts");
    let (lines, printed) = mpsc::channel();
    let out = BufReader::new(watch.stdout.take().expect("a pipe"));
    std::thread::spawn(move || {
        out.lines().map_while(Result::ok).try_for_each(|line| lines.send(line))
    });
    // The watch is established once it prints a change.
    let has_started = || {
        expect_exit(&server.client(&["put", "k0", "begun"], b""), 0);
        Ok(printed.recv_timeout(Duration::from_millis(200)).is_ok())
    };
    wait_until("the watch starts", DEADLINE, has_started).expect("the watch starts in time");
    server.signal(rustix::process::Signal::KILL);
    server.wait();
    let server = storage.start_at(&address, &[]);
    expect_exit(&server.client(&["put", "other", "x"], b""), 0);
    expect_exit(&server.client(&["put", "k1", "after\tit"], b""), 0);
    expect_exit(&server.client(&["delete", "k1"], b""), 0);
    let events: Vec<_> = std::iter::from_fn(|| printed.recv_timeout(DEADLINE).ok())
        .filter(|line| !line.contains("k0"))
        .take(2)
        .collect();
    assert_eq!(events, ["put\tk1\tafter\\tit", "delete\tk1"]);
    watch.kill().expect("the watch is running");
    watch.wait().expect("the watch exits");
    server.stop();
}

#[test]
fn watch_exits_when_its_stdout_is_closed() {
    let (server, _storage) = Backend::Embedded.start(&[]);
    let mut watch = kvstore(&["watch", "--url", &server.url])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    drop(watch.stdout.take());
    wait_until("the watch exits", DEADLINE, || Ok(watch.try_wait()?.is_some()))
        .expect("the watch exits in time");
    assert!(watch.wait().expect("the watch has exited").success());
    server.stop();
}

#[test]
fn limit_ends_a_page_of_changes() {
    let (server, _storage) = Backend::Embedded.start(&[]);
    let mut position = cursor(&changes(&server, ""));
    for key in ["a", "b"] {
        expect_exit(&server.client(&["put", key, "v"], b""), 0);
    }

    for key in ["a", "b"] {
        let page = changes(&server, &format!("cursor={position}&limit=1"));
        let [change] = &page["changes"].as_array().expect("a list")[..] else { panic!("{page}") };
        assert_eq!(change["key"], key);
        position = cursor(&page);
    }
    server.stop();
}
