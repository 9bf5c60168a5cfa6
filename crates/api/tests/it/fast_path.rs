//! Tests that the fast path and hyper produce byte-for-byte identical responses to any input.
//!
//! Each case is sent to two servers with identical clocks. For one server, every request includes a
//! header that forces the fallback to hyper but has no other effect.

use std::sync::LazyLock;

use kvstore_service::{RejectionReason, StoreError};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::support::{ApiTestServer, StoreMode, within};

/// An empty `TE` header, which forces the fallback to hyper but does not change the response.
const FORCE_HYPER_HEADER: &str = "TE: \r\n";

/// A generated request, which may be malformed.
#[derive(Debug, Clone)]
struct RawRequest {
    line: String,
    headers: Vec<String>,
    body: String,
}

impl RawRequest {
    fn text(&self, extra_header: &str) -> String {
        format!("{}\r\n{extra_header}{}\r\n{}", self.line, self.headers.concat(), self.body)
    }
}

fn line() -> impl Strategy<Value = String> {
    let method = prop_oneof![6 => Just("GET"), 6 => Just("PUT"), 1 => select(vec!["DELETE", "PATCH", "HEAD", "POST", "get", "OPTIONS"])];
    let key = prop_oneof![
        8 => select(vec!["a/", "b", "a%2Fb/", "user:1/"]),
        1 => select(vec!["", "%zz/", "%00/", "a//", "../a/", "a/?raw=true", "?key=a", "a/?x=1", "a b/", "\u{e9}/", "batch/", "%2F/", "#/", "a/?_=1", "a/?format=json&_=%zz", "?_=1", "a/?x&_=1", "a/?_=#"]),
    ];
    let version = prop_oneof![12 => Just("HTTP/1.1"), 1 => select(vec!["HTTP/1.0", "HTTP/1.2", "HTTP/2.0", "http/1.1", ""])];
    (method, key, version)
        .prop_map(|(method, key, version)| format!("{method} /kv-store/v1/kv/{key} {version}"))
}

fn host() -> impl Strategy<Value = String> {
    let unusual = select(vec![
        "",
        "Host: evil.example\r\n",
        "Host: x\r\nHost: x\r\n",
        "Host:\r\n",
        "Host : x\r\n",
        "host: [::1]:80\r\n",
    ]);
    prop_oneof![15 => Just("Host: localhost\r\n".to_owned()), 1 => unusual.prop_map(str::to_owned)]
}

/// Generates headers that clients commonly send or that affect the response.
fn common_header() -> impl Strategy<Value = String> {
    let known = vec![
        "Accept: */*",
        "Accept: application/json",
        "Accept: application/octet-stream",
        "User-Agent: curl/7.88.1",
        "Connection: keep-alive",
        "Authorization: Bearer x",
        "If-None-Match: \"FIRST\"",
        "If-None-Match: *",
        "If-Match: \"FIRST\"",
        "If-Match: \"x",
        "If-Modified-Since: Sun, 22 Nov 2026 21:00:00 GMT",
        "Idempotency-Key: 1",
        "Idempotency-Key: 1\r\nPrefer: return=minimal",
        "idempotency-key: 2",
        "Idempotency-Key:",
        "Idempotency-Key: a b",
        "Idempotency-Key: \u{e9}",
        "Prefer: return=minimal",
        "Prefer: return=representation",
        "X-Request-ID: mine",
        "X-Unknown: \t a  b ",
        "Origin: http://evil.example",
        "Sec-Fetch-Site: cross-site",
        "Content-Encoding: gzip",
    ];
    let first = crate::support::FIRST_REVISION.to_string();
    select(known).prop_map(move |field| format!("{}\r\n", field.replace("FIRST", &first)))
}

