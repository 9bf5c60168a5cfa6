//! Tests the verifier with fixed histories. It must accept the correct ones and report the right
//! kind of violation for the others.

use std::time::{Duration, Instant};

use super::{
    Baseline, DurabilityViolation, ReadEntry, ReadInterval, StoreContents, ViolationKind, verify,
};
use crate::journal::{JournalKeyChange, JournalOperation, KeyWrite, ObservedOutcome};
use crate::value;

const PUT: JournalKeyChange = JournalKeyChange::Put { length: 50, ttl: None };

/// A builder for histories. Logical time advances with each added operation.
struct VerifierFixture {
    baseline: Baseline,
    ops: Vec<JournalOperation>,
    current: StoreContents,
    start: Instant,
    time: u64,
}

impl VerifierFixture {
    fn new() -> VerifierFixture {
        VerifierFixture {
            baseline: Baseline::default(),
            ops: Vec::new(),
            current: StoreContents::new(),
            start: Instant::now(),
            time: 0,
        }
    }

    fn op(
        &mut self,
        id: u64,
        keys: &[&str],
        change: JournalKeyChange,
        outcome: Option<Option<u64>>,
    ) -> &mut JournalOperation {
        self.time += 2;
        let outcome = match outcome {
            Some(revision) => ObservedOutcome::Applied {
                revision,
                completed: self.time + 1,
                completed_at: self.start,
            },
            None => ObservedOutcome::Unknown,
        };
        let writes = keys.iter().map(|key| KeyWrite { key: (*key).to_owned(), change }).collect();
        let op = JournalOperation {
            id,
            writes,
            if_match: None,
            idempotency_key: None,
            invoked: self.time,
            invoked_at: self.start,
            outcome,
        };
        self.ops.push(op);
        self.ops.last_mut().unwrap()
    }

    fn put(&mut self, id: u64, key: &str, revision: u64) -> &mut JournalOperation {
        self.op(id, &[key], PUT, Some(Some(revision)))
    }

    fn delete(&mut self, id: u64, key: &str) {
        self.op(id, &[key], JournalKeyChange::Delete, Some(None));
    }

    fn observe(&mut self, key: &str, id: u64, item: usize, revision: u64) {
        self.current.insert(
            key.to_owned(),
            ReadEntry { revision, value: value::value(id, item, 50), expires_at: None },
        );
    }

    /// Completes a check, so that the next one uses the current contents as its baseline.
    fn advance_baseline(&mut self) {
        self.baseline = self.baseline.after(&self.ops, &self.current);
        self.ops.clear();
    }

    fn violations(&self, elapsed: Duration) -> Vec<DurabilityViolation> {
        self.violations_when_read_between(elapsed, elapsed)
    }

    fn violations_when_read_between(
        &self,
        began: Duration,
        ended: Duration,
    ) -> Vec<DurabilityViolation> {
        verify(
            &self.baseline,
            &self.ops,
            &self.current,
            ReadInterval { began: self.start + began, ended: self.start + ended },
        )
    }

    fn assert_valid(&self) {
        assert_eq!(self.violations(Duration::ZERO), []);
    }

    fn assert_violation(&self, kind: ViolationKind) {
        let violations = self.violations(Duration::ZERO);
        assert!(
            violations.iter().any(|violation| violation.kind == kind),
            "expected a {kind:?} violation, but found {violations:?}"
        );
    }
}

#[test]
fn present_acknowledged_write_is_accepted() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.put(2, "a", 11);
    history.observe("a", 2, 0, 11);
    history.assert_valid();
}

#[test]
fn lost_acknowledged_write_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.assert_violation(ViolationKind::Lost);
    history.put(2, "a", 11);
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::Lost);
}

#[test]
fn lost_baseline_entry_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.observe("a", 1, 0, 10);
    history.advance_baseline();
    history.assert_valid();
    history.current.clear();
    history.assert_violation(ViolationKind::Lost);
}

#[test]
fn write_with_unknown_outcome_may_be_present_or_missing() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.op(2, &["a"], PUT, None);
    history.observe("a", 1, 0, 10);
    history.assert_valid();
    history.observe("a", 2, 0, 11);
    history.assert_valid();
}

#[test]
fn unknown_write_appearing_in_later_cycle_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.op(2, &["a"], PUT, None);
    history.observe("a", 1, 0, 10);
    history.advance_baseline();
    history.observe("a", 2, 0, 11);
    history.assert_violation(ViolationKind::Resurrected);
}

