//! Tests the checker with fixed histories, covering both linearizable ones and violations such as
//! stale reads and lost updates.

use super::operation::{OperationOutcome, RegisterCall, RegisterCondition, RegisterOperation};
use super::{CheckFailure, brute_force, check};

/// A builder for histories. Times are in milliseconds.
#[derive(Default)]
struct HistoryBuilder(Vec<RegisterOperation>);

impl HistoryBuilder {
    fn op(
        mut self,
        times: (u64, u64),
        call: RegisterCall,
        outcome: OperationOutcome,
    ) -> HistoryBuilder {
        let (invoked, returned) = (times.0 * 1_000_000, times.1 * 1_000_000);
        let client = u32::try_from(self.0.len()).unwrap();
        self.0.push(RegisterOperation {
            client,
            key: "k".into(),
            call,
            outcome,
            invoked,
            returned,
        });
        self
    }

    fn put(self, times: (u64, u64), value: u64, version: u64, revision: u64) -> HistoryBuilder {
        self.op(
            times,
            RegisterCall::Put { value, condition: None, ttl: None },
            OperationOutcome::Stored { version, revision },
        )
    }

    fn put_if(
        self,
        times: (u64, u64),
        value: u64,
        condition: RegisterCondition,
        outcome: OperationOutcome,
    ) -> HistoryBuilder {
        self.op(times, RegisterCall::Put { value, condition: Some(condition), ttl: None }, outcome)
    }

    /// Adds a put with a TTL.
    fn lease(
        self,
        times: (u64, u64),
        value: u64,
        ttl: u64,
        condition: RegisterCondition,
        outcome: OperationOutcome,
    ) -> HistoryBuilder {
        self.op(
            times,
            RegisterCall::Put { value, condition: Some(condition), ttl: Some(ttl * 1_000_000) },
            outcome,
        )
    }

    fn pending_put(self, at: u64, value: u64) -> HistoryBuilder {
        self.op(
            (at, at),
            RegisterCall::Put { value, condition: None, ttl: None },
            OperationOutcome::Unknown,
        )
    }

    fn get(self, times: (u64, u64), value: u64, version: u64, revision: u64) -> HistoryBuilder {
        self.op(times, RegisterCall::Get, OperationOutcome::Found { value, version, revision })
    }

    fn get_absent(self, times: (u64, u64)) -> HistoryBuilder {
        self.op(times, RegisterCall::Get, OperationOutcome::NotFound)
    }

    fn delete(self, times: (u64, u64)) -> HistoryBuilder {
        self.op(times, RegisterCall::Delete { condition: None }, OperationOutcome::Deleted)
    }

    fn pending_delete(self, at: u64) -> HistoryBuilder {
        self.op((at, at), RegisterCall::Delete { condition: None }, OperationOutcome::Unknown)
    }

    #[track_caller]
    fn assert_linearizable(self) {
        let failures = check(&self.0);
        assert!(failures.is_empty(), "a linearizable history was rejected:\n{}", failures[0]);
        assert!(
            brute_force::is_linearizable(&self.0),
            "the brute-force checker rejects this history"
        );
    }

    /// Asserts that the history has a violation whose report blames the operation at `index`, and
    /// returns the report.
    #[track_caller]
    fn assert_violation_at(self, index: usize) -> String {
        assert!(
            !brute_force::is_linearizable(&self.0),
            "the brute-force checker accepts this history"
        );
        let failures = check(&self.0);
        let [CheckFailure::NotLinearizable(violation)] = failures.as_slice() else {
            panic!("a non-linearizable history was accepted: {failures:?}");
        };
        let offender = violation.offender.as_ref().expect("an offender");
        assert_eq!(
            offender.client as usize, index,
            "the report blames a different operation:\n{violation}"
        );
        violation.to_string()
    }
}

fn history() -> HistoryBuilder {
    HistoryBuilder::default()
}

const REJECTED_AT_5: OperationOutcome = OperationOutcome::PreconditionFailed { current: Some(5) };

#[test]
fn sequential_history_is_accepted() {
    history()
        .put((0, 1), 1, 1, 5)
        .get((2, 3), 1, 1, 5)
        .put((4, 5), 2, 2, 6)
        .get((6, 7), 2, 2, 6)
        .delete((8, 9))
        .get_absent((10, 11))
        .assert_linearizable();
}

