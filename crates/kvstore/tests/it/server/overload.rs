//! Tests that the server stays within its memory budget when clients send or request more data than
//! the budget allows.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tempfile::TempDir;

use crate::support::{
    collections::{metric, succeed},
    resp_client::{LISTEN, RespClient},
    running::{ServerProcess, eventually, expect_exit},
};

const CONNECTIONS: usize = 256;
const BODY_BYTES: usize = 64 << 20;
const MEMORY_MB: u64 = 512;
/// The memory that the process may use beyond its budget, for code, stacks, and memory that the
/// allocators have not released.
const SLACK_MB: u64 = MEMORY_MB / 5;
/// The number of concurrent clients in a bulk load. Each one imports `LOAD_BYTES`.
const LOADERS: usize = 6;
const LOAD_BYTES: usize = 48 << 20;
const LOADED_VALUE_BYTES: usize = 3_000;

/// Returns a batch request of exactly `BODY_BYTES` bytes in which every value is within the value
/// size limit.
fn body() -> Vec<u8> {
    let mut body = b"{\"items\":[".to_vec();
    for key in ["a", "b", "c", "d"] {
        body.extend_from_slice(format!("{{\"key\":\"{key}\",\"value\":\"").as_bytes());
        body.resize(body.len() + 13_000_000, b'x');
        body.extend_from_slice(b"\"},");
    }
    body.extend_from_slice(b"{\"key\":\"e\",\"value\":\"");
    body.resize(BODY_BYTES - 4, b'x');
    body.extend_from_slice(b"\"}]}");
    assert_eq!(body.len(), BODY_BYTES);
    body
}

