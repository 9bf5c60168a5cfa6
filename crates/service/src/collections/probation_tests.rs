//! Tests the deletion of fields from the start of a probation to its end, on a simulated clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::Duration,
};

use kvstore_storage::{Budget, Clock, ManualClock, TimeLimits};
use kvstore_structures::{Caller, Collection, FieldDeadline, FieldTtl};
use kvstore_types::{Consistency, Key, Projection, Timestamp};
use tokio::time::{interval, timeout};

use crate::{Service, ServiceLimits};

const START: Timestamp = Timestamp::from_micros(1_800_000_000_000_000);
const DAY_MICROS: i64 = 86_400_000_000;

/// A monotonic clock that only the test advances, and a system clock with an error.
#[derive(Default)]
struct JumpingClock {
    elapsed: ManualClock,
    correction: AtomicI64,
    system_error: AtomicI64,
}

impl JumpingClock {
    fn with_offset(&self, offset: &AtomicI64) -> Timestamp {
        let elapsed = self.elapsed.now().as_micros();
        Timestamp::from_micros(START.as_micros() + elapsed + offset.load(Ordering::SeqCst))
    }
}

impl Clock for JumpingClock {
    fn now(&self) -> Timestamp {
        self.with_offset(&self.correction)
    }

    fn wall(&self) -> Timestamp {
        self.with_offset(&self.system_error)
    }

    fn correct(&self, micros: i64) {
        self.correction.fetch_add(micros, Ordering::SeqCst);
    }
}

async fn eventually(description: &str, condition: impl AsyncFn() -> bool) {
    let polling = async {
        let mut ticks = interval(Duration::from_millis(20));
        while !condition().await {
            ticks.tick().await;
        }
    };
    timeout(Duration::from_secs(60), polling).await.expect(description);
}

/// Creates a hash whose only field expires this many minutes after `START`.
async fn create(service: &Service, name: &str, minutes: u64) {
    let key = Key::new(name).unwrap();
    let ttl = FieldTtl::Until(FieldDeadline::at(START.plus_seconds(minutes * 60)));
    let caller = Arc::clone(Caller::unrestricted());

    let creation = service.transact_on_key(caller, key.clone(), 1, move |view| {
        let mut hash = Collection::empty_with_field_ttls(key.clone(), None);
        hash.set_field(view, b"field", b"value", ttl)?;
        hash.save(view)
    });
    creation.await.unwrap();
}

async fn is_stored(service: &Service, name: &str) -> bool {
    let key = Key::new(name).unwrap();
    service.store.read(&key, Projection::Header, Consistency::Stale).await.unwrap().is_some()
}

#[tokio::test]
async fn retained_fields_are_deleted_when_their_time_is_confirmed() {
    let clock = Arc::new(JumpingClock::default());
    let every = Some(Duration::from_millis(5));
    let store = kvstore_embedded::open_memory(Arc::clone(&clock) as _, every).unwrap();
    let limits = ServiceLimits { time: TimeLimits::LONG, ..ServiceLimits::default() };
    let service = Service::new(store, Budget::default(), limits);

    create(&service, "soon", 30).await;
    create(&service, "skipped", 600).await;
    let task_service = service.clone();
    tokio::spawn(async move { task_service.run_field_reclamation().await });

    clock.system_error.store(DAY_MICROS, Ordering::SeqCst);
    eventually("the store clock follows the jump", async || {
        clock.elapsed.advance(Duration::from_millis(400));
        service.store.skipped_time().is_some()
    })
    .await;

    clock.elapsed.advance(Duration::from_mins(31));
    eventually("a deadline really passes", async || !is_stored(&service, "soon").await).await;
    assert!(is_stored(&service, "skipped").await);

    clock.elapsed.advance(Duration::from_mins(30));
    eventually("probation ends", async || !is_stored(&service, "skipped").await).await;
}
