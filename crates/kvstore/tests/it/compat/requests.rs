//! Requests that programs sent to an earlier version, each sequence to an empty store.

use std::{borrow::Cow, collections::BTreeMap};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};
use tempfile::TempDir;

use super::{
    FIRST_TOKEN,
    difference::{json, shown},
    exchange::{Answer, send},
    recording::{Line, compare},
};
use crate::support::running::{Server, eventually, text};

/// Headers that belong to the connection, and those that differ from run to run.
const NOT_KEPT: &[&str] = &["connection", "content-length", "date", "transfer-encoding"];
const VARYING: &[&str] = &["last-modified", "x-request-id"];
/// What was refused for its form may be taken. A condition that did not hold, an absent key or a missing token stays one.
const NOT_UNDERSTOOD: &[u16] = &[400, 405, 413, 415, 431, 501];
const UNKNOWN_PATH: &str = "urn:kvstore:problem:unknown-path";
/// Stands for the value of a header that varies.
const ANY: &str = "…";
/// Paths whose answers programs read. Others are pages and documents for people: those may be worded anew.
const READ_BY_PROGRAMS: &[&str] = &["/kv-store/v1/", "/livez", "/readyz", "/metrics", "⟪url⟫"];
/// An archive, whose form has tests of its own.
const ARCHIVE: &str = "/kv-store/v1/backup/";
/// In a path or a header, `⟪token⟫` is replaced by that member of the latest answer that had it.
const CARRIED: [&str; 3] = ["next_cursor", "token", "url"];

/// A request and its answer.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Exchange {
    /// The method and the path.
    request: String,
    /// The request's headers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    with: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Content>,
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<u16>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<Content>,
}

/// The bytes of a body. In a text, `⟪x×3⟫` stands for `xxx`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Content {
    /// A document, byte for byte.
    Json(Box<RawValue>),
    Text(String),
    Base64(String),
    /// Metrics without their values.
    Metrics(Vec<String>),
}

impl Content {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Json(json) => json.get().into(),
            Self::Text(text) => expanded(text).into_owned().into_bytes(),
            Self::Base64(text) => BASE64_STANDARD.decode(text).expect("base64"),
            Self::Metrics(lines) => lines.join("\n").into_bytes(),
        }
    }

    fn of(body: &[u8]) -> Option<Self> {
        let Ok(text) = std::str::from_utf8(body) else {
            return Some(Self::Base64(BASE64_STANDARD.encode(body)));
        };
        let is_line = text.starts_with(['{', '[']) && !text.contains(['\n', '\r']);
        match serde_json::from_str(text) {
            Ok(json) if is_line => Some(Self::Json(json)),
            _ if text.is_empty() => None,
            _ => Some(Self::Text(text.to_owned())),
        }
    }

    fn json(&self) -> Option<Value> {
        if let Self::Json(json) = self { serde_json::from_str(json.get()).ok() } else { None }
    }
}

/// A text with its repetitions written out.
fn expanded(text: &str) -> Cow<'_, str> {
    let Some((before, rest)) = text.split_once('⟪') else { return text.into() };
    let (repeated, after) = rest.split_once('⟫').expect("⟫ after ⟪");
    let (part, count) = repeated.rsplit_once('×').expect("a part, × and a number");
    format!("{before}{}{}", part.repeat(count.parse().expect("a number")), expanded(after)).into()
}

/// The names and labels of all metrics, without buckets.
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

/// A header without the revision in it, which counts the writes before.
fn comparable(name: &str, value: &str) -> String {
    if matches!(name, "etag" | "kv-applied-revision") {
        value.replace(|c: char| c.is_ascii_digit(), "")
    } else {
        value.to_owned()
    }
}

impl Exchange {
    fn answered(&self, answer: Answer) -> Self {
        let path = self.request.split_once(' ').expect("a method and a path").1;
        let is_read = READ_BY_PROGRAMS.iter().any(|begin| path.starts_with(begin))
            && !path.starts_with(ARCHIVE);
        let is_page = answer.status == 200 && !is_read;
        let headers = answer.headers.into_iter().filter(|(name, _)| !NOT_KEPT.contains(&&**name));
        let headers = headers.map(|(name, value)| {
            let varies = VARYING.contains(&&*name) || is_page && name == "etag";
            (name, if varies { ANY.to_owned() } else { value })
        });
        let body = match path {
            _ if is_page => None,
            "/metrics" if answer.status == 200 => {
                Some(Content::Metrics(metrics(&text(&answer.body))))
            }
            _ => Content::of(&answer.body),
        };
        let (request, with) = (self.request.clone(), self.with.clone());
        Self {
            request,
            with,
            body: self.body.clone(),
            status: Some(answer.status),
            headers: headers.collect(),
            answer: body,
        }
    }
}

impl Line for Exchange {
    fn is_answered(&self) -> bool {
        self.status.is_some()
    }

