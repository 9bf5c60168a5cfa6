//! Engine-level cases for C18: which expired entries are due for reclaiming, and what reclaiming
//! may modify.

use kvstore_embedded::{ExpiredEntry, PreparedWrite, ReadTier};
use kvstore_storage::EngineError;
use kvstore_types::{Kind, Timestamp, limits::IDEMPOTENCY_KEPT_SECONDS};

use super::harness::{EngineHarness, START, engine_cases, proposal};
use crate::{
    CaseError,
    assertions::{ensure, ensure_eq},
    test_store::{
        applied, delete, failed_conditions, if_absent, if_present, pattern, put, put_ttl,
    },
};

engine_cases! {
    expired_entries_are_due_oldest_first: ["C17", "C18"],
    multi_key_reads_apply_expiry_as_of_the_last_write: ["C5", "C9", "C17"],
    reclaiming_removes_only_the_given_expired_entries: ["C18", "E1"],
    reclaiming_uses_no_revision: ["C13", "C18"],
    reclaimed_key_restarts_at_version_one: ["C12", "C13", "C18"],
    headers_prefetched_before_reclaiming_are_ignored: ["C18", "E1"],
    unexpired_idempotency_records_are_not_reclaimed: ["C18", "C21"],
    due_entries_survive_reopening: ["C17", "C18", "E1"],
}

fn after_start(seconds: u64) -> Timestamp {
    START.plus_seconds(seconds)
}

fn due_keys(
    harness: &EngineHarness,
    now: Timestamp,
    limit: usize,
) -> Result<Vec<String>, CaseError> {
    Ok(harness
        .engine
        .expired_entries(None, now, limit)?
        .into_iter()
        .map(|due| due.key.as_str().to_owned())
        .collect())
}

fn expired_entries_are_due_oldest_first(harness: EngineHarness) -> Result<(), CaseError> {
    for (key, ttl) in [("c", 30), ("a", 20), ("d", 10), ("b", 40)] {
        harness.apply(vec![put_ttl(key, "x", ttl)])?;
    }
    harness.put("lasting", "x")?;
    // The initial expiration of these keys is cleared, deleted or replaced below.
    harness.apply(vec![
        put_ttl("cleared", "x", 5),
        put_ttl("deleted", "x", 5),
        put_ttl("moved", "x", 5),
    ])?;
    harness.apply(vec![put("cleared", "y"), delete("deleted"), put_ttl("moved", "y", 1_000)])?;
    ensure_eq!(due_keys(&harness, START, 10)?, Vec::<String>::new(), "the keys due at the start");
    ensure_eq!(
        due_keys(&harness, after_start(31), 10)?,
        ["d", "a", "c"].map(str::to_owned).to_vec(),
        "the keys due after 31 s"
    );
    ensure_eq!(
        due_keys(&harness, after_start(100), 2)?,
        ["d", "a"].map(str::to_owned).to_vec(),
        "the two oldest keys due after 100 s"
    );
    let due = harness.engine.expired_entries(None, after_start(100), 1)?;
    let next: Vec<_> = harness
        .engine
        .expired_entries(due.first(), after_start(100), 2)?
        .into_iter()
        .map(|due| due.key.as_str().to_owned())
        .collect();
    ensure_eq!(next, ["a", "c"].map(str::to_owned).to_vec(), "the two keys that follow the oldest");
    ensure_eq!(
        due.first().map(|due| due.revision),
        Some(harness.revision("d")?),
        "the revision of the oldest due entry"
    );
    let expiry = harness.get("d")?.and_then(|entry| entry.header.expires_at).unwrap_or_default();
    ensure_eq!(
        due_keys(&harness, expiry, 10)?,
        vec!["d".to_owned()],
        "the keys due at the expiration time"
    );
    ensure_eq!(
        due_keys(&harness, Timestamp::from_micros(expiry.as_micros() - 1), 10)?,
        Vec::<String>::new(),
        "the keys due just before the expiration time"
    );
    Ok(())
}

