//! Cases for C17, C18 and C34: keys expire on time, and reclaiming them has no visible effect.

use kvstore_types::{
    Consistency, Item, KeyRange, Kind, Mutation, Outcome, Projection, RangeQuery, Timestamp, Ttl,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, delete, failed_conditions, if_absent, if_present, if_revision, key_of, keys,
        pattern, put, put_ttl,
    },
};

cases! {
    key_exists_until_exactly_its_expiry: ["C17"],
    every_write_treats_an_expired_key_as_missing: ["C17", "C11"],
    put_without_ttl_clears_the_expiry: ["C17"],
    new_ttl_replaces_the_old_one: ["C17"],
    key_stays_expired_if_the_clock_moves_back: ["C17"],
    expiry_survives_reopening: ["C17", "C22"],
    write_timestamp_can_expire_another_key: ["C16", "C17"],
    millisecond_ttls_and_deadlines_are_exact: ["C34", "C17"],
    recreated_key_survives_reclaiming_of_the_old_entry: ["C18"],
    concurrent_reclaiming_does_not_affect_recreated_keys: ["C18", "C13"],
    expired_large_values_leave_no_trace: ["C18", "C24"],
}

fn just_before(at: Timestamp) -> Timestamp {
    Timestamp::from_micros(at.as_micros() - 1)
}

/// Returns whether the key exists, and checks that every kind of read agrees.
async fn key_exists(harness: &TestStore, key: &str) -> Result<bool, CaseError> {
    let exists = harness.get(key).await?.is_some();
    let parsed_key = key_of(key)?;
    ensure_eq!(
        harness.get_many(&[key]).await?[0].is_some(),
        exists,
        "whether a multi-key read finds {key}"
    );
    for projection in [Projection::Header, Projection::Full] {
        ensure_eq!(
            harness.store.read(&parsed_key, projection, Consistency::Stale).await?.is_some(),
            exists,
            "whether a {projection:?} read finds {key}"
        );
        for reverse in [false, true] {
            let found = harness
                .entries(RangeQuery {
                    reverse,
                    projection,
                    ..RangeQuery::of(KeyRange::prefix(key))
                })
                .await?;
            ensure_eq!(
                keys(&found).contains(&key),
                exists,
                "whether a {projection:?} page (reverse: {reverse}) contains {key}"
            );
        }
    }
    Ok(exists)
}

async fn expiry_of(harness: &TestStore, key: &str) -> Result<Timestamp, CaseError> {
    let header = harness
        .header(key)
        .await?
        .ok_or_else(|| CaseError::Failed(format!("{key} does not exist")))?;
    header.expires_at.ok_or_else(|| CaseError::Failed(format!("{key} has no expiry")))
}

async fn millisecond_ttls_and_deadlines_are_exact(harness: TestStore) -> Result<(), CaseError> {
    let item =
        |key, ttl| Item { mutation: Mutation::Put { value: "v".into(), ttl }, ..put(key, "") };
    let after =
        |timestamp: Timestamp, micros: i64| Timestamp::from_micros(timestamp.as_micros() + micros);
    let deadline = after(harness.now(), 20_000_001);
    let items = vec![
        item("millis", Ttl::from_millis(1_500).ok()),
        item("dated", Some(Ttl::until(deadline))),
    ];
    let timestamp = harness.apply(items).await?.stamp;
    for (key, expiry) in [("millis", after(timestamp, 1_500_000)), ("dated", deadline)] {
        ensure_eq!(expiry_of(&harness, key).await?, expiry, "the expiry of {key}");
        harness.set_clock(just_before(expiry));
        ensure!(
            key_exists(&harness, key).await?,
            "{key} must exist one microsecond before it expires"
        );
        harness.set_clock(expiry);
        ensure!(!key_exists(&harness, key).await?, "{key} must not exist at its expiration time");
    }
    let late = harness.apply(vec![item("late", Some(Ttl::until(timestamp)))]).await?;
    let expiry = late.items.first().and_then(|item| item.header?.expires_at);
    ensure_eq!(expiry, Some(after(late.stamp, 1)), "the expiry for a deadline in the past");
    Ok(())
}

async fn key_exists_until_exactly_its_expiry(harness: TestStore) -> Result<(), CaseError> {
    for (key, size) in [("small", 10), ("large", 10_000)] {
        let done = harness.apply(vec![put_ttl(key, pattern(size), 10)]).await?;
        let expiry = expiry_of(&harness, key).await?;
        ensure_eq!(
            expiry,
            done.stamp.plus_seconds(10),
            "the TTL counts from the write's timestamp"
        );
        ensure!(key_exists(&harness, key).await?, "{key} must exist initially");
        harness.set_clock(just_before(expiry));
        ensure!(
            key_exists(&harness, key).await?,
            "{key} must exist one microsecond before it expires"
        );
        harness.set_clock(expiry);
        ensure!(!key_exists(&harness, key).await?, "{key} must not exist at its expiration time");
        harness.advance(1_000_000);
        ensure!(!key_exists(&harness, key).await?, "{key} must not exist long after it expired");
    }
    Ok(())
}

