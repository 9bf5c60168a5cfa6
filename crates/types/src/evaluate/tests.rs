//! Tests for `evaluate`. Each case specifies the stored state, a request and the expected outcome.

use super::*;
use crate::{Condition, IdempotencyKey, Key, Ttl, limits::IDEMPOTENCY_KEPT_SECONDS};

const REVISION: Revision = Revision(50);
const STAMP: Timestamp = Timestamp::from_micros(1_000_000_000);

fn key(text: &str) -> Key {
    Key::new(text).unwrap()
}

fn put(text: &str, ttl: Option<u64>, condition: Option<Condition>) -> Item {
    let ttl = ttl.map(|seconds| Ttl::from_seconds(seconds).unwrap());
    Item { key: key(text), mutation: Mutation::Put { value: "value".into(), ttl }, condition }
}

fn delete(text: &str, condition: Option<Condition>) -> Item {
    Item { key: key(text), mutation: Mutation::Delete, condition }
}

fn check(text: &str, condition: Option<Condition>) -> Item {
    Item { key: key(text), mutation: Mutation::Check, condition }
}

/// Returns a header with version 3 and revision 7, created at 100 µs and last written at 200 µs.
fn stored(expires_at: Option<Timestamp>) -> Header {
    let (created_at, updated_at) = (Timestamp::from_micros(100), Timestamp::from_micros(200));
    Header { version: 3, revision: Revision(7), created_at, updated_at, expires_at, value_len: 9 }
}

fn applied(evaluation: &Evaluation<'_>) -> Applied {
    match &evaluation.outcome {
        Outcome::Applied(applied) => applied.clone(),
        other => panic!("expected the batch to be applied, found {other:?}"),
    }
}

/// Evaluates a batch that does not need to read any stored value.
fn evaluate<'a>(
    batch: &'a WriteBatch,
    current: &[Option<Header>],
    record: Option<&IdempotencyRecord>,
    revision: Revision,
    stamp: Timestamp,
) -> Evaluation<'a> {
    super::evaluate(batch, current, |key| Err(key.clone()), record, revision, stamp)
        .expect("no stored value should be read")
}

