//! Cases of E1 and E2: groups, prefetched headers and meta.

use std::sync::Arc;

use kvstore_embedded::{Proposal, ReadTier};
use kvstore_storage::EngineError;
use kvstore_types::{
    Edit, Expiry, Item, Kind, MediaType, Mutation, Outcome, Patch, Revision, Unfit, UnfitItem,
    Value,
};

use super::bed::{EngineBed, START, engine_cases, proposal};
use crate::{
    Stop,
    check::{ensure, ensure_eq},
    test_store::{applied, at, delete, if_absent, if_present, pattern, put, refused},
};

engine_cases! {
    a_group_is_evaluated_in_its_order: ["E1", "C2"],
    a_patch_is_made_of_what_its_group_left: ["E1", "C31"],
    a_repeat_within_a_group_gets_the_first_answer: ["E1", "C21"],
    a_group_leaves_its_position: ["E1", "C13", "C14"],
    meta_changes_with_the_stamp: ["E2", "C16"],
    meta_is_there_after_reopening: ["E1", "E2", "C14"],
    old_headers_are_not_trusted: ["E1", "C10"],
    old_headers_are_not_trusted_however_much_came_after: ["E1", "C10"],
    reads_in_memory_agree_with_reads_from_disk: ["E1", "C4"],
    a_group_is_whole_to_readers: ["E1", "C4"],
}

fn a_group_is_evaluated_in_its_order(bed: EngineBed) -> Result<(), Stop> {
    let base = bed.put("base", "0")?.revision;
    let outcomes = bed.group(vec![
        (vec![if_absent(put("a", "1"))], None),
        (vec![if_absent(put("a", "2")), put("untouched", "2")], None),
        (vec![at(Revision(base.0 + 1), put("a", pattern(5000)))], None),
        (vec![if_present(delete("a"))], None),
        (vec![delete("a")], None),
        (vec![put("a", "3"), put("b", "3")], None),
        (vec![at(base, put("base", "1"))], None),
        (vec![at(base, put("base", "2"))], None),
    ])?;
    ensure_eq!(outcomes.len(), 8, "an outcome for each batch");
    let kind = |at: usize| {
        applied(outcomes[at].clone()).map(|done| (done.revision.0 - base.0, done.items[0].kind))
    };
    ensure_eq!(kind(0)?, (1, Kind::Created), "the first put");
    ensure_eq!(refused(outcomes[1].clone())?.len(), 1, "failed items of the second put");
    ensure_eq!(
        kind(2)?,
        (2, Kind::Updated),
        "the update under the first put's revision: no revision was used in between"
    );
    ensure_eq!(kind(3)?, (3, Kind::Deleted), "the delete");
    ensure_eq!(outcomes[4], Outcome::Unchanged, "the second delete");
    ensure_eq!(kind(5)?, (4, Kind::Created), "the put after the delete");
    ensure_eq!(kind(6)?, (5, Kind::Updated), "the put under a known revision");
    refused(outcomes[7].clone())?;
    let stamps: Vec<_> = outcomes
        .iter()
        .filter_map(|outcome| applied(outcome.clone()).ok())
        .map(|done| done.stamp)
        .collect();
    ensure!(
        stamps.windows(2).all(|pair| pair[0] < pair[1]),
        "stamps grow within a group: {stamps:?}"
    );
    ensure_eq!(bed.value("a")?.as_deref(), Some(&b"3"[..]), "a in the end");
    ensure_eq!(bed.value("base")?.as_deref(), Some(&b"1"[..]), "base in the end");
    ensure_eq!(bed.get("untouched")?, None, "the failed batch's other key");
    ensure_eq!(bed.contents()?.len(), 3, "entries in the end");
    Ok(())
}

