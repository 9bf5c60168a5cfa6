//! Replays HTTP requests that were recorded with earlier versions. Each recording starts with an
//! empty store.

use std::{borrow::Cow, collections::BTreeMap};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};
use tempfile::TempDir;

use super::{
    ROOT_TOKEN,
    difference::{abbreviate, diff_json, without_version},
    exchange::{RawResponse, send},
    recording::{RecordedLine, replay_and_compare},
};
use crate::support::running::{ServerProcess, eventually, text};

/// Headers that are not recorded, because they describe the connection or differ between runs.
const IGNORED_HEADERS: &[&str] = &["connection", "content-length", "date", "transfer-encoding"];
const VARYING_HEADERS: &[&str] = &["last-modified", "x-request-id"];
/// Statuses of malformed or unsupported requests, which a later version may accept. A failed
/// precondition, a missing key or a missing token must keep its status.
const UNSUPPORTED_STATUSES: &[u16] = &[400, 405, 413, 415, 431, 501];
const UNKNOWN_PATH_PROBLEM_TYPE: &str = "urn:kvstore:problem:unknown-path";
/// The placeholder for a header value that varies between runs.
const ANY: &str = "…";
/// Paths whose responses are parsed by programs. Other paths serve pages and documents for people,
/// which may be reworded.
const MACHINE_READABLE_PATHS: &[&str] =
    &["/kv-store/v1/", "/livez", "/readyz", "/metrics", "⟪url⟫"];
/// The backup endpoint. Its body is not compared, because the backup format has separate tests.
const BACKUP_PATH: &str = "/kv-store/v1/backup/";
/// Fields that are carried from responses to later requests. For example, `⟪token⟫` in a path or
/// header is replaced by the `token` field of the latest response that had one.
const CARRIED_FIELDS: [&str; 3] = ["next_cursor", "token", "url"];

/// A request and its response.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordedExchange {
    /// The method and the path.
    request: String,
    /// The request headers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    with: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<RecordedBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<RecordedBody>,
}

/// A request or response body. In text, `⟪x×3⟫` expands to `xxx`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RecordedBody {
    /// A JSON document, preserved byte for byte.
    Json(Box<RawValue>),
    Text(String),
    Base64(String),
    /// Metric names and labels, without their values.
    Metrics(Vec<String>),
}

impl RecordedBody {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Json(json) => json.get().into(),
            Self::Text(text) => expand_repetitions(text).into_owned().into_bytes(),
            Self::Base64(text) => BASE64_STANDARD.decode(text).expect("base64"),
            Self::Metrics(lines) => lines.join("\n").into_bytes(),
        }
    }

    fn from_bytes(body: &[u8]) -> Option<Self> {
        let Ok(text) = std::str::from_utf8(body) else {
            return Some(Self::Base64(BASE64_STANDARD.encode(body)));
        };
        let is_single_line_document = text.starts_with(['{', '[']) && !text.contains(['\n', '\r']);
        match serde_json::from_str(text) {
            Ok(json) if is_single_line_document => Some(Self::Json(json)),
            _ if text.is_empty() => None,
            _ => Some(Self::Text(text.to_owned())),
        }
    }

    fn json(&self) -> Option<Value> {
        if let Self::Json(json) = self { serde_json::from_str(json.get()).ok() } else { None }
    }
}

/// Expands the `⟪part×count⟫` repetitions in `text`.
fn expand_repetitions(text: &str) -> Cow<'_, str> {
    let Some((before, rest)) = text.split_once('⟪') else { return text.into() };
    let (repeated, after) = rest.split_once('⟫').expect("⟫ after ⟪");
    let (part, count) = repeated.rsplit_once('×').expect("a part, × and a number");
    format!(
        "{before}{}{}",
        part.repeat(count.parse().expect("a number")),
        expand_repetitions(after)
    )
    .into()
}