#[test]
fn put_and_delete_outcomes_for_each_state_and_condition() {
    let live = Some(stored(None));
    let about_to_expire = Some(stored(Some(STAMP.next())));
    let expired = Some(stored(Some(STAMP)));
    let (absent, present) = (Some(Condition::Absent), Some(Condition::Present));
    let (same, other) =
        (Some(Condition::Revision(Revision(7))), Some(Condition::Revision(Revision(8))));
    use Kind::{Created, Deleted, Updated};
    // Each row has a name, the stored header, the condition, and the expected results of a put and
    // of a delete. `Err(true)` means that the condition fails, and `Err(false)` means that nothing
    // changes.
    type Row =
        (&'static str, Option<Header>, Option<Condition>, Result<Kind, bool>, Result<Kind, bool>);
    let table: [Row; 20] = [
        ("nothing", None, None, Ok(Created), Err(false)),
        ("nothing", None, absent, Ok(Created), Err(false)),
        ("nothing", None, present, Err(true), Err(true)),
        ("nothing", None, same, Err(true), Err(true)),
        ("nothing", None, other, Err(true), Err(true)),
        ("a live entry", live, None, Ok(Updated), Ok(Deleted)),
        ("a live entry", live, absent, Err(true), Err(true)),
        ("a live entry", live, present, Ok(Updated), Ok(Deleted)),
        ("a live entry", live, same, Ok(Updated), Ok(Deleted)),
        ("a live entry", live, other, Err(true), Err(true)),
        ("an entry in its last microsecond", about_to_expire, None, Ok(Updated), Ok(Deleted)),
        ("an entry in its last microsecond", about_to_expire, absent, Err(true), Err(true)),
        ("an entry in its last microsecond", about_to_expire, present, Ok(Updated), Ok(Deleted)),
        ("an entry in its last microsecond", about_to_expire, same, Ok(Updated), Ok(Deleted)),
        ("an entry in its last microsecond", about_to_expire, other, Err(true), Err(true)),
        ("an expired entry", expired, None, Ok(Created), Err(false)),
        ("an expired entry", expired, absent, Ok(Created), Err(false)),
        ("an expired entry", expired, present, Err(true), Err(true)),
        ("an expired entry", expired, same, Err(true), Err(true)),
        ("an expired entry", expired, other, Err(true), Err(true)),
    ];
    for (name, current, condition, expected_put, expected_delete) in table {
        for (item, expected) in
            [(put("a", None, condition), expected_put), (delete("a", condition), expected_delete)]
        {
            let case = format!("{name}, {condition:?}, {:?}", item.mutation);
            let batch = WriteBatch::one(item, None);
            let evaluation = evaluate(&batch, &[current], None, REVISION, STAMP);
            match expected {
                Ok(kind) => {
                    assert_eq!(applied(&evaluation).items[0].kind, kind, "{case}");
                    assert_eq!(evaluation.changes.len(), 1, "{case}: one change");
                    assert_eq!(
                        evaluation.changes[0].before, current,
                        "{case}: `before` must be the stored header, even if it has expired"
                    );
                }
                Err(true) => {
                    let current = current.filter(|header| header.is_live(STAMP));
                    assert_eq!(
                        evaluation.outcome,
                        Outcome::ConditionFailed(vec![FailedCondition { index: 0, current }]),
                        "{case}"
                    );
                    assert!(
                        evaluation.changes.is_empty() && evaluation.record.is_none(),
                        "{case}: nothing to store"
                    );
                }
                Err(false) => {
                    assert_eq!(evaluation.outcome, Outcome::Unchanged, "{case}");
                    assert!(
                        evaluation.changes.is_empty() && evaluation.record.is_none(),
                        "{case}: nothing to store"
                    );
                }
            }
        }
    }
}

#[test]
fn headers_after_create_update_and_recreate() {
    let put_ttl = WriteBatch::one(put("a", Some(10), None), None);
    let header = |current| {
        applied(&evaluate(&put_ttl, &[current], None, REVISION, STAMP)).items[0].header.unwrap()
    };
    let new = Header {
        version: 1,
        revision: REVISION,
        created_at: STAMP,
        updated_at: STAMP,
        expires_at: Some(Timestamp::from_micros(1_010_000_000)),
        value_len: 5,
    };
    assert_eq!(header(None), new);
    assert_eq!(
        header(Some(stored(Some(STAMP)))),
        new,
        "a recreated key must not inherit anything from its expired entry"
    );
    let updated = Header { version: 4, created_at: Timestamp::from_micros(100), ..new };
    assert_eq!(header(Some(stored(None))), updated);
    let plain = WriteBatch::one(put("a", None, None), None);
    let cleared =
        applied(&evaluate(&plain, &[Some(stored(Some(STAMP.next())))], None, REVISION, STAMP));
    assert_eq!(
        cleared.items[0].header.unwrap().expires_at,
        None,
        "a put without a TTL clears the expiry"
    );
}

#[test]
fn batch_preserves_item_order_and_reports_all_failed_conditions() {
    let items =
        vec![put("a", None, None), delete("b", None), delete("c", None), put("d", None, None)];
    let batch = WriteBatch::new(items, None).unwrap();
    let evaluation = evaluate(
        &batch,
        &[None, Some(stored(None)), None, Some(stored(None))],
        None,
        REVISION,
        STAMP,
    );
    let kinds: Vec<_> = applied(&evaluation).items.iter().map(|item| item.kind).collect();
    assert_eq!(kinds, [Kind::Created, Kind::Deleted, Kind::Missing, Kind::Updated]);
    let changed: Vec<_> = evaluation
        .changes
        .iter()
        .map(|change| (change.item.key.as_str(), change.after.is_some()))
        .collect();
    assert_eq!(
        changed,
        [("a", true), ("b", false), ("d", true)],
        "deleting a missing key is not a change"
    );

    let present = Some(Condition::Present);
    let items = vec![
        put("a", None, present),
        put("b", None, present),
        put("c", None, Some(Condition::Absent)),
    ];
    let batch = WriteBatch::new(items, None).unwrap();
    let evaluation =
        evaluate(&batch, &[None, Some(stored(None)), Some(stored(None))], None, REVISION, STAMP);
    let failed = [(0, None), (2, Some(stored(None)))]
        .map(|(index, current)| FailedCondition { index, current });
    assert_eq!(evaluation.outcome, Outcome::ConditionFailed(failed.to_vec()));
    assert!(evaluation.changes.is_empty());
}

#[test]
fn idempotency_record_overrides_conditions_until_it_expires() {
    let idempotency_key = || Some(IdempotencyKey::new("once").unwrap());
    let create = WriteBatch::one(put("a", Some(10), Some(Condition::Absent)), idempotency_key());
    let first = evaluate(&create, &[None], None, REVISION, STAMP);
    let record = first
        .record
        .clone()
        .expect("an applied batch with an idempotency key should produce a record");
    let original = Applied { replayed: true, ..applied(&first) };

    let later = STAMP.plus_seconds(IDEMPOTENCY_KEPT_SECONDS);
    let just_before = Timestamp::from_micros(later.as_micros() - 1);
    for (current, stamp) in [(None, STAMP.next()), (Some(stored(None)), just_before)] {
        let retry = evaluate(&create, &[current], Some(&record), Revision(60), stamp);
        assert_eq!(
            retry.outcome,
            Outcome::Applied(original.clone()),
            "retry with stored header {current:?}"
        );
        assert!(retry.changes.is_empty() && retry.record.is_none(), "a retry changes nothing");
    }
    let other = WriteBatch::one(put("a", Some(11), Some(Condition::Absent)), idempotency_key());
    assert_eq!(
        evaluate(&other, &[None], Some(&record), Revision(60), just_before).outcome,
        Outcome::IdempotencyMismatch
    );

    let after_expiry = evaluate(&other, &[None], Some(&record), Revision(60), later);
    assert!(!applied(&after_expiry).replayed, "an expired record must be ignored");
    assert_eq!(
        after_expiry.record.map(|record| record.revision),
        Some(Revision(60)),
        "an expired record must be replaced"
    );
    assert_eq!(
        evaluate(&create, &[None], None, REVISION, STAMP).record.map(|record| record.hash),
        Some(record.hash)
    );
}

#[test]
fn retry_is_replayed_only_with_the_same_media_type() {
    let batch = |media_type: Option<&str>| {
        let media_type = media_type.map(|text| crate::MediaType::new(text).unwrap());
        let value = Value::from_stored("42".into(), media_type);
        WriteBatch::one(
            Item { mutation: Mutation::Put { value, ttl: None }, ..put("a", None, None) },
            IdempotencyKey::new("once").ok(),
        )
    };

    let media_types = [None, Some("application/json"), Some("text/plain")];
    for first in media_types {
        let record = evaluate(&batch(first), &[None], None, REVISION, STAMP).record;
        for second in media_types {
            let retried = batch(second);
            let retry = evaluate(&retried, &[None], record.as_ref(), Revision(60), STAMP);
            let is_expected = if first == second {
                matches!(retry.outcome, Outcome::Applied(Applied { replayed: true, .. }))
            } else {
                matches!(retry.outcome, Outcome::IdempotencyMismatch)
            };
            assert!(is_expected, "{first:?} and then {second:?}: {:?}", retry.outcome);
        }
    }
}

/// Without the record, retrying a delete that found nothing would delete a value that another
/// client has stored since.
#[test]
fn no_op_batch_is_recorded_under_its_idempotency_key() {
    let idempotency_key = || Some(IdempotencyKey::new("once").unwrap());
    let no_op = WriteBatch::new(
        vec![delete("a", None), check("b", Some(Condition::Present))],
        idempotency_key(),
    )
    .unwrap();
    let first = evaluate(&no_op, &[None, Some(stored(None))], None, REVISION, STAMP);
    let original = applied(&first);
    assert_eq!(
        original.items.iter().map(|item| item.kind).collect::<Vec<_>>(),
        [Kind::Missing, Kind::Checked]
    );
    assert!(first.changes.is_empty(), "no key is touched");
    let retry = evaluate(
        &no_op,
        &[Some(stored(None)), None],
        first.record.as_ref(),
        Revision(60),
        STAMP.next(),
    );
    assert_eq!(retry.outcome, Outcome::Applied(Applied { replayed: true, ..original }));
    assert!(retry.changes.is_empty() && retry.record.is_none());
}

#[test]
fn check_item_guards_batch_without_changing_its_key() {
    let batch = |condition| {
        WriteBatch::new(vec![put("a", None, None), check("b", Some(condition))], None).unwrap()
    };
    let current = [None, Some(stored(None))];
    let passing = batch(Condition::Revision(Revision(7)));
    let evaluation = evaluate(&passing, &current, None, REVISION, STAMP);
    assert_eq!(applied(&evaluation).items[1], ItemOutcome { kind: Kind::Checked, header: None });
    assert_eq!(evaluation.changes.len(), 1, "the checked key must remain unchanged");
    let failing = batch(Condition::Absent);
    let failed = vec![FailedCondition { index: 1, current: current[1] }];
    assert_eq!(
        evaluate(&failing, &current, None, REVISION, STAMP).outcome,
        Outcome::ConditionFailed(failed)
    );
}

#[test]
fn update_and_its_retry_preserve_expiry() {
    let expiring = Some(stored(Some(STAMP.plus_seconds(5))));
    let update = |value: &'static str| {
        let item = Item {
            key: key("a"),
            mutation: Mutation::Update { value: value.into() },
            condition: None,
        };
        WriteBatch::one(item, IdempotencyKey::new("once").ok())
            .for_request(crate::RequestHash::of_parts(&[b"add 1"]))
    };
    let (first, again) = (update("7"), update("8"));
    let first = evaluate(&first, &[expiring], None, REVISION, STAMP);
    let original = applied(&first);
    assert_eq!(original.items[0].header.unwrap().expires_at, Some(STAMP.plus_seconds(5)));
    let record = IdempotencyRecord::decode(&first.record.unwrap().encode()).unwrap();
    let retry = evaluate(&again, &[Some(stored(None))], Some(&record), Revision(60), STAMP.next());
    assert_eq!(retry.outcome, Outcome::Applied(Applied { replayed: true, ..original }));
    let plain = WriteBatch::one(
        Item { key: key("a"), mutation: Mutation::Update { value: "7".into() }, condition: None },
        None,
    );
    assert_eq!(
        applied(&evaluate(&plain, &[None], None, REVISION, STAMP)).items[0].kind,
        Kind::Created
    );
}

