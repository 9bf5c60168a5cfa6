//! Tests the lanes, the time limits and the throttling of bulk writes.

use std::cell::Cell;

use futures_util::FutureExt as _;
use kvstore_types::{Item, Key, Mutation};

use super::{permit::POLL_INTERVAL, *};
use crate::tables::write_pressure::WritePressure;

const HOUR: Duration = Duration::from_secs(3_600);
const MEDIUM: usize = 100_000;
const LARGE: usize = 4_000_000;

async fn enter(gate: &BulkGate, bytes: usize) -> Result<Option<Box<BulkPermit>>, StoreError> {
    let item = Item { key: Key::new("key").unwrap(), mutation: Mutation::Delete, condition: None };
    gate.enter(&WriteBatch::one(item, None), bytes).await
}

#[tokio::test]
async fn smaller_classes_pass_a_full_lane() {
    let gate = BulkGate::new(HOUR);
    let large = enter(&gate, LARGE * 4).await.unwrap();
    assert!(enter(&gate, LARGE).now_or_never().is_none());
    let medium = Vec::from_iter(std::iter::from_fn(|| enter(&gate, MEDIUM).now_or_never()));
    assert_eq!(medium.len(), 41);
    assert!(matches!(enter(&gate, 100).now_or_never(), Some(Ok(None))));
    drop(large);
    assert!(matches!(enter(&gate, LARGE).now_or_never(), Some(Ok(Some(_)))));
}

#[tokio::test]
async fn write_behind_a_stalled_one_fails_as_not_applied() {
    let gate = BulkGate::new(POLL_INTERVAL);
    let stalled = enter(&gate, LARGE).await.unwrap();
    let Err(error) = enter(&gate, LARGE).await else { panic!("the lane should be full") };
    assert_eq!(error.rejection_reason(), Some(RejectionReason::WriteQueueTimeout));
    drop(stalled);
    assert!(matches!(enter(&gate, LARGE).await, Ok(Some(_))));
}

#[tokio::test]
async fn slow_prefetch_counts_as_progress() {
    let permit = enter(&BulkGate::new(HOUR), LARGE).await.unwrap().unwrap();
    let last_progress = || *permit.lane.last_progress.lock();
    let before = last_progress();
    permit.await_prefetch(async {}).await;
    assert_eq!(last_progress(), before);
    permit
        .await_prefetch(kvstore_testkit::until("progress", async || last_progress() > before))
        .await;
}

#[test]
fn progress_extends_the_wait_up_to_a_limit() {
    let (gate, start) = (BulkGate::new(Duration::from_secs(5)), Instant::now());
    let at = |seconds| start + Duration::from_secs(seconds);
    let deadlines = [0, 14, 30, 39].map(|last_progress| gate.deadline(at(10), at(last_progress)));
    assert_eq!(deadlines, [15, 19, 35, 40].map(at));
}

#[tokio::test]
async fn full_buffer_delays_a_write_but_never_fails_it() {
    for (queue_wait, expected_checks) in [(HOUR, 4), (Duration::ZERO, 1)] {
        let permit = enter(&BulkGate::new(queue_wait), MEDIUM).await.unwrap().unwrap();
        let checks = Cell::new(0);
        let pressure = |_| {
            checks.set(checks.get() + 1);
            if checks.get() < 4 { WritePressure::Full } else { WritePressure::None }
        };
        permit.throttle(pressure).await;
        assert_eq!(checks.get(), expected_checks);
    }
}

#[tokio::test]
async fn limited_rate_delays_only_the_later_writes_of_a_lane() {
    let gate = BulkGate::new(HOUR);
    let passes = async |bytes| {
        let permit = enter(&gate, bytes).await.unwrap().unwrap();
        permit.throttle(|_| WritePressure::Limited(100)).now_or_never().is_some()
    };
    for bytes in [LARGE, MEDIUM] {
        assert_eq!([passes(bytes).await, passes(bytes).await], [true, false], "{bytes} bytes");
    }
    let permit = enter(&gate, LARGE).await.unwrap().unwrap();
    assert_eq!(permit.take_time_slot(HOUR), permit.throttled_until, "the delay is limited");
}