/// Sends a batch and returns the response status, or `None` if the connection was closed without a
/// response.
fn send(server: &ServerProcess, body: &[u8]) -> Option<u16> {
    let mut stream = server.connect();
    let headers = format!(
        "POST /kv-store/v1/kv/batch/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: \
         application/json\r\nPrefer: return=minimal\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let mut reader = stream.try_clone().expect("a second handle");
    stream.write_all(headers.as_bytes()).ok()?;
    thread::scope(|scope| {
        // The server may respond and close the connection before it has read the body. The write
        // then fails, and only the response matters.
        scope.spawn(move || stream.write_all(body));
        let mut response = [0; 12];
        let read = reader.read_exact(&mut response);
        // Unblock the writer thread in case the server has stopped reading.
        let _ = reader.shutdown(std::net::Shutdown::Both);
        read.ok()?;
        std::str::from_utf8(response.get(9..12)?).ok()?.parse().ok()
    })
}

#[test]
fn excess_large_bodies_are_rejected_within_the_memory_budget() {
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--memory-mb", &MEMORY_MB.to_string()]);
    let body = Arc::new(body());
    let done = AtomicBool::new(false);
    let mut statuses: BTreeMap<Option<u16>, usize> = BTreeMap::new();
    let mut probes = 0_usize;
    thread::scope(|scope| {
        let senders: Vec<_> =
            (0..CONNECTIONS).map(|_| scope.spawn(|| send(&server, &body))).collect();
        let prober = scope.spawn(|| {
            let mut probes = 0;
            while !done.load(Ordering::Acquire) {
                let response = server.http_get("/kv-store/v1/health/");
                assert!(
                    response.starts_with("HTTP/1.1 200 "),
                    "unexpected health response: {response}"
                );
                probes += 1;
            }
            probes
        });
        for sender in senders {
            *statuses.entry(sender.join().expect("a sender")).or_default() += 1;
        }
        done.store(true, Ordering::Release);
        probes = prober.join().expect("the prober");
    });

    let count = |status: Option<u16>| statuses.get(&status).copied().unwrap_or(0);
    let (stored, rejected) = (count(Some(200)), count(Some(503)));
    assert_eq!(
        stored + rejected + count(None),
        CONNECTIONS,
        "statuses other than 200 and 503: {statuses:?}"
    );
    assert!(rejected > 0, "no request was rejected: {statuses:?}");
    assert!(
        count(None) <= CONNECTIONS / 10,
        "too many connections were closed without a response: {statuses:?}"
    );
    assert!(probes > 0, "the health endpoint was never probed");
    let peak_mb = server.peak_memory_kib() >> 10;
    assert!(
        peak_mb <= MEMORY_MB + SLACK_MB,
        "the server used {peak_mb} MiB with a budget of {MEMORY_MB} MiB; statuses: {statuses:?}"
    );
    expect_exit(&server.client(&["put", "after", "v"], b""), 0);
    let listed = expect_exit(&server.client(&["list", "--keys-only"], b""), 0);
    let expected = if stored > 0 { "a\nafter\nb\nc\nd\ne\n" } else { "after\n" };
    assert_eq!(listed, expected, "a batch must be applied atomically; statuses: {statuses:?}");
    server.stop();
}

/// When one thread frees a large allocation that another thread made, the allocator must not keep
/// that memory cached for the allocating thread. That would double the memory use.
#[test]
fn sequential_large_batches_stay_within_the_memory_budget() {
    const BATCHES: usize = 12;
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--memory-mb", &MEMORY_MB.to_string()]);
    let body = body();
    for batch in 0..BATCHES {
        assert_eq!(send(&server, &body), Some(200), "batch {batch}");
    }
    let peak_mb = server.peak_memory_kib() >> 10;
    assert!(
        peak_mb <= MEMORY_MB + SLACK_MB,
        "the server used {peak_mb} MiB with a budget of {MEMORY_MB} MiB"
    );
    server.stop();
}

/// mimalloc's timer can stop, which the long delay imitates.
#[test]
fn freed_memory_is_released_without_the_allocators_timer() {
    let dir = TempDir::new().expect("a directory");
    let stopped_timer = [("MIMALLOC_PURGE_DELAY", "3600000")];
    let server = ServerProcess::start_with(&dir.path().join("data"), &[], &stopped_timer);
    assert_eq!(send(&server, &body()), Some(200));

    let resident_bytes = || metric(&server, "process_resident_memory_bytes");
    let peak_bytes = server.peak_memory_kib() << 10;
    eventually("the memory of the batch is released", || {
        (1..peak_bytes - BODY_BYTES as u64).contains(&resident_bytes())
    });
    server.stop();
}

/// Writes and reads more values than the cache can hold, until they have half of the budget.
fn fill_cache(server: &ServerProcess, value_bytes: usize) {
    const KEYS_PER_COMMAND: usize = 200;
    let mut wire = RespClient::connect(server);
    let value = "v".repeat(value_bytes);
    let commands = (360 << 20) / value_bytes / KEYS_PER_COMMAND;
    let keys =
        |command| (0..KEYS_PER_COMMAND).map(move |it| format!(" {value_bytes}:{command}:{it}"));

    for command in 0..commands {
        let pairs: String = keys(command).map(|key| format!("{key} {value}")).collect();
        succeed(&mut wire, &format!("MSET{pairs}"));
    }
    eventually("entries have half of the budget", || {
        for command in 0..commands {
            succeed(&mut wire, &format!("MGET{}", keys(command).collect::<String>()));
        }
        metric(server, "kvstore_entry_cache_bytes") >> 20 >= MEMORY_MB / 2
    });
}

/// Evicted entries must really free their memory, both for entries of another size and for requests.
#[test]
fn full_cache_makes_room_for_other_entries_and_for_uploads() {
    let dir = TempDir::new().expect("a directory");
    let budget = ["--memory-mb", &MEMORY_MB.to_string()];
    let server = ServerProcess::start(&dir.path().join("data"), &[&LISTEN[..], &budget].concat());
    let peak_mb = || server.peak_memory_kib() >> 10;
    for value_bytes in [3_000, 1_000] {
        fill_cache(&server, value_bytes);
        assert!(peak_mb() <= MEMORY_MB, "{} MiB with values of {value_bytes} bytes", peak_mb());
    }

    let body = body();
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| [(); 2].map(|()| send(&server, &body)));
        }
    });
    assert!(peak_mb() <= MEMORY_MB + SLACK_MB, "the server used {} MiB", peak_mb());
    server.stop();
}

