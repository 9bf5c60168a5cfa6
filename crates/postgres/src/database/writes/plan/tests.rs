//! Tests which rows a plan writes and which batches it defers. No database is needed.

use kvstore_types::{Condition, Item, Mutation, Ttl};

use super::{
    BatchDecision::{Decided, Deferred},
    *,
};

const NOW: Timestamp = Timestamp::from_micros(1_000_000_000);

fn key(text: &str) -> Key {
    Key::new(text).expect("a key")
}

fn put(name: &str) -> Item {
    Item {
        key: key(name),
        mutation: Mutation::Put { value: "v".into(), ttl: None },
        condition: None,
    }
}

fn delete(name: &str) -> Item {
    Item { key: key(name), mutation: Mutation::Delete, condition: None }
}

fn batch(items: Vec<Item>) -> WriteBatch {
    WriteBatch::new(items, None).expect("a batch")
}

fn stored(revision: u64, expires_at: Option<Timestamp>) -> StoredRow {
    let at = Timestamp::from_micros(5);
    let header = Header {
        version: 3,
        revision: Revision(revision),
        created_at: at,
        updated_at: at,
        expires_at,
        value_len: 1,
    };
    StoredRow { header, is_tombstone: false }
}

fn snapshot(rows: &[(&str, StoredRow)], batch_count: u64) -> GroupSnapshot {
    let rows = rows.iter().map(|(name, stored)| (key(name), *stored)).collect();
    let revisions = (101..=100 + batch_count).map(Revision).collect();
    GroupSnapshot {
        now: ClockReading { at: NOW, saved: NOW },
        rows,
        values: HashMap::new(),
        records: HashMap::new(),
        revisions,
        server: 1,
        latest_arrival: 0,
        has_key_locks: false,
        routes: HashMap::new(),
    }
}

fn written(plan: &CommitPlan<'_>) -> Vec<(String, Option<u64>, u64, u64)> {
    let summarize = |row: FinalRow<'_>| {
        (
            row.key.as_str().to_owned(),
            row.value.map(|_| row.header.version),
            row.header.revision.0,
            row.prior.0,
        )
    };
    plan.rows().into_iter().map(summarize).collect()
}

#[test]
fn multiple_writes_to_a_key_produce_one_row() {
    let batches = [batch(vec![put("a")]), batch(vec![put("a")]), batch(vec![put("a")])];
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[("a", stored(7, None))], 3));
    assert_eq!(written(&plan), [("a".to_owned(), Some(6), 103, 7)]);
    assert_eq!(plan.highest_revision, Some(Revision(103)));
}

/// The batch depends on the key being missing. Without a tombstone, another node could create the
/// key without causing a conflict.
#[test]
fn missing_key_that_batch_depends_on_is_written_as_tombstone() {
    let batches = [batch(vec![put("b"), delete("a")])];
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[], 1));
    assert_eq!(written(&plan), [("a".to_owned(), None, 101, 0), ("b".to_owned(), Some(1), 101, 0)]);
}

#[test]
fn no_op_batches_write_nothing() {
    let requires_present = Item { condition: Some(Condition::Present), ..put("a") };
    let batches = [batch(vec![requires_present]), batch(vec![delete("b")])];
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[], 2));
    assert!(plan.is_empty());
    assert!(
        matches!(
            &plan.outcomes[..],
            [Decided(Outcome::ConditionFailed(_)), Decided(Outcome::Unchanged)]
        ),
        "{:?}",
        plan.outcomes
    );
}

/// The second batch sees `a` as the group will commit it, but `b` as it was in the snapshot. Those
/// two states may never exist at the same time.
#[test]
fn no_op_depending_on_both_group_and_snapshot_is_deferred() {
    let fails = |name: &str| Item { condition: Some(Condition::Absent), ..put(name) };
    let batches =
        [batch(vec![put("a")]), batch(vec![fails("a"), fails("b")]), batch(vec![fails("a")])];
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[("b", stored(7, None))], 3));
    assert!(
        matches!(
            &plan.outcomes[..],
            [Decided(Outcome::Applied(_)), Deferred, Decided(Outcome::ConditionFailed(_))]
        ),
        "{:?}",
        plan.outcomes
    );
    assert_eq!(written(&plan).len(), 1);
}

#[test]
fn failed_condition_on_just_expired_key_writes_tombstone() {
    let just_expired = Timestamp::from_micros(NOW.as_micros() - 1);
    let conditional = Item { condition: Some(Condition::Present), ..put("a") };
    let batches = [batch(vec![conditional])];
    let plan =
        CommitPlan::new(batches.iter(), &snapshot(&[("a", stored(7, Some(just_expired)))], 1));
    // The tombstone keeps the revision, so it is indistinguishable from a reclaimed key.
    assert_eq!(written(&plan), [("a".to_owned(), None, 7, 7)]);
    let long_ago = Timestamp::from_micros(NOW.as_micros() - 1_000_000 * 601);
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[("a", stored(7, Some(long_ago)))], 1));
    assert!(plan.is_empty());
}

#[test]
fn entries_treated_as_live_set_commit_deadline() {
    let soon = NOW.plus_seconds(1);
    let batches = [batch(vec![put("a"), put("b")])];
    let plan = CommitPlan::new(
        batches.iter(),
        &snapshot(&[("a", stored(7, Some(soon.plus_seconds(1)))), ("b", stored(8, Some(soon)))], 1),
    );
    assert_eq!(plan.earliest_expiry, Some(soon));
    // The expiry of an entry that the group itself writes does not set a deadline.
    let ttl = Ttl::from_seconds(1).ok();
    let fresh = Item {
        key: key("c"),
        mutation: Mutation::Put { value: Value::default(), ttl },
        condition: None,
    };
    let batches = [batch(vec![fresh])];
    assert_eq!(CommitPlan::new(batches.iter(), &snapshot(&[], 1)).earliest_expiry, None);
}

#[test]
fn timestamps_increase_per_key_without_affecting_other_keys() {
    let mut ahead = stored(7, None);
    ahead.header.updated_at = NOW.plus_seconds(60);
    let batches = [batch(vec![put("ahead")]), batch(vec![put("other")])];
    let plan = CommitPlan::new(batches.iter(), &snapshot(&[("ahead", ahead)], 2));
    let stamps: Vec<_> = plan.rows().iter().map(|row| row.header.updated_at).collect();
    assert_eq!(stamps, [NOW.plus_seconds(60).next(), NOW]);
}