#[test]
fn value_resurrected_after_delete_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.delete(2, "a");
    history.assert_valid();
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::Resurrected);
}

#[test]
fn resurrected_baseline_entry_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.observe("a", 1, 0, 10);
    history.advance_baseline();
    history.delete(2, "a");
    history.assert_violation(ViolationKind::Resurrected);
}

#[test]
fn put_concurrent_with_delete_may_win_or_lose() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10).outcome =
        ObservedOutcome::Applied { revision: Some(10), completed: 9, completed_at: Instant::now() };
    history.delete(2, "a");
    history.assert_valid();
    history.observe("a", 1, 0, 10);
    history.assert_valid();
}

#[test]
fn earlier_delete_does_not_explain_a_lost_put() {
    let mut history = VerifierFixture::new();
    history.delete(1, "a");
    history.put(2, "a", 10);
    history.assert_violation(ViolationKind::Lost);
}

#[test]
fn partial_batch_is_detected() {
    let mut history = VerifierFixture::new();
    history.op(1, &["a", "b"], PUT, None);
    history.assert_valid();
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::PartialBatch);
    history.observe("b", 1, 1, 10);
    history.assert_valid();
    history.observe("b", 1, 1, 11);
    history.assert_violation(ViolationKind::WrongRevision);
}

#[test]
fn partial_acknowledged_batch_counts_as_lost() {
    let mut history = VerifierFixture::new();
    history.op(1, &["a", "b"], PUT, Some(Some(10)));
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::Lost);
}

#[test]
fn visible_write_reported_as_not_applied_is_detected() {
    let mut history = VerifierFixture::new();
    history.op(1, &["a"], PUT, None).outcome = ObservedOutcome::NotApplied;
    history.assert_valid();
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::RejectedWriteApplied);
}

#[test]
fn corrupt_value_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.observe("a", 1, 0, 10);
    history.current.get_mut("a").unwrap().value = value::value(1, 0, 49);
    history.assert_violation(ViolationKind::Corrupt);
    history.current.get_mut("a").unwrap().value = b"nobody's".as_slice().into();
    history.assert_violation(ViolationKind::Corrupt);
}

#[test]
fn non_increasing_revision_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.put(2, "a", 9);
    history.observe("a", 1, 0, 10);
    history.assert_violation(ViolationKind::WrongRevision);
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.delete(2, "a");
    history.advance_baseline();
    history.put(3, "a", 10);
    history.observe("a", 3, 0, 10);
    history.assert_violation(ViolationKind::WrongRevision);
}

#[test]
fn condition_satisfied_twice_is_detected() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 10);
    history.put(2, "a", 11).if_match = Some(10);
    history.put(3, "a", 12).if_match = Some(10);
    history.observe("a", 3, 0, 12);
    history.assert_violation(ViolationKind::LostUpdate);
    history.ops[2].if_match = Some(11);
    history.assert_valid();
}

#[test]
fn key_must_expire_neither_early_nor_late() {
    let mut history = VerifierFixture::new();
    history.op(
        1,
        &["a"],
        JournalKeyChange::Put { length: 50, ttl: Some(Duration::from_secs(1)) },
        Some(Some(10)),
    );
    assert!(!history.violations(Duration::ZERO).is_empty(), "the key expired before its TTL");
    assert_eq!(history.violations(Duration::from_secs(1)), []);
    history.observe("a", 1, 0, 10);
    assert_eq!(history.violations(Duration::from_secs(1)), []);
    let violations = history.violations(Duration::from_secs(4));
    assert!(
        violations.iter().any(|violation| violation.kind == ViolationKind::Resurrected),
        "the key outlived its TTL: {violations:?}"
    );
}

/// On a busy machine, reading the store takes long enough for keys to expire during the scan.
#[test]
fn key_expiring_during_the_scan_is_not_lost() {
    let mut history = VerifierFixture::new();
    history.put(1, "a", 1);
    history.op(
        2,
        &["a"],
        JournalKeyChange::Put { length: 50, ttl: Some(Duration::from_secs(1)) },
        Some(Some(2)),
    );
    let (before, after) = (Duration::from_millis(900), Duration::from_millis(1_100));
    assert_eq!(history.violations_when_read_between(before, after), []);
    let violations = history.violations_when_read_between(before, before);
    assert!(
        violations.iter().any(|violation| violation.kind == ViolationKind::Lost),
        "the key was read before it could expire: {violations:?}"
    );
}
