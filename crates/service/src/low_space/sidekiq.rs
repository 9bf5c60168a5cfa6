//! Recognizes a job that Sidekiq puts back because it has failed, become due or been interrupted.
//!
//! Sidekiq removes such a job with one command and adds it with another, so rejecting the second
//! command would lose the job. Producers send the same commands, and only the job's age differs.

use kvstore_types::{Mutation, Timestamp, WriteBatch};

use crate::limits::NEW_JOB_SECONDS_MAX;

/// Sidekiq 8 counts milliseconds since 1970, and earlier versions count seconds.
const MILLISECOND_TIMES_START: f64 = 1e11;

/// Returns whether the batch writes Sidekiq jobs, none of which is new.
pub(super) fn puts_job_back(batch: &WriteBatch, now: Timestamp) -> bool {
    let times = batch.items().iter().filter_map(|item| match &item.mutation {
        Mutation::Put { value, .. } | Mutation::Update { value } => newest_job(&value.bytes),
        _ => None,
    });
    times.max().is_some_and(|created| created.plus_seconds(NEW_JOB_SECONDS_MAX) < now)
}

/// Returns the creation time of the newest job in a page, an element or a small collection. A small
/// collection is stored as JSON, which escapes the quotes in its jobs.
fn newest_job(bytes: &[u8]) -> Option<Timestamp> {
    let text = Some(String::from_utf8_lossy(bytes)).filter(|text| text.contains("\"jid"))?;
    let times = text.split("\"created_at").skip(1).filter_map(|rest| {
        let value = rest.trim_start_matches('\\').strip_prefix("\":")?;
        let time: f64 = value.split([',', '}']).next()?.parse().ok()?;
        let micros = time * if time < MILLISECOND_TIMES_START { 1e6 } else { 1e3 };
        Some(Timestamp::from_micros(micros as i64))
    });
    times.max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_job_is_found_in_each_stored_form() {
        let expected = Some(Timestamp::from_micros(1_700_000_000_500_000));
        for stored in [
            &br#"{"args":[{"created_at":"today"}],"jid":"a","created_at":1700000000.5}"#[..],
            br#"["{\"jid\":\"a\",\"created_at\":1700000000500,\"retry\":true}"]"#,
            b"\xff{\"created_at\":1700000000.5,\"jid\":\"a\"}\0{\"jid\":\"b\",\"created_at\":1}",
        ] {
            assert_eq!(newest_job(stored), expected, "{}", stored.escape_ascii());
        }
        assert_eq!(newest_job(br#"{"created_at":1700000000.5}"#), None);
    }
}
