//! Replays the recording of a data set. It is an NDJSON file in which each line has a request and
//! its response. A new data set has no responses until they are recorded.

use std::{borrow::Cow, collections::BTreeMap};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

use super::{
    accepted::assert_only_accepted_differences,
    difference::{abbreviate, diff_json},
    exchange::{RawResponse, send},
    fixture_path,
};
use crate::support::running::text;

/// The environment variable that enables recording for lines that have no response yet.
const RECORD: &str = "RECORD";
/// Headers that are not recorded, because they describe the connection or differ between runs.
const IGNORED_HEADERS: &[&str] = &["connection", "content-length", "date", "transfer-encoding"];
const VARYING_HEADERS: &[&str] = &["last-modified", "x-request-id"];
/// The placeholder for a header value that varies between runs.
const ANY: &str = "…";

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
}

impl RecordedBody {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Json(json) => json.get().into(),
            Self::Text(text) => expand_repetitions(text).into_owned().into_bytes(),
            Self::Base64(text) => BASE64_STANDARD.decode(text).expect("base64"),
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

impl RecordedExchange {
    /// Sends the request, and returns it with its current response.
    fn replay(&self, url: &str) -> Self {
        let body = self.body.as_ref().map(RecordedBody::bytes);
        let RawResponse { status, mut headers, body } =
            send(url, &expand_repetitions(&self.request), &self.with, body.as_deref());

        headers.retain(|name, _| !IGNORED_HEADERS.contains(&name.as_str()));
        for (name, value) in &mut headers {
            if VARYING_HEADERS.contains(&name.as_str()) {
                *value = ANY.to_owned();
            }
        }

        Self {
            request: self.request.clone(),
            with: self.with.clone(),
            body: self.body.clone(),
            status: Some(status),
            headers,
            answer: RecordedBody::from_bytes(&body),
        }
    }

    /// Returns everything in the recorded response that is missing or different in the current one.
    fn differences(&self, current: &Self) -> Vec<String> {
        if self.status != current.status {
            let [recorded, current] = [self.status, current.status].map(Option::unwrap_or_default);
            return vec![format!("status {recorded}, is {current}")];
        }

        let mut found = Vec::new();
        for (name, recorded) in &self.headers {
            match current.headers.get(name) {
                Some(current) if current == recorded => {}
                Some(current) => found.push(format!("{name}: {recorded}, is {current}")),
                None => found.push(format!("{name} is gone")),
            }
        }

        let Some(recorded) = &self.answer else { return found };
        let Some(current) = &current.answer else {
            return [found, vec!["the body is gone".into()]].concat();
        };
        // A raw value is compared byte for byte, even if it is JSON.
        let is_raw = self.headers.contains_key("kv-version");
        match recorded.json().zip(current.json()) {
            Some((recorded, current)) if !is_raw => diff_json("", &recorded, &current, &mut found),
            _ if recorded.bytes() == current.bytes() => {}
            _ => found.push(format!(
                "the body was {}, is {}",
                abbreviate(&text(&recorded.bytes())),
                abbreviate(&text(&current.bytes()))
            )),
        }
        found
    }

    fn to_line(&self) -> String {
        serde_json::to_string(self).expect("JSON") + "\n"
    }
}

/// Replays a recording in order, and asserts that `accepted.txt` lists every difference.
#[track_caller]
#[expect(clippy::disallowed_methods, reason = "a test reads its own environment")]
pub(super) fn assert_responses_match(recording: &str, url: &str) {
    let recorded = exchanges(recording);
    assert!(!recorded.is_empty(), "{recording} is empty");
    let current: Vec<_> = recorded.iter().map(|exchange| exchange.replay(url)).collect();

    if recorded.iter().all(|exchange| exchange.status.is_none()) {
        assert!(
            std::env::var_os(RECORD).is_some(),
            "{recording} has no responses yet; run `{RECORD}=1 cargo test --workspace --test it \
             compat` to record them"
        );
        let lines: String = current.iter().map(RecordedExchange::to_line).collect();
        return std::fs::write(fixture_path(recording), lines).expect("the recording is writable");
    }

    let mut found = Vec::new();
    for (index, (recorded, current)) in recorded.iter().zip(&current).enumerate() {
        for difference in recorded.differences(current) {
            found.push(format!("{recording}:{}: {difference}", index + 1));
        }
    }
    assert_only_accepted_differences(recording, &found);
}

fn exchanges(recording: &str) -> Vec<RecordedExchange> {
    let text = std::fs::read_to_string(fixture_path(recording)).expect("a recording");
    text.lines().map(|line| serde_json::from_str(line).expect("a request")).collect()
}

/// Sends all requests of a recording and asserts that they succeed.
pub(super) fn send_all(recording: &str, url: &str) {
    for recorded in exchanges(recording) {
        let status = recorded.replay(url).status;
        assert!(status.is_some_and(|status| status < 300), "{} got {status:?}", recorded.request);
    }
}

/// Returns a copy of a recording that contains only the requests with an idempotency key.
pub(super) fn idempotent_requests(recording: &str) -> String {
    let exchanges = exchanges(recording);
    let repeatable =
        exchanges.iter().filter(|exchange| exchange.with.contains_key("Idempotency-Key"));
    repeatable.map(RecordedExchange::to_line).collect()
}
