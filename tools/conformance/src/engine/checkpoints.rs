//! Cases for E3: engine checkpoints.

use super::harness::{EngineHarness, START, engine_cases};
use crate::{
    CaseError,
    assertions::{ensure, ensure_eq},
    test_store::{applied, delete, pattern, put, put_ttl},
};

engine_cases! {
    checkpoint_restores_all_state: ["E3"],
    checkpoint_does_not_overwrite_an_existing_path: ["E3"],
}

fn checkpoint_restores_all_state(harness: EngineHarness) -> Result<(), CaseError> {
    let idempotent_items = vec![
        put("small", "1"),
        put("large", pattern(50_000)),
        put_ttl("mortal", pattern(5000), 10),
    ];
    harness.apply_group(vec![(idempotent_items.clone(), Some("once"))])?;
    harness.apply(vec![put("gone", "1")])?;
    harness.apply(vec![delete("gone")])?;
    harness.set_meta("clock", b"7")?;
    let (contents, position) = (harness.contents()?, harness.engine.position());
    let path = harness.checkpoint()?;

    harness.apply_group(vec![(
        vec![put("small", "2"), delete("large"), put("new", pattern(9000))],
        Some("twice"),
    )])?;
    harness.set_meta("clock", b"8")?;
    let restored = harness.open_checkpoint(&path)?;
    for entry in &contents {
        ensure_eq!(
            restored.get(entry.key.as_str())?,
            Some(entry.clone()),
            "a key in the checkpoint"
        );
    }
    ensure_eq!(restored.get("new")?, None, "a key written after the checkpoint");
    ensure_eq!(restored.contents()?, contents, "the contents of the checkpoint");
    ensure_eq!(restored.engine.position(), position, "the position of the checkpoint");
    ensure_eq!(
        restored.engine.meta("clock")?.as_deref(),
        Some(&b"7"[..]),
        "the metadata of the checkpoint"
    );
    ensure_eq!(
        restored.engine.expired_entries(None, START.plus_seconds(11), 10)?.len(),
        1,
        "the number of expired entries to reclaim"
    );
    let outcomes = restored.apply_group(vec![
        (idempotent_items, Some("once")),
        (vec![put("small", "3")], Some("twice")),
    ])?;
    ensure!(
        applied(outcomes[0].clone())?.replayed,
        "the checkpoint must contain the earlier idempotency record"
    );
    ensure!(
        !applied(outcomes[1].clone())?.replayed,
        "the checkpoint must not contain a later idempotency record"
    );
    ensure_eq!(
        restored.get("small")?.map(|entry| entry.header.version),
        Some(2),
        "the version after a write to the opened checkpoint"
    );
    Ok(())
}

fn checkpoint_does_not_overwrite_an_existing_path(harness: EngineHarness) -> Result<(), CaseError> {
    harness.put("a", "1")?;
    let path = harness.checkpoint()?;
    harness.put("a", "2")?;
    ensure!(
        harness.engine.checkpoint(&path).is_err(),
        "a second checkpoint at the same path must fail"
    );
    ensure_eq!(
        harness.open_checkpoint(&path)?.value("a")?.as_deref(),
        Some(&b"1"[..]),
        "the value in the first checkpoint"
    );
    Ok(())
}
