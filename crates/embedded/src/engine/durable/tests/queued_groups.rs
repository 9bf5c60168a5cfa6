//! Tests groups whose headers were prefetched before the previous group was applied, as happens
//! when requests are queued.

use kvstore_types::{Condition, IdempotencyKey, Item, KeyRange, Mutation, Revision, Ttl};

use super::*;
use crate::engine::reference_model::MemoryEngine;

pub(super) const START: Timestamp = Timestamp::from_micros(1_795_000_000_000_000);

/// A deterministic pseudorandom number generator.
pub(super) struct TestRng(pub(super) u64);

impl TestRng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    /// Returns a random batch over a small set of keys, so that groups conflict.
    pub(super) fn batch(&mut self, last: Revision) -> Arc<WriteBatch> {
        let mut items = Vec::new();
        for key in 0..5 {
            if self.below(3) > 0 {
                continue;
            }
            let size = if self.below(8) == 0 { 5_000 } else { 10 };
            let ttl =
                (self.below(4) == 0).then(|| Ttl::from_seconds(1 + self.below(3)).expect("a TTL"));
            let mutation = match self.below(4) {
                0 => Mutation::Delete,
                _ => Mutation::Put { value: vec![b'0' + self.below(10) as u8; size].into(), ttl },
            };
            let condition = match self.below(8) {
                0 => Some(Condition::Absent),
                1 => Some(Condition::Present),
                2 => Some(Condition::Revision(Revision(last.0.saturating_sub(self.below(3))))),
                _ => None,
            };
            items.push(Item { key: test_key(key), mutation, condition });
        }
        if items.is_empty() {
            items.push(Item { key: test_key(0), mutation: Mutation::Delete, condition: None });
        }
        let request = (self.below(4) == 0)
            .then(|| IdempotencyKey::new(&format!("request-{}", self.below(12))).expect("a key"));
        Arc::new(WriteBatch::new(items, request).expect("a batch"))
    }
}

pub(super) fn test_key(number: u64) -> Key {
    Key::new(&format!("key-{number}")).expect("a key")
}

pub(super) fn open(dir: &Path) -> RocksEngine {
    RocksEngine::open(&EmbeddedConfig::new(dir)).expect("a store")
}

fn contents(engine: &dyn Engine) -> Page {
    engine
        .read_range(&RangeQuery::of(KeyRange::all()), START, ReadTier::Disk)
        .expect("a page")
        .value
}

/// The revision at which a request claims to have read its headers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum HeaderClaim {
    AsOfPrefetch,
    /// Falsely claims that the headers were read just before the group is applied.
    AsOfApply,
}

/// Applies the same groups to an engine and to the reference model. Returns an error for the first
/// step whose outcomes differ.
fn compare(engine: &RocksEngine, model: &MemoryEngine, claim: HeaderClaim) -> Result<(), String> {
    let (mut rng, mut now) = (TestRng(7), START);
    let mut waiting = Vec::new();
    for step in 0..1_000 {
        now = Timestamp::from_micros(now.as_micros() + rng.below(400_000) as i64);
        let last = model.position().revision;
        let load = |batch: Arc<WriteBatch>| {
            let headers = Some(engine.prefetch(&batch, ReadTier::Disk).expect("headers"));
            PreparedWrite::new(batch, headers)
        };
        let next: Vec<_> = (0..=rng.below(3)).map(|_| load(rng.batch(last))).collect();
        let mut group = std::mem::replace(&mut waiting, next);
        if claim == HeaderClaim::AsOfApply {
            group
                .iter_mut()
                .filter_map(|prepared| prepared.headers.as_mut())
                .for_each(|headers| headers.as_of = last);
        }
        let expected = model.apply(&group, now).expect("the model should accept the write");
        let found = engine.apply(&group, now).expect("the engine should accept the write");
        for (found, expected) in found.into_iter().zip(expected) {
            let (found, expected) = (found.expect("an outcome"), expected.expect("an outcome"));
            if found != expected {
                return Err(format!(
                    "step {step}: got {found:?} but expected {expected:?} for {group:?}"
                ));
            }
        }
    }
    Ok(())
}

#[test]
fn stale_prefetched_headers_do_not_change_outcomes() {
    let dir = tempfile::TempDir::new().expect("a directory");
    let (engine, model) = (open(dir.path()), MemoryEngine::default());
    assert_eq!(compare(&engine, &model, HeaderClaim::AsOfPrefetch), Ok(()));
    assert_eq!(engine.position(), model.position());
    assert_eq!(contents(&engine), contents(&model));
    drop(engine);
    assert_eq!(contents(&open(dir.path())), contents(&model), "after a restart");
}

#[test]
fn comparison_detects_stale_headers_treated_as_current() {
    let dir = tempfile::TempDir::new().expect("a directory");
    assert!(compare(&open(dir.path()), &MemoryEngine::default(), HeaderClaim::AsOfApply).is_err());
}