#[test]
fn concurrent_reads_may_see_either_side_of_a_write() {
    history()
        .put((0, 1), 1, 1, 5)
        .put((2, 10), 2, 2, 6)
        .get((3, 4), 1, 1, 5)
        .get((5, 6), 2, 2, 6)
        .assert_linearizable();
}

#[test]
fn stale_read_is_rejected() {
    history().put((0, 1), 1, 1, 5).put((2, 3), 2, 2, 6).get((4, 5), 1, 1, 5).assert_violation_at(2);
}

#[test]
fn non_monotonic_read_is_rejected() {
    history()
        .put((0, 1), 1, 1, 5)
        .put((2, 10), 2, 2, 6)
        .get((3, 4), 2, 2, 6)
        .get((5, 6), 1, 1, 5)
        .assert_violation_at(3);
}

#[test]
fn lost_write_is_rejected() {
    history().put((0, 1), 1, 1, 5).get_absent((2, 3)).assert_violation_at(1);
    history().put((0, 1), 1, 1, 5).put((2, 3), 2, 2, 6).put((4, 5), 3, 2, 7).assert_violation_at(2);
}

#[test]
fn resurrected_value_is_rejected() {
    history().put((0, 1), 1, 1, 5).delete((2, 3)).get((4, 5), 1, 1, 5).assert_violation_at(2);
    history()
        .put((0, 1), 1, 1, 5)
        .delete((2, 3))
        .get_absent((4, 5))
        .get((6, 7), 1, 1, 5)
        .assert_violation_at(3);
}

#[test]
fn successful_delete_of_missing_key_is_rejected() {
    history().put((0, 1), 1, 1, 5).delete((2, 3)).delete((4, 5)).assert_violation_at(2);
}

#[test]
fn read_of_future_write_is_rejected() {
    history().get((0, 1), 1, 1, 5).put((2, 3), 1, 1, 5).assert_violation_at(0);
    history().get((0, 1), 1, 1, 5).pending_put(2, 1).assert_violation_at(0);
}

#[test]
fn read_of_unwritten_value_is_rejected() {
    history().put((0, 1), 1, 1, 5).get((2, 3), 9, 1, 5).assert_violation_at(1);
}

#[test]
fn write_reported_as_not_applied_must_not_be_visible() {
    let put = RegisterCall::Put { value: 1, condition: None, ttl: None };
    history()
        .op((0, 1), put, OperationOutcome::NotApplied)
        .get_absent((2, 3))
        .assert_linearizable();
    history()
        .op((0, 1), put, OperationOutcome::NotApplied)
        .get((2, 3), 1, 1, 5)
        .assert_violation_at(1);
}

#[test]
fn pending_write_may_take_effect_late_or_never() {
    history().pending_put(0, 1).get_absent((1, 2)).get_absent((3, 4)).assert_linearizable();
    history().pending_put(0, 1).get_absent((1, 2)).get((3, 4), 1, 1, 5).assert_linearizable();
    history()
        .put((0, 1), 1, 1, 5)
        .pending_delete(2)
        .get((3, 4), 1, 1, 5)
        .get_absent((5, 6))
        .assert_linearizable();
}

#[test]
fn observed_pending_write_must_not_vanish() {
    history().pending_put(0, 1).get((1, 2), 1, 1, 5).get_absent((3, 4)).assert_violation_at(2);
    history()
        .put((0, 1), 1, 1, 5)
        .pending_put(2, 2)
        .get((3, 4), 2, 2, 6)
        .get((5, 6), 1, 1, 5)
        .assert_violation_at(3);
    history()
        .put((0, 1), 1, 1, 5)
        .pending_delete(2)
        .get_absent((3, 4))
        .get((5, 6), 1, 1, 5)
        .assert_violation_at(3);
}

#[test]
fn pending_write_takes_effect_at_most_once() {
    history()
        .put((0, 1), 1, 1, 5)
        .pending_delete(2)
        .get_absent((3, 4))
        .put((5, 6), 2, 1, 8)
        .get_absent((7, 8))
        .assert_violation_at(4);
    history()
        .put((0, 1), 1, 1, 5)
        .pending_put(2, 7)
        .put((3, 4), 2, 3, 8)
        .put((5, 6), 3, 5, 9)
        .assert_violation_at(3);
}

