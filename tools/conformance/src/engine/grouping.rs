//! Cases for E1 and E2: commit groups, prefetched headers and metadata.

use std::sync::Arc;

use kvstore_embedded::{PreparedWrite, ReadTier};
use kvstore_storage::EngineError;
use kvstore_types::{
    Edit, Expiry, FailedPatch, Item, Kind, MediaType, Mutation, Outcome, Patch, PatchError,
    Revision, Value,
};

use super::harness::{EngineHarness, START, engine_cases, proposal};
use crate::{
    CaseError,
    assertions::{ensure, ensure_eq},
    test_store::{
        applied, delete, failed_conditions, if_absent, if_present, if_revision, pattern, put,
    },
};

engine_cases! {
    group_is_evaluated_in_order: ["E1", "C2"],
    patch_sees_earlier_writes_in_its_group: ["E1", "C31"],
    retry_within_a_group_gets_the_original_outcome: ["E1", "C21"],
    group_advances_and_persists_the_position: ["E1", "C13", "C14"],
    metadata_is_written_with_the_timestamp: ["E2", "C16"],
    metadata_survives_reopening: ["E1", "E2", "C14"],
    stale_prefetched_headers_are_ignored: ["E1", "C10"],
    stale_prefetched_headers_are_ignored_after_many_writes: ["E1", "C10"],
    reads_in_memory_agree_with_reads_from_disk: ["E1", "C4"],
    group_is_atomic_for_readers: ["E1", "C4"],
}

fn group_is_evaluated_in_order(harness: EngineHarness) -> Result<(), CaseError> {
    let base = harness.put("base", "0")?.revision;
    let outcomes = harness.apply_group(vec![
        (vec![if_absent(put("a", "1"))], None),
        (vec![if_absent(put("a", "2")), put("untouched", "2")], None),
        (vec![if_revision(Revision(base.0 + 1), put("a", pattern(5000)))], None),
        (vec![if_present(delete("a"))], None),
        (vec![delete("a")], None),
        (vec![put("a", "3"), put("b", "3")], None),
        (vec![if_revision(base, put("base", "1"))], None),
        (vec![if_revision(base, put("base", "2"))], None),
    ])?;
    ensure_eq!(outcomes.len(), 8, "one outcome per batch");
    let kind = |index: usize| {
        applied(outcomes[index].clone()).map(|done| (done.revision.0 - base.0, done.items[0].kind))
    };
    ensure_eq!(kind(0)?, (1, Kind::Created), "the first put");
    ensure_eq!(
        failed_conditions(outcomes[1].clone())?.len(),
        1,
        "the number of failed items in the second put"
    );
    ensure_eq!(
        kind(2)?,
        (2, Kind::Updated),
        "the update conditional on the first put's revision, with no revision used in between"
    );
    ensure_eq!(kind(3)?, (3, Kind::Deleted), "the delete");
    ensure_eq!(outcomes[4], Outcome::Unchanged, "the second delete");
    ensure_eq!(kind(5)?, (4, Kind::Created), "the put after the delete");
    ensure_eq!(kind(6)?, (5, Kind::Updated), "the put conditional on a known revision");
    failed_conditions(outcomes[7].clone())?;
    let timestamps: Vec<_> = outcomes
        .iter()
        .filter_map(|outcome| applied(outcome.clone()).ok())
        .map(|done| done.stamp)
        .collect();
    ensure!(
        timestamps.windows(2).all(|pair| pair[0] < pair[1]),
        "timestamps must increase within a group: {timestamps:?}"
    );
    ensure_eq!(harness.value("a")?.as_deref(), Some(&b"3"[..]), "the final value of a");
    ensure_eq!(harness.value("base")?.as_deref(), Some(&b"1"[..]), "the final value of base");
    ensure_eq!(harness.get("untouched")?, None, "the failed batch's other key");
    ensure_eq!(harness.contents()?.len(), 3, "the final number of entries");
    Ok(())
}

