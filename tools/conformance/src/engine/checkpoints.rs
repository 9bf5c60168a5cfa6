//! Cases of E3: checkpoints.

use super::bed::{EngineBed, START, engine_cases};
use crate::{
    Stop,
    check::{ensure, ensure_eq},
    test_store::{applied, delete, pattern, put, put_ttl},
};

engine_cases! {
    a_checkpoint_brings_everything_back: ["E3"],
    a_checkpoint_is_not_written_over_what_exists: ["E3"],
}

fn a_checkpoint_brings_everything_back(bed: EngineBed) -> Result<(), Stop> {
    let once = vec![
        put("small", "1"),
        put("large", pattern(50_000)),
        put_ttl("mortal", pattern(5000), 10),
    ];
    bed.group(vec![(once.clone(), Some("once"))])?;
    bed.apply(vec![put("gone", "1")])?;
    bed.apply(vec![delete("gone")])?;
    bed.set_meta("clock", b"7")?;
    let (contents, position) = (bed.contents()?, bed.engine.position());
    let path = bed.checkpoint()?;

    bed.group(vec![(
        vec![put("small", "2"), delete("large"), put("new", pattern(9000))],
        Some("twice"),
    )])?;
    bed.set_meta("clock", b"8")?;
    let copy = bed.open_checkpoint(&path)?;
    for entry in &contents {
        ensure_eq!(
            copy.get(entry.key.as_str())?,
            Some(entry.clone()),
            "a key that the checkpoint holds"
        );
    }
    ensure_eq!(copy.get("new")?, None, "a key written after the checkpoint");
    ensure_eq!(copy.contents()?, contents, "the contents of the checkpoint");
    ensure_eq!(copy.engine.position(), position, "its position");
    ensure_eq!(copy.engine.meta("clock")?.as_deref(), Some(&b"7"[..]), "its meta");
    ensure_eq!(
        copy.engine.due(None, START.plus_seconds(11), 10)?.len(),
        1,
        "expired entries to reclaim"
    );
    let outcomes =
        copy.group(vec![(once, Some("once")), (vec![put("small", "3")], Some("twice"))])?;
    ensure!(applied(outcomes[0].clone())?.replayed, "its idempotency records");
    ensure!(!applied(outcomes[1].clone())?.replayed, "no record made after it");
    ensure_eq!(copy.get("small")?.map(|entry| entry.header.version), Some(2), "it can be written");
    Ok(())
}

fn a_checkpoint_is_not_written_over_what_exists(bed: EngineBed) -> Result<(), Stop> {
    bed.put("a", "1")?;
    let path = bed.checkpoint()?;
    bed.put("a", "2")?;
    ensure!(bed.engine.checkpoint(&path).is_err(), "a second checkpoint at the same path");
    ensure_eq!(
        bed.open_checkpoint(&path)?.value("a")?.as_deref(),
        Some(&b"1"[..]),
        "what the first checkpoint holds"
    );
    Ok(())
}