fn a_patch_is_made_of_what_its_group_left(bed: EngineBed) -> Result<(), Stop> {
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
    let absent = Outcome::Unfit(vec![UnfitItem { index: 0, reason: Unfit::Absent }]);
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
        let outcomes = bed.group(group)?;
        ensure_eq!(outcomes[5], absent, "a merge after a delete in round {round}");
        let merged = applied(outcomes[3].clone())?.values;
        ensure_eq!(
            merged.first().map(|(_, value)| &*value.bytes),
            Some(&br#"{"a":1,"b":2}"#[..]),
            "a merge after a put in round {round}"
        );
        ensure_eq!(
            bed.value("count")?.as_deref(),
            Some((2 * round).to_string().as_bytes()),
            "the count in round {round}"
        );
        ensure_eq!(
            bed.value("doc")?.as_deref(),
            Some(&br#"{"a":1,"c":3}"#[..]),
            "the document in round {round}"
        );
    }
    Ok(())
}

fn a_repeat_within_a_group_gets_the_first_answer(bed: EngineBed) -> Result<(), Stop> {
    let outcomes = bed.group(vec![
        (vec![if_absent(put("a", "1"))], Some("once")),
        (vec![if_absent(put("a", "1"))], Some("once")),
        (vec![put("a", "2")], Some("once")),
        (vec![if_present(put("none", "x"))], Some("later")),
        (vec![put("none", "x")], Some("later")),
    ])?;
    let (first, repeat) = (applied(outcomes[0].clone())?, applied(outcomes[1].clone())?);
    ensure!(!first.replayed && repeat.replayed, "the second is a repeat: {outcomes:?}");
    ensure_eq!(
        (repeat.revision, repeat.stamp, &repeat.items),
        (first.revision, first.stamp, &first.items),
        "the repeat's answer"
    );
    ensure_eq!(outcomes[2], Outcome::IdempotencyMismatch, "another request under the key");
    refused(outcomes[3].clone())?;
    ensure!(
        !applied(outcomes[4].clone())?.replayed,
        "a failed batch leaves its key free for the next member"
    );
    ensure_eq!(bed.get("a")?.map(|entry| entry.header.version), Some(1), "the version");
    Ok(())
}

fn a_group_leaves_its_position(bed: EngineBed) -> Result<(), Stop> {
    let mut last = bed.engine.position();
    ensure_eq!(last.revision, Revision(0), "the revision of a new engine");
    for round in 0..5 {
        let outcomes = bed.group(vec![
            (vec![put("a", "1")], None),
            (vec![put("b", "1")], None),
            (vec![delete("c")], None),
        ])?;
        let done = applied(outcomes[1].clone())?;
        let position = bed.engine.position();
        ensure_eq!(
            (position.revision, position.stamp),
            (done.revision, done.stamp),
            "the position after round {round}"
        );
        ensure!(
            position.revision > last.revision && position.stamp > last.stamp,
            "it goes on: {position:?} after {last:?}"
        );
        last = position;
        bed.group(vec![(vec![if_absent(put("a", "1"))], None), (vec![delete("c")], None)])?;
        ensure_eq!(
            bed.engine.position().revision,
            last.revision,
            "the revision after a group that changed nothing"
        );
    }
    let bed = bed.reopen()?;
    ensure_eq!(bed.engine.position().revision, last.revision, "the revision after reopening");
    ensure!(bed.engine.position().stamp >= last.stamp, "the stamp after reopening");
    Ok(())
}

fn meta_changes_with_the_stamp(bed: EngineBed) -> Result<(), Stop> {
    ensure_eq!(bed.engine.meta("clock")?, None, "meta that was never set");
    let done = bed.apply(vec![put("a", "1")])?;
    let later = done.stamp.plus_seconds(60);
    bed.engine.set_stamp(later, &[("clock", b"1"), ("members", b"\x00\xff")])?;
    let position = bed.engine.position();
    ensure_eq!(
        (position.revision, position.stamp),
        (done.revision, later),
        "the position with a later stamp"
    );
    ensure_eq!(bed.engine.meta("clock")?.as_deref(), Some(&b"1"[..]), "the first meta");
    bed.engine.set_stamp(done.stamp, &[("clock", b"2")])?;
    ensure_eq!(bed.engine.position().stamp, done.stamp, "a stamp that was set back");
    ensure_eq!(bed.engine.meta("clock")?.as_deref(), Some(&b"2"[..]), "the second meta");
    ensure_eq!(
        bed.engine.meta("members")?.as_deref(),
        Some(&b"\x00\xff"[..]),
        "meta that was not set again"
    );
    ensure_eq!(bed.contents()?.len(), 1, "entries: meta is none");
    Ok(())
}

fn meta_is_there_after_reopening(bed: EngineBed) -> Result<(), Stop> {
    let mut bed = bed;
    for round in 1..=3_u8 {
        let done = applied(
            bed.group(vec![(vec![put("a", [round])], Some(&format!("once-{round}")))])?.remove(0),
        )?;
        bed.set_meta("round", &[round])?;
        bed = bed.reopen()?;
        ensure_eq!(
            bed.engine.meta("round")?.as_deref(),
            Some(&[round][..]),
            "meta after reopening"
        );
        ensure_eq!(bed.value("a")?.as_deref(), Some(&[round][..]), "the key of the same group");
        let position = bed.engine.position();
        ensure_eq!(
            (position.revision, position.stamp),
            (done.revision, done.stamp),
            "the position of the same group"
        );
        let again =
            bed.group(vec![(vec![put("a", [round])], Some(&format!("once-{round}")))])?.remove(0);
        ensure!(applied(again)?.replayed, "the record of the same group");
    }
    Ok(())
}

/// A proposal whose headers are read now.
fn hinted(bed: &EngineBed, item: kvstore_types::Item) -> Result<Proposal, Stop> {
    let Proposal { batch, .. } = proposal(vec![item], None)?;
    let prefetched = match bed.engine.prefetch(&batch, ReadTier::Memory) {
        Err(EngineError::WouldBlock) => bed.engine.prefetch(&batch, ReadTier::Disk)?,
        near => near?,
    };
    Ok(Proposal { batch, headers: Some(prefetched) })
}

fn apply_one(bed: &EngineBed, proposal: Proposal) -> Result<Outcome, Stop> {
    Ok(bed.engine.apply(&[proposal], START)?.remove(0)?)
}

fn old_headers_are_not_trusted(bed: EngineBed) -> Result<(), Stop> {
    bed.put("other", "x")?;
    let create = hinted(&bed, if_absent(put("a", "hinted")))?;
    bed.put("a", "1")?;
    refused(apply_one(&bed, create)?)?;

    let update = hinted(&bed, put("a", "2"))?;
    bed.apply(vec![delete("a")])?;
    ensure_eq!(
        applied(apply_one(&bed, update)?)?.items[0].kind,
        Kind::Created,
        "an update whose key was deleted since its hint"
    );

    // The change since the hint is in the same group.
    let (first, second) = (hinted(&bed, put("b", "1"))?, hinted(&bed, if_absent(put("b", "2")))?);
    let outcomes = bed.engine.apply(&[first, second], START)?;
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
    applied(outcomes[0].clone())?;
    refused(outcomes[1].clone())?;

    let fresh = hinted(&bed, put("b", "3"))?;
    ensure_eq!(
        applied(apply_one(&bed, fresh)?)?.items[0].header.map(|header| header.version),
        Some(2),
        "a fresh hint does"
    );
    Ok(())
}

fn old_headers_are_not_trusted_however_much_came_after(bed: EngineBed) -> Result<(), Stop> {
    bed.put("a", "1")?;
    let (update, create) =
        (hinted(&bed, if_present(put("a", "2")))?, hinted(&bed, if_absent(put("b", "2")))?);
    bed.apply(vec![delete("a"), put("b", "1")])?;
    for part in 0..5 {
        bed.apply((0..4096).map(|number| put(&format!("filler-{part}-{number}"), "x")).collect())?;
    }
    refused(apply_one(&bed, update)?)?;
    refused(apply_one(&bed, create)?)?;
    Ok(())
}

fn reads_in_memory_agree_with_reads_from_disk(bed: EngineBed) -> Result<(), Stop> {
    use kvstore_types::{Key, Projection};
    for round in 0..20_usize {
        for (number, size) in [0, 100, 4096, 4097, 30_000].into_iter().enumerate() {
            let name = format!("key-{number}");
            let item =
                if round % 5 == number { delete(&name) } else { put(&name, pattern(size + round)) };
            bed.group(vec![(vec![item], None)])?;
            let key = Key::new(&name)?;
            for projection in [Projection::Header, Projection::Full] {
                let disk = bed.engine.get(&key, projection, START, ReadTier::Disk)?;
                match bed.engine.get(&key, projection, START, ReadTier::Memory) {
                    Ok(memory) => {
                        ensure_eq!(memory, disk, "{name}, {projection:?}, in round {round}")
                    }
                    Err(EngineError::WouldBlock) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            let entry = bed.engine.get(&key, Projection::Full, START, ReadTier::Disk)?;
            ensure_eq!(
                bed.engine.get_many(std::slice::from_ref(&key), START)?.value,
                vec![entry.clone()],
                "{name} by a read of many in round {round}"
            );
            ensure_eq!(
                bed.contents()?.into_iter().find(|found| found.key == key),
                entry,
                "{name} in a page in round {round}"
            );
        }
    }
    Ok(())
}

fn a_group_is_whole_to_readers(bed: EngineBed) -> Result<(), Stop> {
    use std::sync::atomic::{AtomicBool, Ordering};
    let keys: Vec<_> = ["a", "b", "c", "d"]
        .iter()
        .map(|key| kvstore_types::Key::new(key))
        .collect::<Result<_, _>>()?;
    let done = Arc::new(AtomicBool::new(false));
    let reader = std::thread::spawn({
        let (engine, done, keys) = (Arc::clone(&bed.engine), Arc::clone(&done), keys.clone());
        move || -> Result<u64, Stop> {
            let mut looks = 0;
            while !done.load(Ordering::SeqCst) || looks == 0 {
                let found = engine.get_many(&keys, START)?.value;
                let values: Vec<_> =
                    found.into_iter().map(|entry| entry.and_then(|entry| entry.value)).collect();
                ensure!(
                    values.windows(2).all(|pair| pair[0] == pair[1]),
                    "a group is whole to a reader: {values:?}"
                );
                looks += 1;
            }
            Ok(looks)
        }
    });
    let mut written = Ok(());
    for round in 0..300_u32 {
        // Four batches, one group: one write to every reader.
        let group =
            ["a", "b", "c", "d"].map(|key| (vec![put(key, round.to_string())], None)).to_vec();
        written = bed.group(group).map(drop);
        if written.is_err() {
            break;
        }
    }
    done.store(true, Ordering::SeqCst);
    let looks = reader.join().map_err(|_| Stop::Failed("the reader panicked".into()))??;
    written?;
    ensure!(looks > 0, "the reader looked");
    Ok(())
}
