//! Cases of C17, C18, C34: expiry, and reclaiming that nobody sees.

use kvstore_types::{
    Consistency, Item, KeyRange, Kind, Mutation, Outcome, Projection, RangeQuery, Timestamp, Ttl,
};

use super::{
    CaseError,
    check::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, at, delete, failed_conditions, if_absent, if_present, key_of, keys, pattern,
        put, put_ttl,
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

/// Every kind of read agrees on whether the key is there.
async fn key_exists(harness: &TestStore, key: &str) -> Result<bool, CaseError> {
    let exists = harness.get(key).await?.is_some();
    let id = key_of(key)?;
    ensure_eq!(
        harness.get_many(&[key]).await?[0].is_some(),
        exists,
        "a read of many keys finds {key}"
    );
    for projection in [Projection::Header, Projection::Full] {
        ensure_eq!(
            harness.store.read(&id, projection, Consistency::Stale).await?.is_some(),
            exists,
            "{projection:?} finds {key}"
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
                "a page, {projection:?}, reverse: {reverse}, finds {key}"
            );
        }
    }
    Ok(exists)
}

async fn expiry_of(harness: &TestStore, key: &str) -> Result<Timestamp, CaseError> {
    let header = harness
        .header(key)
        .await?
        .ok_or_else(|| CaseError::Failed(format!("{key} is not there")))?;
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
        ensure!(key_exists(&harness, key).await?, "{key} is there a microsecond before its expiry");
        harness.set_clock(expiry);
        ensure!(!key_exists(&harness, key).await?, "{key} is absent at its expiry");
    }
    let late = harness.apply(vec![item("late", Some(Ttl::until(timestamp)))]).await?;
    let expiry = late.items.first().and_then(|item| item.header?.expires_at);
    ensure_eq!(expiry, Some(after(late.stamp, 1)), "the expiry of a deadline that has passed");
    Ok(())
}

async fn key_exists_until_exactly_its_expiry(harness: TestStore) -> Result<(), CaseError> {
    for (key, size) in [("small", 10), ("large", 10_000)] {
        let done = harness.apply(vec![put_ttl(key, pattern(size), 10)]).await?;
        let expiry = expiry_of(&harness, key).await?;
        ensure_eq!(expiry, done.stamp.plus_seconds(10), "the expiry counts from the stamp");
        ensure!(key_exists(&harness, key).await?, "{key} is there at first");
        harness.set_clock(just_before(expiry));
        ensure!(key_exists(&harness, key).await?, "{key} is there a microsecond before its expiry");
        harness.set_clock(expiry);
        ensure!(!key_exists(&harness, key).await?, "{key} is absent at its expiry");
        harness.advance(1_000_000);
        ensure!(!key_exists(&harness, key).await?, "{key} is absent long after");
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
        at(revision, put("revision", "new")),
        if_present(delete("present")),
    ] {
        let failed = failed_conditions(harness.write(vec![item]).await?)?;
        ensure!(
            failed.len() == 1 && failed[0].current.is_none(),
            "no expired entry is shown as current: {failed:?}"
        );
    }
    ensure_eq!(harness.delete("delete").await?, Outcome::Unchanged, "a delete of an expired key");
    for item in [if_absent(put("absent", "new")), put("put", "new")] {
        let done = harness.apply(vec![item]).await?;
        ensure_eq!(done.items[0].kind, Kind::Created, "a put over an expired key");
        ensure_eq!(
            done.items[0].header.map(|header| (header.version, header.created_at)),
            Some((1, done.stamp)),
            "a new life"
        );
    }
    ensure_eq!(keys(&harness.contents().await?), vec!["absent", "put"], "what is there in the end");
    Ok(())
}

async fn put_without_ttl_clears_the_expiry(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("key", "1", 10)]).await?;
    let header = harness.put("key", "2").await?;
    ensure_eq!((header.version, header.expires_at), (2, None), "version and expiry");
    harness.advance(1_000);
    ensure!(
        key_exists(&harness, "key").await?,
        "the key is there after the expiry that was cleared"
    );
    harness.put("other", "x").await?;
    ensure_eq!(harness.header("key").await?, Some(header), "its header");
    Ok(())
}

async fn new_ttl_replaces_the_old_one(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("longer", "1", 10), put_ttl("shorter", "1", 100)]).await?;
    harness.advance(5);
    harness.apply(vec![put_ttl("longer", "2", 100), put_ttl("shorter", "2", 10)]).await?;
    harness.advance(20);
    ensure!(key_exists(&harness, "longer").await?, "the first expiry no longer counts");
    ensure!(!key_exists(&harness, "shorter").await?, "the second expiry counts");
    harness.advance(100);
    ensure!(!key_exists(&harness, "longer").await?, "the second expiry counts");
    Ok(())
}