async fn every_write_treats_an_expired_key_as_missing(harness: TestStore) -> Result<(), CaseError> {
    for key in ["absent", "present", "revision", "delete", "put"] {
        harness.apply(vec![put_ttl(key, "old", 10)]).await?;
    }
    let revision =
        harness.header("revision").await?.map(|header| header.revision).unwrap_or_default();
    harness.set_clock(expiry_of(&harness, "put").await?);
    for item in [
        if_present(put("present", "new")),
        if_revision(revision, put("revision", "new")),
        if_present(delete("present")),
    ] {
        let failed = failed_conditions(harness.write(vec![item]).await?)?;
        ensure!(
            failed.len() == 1 && failed[0].current.is_none(),
            "an expired entry must not be reported as current: {failed:?}"
        );
    }
    ensure_eq!(harness.delete("delete").await?, Outcome::Unchanged, "a delete of an expired key");
    for item in [if_absent(put("absent", "new")), put("put", "new")] {
        let done = harness.apply(vec![item]).await?;
        ensure_eq!(done.items[0].kind, Kind::Created, "a put over an expired key");
        ensure_eq!(
            done.items[0].header.map(|header| (header.version, header.created_at)),
            Some((1, done.stamp)),
            "the version and creation time of the recreated key"
        );
    }
    ensure_eq!(keys(&harness.contents().await?), vec!["absent", "put"], "the final keys");
    Ok(())
}

async fn put_without_ttl_clears_the_expiry(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("key", "1", 10)]).await?;
    let header = harness.put("key", "2").await?;
    ensure_eq!((header.version, header.expires_at), (2, None), "the version and expiry");
    harness.advance(1_000);
    ensure!(
        key_exists(&harness, "key").await?,
        "the key must exist after its original expiration time"
    );
    harness.put("other", "x").await?;
    ensure_eq!(harness.header("key").await?, Some(header), "the key's header");
    Ok(())
}

async fn new_ttl_replaces_the_old_one(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("longer", "1", 10), put_ttl("shorter", "1", 100)]).await?;
    harness.advance(5);
    harness.apply(vec![put_ttl("longer", "2", 100), put_ttl("shorter", "2", 10)]).await?;
    harness.advance(20);
    ensure!(key_exists(&harness, "longer").await?, "the original TTL must no longer apply");
    ensure!(!key_exists(&harness, "shorter").await?, "the new, shorter TTL must apply");
    harness.advance(100);
    ensure!(!key_exists(&harness, "longer").await?, "the new, longer TTL must apply");
    Ok(())
}

async fn key_stays_expired_if_the_clock_moves_back(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("read", "1", 10), put_ttl("written", "1", 10)]).await?;
    harness.set_clock(expiry_of(&harness, "written").await?);
    ensure!(!key_exists(&harness, "read").await?, "the key must not exist at its expiration time");
    harness.rewind_clock(3600);
    ensure!(
        !key_exists(&harness, "read").await?,
        "reads must not find the key after the clock moved back"
    );
    let done = harness.apply(vec![if_absent(put("written", "2"))]).await?;
    ensure_eq!(
        done.items[0].kind,
        Kind::Created,
        "writes must not find the key after the clock moved back"
    );
    failed_conditions(harness.write(vec![if_present(put("read", "2"))]).await?)?;
    Ok(())
}

async fn expiry_survives_reopening(harness: TestStore) -> Result<(), CaseError> {
    harness
        .apply(vec![put_ttl("key", "1", 10), put_ttl("later", "1", 1_000), put("lasting", "1")])
        .await?;
    let (before, expiry) = (harness.contents().await?, expiry_of(&harness, "key").await?);
    let harness = harness.reopen().await?;
    ensure_eq!(harness.contents().await?, before, "the contents after reopening");
    harness.set_clock(expiry);
    ensure!(!key_exists(&harness, "key").await?, "the key must not exist at its expiration time");
    harness.put("marker", "x").await?;
    let harness = harness.reopen().await?;
    harness.rewind_clock(3600);
    // The write of the key `marker` persisted a timestamp after the expiration time, so the store
    // clock cannot be earlier than that timestamp.
    ensure!(
        !key_exists(&harness, "key").await?,
        "the key must stay expired after reopening, even though the clock moved back"
    );
    failed_conditions(harness.write(vec![if_present(put("key", "2"))]).await?)?;
    ensure_eq!(
        keys(&harness.contents().await?),
        vec!["lasting", "later", "marker"],
        "the final keys"
    );
    Ok(())
}