fn multi_key_reads_apply_expiry_as_of_the_last_write(
    harness: EngineHarness,
) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("lease", "x", 10)])?;
    let successor = proposal(vec![if_absent(delete("lease")), put("successor", "x")], None)?;
    applied(harness.engine.apply(&[successor], after_start(11))?.remove(0)?)?;
    // Simulate a reader that read the clock before that write but took its snapshot after it.
    let page: Vec<_> =
        harness.contents()?.iter().map(|entry| entry.key.as_str().to_owned()).collect();
    ensure_eq!(page, vec!["successor".to_owned()], "the keys in a page");
    let keys = [kvstore_types::Key::new("lease")?, kvstore_types::Key::new("successor")?];
    let many: Vec<_> =
        harness.engine.get_many(&keys, START)?.value.iter().map(Option::is_some).collect();
    ensure_eq!(many, vec![false, true], "the keys found by a multi-key read");
    Ok(())
}

fn reclaim(
    harness: &EngineHarness,
    due: &[ExpiredEntry],
    now: Timestamp,
) -> Result<usize, CaseError> {
    Ok(harness.engine.reclaim(due, now, now)?.entries)
}

fn reclaiming_removes_only_the_given_expired_entries(
    harness: EngineHarness,
) -> Result<(), CaseError> {
    harness.apply(vec![
        put_ttl("small", "x", 10),
        put_ttl("large", pattern(50_000), 10),
        put_ttl("again", pattern(5000), 10),
    ])?;
    harness.apply(vec![put_ttl("left", "x", 10), put_ttl("live", "x", 1_000)])?;
    let mut due: Vec<_> = harness
        .engine
        .expired_entries(None, after_start(11), 10)?
        .into_iter()
        .filter(|due| due.key.as_str() != "left")
        .collect();
    ensure_eq!(due.len(), 3, "the number of due entries, excluding the one that is kept");
    // Make `due` include four entries that must not be reclaimed. First rewrite the key `again`, so
    // that its entry in `due` is outdated. Then add an entry with the wrong revision, a key that
    // never existed, and an entry that has not expired.
    let again = harness
        .engine
        .apply(&[proposal(vec![put("again", "y")], None)?], after_start(11))?
        .remove(0)?;
    applied(again)?;
    due.push(ExpiredEntry { revision: harness.revision("live")?, ..due[0].clone() });
    due.push(ExpiredEntry { key: kvstore_types::Key::new("never")?, ..due[0].clone() });
    let live = harness
        .get("live")?
        .map(|entry| entry.header)
        .ok_or_else(|| CaseError::Failed("the key 'live' is missing".into()))?;
    let expires_at = live.expires_at.unwrap_or_default();
    due.push(ExpiredEntry {
        key: kvstore_types::Key::new("live")?,
        revision: live.revision,
        expires_at,
    });
    ensure_eq!(reclaim(&harness, &due, after_start(11))?, 2, "the number of reclaimed entries");
    // Reading at a time before the expiration shows which entries are still physically stored.
    for (key, is_stored) in
        [("again", true), ("large", false), ("left", true), ("live", true), ("small", false)]
    {
        ensure_eq!(harness.get_at(key, START)?.is_some(), is_stored, "whether {key} is stored");
    }
    ensure_eq!(
        harness.value("again")?.as_deref(),
        Some(&b"y"[..]),
        "the value of the rewritten entry"
    );
    ensure_eq!(
        reclaim(&harness, &due, after_start(11))?,
        0,
        "the number of entries reclaimed by a second call"
    );
    ensure_eq!(
        due_keys(&harness, after_start(11), 10)?,
        vec!["left".to_owned()],
        "the keys that are still due"
    );
    Ok(())
}

fn reclaiming_uses_no_revision(harness: EngineHarness) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("a", "x", 10)])?;
    let before = harness.engine.position();
    ensure_eq!(
        reclaim(
            &harness,
            &harness.engine.expired_entries(None, after_start(20), 10)?,
            after_start(20)
        )?,
        1,
        "the number of reclaimed entries"
    );
    let after = harness.engine.position();
    ensure_eq!(after.revision, before.revision, "the revision after reclaiming");
    ensure!(
        after.stamp >= after_start(20),
        "the timestamp after reclaiming ({:?}) must not be before the time that was passed to \
         reclaim",
        after.stamp
    );
    let done = harness.apply(vec![put("b", "x")])?;
    ensure!(
        done.stamp > after.stamp && done.revision > before.revision,
        "a later write must advance the revision and timestamp: {done:?}"
    );
    Ok(())
}