#[test]
fn unobserved_pending_write_explains_version_gap() {
    history().put((0, 1), 1, 1, 5).pending_put(2, 7).put((3, 4), 2, 3, 8).assert_linearizable();
    history().put((0, 1), 1, 1, 5).put((3, 4), 2, 3, 8).pending_put(5, 7).assert_violation_at(1);
}

#[test]
fn revisions_increase_across_a_delete() {
    history().put((0, 1), 1, 1, 5).delete((2, 3)).put((4, 5), 2, 1, 7).assert_linearizable();
    history().put((0, 1), 1, 1, 5).delete((2, 3)).put((4, 5), 2, 1, 5).assert_violation_at(2);
    history().put((0, 1), 1, 1, 5).put((2, 3), 2, 2, 5).assert_violation_at(1);
    // The intermediate write has no response, but it still uses up a revision.
    history()
        .put((0, 1), 1, 1, 5)
        .pending_put(2, 7)
        .put((3, 4), 2, 3, 6)
        .assert_violation_at(1 + 1);
}

#[test]
fn only_one_of_two_writes_with_same_condition_succeeds() {
    let (if_5, if_absent) = (RegisterCondition::Revision(5), RegisterCondition::Absent);
    let stored = |version, revision| OperationOutcome::Stored { version, revision };
    history()
        .put((0, 1), 1, 1, 5)
        .put_if((2, 5), 2, if_5, stored(2, 6))
        .put_if((3, 4), 3, if_5, OperationOutcome::PreconditionFailed { current: Some(6) })
        .assert_linearizable();
    history()
        .put((0, 1), 1, 1, 5)
        .put_if((2, 5), 2, if_5, stored(2, 6))
        .put_if((3, 4), 3, if_5, stored(3, 7))
        .assert_violation_at(2);
    history()
        .put_if((0, 5), 1, if_absent, stored(1, 5))
        .put_if((0, 6), 2, if_absent, REJECTED_AT_5)
        .assert_linearizable();
    history()
        .put_if((0, 5), 1, if_absent, stored(1, 5))
        .put_if((0, 6), 2, if_absent, stored(1, 6))
        .assert_violation_at(1);
}

#[test]
fn failed_precondition_counts_as_a_read() {
    let if_9 = RegisterCondition::Revision(9);
    history().put((0, 1), 1, 1, 5).put_if((2, 3), 2, if_9, REJECTED_AT_5).assert_linearizable();
    history()
        .put((0, 1), 1, 1, 5)
        .put((2, 3), 2, 2, 6)
        .put_if((4, 5), 3, if_9, REJECTED_AT_5)
        .assert_violation_at(2);
    history()
        .put((0, 1), 1, 1, 5)
        .put_if((2, 3), 2, RegisterCondition::Revision(5), REJECTED_AT_5)
        .assert_violation_at(1);
    history()
        .put((0, 1), 1, 1, 5)
        .put_if((2, 3), 2, if_9, OperationOutcome::PreconditionFailed { current: None })
        .assert_violation_at(1);
}

#[test]
fn pending_write_has_a_single_revision() {
    let if_9 = RegisterCondition::Revision(9);
    let rejected = |current| OperationOutcome::PreconditionFailed { current: Some(current) };
    history()
        .pending_put(0, 1)
        .put_if((1, 2), 2, if_9, rejected(7))
        .put_if((3, 4), 3, if_9, rejected(7))
        .assert_linearizable();
    history()
        .pending_put(0, 1)
        .put_if((1, 2), 2, if_9, rejected(7))
        .put_if((3, 4), 3, if_9, rejected(6))
        .assert_violation_at(2);
    history().pending_put(0, 1).get((1, 2), 1, 1, 5).get((3, 4), 1, 1, 6).assert_violation_at(2);
}