/// Generates headers that are known to cause disagreement about where a message ends.
fn framing_header() -> impl Strategy<Value = String> {
    let known = vec![
        "Content-Length: 0",
        "Content-Length: 5",
        "Content-Length: +5",
        "Content-Length: 5, 5",
        "Content-Length: 00005",
        "Content-Length: 99999999999999999999",
        "Content-Length : 5",
        "Transfer-Encoding: chunked",
        "Transfer-Encoding: chunked, chunked",
        "Transfer-Encoding: identity",
        "Transfer-Encoding:\u{b}chunked",
        "transfer-encoding: CHUNKED",
        "Connection: close",
        "Connection: close, keep-alive",
        "Connection: upgrade\r\nUpgrade: h2c",
        "Expect: 100-continue",
        "Expect: x",
        "X: a\r\n folded",
        "X: a\nY: b",
        "X: a\rY: b",
        "X\0: a",
        ": a",
    ];
    select(known).prop_map(|field| format!("{field}\r\n"))
}

fn body() -> impl Strategy<Value = (String, String)> {
    let json = select(vec![
        r#"{"value":"Ada"}"#,
        r#"{"value":{"a":1.10},"ttl":60}"#,
        r#"{"value":"\u00e9","encoding":"base64"}"#,
        r#"{"value":"Ada","x":1}"#,
        r#"{"value""#,
        "5",
    ]);
    let typed = |kind: &'static str| {
        move |body: String| {
            (format!("Content-Type: {kind}\r\nContent-Length: {}\r\n", body.len()), body)
        }
    };
    prop_oneof![
        8 => json.prop_map(str::to_owned).prop_map(typed("application/json")),
        2 => select(vec![0, 1, 3_000, 4_090, 5_000]).prop_map(|length| "x".repeat(length)).prop_map(typed("text/plain")),
        1 => Just(("Transfer-Encoding: chunked\r\n".to_owned(), "3\r\nAda\r\n0\r\n\r\n".to_owned())),
    ]
}

fn raw_request() -> impl Strategy<Value = RawRequest> {
    let headers = prop_oneof![8 => vec(common_header(), 0..3), 1 => vec(framing_header(), 1..3)];
    (line(), host(), headers, body(), any::<bool>()).prop_map(
        |(line, host, headers, (body_headers, body), host_comes_first)| {
            let has_body = !line.starts_with("GET") && !line.starts_with("HEAD");
            let (body_headers, body) =
                if has_body { (body_headers, body) } else { Default::default() };
            let headers = if host_comes_first {
                [vec![host, body_headers], headers].concat()
            } else {
                [headers, vec![host, body_headers]].concat()
            };
            RawRequest { line, headers, body }
        },
    )
}

fn store_error() -> impl Strategy<Value = Option<StoreError>> {
    let errors = vec![
        RejectionReason::NoLeader.into(),
        RejectionReason::WriteStalled.outcome_unknown("lost"),
        StoreError::Read("away".into()),
    ];
    prop_oneof![8 => Just(None), 1 => select(errors).prop_map(Some)]
}