/// Returns the names and labels of all metrics, except for histogram buckets.
fn metrics(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| {
        !line.is_empty() && !line.starts_with("# HELP") && !line.contains("_bucket{")
    });
    let mut names: Vec<_> = lines
        .map(|line| {
            if line.starts_with('#') {
                line
            } else {
                line.rsplit_once(' ').map_or(line, |(name, _)| name)
            }
            .to_owned()
        })
        .collect();
    names.sort();
    names
}

/// Removes the revision from a header value, because it depends on the number of earlier writes.
fn comparable(name: &str, value: &str) -> String {
    if matches!(name, "etag" | "kv-applied-revision") {
        value.replace(|c: char| c.is_ascii_digit(), "")
    } else {
        value.to_owned()
    }
}

impl RecordedExchange {
    fn with_response(&self, response: RawResponse) -> Self {
        let path = self.request.split_once(' ').expect("a method and a path").1;
        let is_machine_readable =
            MACHINE_READABLE_PATHS.iter().any(|prefix| path.starts_with(prefix))
                && !path.starts_with(BACKUP_PATH);
        let is_page = response.status == 200 && !is_machine_readable;
        let headers =
            response.headers.into_iter().filter(|(name, _)| !IGNORED_HEADERS.contains(&&**name));
        let headers = headers.map(|(name, value)| {
            let varies = VARYING_HEADERS.contains(&&*name) || is_page && name == "etag";
            (name, if varies { ANY.to_owned() } else { value })
        });
        let body = match path {
            _ if is_page => None,
            "/metrics" if response.status == 200 => {
                Some(RecordedBody::Metrics(metrics(&text(&response.body))))
            }
            _ => RecordedBody::from_bytes(&response.body),
        };
        let (request, with) = (self.request.clone(), self.with.clone());
        Self {
            request,
            with,
            body: self.body.clone(),
            status: Some(response.status),
            headers: headers.collect(),
            answer: body,
        }
    }
}

impl RecordedLine for RecordedExchange {
    fn has_response(&self) -> bool {
        self.status.is_some()
    }

    fn differences(&self, current: &Self) -> Vec<String> {
        let (recorded_status, current_status) =
            (self.status.unwrap_or_default(), current.status.unwrap_or_default());
        if recorded_status != current_status {
            // If the route or method did not exist when the request was recorded, a later version
            // may have added it. Any status except a server error is then compatible.
            let was_unknown_route_or_method = recorded_status == 405
                || self.answer.as_ref().and_then(RecordedBody::json).is_some_and(|json| {
                    json.get("type").is_some_and(|kind| kind == UNKNOWN_PATH_PROBLEM_TYPE)
                });
            let is_compatible = UNSUPPORTED_STATUSES.contains(&recorded_status)
                && current_status < 300
                || was_unknown_route_or_method && current_status < 500;
            return if is_compatible {
                Vec::new()
            } else {
                vec![format!("status {recorded_status}, is {current_status}")]
            };
        }
        let mut found = Vec::new();
        for (name, recorded) in &self.headers {
            match current.headers.get(name) {
                Some(current)
                    if recorded == ANY
                        || comparable(name, current) == comparable(name, recorded) => {}
                Some(current)
                    if name == "allow"
                        && recorded
                            .split(", ")
                            .all(|method| current.split(", ").any(|allowed| allowed == method)) => {
                }
                Some(current) => found.push(format!(
                    "{name}: {}, is {}",
                    abbreviate(recorded),
                    abbreviate(current)
                )),
                None => found.push(format!("{name} is gone")),
            }
        }
        let Some(recorded) = &self.answer else { return found };
        let Some(current_body) = &current.answer else {
            return [found, vec!["the body is gone".into()]].concat();
        };
        if let (RecordedBody::Metrics(recorded), RecordedBody::Metrics(current_body)) =
            (recorded, current_body)
        {
            let current: Vec<_> = current_body.iter().map(|line| without_version(line)).collect();
            found.extend(
                recorded
                    .iter()
                    .filter(|line| !current.contains(&without_version(line)))
                    .map(|line| format!("{line} is gone")),
            );
            return found;
        }
        // A raw value is compared byte for byte, even if it is JSON.
        let documents = if self.headers.contains_key("kv-version") {
            None
        } else {
            recorded.json().zip(current_body.json())
        };
        match documents {
            Some((recorded, current_body)) => diff_json("", &recorded, &current_body, &mut found),
            None if recorded.bytes() == current_body.bytes() => {}
            None => found.push(format!(
                "the body was {}, is {}",
                abbreviate(&text(&recorded.bytes())),
                abbreviate(&text(&current_body.bytes()))
            )),
        }
        found
    }
}