#[test]
fn entry_expires_once_and_not_before_its_ttl() {
    let stored = |version, revision| OperationOutcome::Stored { version, revision };
    let lease = || history().lease((0, 2), 1, 100, RegisterCondition::Absent, stored(1, 5));
    lease()
        .get((98, 99), 1, 1, 5)
        .get_absent((101, 102))
        .get_absent((103, 104))
        .assert_linearizable();
    lease().get((300, 301), 1, 1, 5).assert_linearizable();
    lease().get_absent((98, 99)).assert_violation_at(1);
    lease().get_absent((101, 102)).get((103, 104), 1, 1, 5).assert_violation_at(2);
    lease().get_absent((101, 102)).put((103, 104), 2, 1, 6).assert_linearizable();
    // The second put has no TTL, so the entry must not expire.
    lease().put((50, 51), 2, 2, 6).get_absent((300, 301)).assert_violation_at(2);
}

#[test]
fn lease_observed_as_expired_cannot_be_renewed() {
    let stored = |version, revision| OperationOutcome::Stored { version, revision };
    let lease = || history().lease((0, 2), 1, 100, RegisterCondition::Absent, stored(1, 5));
    let renewed = |history: HistoryBuilder, outcome| {
        history.lease((99, 130), 2, 100, RegisterCondition::Revision(5), outcome)
    };
    renewed(lease(), stored(2, 6)).get((131, 132), 2, 2, 6).assert_linearizable();
    renewed(lease().get_absent((101, 102)), OperationOutcome::PreconditionFailed { current: None })
        .assert_linearizable();
    renewed(lease().get_absent((101, 102)), stored(2, 6)).assert_violation_at(2);
    renewed(lease().get_absent((101, 102)), stored(2, 6))
        .get((131, 132), 2, 2, 6)
        .assert_violation_at(2);
}

#[test]
fn pending_put_may_create_an_expiring_entry() {
    let lost =
        || history().lease((0, 0), 1, 100, RegisterCondition::Absent, OperationOutcome::Unknown);
    lost().get((50, 51), 1, 1, 5).get_absent((101, 102)).assert_linearizable();
    lost().get((50, 51), 1, 1, 5).get_absent((90, 91)).assert_violation_at(2);
    lost().put((50, 51), 2, 2, 6).assert_linearizable();
}

#[test]
fn keys_are_checked_independently() {
    let mut other = history().put((2, 3), 2, 1, 6).get_absent((4, 5)).0;
    other.iter_mut().for_each(|operation| operation.key = "other".into());
    let mut operations = history().put((0, 1), 1, 1, 5).get((6, 7), 1, 1, 5).0;
    operations.append(&mut other);
    let failures: Vec<String> = check(&operations).iter().map(ToString::to_string).collect();
    assert_eq!(failures.len(), 1, "{failures:?}");
    assert!(failures[0].starts_with("other: "), "{failures:?}");
}

#[test]
fn report_shows_operations_around_the_violation() {
    let report = history()
        .put((0, 1), 1, 1, 5)
        .put((2, 3), 2, 2, 6)
        .get((3, 9), 2, 2, 6)
        .get((4, 5), 1, 1, 5)
        .pending_put(4, 3)
        .assert_violation_at(3);
    let expected = "\
k: no order of its 5 operations explains the responses (1 pending)
      [    0.000 ..     1.000] client  0: put value 1 -> stored as version 1, revision 5
      [    2.000 ..     3.000] client  1: put value 2 -> stored as version 2, revision 6
      [    3.000 ..     9.000] client  2: get -> value 2, version 2, revision 6
    then the key is value 2, version 2, revision 6
                 or a value that no client read, version 3, a revision above 6
    > [    4.000 ..     5.000] client  3: get -> value 1, version 1, revision 5
    written by
      [    0.000 ..     1.000] client  0: put value 1 -> stored as version 1, revision 5
    at the same time
      [    4.000 ..         ?] client  4: put value 3 -> unknown";
    assert_eq!(report, expected);
}

#[test]
fn long_history_is_checked_quickly() {
    let mut long = history();
    for n in 0..20_000_u64 {
        let at = n * 10;
        long = long.put((at, at + 12), n + 1, n + 1, n + 5).get(
            (at + 1, at + 12),
            n + 1,
            n + 1,
            n + 5,
        );
        if n % 100 == 0 {
            long = long.pending_put(at, 1_000_000 + n).pending_delete(at);
        }
    }
    assert!(check(&long.0).is_empty());
    // The last read is stale. To reject it, the search must try every combination of pending
    // operations.
    let last = 20_000 * 10;
    long = long.get((last + 20, last + 21), 7, 7, 11);
    assert_eq!(check(&long.0).len(), 1);
}