/// Sends `requests` to a new server. Returns its normalized responses and the final contents of its
/// store.
async fn run_requests(
    requests: &[RawRequest],
    extra_header: &str,
    chunk_sizes: &[usize],
    store_error: Option<&StoreError>,
) -> (Vec<String>, Value) {
    let server = ApiTestServer::start().await;
    server.put_json("/kv-store/v1/kv/a/", r#"{"value":"first"}"#).await;
    server.store.set(store_error.map_or(StoreMode::Works, |error| StoreMode::Fails(error.clone())));
    let last = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let text = requests
        .iter()
        .map(|raw_request| raw_request.text(extra_header))
        .chain([last.to_owned()])
        .collect::<String>();
    let mut connection = server.connect().await;
    let (mut rest, mut at) = (text.as_bytes(), 0);
    while !rest.is_empty() {
        let (chunk, after) = rest.split_at(chunk_sizes[at % chunk_sizes.len()].min(rest.len()));
        connection.send(chunk).await;
        tokio::task::yield_now().await;
        (rest, at) = (after, at + 1);
    }
    let received = String::from_utf8_lossy(&within(connection.closed()).await).into_owned();
    server.store.set(StoreMode::Works);
    let contents = server.list_all().await;
    (received.split("HTTP/1.").map(normalize).collect(), contents)
}

/// Removes the date and any server-generated request ID from a response.
fn normalize(response: &str) -> String {
    let id = response
        .split("\r\n")
        .find_map(|line| line.strip_prefix("x-request-id: "))
        .filter(|id| *id != "mine");
    let lines =
        response.split("\r\n").filter(|line| !line.starts_with("date: ")).map(|line| {
            match (line.strip_prefix("content-length: "), id) {
                (Some(length), Some(id)) => {
                    format!("content-length: {}", length.parse::<usize>().unwrap() - id.len())
                }
                (_, Some(id)) => line.replace(id, ""),
                (_, None) => line.to_owned(),
            }
        });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns whether the only difference is that the server that sent `responses` closed the
/// connection earlier. Each response must equal its counterpart in `others`, except that the last
/// one announces the close.
fn closed_earlier(responses: &[String], others: &[String]) -> bool {
    let Some((last, earlier)) = responses.split_last() else { return false };
    let Some([other, ..]) = others.strip_prefix(earlier) else { return false };
    // HTTP/1.1 announces a close with a header, and HTTP/1.0 by omitting one.
    last != other
        && last.replace("\nconnection: close", "") == other.replace("\nconnection: keep-alive", "")
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn fast_path_and_hyper_send_identical_responses(
        requests in vec(raw_request(), 1..6),
        chunk_sizes in prop_oneof![4 => Just(vec![usize::MAX]), 1 => vec(1_usize..200, 1..8)],
        mode in store_error(),
    ) {
        static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
        let (fast, hyper) = RUNTIME.block_on(async {
            tokio::join!(run_requests(&requests, "", &chunk_sizes, mode.as_ref()), run_requests(&requests, FORCE_HYPER_HEADER, &chunk_sizes, mode.as_ref()))
        });
        // If hyper responds before the whole request body has arrived, it closes the connection.
        // Whether that happens depends on packet timing, so one server may send fewer responses.
        let is_in_pieces = chunk_sizes[0] < usize::MAX || requests.iter().any(|sent| sent.body.len() > 1_000);
        if !(is_in_pieces && (closed_earlier(&fast.0, &hyper.0) || closed_earlier(&hyper.0, &fast.0))) {
            prop_assert_eq!(fast, hyper);
        }
    }
}

#[tokio::test]
async fn puts_of_the_clients_and_their_retries_get_identical_responses() {
    let put = |key: &str, headers: &str, body: &str| RawRequest {
        line: format!("PUT /kv-store/v1/kv/{key}/ HTTP/1.1"),
        headers: vec![format!(
            "Host: localhost\r\nContent-Type: application/json\r\nContent-Length: {}\r\n{headers}",
            body.len()
        )],
        body: body.to_owned(),
    };

    for preference in ["", "Prefer: return=minimal\r\n"] {
        for (key, body) in [("a", r#"{"value":"Ada"}"#), ("new", r#"{"value":[1],"ttl":60}"#)] {
            let headers = format!("Idempotency-Key: 1\r\n{preference}");
            let [first, retry] = [(); 2].map(|()| put(key, &headers, body));
            let requests = [first, retry, put(key, &headers, r#"{"value":"other"}"#)];

            let fast = run_requests(&requests, "", &[usize::MAX], None).await;
            let hyper = run_requests(&requests, FORCE_HYPER_HEADER, &[usize::MAX], None).await;
            assert_eq!(fast, hyper);
            assert!(fast.0[2].contains("idempotency-replayed: true"), "{fast:?}");
            assert!(fast.0[3].starts_with("1 422"), "{fast:?}");
        }
    }
}