#[test]
fn only_applied_batches_produce_idempotency_records() {
    let idempotency_key = || Some(IdempotencyKey::new("once").unwrap());
    let failing = WriteBatch::one(put("a", None, Some(Condition::Present)), idempotency_key());
    assert_eq!(evaluate(&failing, &[None], None, REVISION, STAMP).record, None);
    let plain = WriteBatch::one(put("a", None, None), None);
    assert_eq!(
        evaluate(&plain, &[None], None, REVISION, STAMP).record,
        None,
        "a batch without an idempotency key must not produce a record"
    );
}

#[test]
fn timestamps_follow_proposal_time_but_never_decrease() {
    let at = Timestamp::from_micros;
    assert_eq!(next_stamp(at(10), at(20)), at(20));
    assert_eq!(next_stamp(at(10), at(11)), at(11));
    assert_eq!(next_stamp(at(10), at(10)), at(11));
    assert_eq!(next_stamp(at(10), at(-5)), at(11));
    assert_eq!(next_stamp(at(i64::MAX), at(0)), at(i64::MAX), "timestamps saturate at the maximum");
}

#[test]
fn different_requests_have_different_hashes() {
    use crate::RequestHash;
    let typed =
        |media_type| Value::from_stored("value".into(), crate::MediaType::new(media_type).ok());
    let requests = [
        vec![put("a", None, None)],
        vec![put("b", None, None)],
        vec![put("a", Some(1), None)],
        vec![put("a", Some(2), None)],
        vec![put("a", None, Some(Condition::Absent))],
        vec![put("a", None, Some(Condition::Present))],
        vec![put("a", None, Some(Condition::Revision(Revision(1))))],
        vec![put("a", None, Some(Condition::Revision(Revision(2))))],
        vec![put("a", None, Some(Condition::UnmodifiedSince(STAMP)))],
        vec![put("a", None, Some(Condition::UnmodifiedSince(Timestamp::ZERO)))],
        vec![Item {
            mutation: Mutation::Put { value: typed("image/png"), ttl: None },
            ..put("a", None, None)
        }],
        vec![Item {
            mutation: Mutation::Put { value: typed("image/gif"), ttl: None },
            ..put("a", None, None)
        }],
        vec![Item { mutation: Mutation::Update { value: "value".into() }, ..put("a", None, None) }],
        vec![check("a", None)],
        vec![delete("a", None)],
        vec![delete("a", None), delete("b", None)],
        vec![delete("b", None), delete("a", None)],
        vec![delete("ab", None)],
        vec![put("avalue", None, None)],
    ];
    for (at, one) in requests.iter().enumerate() {
        for (other_at, other) in requests.iter().enumerate() {
            assert_eq!(
                RequestHash::of(one) == RequestHash::of(other),
                at == other_at,
                "{one:?} and {other:?}"
            );
        }
    }
}
