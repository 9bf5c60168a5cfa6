//! Tests which idempotency records the engine drops early, and how it reports them.

use kvstore_storage::limits::IDEMPOTENCY_BYTES_MAX;
use kvstore_types::limits::IDEMPOTENCY_KEPT_SECONDS;
use metrics_exporter_prometheus::PrometheusBuilder;

use super::{
    blocked_write_back::put,
    queued_groups::{START, open},
    *,
};
use crate::log::commit_record::CommitRecord;

/// Stores three records of equal size in a store that is `excess_records` over its limit, and
/// sweeps them at the given age. Returns how many were removed, and the metrics.
fn sweep(excess_records: u64, age_seconds: u64) -> (usize, String) {
    let dir = tempfile::TempDir::new().expect("a directory");
    let engine = open(dir.path());
    let group = ["a", "b", "c"].map(|request| put("1".into(), Some(request)));
    engine.apply(&group, START).expect("the write should be logged");

    // Pretend that other records fill the rest of the limit.
    let database = engine.database.load_full();
    let record_bytes = database.applied.idempotency_bytes() / 3;
    let filled = CommitRecord {
        position: database.applied.position(),
        idempotency_bytes: IDEMPOTENCY_BYTES_MAX + excess_records * record_bytes,
        ..CommitRecord::default()
    };
    database.commit(filled).expect("the write should be logged");

    let recorder = PrometheusBuilder::new().build_recorder();
    let now = START.plus_seconds(age_seconds);
    let counts = ::metrics::with_local_recorder(&recorder, || engine.reclaim(&[], now, now));
    (counts.expect("a sweep").idempotency_records, recorder.handle().render())
}

#[test]
fn only_records_that_have_not_expired_count_as_dropped_early() {
    let expired = IDEMPOTENCY_KEPT_SECONDS + 1;
    for (excess_records, age_seconds, removed, early) in
        [(0, 601, 0, 0), (2, 601, 2, 2), (0, expired, 3, 0), (2, expired, 3, 0)]
    {
        let case = format!("{excess_records} too many at {age_seconds} s");
        let (found, metrics) = sweep(excess_records, age_seconds);

        assert_eq!(found, removed, "{case}");
        let line = format!("kvstore_idempotency_evictions_total {early}\n");
        assert!(metrics.contains(&line), "{case}: {metrics}");
    }
}

#[test]
fn size_limit_drops_no_record_that_is_younger_than_ten_minutes() {
    for excess_records in [1, 3, 1_000_000] {
        for age_seconds in [0, 60, 599] {
            let (removed, _) = sweep(excess_records, age_seconds);
            assert_eq!(removed, 0, "{excess_records} too many at {age_seconds} s");
        }
    }
}