/// Sends a recorded request. `carried` contains the latest values of the fields in
/// [`CARRIED_FIELDS`].
fn replay(
    url: &str,
    recorded: &RecordedExchange,
    carried: &mut BTreeMap<&str, String>,
) -> RecordedExchange {
    let substitute = |text: &str| {
        let text = carried
            .iter()
            .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("⟪{name}⟫"), value));
        expand_repetitions(&text).into_owned()
    };
    let with =
        recorded.with.iter().map(|(name, value)| (name.clone(), substitute(value))).collect();
    let current = recorded.with_response(send(
        url,
        &substitute(&recorded.request),
        &with,
        recorded.body.as_ref().map(RecordedBody::bytes).as_deref(),
    ));
    let response = current.answer.as_ref().and_then(RecordedBody::json).unwrap_or_default();
    carried.extend(
        CARRIED_FIELDS
            .into_iter()
            .filter_map(|name| Some((name, response.get(name)?.as_str()?.to_owned()))),
    );
    current
}

/// Replays a recording against a server and compares the responses with the recorded ones.
#[track_caller]
pub(super) fn assert_responses_match(recording: &str, url: &str) {
    let mut carried = BTreeMap::new();
    replay_and_compare(recording, |recorded: &RecordedExchange| {
        replay(url, recorded, &mut carried)
    });
}

fn exchanges(recording: &str) -> Vec<RecordedExchange> {
    let text = std::fs::read_to_string(super::fixture_path(recording)).expect("a recording");
    text.lines().map(|line| serde_json::from_str(line).expect("a request")).collect()
}

/// Sends all requests of a recording and asserts that they succeed.
pub(super) fn send_all(recording: &str, url: &str) {
    for recorded in exchanges(recording) {
        let status = replay(url, &recorded, &mut BTreeMap::new()).status;
        assert!(status.is_some_and(|status| status < 300), "{} got {status:?}", recorded.request);
    }
}

/// Returns a copy of a recording that contains only the requests with an idempotency key.
pub(super) fn idempotent_requests(recording: &str) -> String {
    let repeatable = exchanges(recording)
        .into_iter()
        .filter(|recorded| recorded.with.contains_key("Idempotency-Key"));
    repeatable.map(|recorded| serde_json::to_string(&recorded).expect("JSON") + "\n").collect()
}

/// Replays a recording against a new server.
#[track_caller]
fn assert_responses_match_on_new_server(recording: &str) {
    let dir = TempDir::new().expect("a directory");
    let server = ServerProcess::start(&dir.path().join("data"), &[]);
    eventually("the engine's gauges are set", || {
        server.http_get("/metrics").contains("kvstore_applied_revision")
    });
    assert_responses_match(recording, &server.url);
    server.stop();
}

#[test]
fn responses_match_the_november_recording() {
    assert_responses_match_on_new_server("requests/2026-11-28.ndjson");
}

#[test]
fn responses_match_the_december_recording() {
    assert_responses_match_on_new_server("requests/2026-12-21.ndjson");
}

#[test]
fn token_and_signed_url_responses_match_their_recording() {
    let dir = TempDir::new().expect("a directory");
    let server =
        ServerProcess::start_with(&dir.path().join("data"), &[], &[("KVSTORE_TOKEN", ROOT_TOKEN)]);
    assert_responses_match("requests/2026-12-22-access.ndjson", &server.url);
    server.stop();
}