/// Freed memory must be released promptly, and write buffers must not outgrow their share of the
/// budget when flushes fall behind.
#[test]
fn bulk_load_stays_within_a_small_memory_budget() {
    const MEMORY_MB: u64 = 256;
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--memory-mb", &MEMORY_MB.to_string()]);
    thread::scope(|scope| {
        for loader in 0..LOADERS {
            let server = &server;
            scope.spawn(move || {
                expect_exit(&server.client(&["import", "-"], lines(loader).as_bytes()), 0)
            });
        }
    });
    let peak_mb = server.peak_memory_kib() >> 10;
    assert!(
        peak_mb <= MEMORY_MB + MEMORY_MB / 5,
        "the server used {peak_mb} MiB with a budget of {MEMORY_MB} MiB"
    );
    server.stop();
}

fn lines(loader: usize) -> String {
    let value = "v".repeat(LOADED_VALUE_BYTES);
    let line = |number| format!("{{\"key\":\"{loader}:{number:08}\",\"value\":\"{value}\"}}\n");
    (0..LOAD_BYTES / LOADED_VALUE_BYTES).map(line).collect()
}

/// Clients send small requests and then read little or none of the large responses. Buffering all
/// of those responses would take gigabytes.
#[test]
fn unread_large_responses_stay_within_a_small_memory_budget() {
    const MEMORY_MB: u64 = 64;
    const LARGE_BYTES: usize = 8 << 20;
    const UNREAD: usize = 200;
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start(&dir.path().join("data"), &["--memory-mb", &MEMORY_MB.to_string()]);
    for key in ["large:1", "large:2", "large:3"] {
        expect_exit(&server.client(&["put", key, "-"], &vec![b'x'; LARGE_BYTES]), 0);
    }
    let send = |request: &str| {
        let mut stream = server.connect();
        stream.write_all(request.as_bytes()).expect("a request");
        stream
    };
    let keys = vec!["\"large:1\""; 300].join(",");
    let body = format!("{{\"keys\":[{keys}]}}");
    let many = format!(
        "POST /kv-store/v1/read/ HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut response = [0; 12];
    send(&many).read_exact(&mut response).expect("a response");
    assert_eq!(
        &response, b"HTTP/1.1 413",
        "a request for the same large key 300 times must be rejected"
    );
    let get =
        |path: &str| format!("GET /kv-store/v1/kv/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    for request in [get("large:1?raw=true"), get("large:2"), get("?prefix=large")] {
        let mut unread: Vec<_> = (0..UNREAD).map(|_| send(&request)).collect();
        let mut statuses: BTreeMap<String, usize> = BTreeMap::new();
        for stream in &mut unread {
            stream.read_exact(&mut response).expect("a response");
            *statuses.entry(String::from_utf8_lossy(&response).into_owned()).or_default() += 1;
        }
        assert!(
            statuses.contains_key("HTTP/1.1 200") && statuses.contains_key("HTTP/1.1 503"),
            "{request}: {statuses:?}"
        );
        expect_exit(&server.client(&["put", "small", "v"], b""), 0);
        assert_eq!(expect_exit(&server.client(&["get", "small"], b""), 0), "v");
    }
    let peak_mb = server.peak_memory_kib() >> 10;
    assert!(
        peak_mb <= MEMORY_MB + 128,
        "the server used {peak_mb} MiB with a budget of {MEMORY_MB} MiB"
    );
    server.stop();
}

/// Reader threads must not keep the memory of the values that they have read after the clients have
/// disconnected.
#[test]
fn memory_for_large_values_is_released_after_sending() {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &["--memory-mb", "64"]);
    // Use incompressible data, because compressible data would take less memory.
    let mut state = 1_u32;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        state.to_be_bytes()[0]
    });
    let value: Vec<u8> = noise.take(1 << 20).collect();
    for n in 0..40 {
        expect_exit(&server.client(&["put", &format!("v{n}")], &value), 0);
    }
    let mut peak_mb = 0;
    for _ in 0..8 {
        let mut clients: Vec<_> = (0..50).map(|n| (server.connect(), n % 40)).collect();
        for (client, n) in &mut clients {
            write!(
                client,
                "GET /kv-store/v1/kv/v{n}/?raw=true HTTP/1.1\r\nHost: localhost\r\n\r\n"
            )
            .expect("the request is sent");
        }
        for (client, _) in &mut clients {
            // Wait until the response starts, and leave the rest unread.
            client.read_exact(&mut [0; 12]).expect("a status");
        }
        peak_mb = peak_mb.max(server.memory_kib() >> 10);
    }
    assert!(peak_mb < 64 + 96, "{peak_mb} MiB");
    server.stop();
}