fn reclaimed_key_restarts_at_version_one(harness: EngineHarness) -> Result<(), CaseError> {
    let mut last = harness.apply(vec![put_ttl("a", pattern(5000), 10)])?;
    for round in 1..4 {
        let now = last.stamp.plus_seconds(10);
        ensure_eq!(
            reclaim(&harness, &harness.engine.expired_entries(None, now, 10)?, now)?,
            1,
            "the number of reclaimed entries in round {round}"
        );
        let done = harness.apply(vec![put_ttl("a", pattern(5000), 10)])?;
        ensure_eq!(
            (done.items[0].kind, done.items[0].header.map(|header| header.version)),
            (Kind::Created, Some(1)),
            "the kind and version of the recreated key"
        );
        ensure!(
            done.revision > last.revision && done.stamp > last.stamp,
            "the recreated key must have a later revision and timestamp: {done:?}"
        );
        last = done;
    }
    Ok(())
}

fn headers_prefetched_before_reclaiming_are_ignored(
    harness: EngineHarness,
) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("a", pattern(5000), 10), put("b", "x")])?;
    let PreparedWrite { batch, .. } =
        proposal(vec![put("a", "new"), if_present(put("b", "y"))], None)?;
    let prefetched = match harness.engine.prefetch(&batch, ReadTier::Memory) {
        Err(EngineError::WouldBlock) => harness.engine.prefetch(&batch, ReadTier::Disk)?,
        from_memory => from_memory?,
    };
    ensure_eq!(
        reclaim(
            &harness,
            &harness.engine.expired_entries(None, after_start(20), 10)?,
            after_start(20)
        )?,
        1,
        "the number of reclaimed entries"
    );
    // The time passed to `apply` is before the prefetched entry's expiration, but the store clock
    // is already past it.
    let outcomes = harness.engine.apply(&[PreparedWrite::new(batch, Some(prefetched))], START)?;
    let done = applied(
        outcomes.into_iter().next().ok_or_else(|| CaseError::Failed("no outcome".into()))??,
    )?;
    ensure_eq!(
        done.items.iter().map(|item| item.kind).collect::<Vec<_>>(),
        vec![Kind::Created, Kind::Updated],
        "the outcome kinds"
    );
    ensure_eq!(harness.value("a")?.as_deref(), Some(&b"new"[..]), "the value");
    Ok(())
}

fn unexpired_idempotency_records_are_not_reclaimed(
    harness: EngineHarness,
) -> Result<(), CaseError> {
    let idempotent_items = || vec![put_ttl("a", "x", 10)];
    let first = applied(harness.apply_group(vec![(idempotent_items(), Some("once"))])?.remove(0))?;
    let end = first.stamp.plus_seconds(IDEMPOTENCY_KEPT_SECONDS);
    let just_before = Timestamp::from_micros(end.as_micros() - 10);
    reclaim(&harness, &harness.engine.expired_entries(None, just_before, 10)?, just_before)?;
    ensure!(
        applied(harness.apply_group(vec![(idempotent_items(), Some("once"))])?.remove(0))?.replayed,
        "a retry must be replayed after the entry was reclaimed"
    );
    reclaim(&harness, &[], end)?;
    let again = applied(harness.apply_group(vec![(idempotent_items(), Some("once"))])?.remove(0))?;
    ensure!(!again.replayed, "a retry must not be replayed after the idempotency record expired");
    Ok(())
}

fn due_entries_survive_reopening(harness: EngineHarness) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("a", pattern(5000), 10), put_ttl("b", "x", 20), put("c", "x")])?;
    let harness = harness.reopen()?;
    let due = harness.engine.expired_entries(None, after_start(100), 10)?;
    ensure_eq!(
        due_keys(&harness, after_start(100), 10)?,
        ["a", "b"].map(str::to_owned).to_vec(),
        "the keys due after reopening"
    );
    ensure_eq!(reclaim(&harness, &due, after_start(100))?, 2, "the number of reclaimed entries");
    let harness = harness.reopen()?;
    ensure_eq!(
        due_keys(&harness, after_start(100), 10)?,
        Vec::<String>::new(),
        "the keys due after reclaiming and reopening"
    );
    ensure_eq!(harness.contents()?.len(), 1, "the number of stored entries");
    failed_conditions(
        harness.apply_group(vec![(vec![if_present(put("a", "1"))], None)])?.remove(0),
    )?;
    Ok(())
}