async fn write_timestamp_can_expire_another_key(harness: TestStore) -> Result<(), CaseError> {
    // Timestamps keep increasing while the clock is frozen, so several writes at one instant move
    // the store clock past the expiration time.
    harness.apply(vec![put_ttl("key", "1", 1)]).await?;
    harness.set_clock(just_before(expiry_of(&harness, "key").await?));
    ensure!(
        key_exists(&harness, "key").await?,
        "the key must exist one microsecond before it expires"
    );
    harness.put("other", "1").await?;
    let timestamp = harness.put("other", "2").await?.updated_at;
    let seen = harness.header("key").await?;
    if !harness.has_store_wide_order() {
        // Without a store-wide order, a key expires only when the test clock reaches its expiration
        // time, not when another key's timestamp does. Reads and writes must still agree.
        let outcome = harness.write(vec![if_present(put_ttl("key", "2", 1))]).await?;
        ensure_eq!(
            matches!(outcome, Outcome::Applied(_)),
            seen.is_some(),
            "whether a write and a read agree that the key exists: {outcome:?}"
        );
        return Err(CaseError::WeakerGuarantee(
            "a write to one key does not advance the time of another key",
        ));
    }
    ensure!(
        seen.is_none() || timestamp < expiry_or_zero(seen),
        "the key must not exist once a timestamp ({timestamp:?}) has reached its expiration time"
    );
    failed_conditions(harness.write(vec![if_present(put("key", "2"))]).await?)?;
    Ok(())
}

fn expiry_or_zero(header: Option<kvstore_types::Header>) -> Timestamp {
    header.and_then(|header| header.expires_at).unwrap_or(Timestamp::ZERO)
}

async fn recreated_key_survives_reclaiming_of_the_old_entry(
    harness: TestStore,
) -> Result<(), CaseError> {
    let names: Vec<_> = (0..50).map(|number| format!("key-{number:02}")).collect();
    let old =
        harness.apply(names.iter().map(|key| put_ttl(key, pattern(5000), 5)).collect()).await?;
    harness.advance(6);
    // Recreate half of the keys, without a TTL or with a longer one. Reclaiming the old entries
    // must not affect them.
    let again = names.iter().step_by(2).enumerate();
    let items =
        again.map(
            |(at, key)| if at % 2 == 0 { put(key, "new") } else { put_ttl(key, "new", 1_000_000) },
        );
    let new = harness.apply(items.collect()).await?;
    ensure!(
        new.revision > old.revision,
        "revision {} must be greater than {}",
        new.revision,
        old.revision
    );
    let expected = harness.contents().await?;
    ensure_eq!(
        keys(&expected),
        names.iter().step_by(2).map(String::as_str).collect::<Vec<_>>(),
        "the recreated keys"
    );
    ensure!(
        expected.iter().all(|entry| entry.header.version == 1),
        "the recreated keys must have version 1: {expected:?}"
    );
    for round in 0..100 {
        harness.advance(1);
        ensure_eq!(harness.contents().await?, expected, "the contents in round {round}");
        for key in names.iter().skip(1).step_by(2) {
            ensure_eq!(harness.get(key).await?, None, "the expired key {key} in round {round}");
        }
        ensure_eq!(
            harness.delete("key-01").await?,
            Outcome::Unchanged,
            "the delete of an expired key in round {round}"
        );
    }
    Ok(())
}

async fn concurrent_reclaiming_does_not_affect_recreated_keys(
    harness: TestStore,
) -> Result<(), CaseError> {
    harness
        .race(4, |harness, task| async move {
            let key = format!("key-{task}");
            let mut last = harness.apply(vec![put_ttl(&key, pattern(5000), 1)]).await?;
            for round in 0..60_u64 {
                harness.advance(2);
                // Wait for the key to expire. That may take a moment, because the store clock does
                // not advance while another task's write is in flight. The case's timeout bounds
                // this loop.
                while harness.get(&key).await?.is_some() {}
                let done = harness
                    .apply(vec![if_absent(put_ttl(
                        &key,
                        pattern(4000 + round as usize),
                        1_000_000,
                    ))])
                    .await?;
                ensure!(
                    done.revision > last.revision,
                    "revision {} must be greater than {}",
                    done.revision,
                    last.revision
                );
                for _ in 0..5 {
                    tokio::task::yield_now().await;
                    let entry = harness.get(&key).await?;
                    ensure_eq!(
                        entry.as_ref().map(|entry| entry.header),
                        done.items[0].header,
                        "the header of {key} in round {round}"
                    );
                    let value = entry.and_then(|entry| entry.value);
                    ensure_eq!(
                        value.as_deref(),
                        Some(&pattern(4000 + round as usize)[..]),
                        "the value of {key} in round {round}"
                    );
                }
                last = harness.apply(vec![put_ttl(&key, pattern(5000), 1)]).await?;
                ensure_eq!(
                    last.items[0].header.map(|header| header.version),
                    Some(2),
                    "the version of the second write after the key was recreated"
                );
            }
            Ok(())
        })
        .await?;
    Ok(())
}

async fn expired_large_values_leave_no_trace(harness: TestStore) -> Result<(), CaseError> {
    for round in 0..5_usize {
        harness.apply(vec![put_ttl("key", pattern(100_000 + round), 1)]).await?;
        harness.advance(2);
        ensure!(!key_exists(&harness, "key").await?, "the key must have expired in round {round}");
        if round % 2 == 0 {
            harness.put("key", pattern(3)).await?;
            ensure_eq!(
                harness.value("key").await?,
                Some(pattern(3)),
                "a small value that replaced an expired large value"
            );
            harness.delete("key").await?;
        }
    }
    ensure_eq!(harness.contents().await?, vec![], "the final contents");
    Ok(())
}