    fn differences(&self, now: &Self) -> Vec<String> {
        let (was_status, now_status) =
            (self.status.unwrap_or_default(), now.status.unwrap_or_default());
        if was_status != now_status {
            // What did not exist may have refusals of its own.
            let is_new =
                was_status == 405
                    || self.answer.as_ref().and_then(Content::json).is_some_and(|json| {
                        json.get("type").is_some_and(|kind| kind == UNKNOWN_PATH)
                    });
            let is_taken = NOT_UNDERSTOOD.contains(&was_status) && now_status < 300
                || is_new && now_status < 500;
            return if is_taken {
                Vec::new()
            } else {
                vec![format!("status {was_status}, is {now_status}")]
            };
        }
        let mut found = Vec::new();
        for (name, was) in &self.headers {
            match now.headers.get(name) {
                Some(now) if was == ANY || comparable(name, now) == comparable(name, was) => {}
                Some(now)
                    if name == "allow"
                        && was
                            .split(", ")
                            .all(|method| now.split(", ").any(|allowed| allowed == method)) => {}
                Some(now) => found.push(format!("{name}: {}, is {}", shown(was), shown(now))),
                None => found.push(format!("{name} is gone")),
            }
        }
        let Some(was) = &self.answer else { return found };
        let Some(today) = &now.answer else {
            return [found, vec!["the body is gone".into()]].concat();
        };
        if let (Content::Metrics(was), Content::Metrics(today)) = (was, today) {
            found.extend(
                was.iter()
                    .filter(|line| !today.contains(line))
                    .map(|line| format!("{line} is gone")),
            );
            return found;
        }
        // A value in its raw form is its bytes.
        let documents = if self.headers.contains_key("kv-version") {
            None
        } else {
            was.json().zip(today.json())
        };
        match documents {
            Some((was, today)) => json("", &was, &today, &mut found),
            None if was.bytes() == today.bytes() => {}
            None => found.push(format!(
                "the body was {}, is {}",
                shown(&text(&was.bytes())),
                shown(&text(&today.bytes()))
            )),
        }
        found
    }
}

/// Sends a request. `carried` has the latest values of the members in [`CARRIED`].
fn ask(url: &str, kept: &Exchange, carried: &mut BTreeMap<&str, String>) -> Exchange {
    let filled = |text: &str| {
        let text = carried
            .iter()
            .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("⟪{name}⟫"), value));
        expanded(&text).into_owned()
    };
    let with = kept.with.iter().map(|(name, value)| (name.clone(), filled(value))).collect();
    let now = kept.answered(send(
        url,
        &filled(&kept.request),
        &with,
        kept.body.as_ref().map(Content::bytes).as_deref(),
    ));
    let answer = now.answer.as_ref().and_then(Content::json).unwrap_or_default();
    carried.extend(
        CARRIED.into_iter().filter_map(|name| Some((name, answer.get(name)?.as_str()?.to_owned()))),
    );
    now
}

/// Sends all requests of a record to a server.
#[track_caller]
pub(super) fn are_answered_as(record: &str, url: &str) {
    let mut carried = BTreeMap::new();
    compare(record, |kept: &Exchange| ask(url, kept, &mut carried));
}

fn exchanges(record: &str) -> Vec<Exchange> {
    let text = std::fs::read_to_string(super::kept(record)).expect("a record");
    text.lines().map(|line| serde_json::from_str(line).expect("a request")).collect()
}

/// Sends requests that must succeed.
pub(super) fn ask_all(record: &str, url: &str) {
    for kept in exchanges(record) {
        let status = ask(url, &kept, &mut BTreeMap::new()).status;
        assert!(status.is_some_and(|status| status < 300), "{} got {status:?}", kept.request);
    }
}

/// The requests of a record that can be repeated, as a new record.
pub(super) fn repeats(record: &str) -> String {
    let repeatable =
        exchanges(record).into_iter().filter(|kept| kept.with.contains_key("Idempotency-Key"));
    repeatable.map(|kept| serde_json::to_string(&kept).expect("JSON") + "\n").collect()
}

/// Sends all requests of a record to a server of their own.
#[track_caller]
fn requests_are_answered_as(record: &str) {
    let dir = TempDir::new().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[]);
    eventually("the engine's gauges are set", || {
        server.http_get("/metrics").contains("kvstore_applied_revision")
    });
    are_answered_as(record, &server.url);
    server.stop();
}

#[test]
fn requests_of_november_are_answered_as_then() {
    requests_are_answered_as("requests/2026-11-28.ndjson");
}

#[test]
fn requests_of_december_are_answered_as_then() {
    requests_are_answered_as("requests/2026-12-21.ndjson");
}

#[test]
fn requests_with_tokens_and_links_are_answered_as_then() {
    let dir = TempDir::new().expect("a directory");
    let server =
        Server::start_with(&dir.path().join("data"), &[], &[("KVSTORE_TOKEN", FIRST_TOKEN)]);
    are_answered_as("requests/2026-12-22-access.ndjson", &server.url);
    server.stop();
}