async fn key_stays_expired_if_the_clock_moves_back(harness: TestStore) -> Result<(), CaseError> {
    harness.apply(vec![put_ttl("read", "1", 10), put_ttl("written", "1", 10)]).await?;
    harness.set_clock(expiry_of(&harness, "written").await?);
    ensure!(!key_exists(&harness, "read").await?, "the key is absent at its expiry");
    harness.rewind_clock(3600);
    ensure!(
        !key_exists(&harness, "read").await?,
        "it stays absent to reads, though the clock went back"
    );
    let done = harness.apply(vec![if_absent(put("written", "2"))]).await?;
    ensure_eq!(
        done.items[0].kind,
        Kind::Created,
        "it stays absent to writes, though the clock went back"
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
    ensure!(!key_exists(&harness, "key").await?, "the key is absent at its expiry");
    harness.put("marker", "x").await?;
    let harness = harness.reopen().await?;
    harness.rewind_clock(3600);
    // The marker's stamp is past the expiry and was saved, so store time can't be before it.
    ensure!(
        !key_exists(&harness, "key").await?,
        "the key stays absent after reopening, though the clock went back"
    );
    failed_conditions(harness.write(vec![if_present(put("key", "2"))]).await?)?;
    ensure_eq!(
        keys(&harness.contents().await?),
        vec!["lasting", "later", "marker"],
        "what is there in the end"
    );
    Ok(())
}

async fn write_timestamp_can_expire_another_key(harness: TestStore) -> Result<(), CaseError> {
    // Stamps run ahead of a clock that stands: so many writes at one instant carry store time past the expiry.
    harness.apply(vec![put_ttl("key", "1", 1)]).await?;
    harness.set_clock(just_before(expiry_of(&harness, "key").await?));
    ensure!(key_exists(&harness, "key").await?, "the key is there a microsecond before its expiry");
    harness.put("other", "1").await?;
    let timestamp = harness.put("other", "2").await?.updated_at;
    let seen = harness.header("key").await?;
    if !harness.has_store_wide_order() {
        // There only the clock ends a life. What reads say, writes say too.
        let outcome = harness.write(vec![if_present(put_ttl("key", "2", 1))]).await?;
        ensure_eq!(
            matches!(outcome, Outcome::Applied(_)),
            seen.is_some(),
            "whether a write finds what a read finds: {outcome:?}"
        );
        return Err(CaseError::WeakerGuarantee(
            "the stamp of one key does not move the time of another",
        ));
    }
    ensure!(
        seen.is_none() || timestamp < expiry_or_zero(seen),
        "the key is absent once a stamp {timestamp:?} reached its expiry"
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
    // Half of them live again, without an expiry or with a later one; whatever reclaims the old must not touch these.
    let again = names.iter().step_by(2).enumerate();
    let items =
        again.map(
            |(at, key)| if at % 2 == 0 { put(key, "new") } else { put_ttl(key, "new", 1_000_000) },
        );
    let new = harness.apply(items.collect()).await?;
    ensure!(new.revision > old.revision, "revision {} is after {}", new.revision, old.revision);
    let expected = harness.contents().await?;
    ensure_eq!(
        keys(&expected),
        names.iter().step_by(2).map(String::as_str).collect::<Vec<_>>(),
        "the recreated keys"
    );
    ensure!(
        expected.iter().all(|entry| entry.header.version == 1),
        "their versions are 1: {expected:?}"
    );
    for round in 0..100 {
        harness.advance(1);
        ensure_eq!(harness.contents().await?, expected, "the contents at look {round}");
        for key in names.iter().skip(1).step_by(2) {
            ensure_eq!(harness.get(key).await?, None, "{key}, which expired, at look {round}");
        }
        ensure_eq!(
            harness.delete("key-01").await?,
            Outcome::Unchanged,
            "the delete of an expired key at look {round}"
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
                // Store time stands while a write of another task is under way. The case has a deadline.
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
                    "revision {} is after {}",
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
                    "the version of the second write of a life"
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
        ensure!(!key_exists(&harness, "key").await?, "the key is absent in round {round}");
        if round % 2 == 0 {
            harness.put("key", pattern(3)).await?;
            ensure_eq!(
                harness.value("key").await?,
                Some(pattern(3)),
                "a small value in place of a large one that expired"
            );
            harness.delete("key").await?;
        }
    }
    ensure_eq!(harness.contents().await?, vec![], "the contents in the end");
    Ok(())
}
