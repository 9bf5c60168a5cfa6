//! Recognizes the writes that Celery, Sidekiq and BullMQ workers need on a full disk.
//!
//! `docs/reference/disk-space.md` promises that these workers keep running without a special
//! token. **No library is added here**, and no other file knows about one. A retry and an enqueue
//! are the same command on the same key, so these rules guess from the data, and they can be wrong
//! in both directions. The `reserve` permission is the general solution.

use std::borrow::Cow;

use kvstore_structures::{limits::INLINE_READ_BYTES_MAX, part_keys::is_part};
use kvstore_types::{CollectionKind, Mutation, Timestamp, WriteBatch};

use super::key_change::KeyChange;
use crate::limits::LIBRARY_WRITE_BYTES_MAX;

/// A Sidekiq job of up to this age is assumed to come from a producer.
const NEW_JOB_SECONDS_MAX: u64 = 1;
/// Sidekiq 8 counts milliseconds since 1970, and earlier versions count seconds.
const MILLISECOND_TIMES_START: f64 = 1e11;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LibraryWrite {
    /// Rejecting the write would lose a job that has been popped, or would stop the worker.
    KeepsJob,
    /// A result, a progress report or a registration.
    Record,
}

/// Returns the purpose of a batch if it looks like the write of a worker.
pub(super) fn recognize(
    batch: &WriteBatch,
    changes: &[KeyChange],
    now: Timestamp,
) -> Option<LibraryWrite> {
    if changes.is_empty() || batch.weight() > LIBRARY_WRITE_BYTES_MAX {
        return None;
    }

    // `kind` is the type of a collection, and is `None` for a plain value or a missing key.
    let are_collections = changes.iter().all(|change| change.after.kind.is_some());
    if changes.iter().any(is_needed_by_celery) || (are_collections && puts_job_back(batch, now)) {
        Some(LibraryWrite::KeepsJob)
    } else if is_worker_record(changes) || is_progress_report(batch, changes) {
        Some(LibraryWrite::Record)
    } else {
        None
    }
}

/// Returns whether a Celery worker would exit without this change. It registers itself when it
/// starts, and it records each job after popping it.
fn is_needed_by_celery(change: &KeyChange) -> bool {
    match change.after.kind.or(change.before.kind) {
        Some(CollectionKind::SortedSet) => change.key.as_str().ends_with("unacked_index"),
        Some(CollectionKind::Set) => change.key.as_str().contains("_kombu.binding."),
        _ => false,
    }
}

/// Returns whether the changes look like something that a worker stores apart from taking a job.
fn is_worker_record(changes: &[KeyChange]) -> bool {
    // A worker records a job in progress in one sorted set and one hash, in either order.
    let is_job_in_progress = match changes {
        [first, second] => {
            (is_sorted_set(first) && second.after.is_hash)
                || (first.after.is_hash && is_sorted_set(second))
        }
        _ => false,
    };
    // BullMQ takes a lease in the same script that registers its active jobs. A lease is a
    // conditional write of a small value that expires soon.
    let is_registration = changes.iter().all(|change| change.after.is_small_set || change.is_lease);
    // A result is stored with an expiry, and is announced by a Pub/Sub message in the same batch.
    let is_published_result = changes.iter().all(|change| change.expires)
        && changes.iter().any(|change| change.is_message);

    is_job_in_progress || is_registration || is_published_result
}

fn is_sorted_set(change: &KeyChange) -> bool {
    change.after.kind == Some(CollectionKind::SortedSet)
}

/// Returns whether a BullMQ job adds a line to its log, or reports its progress. A report adds an
/// event, and it updates the job's hash unless the progress is the same as before.
fn is_progress_report(batch: &WriteBatch, changes: &[KeyChange]) -> bool {
    // Besides the stream or the log, the batch must write or check a second key: the job's hash.
    // A part is a hidden entry with elements of a large collection, and does not count as a key.
    let key_count = batch.items().iter().filter(|item| !is_part(item.key.as_str())).count();
    let uses_job = key_count > 1;
    uses_job
        && changes.iter().any(is_event_or_log)
        && changes.iter().all(|change| is_event_or_log(change) || updates_hash(change))
}

/// Returns whether the key is BullMQ's stream of events or the log of a job.
fn is_event_or_log(change: &KeyChange) -> bool {
    match change.after.kind {
        Some(CollectionKind::Stream) => change.key.as_str().ends_with(":events"),
        Some(CollectionKind::List) => change.key.as_str().ends_with(":logs"),
        _ => false,
    }
}

fn updates_hash(change: &KeyChange) -> bool {
    change.after.is_hash && change.before.length > 0
}

/// Returns whether the batch writes a Celery retry, or Sidekiq jobs of which none is new.
///
/// The jobs are found by a text search, because a written value can be a single job, a binary page
/// of many jobs, or a small collection whose JSON escapes the quotes in the jobs. The search
/// relies on these fields:
///
/// ```text
/// Sidekiq  "jid":"...","created_at":1700000000.5   put back if the newest job is old
/// Celery   "delivery_tag":"...","retries":1        put back if a retry count is above 0
/// ```
fn puts_job_back(batch: &WriteBatch, now: Timestamp) -> bool {
    let mut texts = batch.items().iter().filter_map(|item| match &item.mutation {
        Mutation::Put { value, .. } | Mutation::Update { value } => searchable_text(&value.bytes),
        _ => None,
    });

    let newest = texts.clone().filter_map(|text| newest_sidekiq_job(&text)).max();
    let has_only_old_jobs =
        newest.is_some_and(|created| created.plus_seconds(NEW_JOB_SECONDS_MAX) < now);
    has_only_old_jobs || texts.any(|text| has_celery_retry(&text))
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
    let newest_micros = numbers(text, "\"created_at").map(sidekiq_time_to_micros).max()?;
    let has_job_id = text.contains("\"jid");
    has_job_id.then(|| Timestamp::from_micros(newest_micros))
}

fn sidekiq_time_to_micros(time: f64) -> i64 {
    let micros_per_unit = if time < MILLISECOND_TIMES_START { 1e6 } else { 1e3 };
    (time * micros_per_unit) as i64
}

/// Returns the numeric values of a JSON field. `name` includes only the opening quote, because the
/// closing quote has backslashes in front of it if the job is nested in a JSON string.
fn numbers(text: &str, name: &str) -> impl Iterator<Item = f64> {
    let texts_after_name = text.split(name).skip(1);
    texts_after_name.filter_map(|after_name| {
        let value = after_name.trim_start_matches('\\').strip_prefix("\":")?;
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
