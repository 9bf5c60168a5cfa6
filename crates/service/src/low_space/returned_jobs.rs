//! Recognizes a job that a worker puts back because it has failed, become due or been interrupted.
//!
//! Sidekiq and Celery remove such a job with one command and add it with another, so rejecting the
//! addition would lose the job. Producers send the same commands, and only the job itself differs.

use std::borrow::Cow;

use kvstore_types::{Mutation, Timestamp, WriteBatch};

use crate::limits::{INLINE_READ_BYTES_MAX, NEW_JOB_SECONDS_MAX};

/// Sidekiq 8 counts milliseconds since 1970, and earlier versions count seconds.
const MILLISECOND_TIMES_START: f64 = 1e11;

/// Returns whether the batch writes a Celery retry, or Sidekiq jobs of which none is new. Its values
/// are pages, single elements, or small collections, whose JSON escapes the quotes in the jobs.
pub(super) fn puts_job_back(batch: &WriteBatch, now: Timestamp) -> bool {
    let mut texts = batch.items().iter().filter_map(|item| match &item.mutation {
        Mutation::Put { value, .. } | Mutation::Update { value } => searchable_text(&value.bytes),
        _ => None,
    });
    let newest = texts.clone().filter_map(|text| newest_sidekiq_job(&text)).max();
    newest.is_some_and(|created| created.plus_seconds(NEW_JOB_SECONDS_MAX) < now)
        || texts.any(|text| has_celery_retry(&text))
}

/// Only pages mix jobs with binary data, and they are small. A large binary value is therefore not
/// converted, which would occupy an async worker for too long.
fn searchable_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    if bytes.len() <= INLINE_READ_BYTES_MAX {
        Some(String::from_utf8_lossy(bytes))
    } else {
        str::from_utf8(bytes).ok().map(Cow::from)
    }
}

fn has_celery_retry(text: &str) -> bool {
    text.contains("\"delivery_tag") && numbers(text, "\"retries").any(|count| count > 0.0)
}

fn newest_sidekiq_job(text: &str) -> Option<Timestamp> {
    let micros = numbers(text, "\"created_at")
        .map(|time| (time * if time < MILLISECOND_TIMES_START { 1e6 } else { 1e3 }) as i64);
    micros.max().filter(|_| text.contains("\"jid")).map(Timestamp::from_micros)
}

/// Returns the numeric values of a JSON field. `name` includes only the opening quote.
fn numbers(text: &str, name: &str) -> impl Iterator<Item = f64> {
    text.split(name).skip(1).filter_map(|rest| {
        let value = rest.trim_start_matches('\\').strip_prefix("\":")?;
        value.split([',', '}']).next()?.trim().parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_job_is_found_in_each_stored_form() {
        let expected = Some(Timestamp::from_micros(1_700_000_000_500_000));
        for stored in [
            r#"{"args":[{"created_at":"today"}],"jid":"a","created_at":1700000000.5}"#,
            r#"["{\"jid\":\"a\",\"created_at\":1700000000500,\"retry\":true}"]"#,
            "\u{fffd}{\"created_at\":1700000000.5,\"jid\":\"a\"}\0{\"jid\":\"b\",\"created_at\":1}",
        ] {
            assert_eq!(newest_sidekiq_job(stored), expected, "{stored}");
        }
        assert_eq!(newest_sidekiq_job(r#"{"created_at":1700000000.5}"#), None);
    }
}