fn patch_sees_earlier_writes_in_its_group(harness: EngineHarness) -> Result<(), CaseError> {
    let patch = |key: &str, edit| {
        let mutation =
            Mutation::Patch(Patch { edit, expiry: Expiry::Keep, value_bytes_max: 10_000 });
        (vec![Item { mutation, ..delete(key) }], None)
    };
    let merge = |text: &str| patch("doc", Edit::Merge(text.into()));
    let value = Value::from_stored(r#"{"a":1}"#.into(), Some(MediaType::json()));
    let document = || {
        (
            vec![Item {
                mutation: Mutation::Put { value: value.clone(), ttl: None },
                ..delete("doc")
            }],
            None,
        )
    };
    let absent = Outcome::PatchFailed(vec![FailedPatch { index: 0, reason: PatchError::Absent }]);
    for round in 1..=3 {
        let group = vec![
            patch("count", Edit::Increment(1)),
            patch("count", Edit::Increment(1)),
            document(),
            merge(r#"{"b":2}"#),
            (vec![delete("doc")], None),
            merge("{}"),
            document(),
            merge(r#"{"c":3}"#),
        ];
        let outcomes = harness.apply_group(group)?;
        ensure_eq!(outcomes[5], absent, "a merge after a delete in round {round}");
        let merged = applied(outcomes[3].clone())?.values;
        ensure_eq!(
            merged.first().map(|(_, value)| &*value.bytes),
            Some(&br#"{"a":1,"b":2}"#[..]),
            "a merge after a put in round {round}"
        );
        ensure_eq!(
            harness.value("count")?.as_deref(),
            Some((2 * round).to_string().as_bytes()),
            "the count in round {round}"
        );
        ensure_eq!(
            harness.value("doc")?.as_deref(),
            Some(&br#"{"a":1,"c":3}"#[..]),
            "the document in round {round}"
        );
    }
    Ok(())
}

fn retry_within_a_group_gets_the_original_outcome(harness: EngineHarness) -> Result<(), CaseError> {
    let outcomes = harness.apply_group(vec![
        (vec![if_absent(put("a", "1"))], Some("once")),
        (vec![if_absent(put("a", "1"))], Some("once")),
        (vec![put("a", "2")], Some("once")),
        (vec![if_present(put("none", "x"))], Some("later")),
        (vec![put("none", "x")], Some("later")),
    ])?;
    let (first, retry) = (applied(outcomes[0].clone())?, applied(outcomes[1].clone())?);
    ensure!(
        !first.replayed && retry.replayed,
        "only the second batch must be replayed: {outcomes:?}"
    );
    ensure_eq!(
        (retry.revision, retry.stamp, &retry.items),
        (first.revision, first.stamp, &first.items),
        "the outcome of the retry"
    );
    ensure_eq!(
        outcomes[2],
        Outcome::IdempotencyMismatch,
        "a different request with the same idempotency key"
    );
    failed_conditions(outcomes[3].clone())?;
    ensure!(
        !applied(outcomes[4].clone())?.replayed,
        "a failed batch must leave its idempotency key free for the next batch"
    );
    ensure_eq!(harness.get("a")?.map(|entry| entry.header.version), Some(1), "the version");
    Ok(())
}

fn group_advances_and_persists_the_position(harness: EngineHarness) -> Result<(), CaseError> {
    let mut last = harness.engine.position();
    ensure_eq!(last.revision, Revision(0), "the revision of a new engine");
    for round in 0..5 {
        let outcomes = harness.apply_group(vec![
            (vec![put("a", "1")], None),
            (vec![put("b", "1")], None),
            (vec![delete("c")], None),
        ])?;
        let done = applied(outcomes[1].clone())?;
        let position = harness.engine.position();
        ensure_eq!(
            (position.revision, position.stamp),
            (done.revision, done.stamp),
            "the position after round {round}"
        );
        ensure!(
            position.revision > last.revision && position.stamp > last.stamp,
            "the position must advance: {position:?} after {last:?}"
        );
        last = position;
        harness
            .apply_group(vec![(vec![if_absent(put("a", "1"))], None), (vec![delete("c")], None)])?;
        ensure_eq!(
            harness.engine.position().revision,
            last.revision,
            "the revision after a group that changed nothing"
        );
    }
    let harness = harness.reopen()?;
    ensure_eq!(harness.engine.position().revision, last.revision, "the revision after reopening");
    ensure!(
        harness.engine.position().stamp >= last.stamp,
        "the timestamp must not decrease after reopening"
    );
    Ok(())
}

fn metadata_is_written_with_the_timestamp(harness: EngineHarness) -> Result<(), CaseError> {
    ensure_eq!(harness.engine.meta("clock")?, None, "metadata that was never set");
    let done = harness.apply(vec![put("a", "1")])?;
    let later = done.stamp.plus_seconds(60);
    harness.engine.set_stamp(later, &[("clock", b"1"), ("members", b"\x00\xff")])?;
    let position = harness.engine.position();
    ensure_eq!(
        (position.revision, position.stamp),
        (done.revision, later),
        "the position with a later timestamp"
    );
    ensure_eq!(
        harness.engine.meta("clock")?.as_deref(),
        Some(&b"1"[..]),
        "the first metadata value"
    );
    harness.engine.set_stamp(done.stamp, &[("clock", b"2")])?;
    ensure_eq!(harness.engine.position().stamp, done.stamp, "a timestamp that was moved back");
    ensure_eq!(
        harness.engine.meta("clock")?.as_deref(),
        Some(&b"2"[..]),
        "the second metadata value"
    );
    ensure_eq!(
        harness.engine.meta("members")?.as_deref(),
        Some(&b"\x00\xff"[..]),
        "metadata that was not overwritten"
    );
    ensure_eq!(harness.contents()?.len(), 1, "the number of entries, which excludes metadata");
    Ok(())
}

fn metadata_survives_reopening(harness: EngineHarness) -> Result<(), CaseError> {
    let mut harness = harness;
    for round in 1..=3_u8 {
        let done = applied(
            harness
                .apply_group(vec![(vec![put("a", [round])], Some(&format!("once-{round}")))])?
                .remove(0),
        )?;
        harness.set_meta("round", &[round])?;
        harness = harness.reopen()?;
        ensure_eq!(
            harness.engine.meta("round")?.as_deref(),
            Some(&[round][..]),
            "the metadata after reopening"
        );
        ensure_eq!(harness.value("a")?.as_deref(), Some(&[round][..]), "the value after reopening");
        let position = harness.engine.position();
        ensure_eq!(
            (position.revision, position.stamp),
            (done.revision, done.stamp),
            "the position after reopening"
        );
        let again = harness
            .apply_group(vec![(vec![put("a", [round])], Some(&format!("once-{round}")))])?
            .remove(0);
        ensure!(applied(again)?.replayed, "the idempotency record must survive reopening");
    }
    Ok(())
}

/// Returns a proposal whose headers are prefetched now.
fn prefetched_proposal(
    harness: &EngineHarness,
    item: kvstore_types::Item,
) -> Result<PreparedWrite, CaseError> {
    let PreparedWrite { batch, .. } = proposal(vec![item], None)?;
    let prefetched = match harness.engine.prefetch(&batch, ReadTier::Memory) {
        Err(EngineError::WouldBlock) => harness.engine.prefetch(&batch, ReadTier::Disk)?,
        from_memory => from_memory?,
    };
    Ok(PreparedWrite::new(batch, Some(prefetched)))
}

fn apply_one(harness: &EngineHarness, proposal: PreparedWrite) -> Result<Outcome, CaseError> {
    Ok(harness.engine.apply(&[proposal], START)?.remove(0)?)
}

fn stale_prefetched_headers_are_ignored(harness: EngineHarness) -> Result<(), CaseError> {
    harness.put("other", "x")?;
    let create = prefetched_proposal(&harness, if_absent(put("a", "hinted")))?;
    harness.put("a", "1")?;
    failed_conditions(apply_one(&harness, create)?)?;

    let update = prefetched_proposal(&harness, put("a", "2"))?;
    harness.apply(vec![delete("a")])?;
    ensure_eq!(
        applied(apply_one(&harness, update)?)?.items[0].kind,
        Kind::Created,
        "an update whose key was deleted after the prefetch"
    );

    // Here the write that makes the prefetched headers stale is in the same group.
    let (first, second) = (
        prefetched_proposal(&harness, put("b", "1"))?,
        prefetched_proposal(&harness, if_absent(put("b", "2")))?,
    );
    let outcomes = harness.engine.apply(&[first, second], START)?;
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
    applied(outcomes[0].clone())?;
    failed_conditions(outcomes[1].clone())?;

    let fresh = prefetched_proposal(&harness, put("b", "3"))?;
    ensure_eq!(
        applied(apply_one(&harness, fresh)?)?.items[0].header.map(|header| header.version),
        Some(2),
        "the version after a write with up-to-date prefetched headers"
    );
    Ok(())
}

fn stale_prefetched_headers_are_ignored_after_many_writes(
    harness: EngineHarness,
) -> Result<(), CaseError> {
    harness.put("a", "1")?;
    let (update, create) = (
        prefetched_proposal(&harness, if_present(put("a", "2")))?,
        prefetched_proposal(&harness, if_absent(put("b", "2")))?,
    );
    harness.apply(vec![delete("a"), put("b", "1")])?;
    for part in 0..5 {
        harness.apply(
            (0..4096).map(|number| put(&format!("filler-{part}-{number}"), "x")).collect(),
        )?;
    }
    failed_conditions(apply_one(&harness, update)?)?;
    failed_conditions(apply_one(&harness, create)?)?;
    Ok(())
}

fn reads_in_memory_agree_with_reads_from_disk(harness: EngineHarness) -> Result<(), CaseError> {
    use kvstore_types::{Key, Projection};
    for round in 0..20_usize {
        for (number, size) in [0, 100, 4096, 4097, 30_000].into_iter().enumerate() {
            let name = format!("key-{number}");
            let item =
                if round % 5 == number { delete(&name) } else { put(&name, pattern(size + round)) };
            harness.apply_group(vec![(vec![item], None)])?;
            let key = Key::new(&name)?;
            for projection in [Projection::Header, Projection::Full] {
                let disk = harness.engine.get(&key, projection, START, ReadTier::Disk)?;
                match harness.engine.get(&key, projection, START, ReadTier::Memory) {
                    Ok(memory) => {
                        ensure_eq!(memory, disk, "{name}, {projection:?}, in round {round}")
                    }
                    Err(EngineError::WouldBlock) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            let entry = harness.engine.get(&key, Projection::Full, START, ReadTier::Disk)?;
            ensure_eq!(
                harness.engine.get_many(std::slice::from_ref(&key), START)?.value,
                vec![entry.clone()],
                "{name} from a multi-key read in round {round}"
            );
            ensure_eq!(
                harness.contents()?.into_iter().find(|found| found.key == key),
                entry,
                "{name} in a page in round {round}"
            );
        }
    }
    Ok(())
}

fn group_is_atomic_for_readers(harness: EngineHarness) -> Result<(), CaseError> {
    use std::sync::atomic::{AtomicBool, Ordering};
    let keys: Vec<_> = ["a", "b", "c", "d"]
        .iter()
        .map(|key| kvstore_types::Key::new(key))
        .collect::<Result<_, _>>()?;
    let done = Arc::new(AtomicBool::new(false));
    let reader = std::thread::spawn({
        let (engine, done, keys) = (Arc::clone(&harness.engine), Arc::clone(&done), keys.clone());
        move || -> Result<u64, CaseError> {
            let mut reads = 0;
            while !done.load(Ordering::SeqCst) || reads == 0 {
                let found = engine.get_many(&keys, START)?.value;
                let values: Vec<_> =
                    found.into_iter().map(|entry| entry.and_then(|entry| entry.value)).collect();
                ensure!(
                    values.windows(2).all(|pair| pair[0] == pair[1]),
                    "a reader saw a partial group: {values:?}"
                );
                reads += 1;
            }
            Ok(reads)
        }
    });
    let mut written = Ok(());
    for round in 0..300_u32 {
        // The four batches form one group, so every reader must see them as a single write.
        let group =
            ["a", "b", "c", "d"].map(|key| (vec![put(key, round.to_string())], None)).to_vec();
        written = harness.apply_group(group).map(drop);
        if written.is_err() {
            break;
        }
    }
    done.store(true, Ordering::SeqCst);
    let reads = reader.join().map_err(|_| CaseError::Failed("the reader panicked".into()))??;
    written?;
    ensure!(reads > 0, "the reader must read at least once");
    Ok(())
}
