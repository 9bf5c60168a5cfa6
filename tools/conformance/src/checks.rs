//! Cases for C28 and C29: media types, check-only items, and updates that preserve the expiration.

use kvstore_types::{
    Condition, Consistency, Item, ItemOutcome, Kind, MediaType, Mutation, Outcome, Projection,
    Value,
};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{
        TestStore, applied, delete, failed_conditions, if_absent, if_present, if_revision, key_of,
        pattern, put, put_ttl,
    },
};

cases! {
    media_type_is_returned_with_its_value: ["C28"],
    check_passes_or_rejects_its_batch: ["C11", "C29"],
    check_does_not_modify_its_key: ["C12", "C13", "C29"],
    checks_prevent_write_skew: ["C2", "C29"],
    checks_prevent_write_skew_across_two_nodes: ["C2", "C29"],
    update_preserves_the_expiry: ["C17"],
}

fn check(key: &str) -> Item {
    Item { mutation: Mutation::Check, ..delete(key) }
}

fn typed(value: Vec<u8>, media_type: Option<&str>) -> Result<Value, CaseError> {
    Ok(Value::from_stored(value.into(), media_type.map(MediaType::new).transpose()?))
}

async fn media_type_is_returned_with_its_value(harness: TestStore) -> Result<(), CaseError> {
    let long = format!("a/{}", "b".repeat(253));
    let types = [Some("image/png"), None, Some("application/json"), Some(&*long), None];
    // Use sizes below and above the limit for inline values.
    for (round, size) in [2, 5_000, 0, 70_000].into_iter().enumerate() {
        for media_type in types {
            let value = typed(pattern(size), media_type)?;
            harness
                .apply(vec![Item {
                    mutation: Mutation::Put { value: value.clone(), ttl: None },
                    ..put("key", "")
                }])
                .await?;
            let description = format!("{media_type:?} of {size} bytes in round {round}");
            for attempt in 0..2 {
                let entry = harness
                    .get("key")
                    .await?
                    .ok_or_else(|| CaseError::Failed("the key is missing".into()))?;
                ensure_eq!(
                    (entry.value, &entry.media_type),
                    (Some(value.bytes.clone()), &value.media_type),
                    "read {attempt} of {description}"
                );
            }
            let many = harness.get_many(&["key"]).await?.into_iter().flatten().next();
            ensure_eq!(
                many.and_then(|entry| entry.media_type),
                value.media_type.clone(),
                "a multi-key read, {description}"
            );
            ensure_eq!(
                harness.contents().await?.first().and_then(|entry| entry.media_type.clone()),
                value.media_type.clone(),
                "a page, {description}"
            );
            let header = harness
                .store
                .read(&key_of("key")?, Projection::Header, Consistency::Linearizable)
                .await?;
            ensure_eq!(
                header.and_then(|entry| entry.media_type),
                value.media_type.clone(),
                "a header-only read, {description}"
            );
        }
    }
    let value = typed(b"1".to_vec(), Some("a/b"))?;
    harness
        .apply(vec![Item { mutation: Mutation::Put { value, ttl: None }, ..put("kept", "") }])
        .await?;
    if let Some(harness) = harness.reopen_if_persistent().await? {
        let kept = harness.get("kept").await?.and_then(|entry| entry.media_type);
        ensure_eq!(
            kept.as_ref().map(MediaType::as_str),
            Some("a/b"),
            "the media type after reopening"
        );
    }
    Ok(())
}

async fn check_passes_or_rejects_its_batch(harness: TestStore) -> Result<(), CaseError> {
    let existing = harness.put("there", "1").await?;
    let checked = ItemOutcome { kind: Kind::Checked, header: None };
    let passing_checks = [
        if_revision(existing.revision, check("there")),
        if_present(check("there")),
        if_absent(check("none")),
    ];
    for (number, item) in passing_checks.into_iter().enumerate() {
        let name = format!("new-{number}");
        ensure_eq!(
            applied(harness.write(vec![item.clone(), put(&name, "1")]).await?)?.items[0],
            checked,
            "check {number}"
        );
        ensure_eq!(
            harness.write(vec![item]).await?,
            Outcome::Unchanged,
            "a batch with only check {number}"
        );
        ensure!(
            harness.get(&name).await?.is_some(),
            "the put in the batch with check {number} must be stored"
        );
    }
    let before = harness.contents().await?;
    for (number, item) in
        [if_absent(check("there")), if_present(check("none"))].into_iter().enumerate()
    {
        let failed = failed_conditions(harness.write(vec![put("beside", "1"), item]).await?)?;
        ensure_eq!(
            failed.first().map(|failed| failed.index),
            Some(1),
            "the index of failed check {number}"
        );
    }
    ensure_eq!(harness.contents().await?, before, "the contents after failed checks");
    Ok(())
}

async fn check_does_not_modify_its_key(harness: TestStore) -> Result<(), CaseError> {
    let typed = Mutation::Put {
        value: typed(pattern(9_000), Some("a/b"))?,
        ttl: kvstore_types::Ttl::from_seconds(1_000).ok(),
    };
    harness.apply(vec![Item { mutation: typed, ..put("key", "") }]).await?;
    let before = harness.get("key").await?;
    for round in 0..5 {
        harness.apply(vec![if_present(check("key")), put("other", round.to_string())]).await?;
        ensure_eq!(harness.get("key").await?, before, "the key after check {round}");
        ensure_eq!(
            harness.get_many(&["key"]).await?,
            vec![before.clone()],
            "a multi-key read after check {round}"
        );
    }
    // A check must not overwrite other writes to the same key in its commit group.
    harness
        .race(8, |harness, task| async move {
            let items = if task % 2 == 0 {
                vec![if_present(check("key")), put(&format!("by-{task}"), "1")]
            } else {
                vec![put("key", "new")]
            };
            harness.apply(items).await
        })
        .await?;
    ensure_eq!(
        harness.value("key").await?,
        Some(b"new".to_vec()),
        "the value after concurrent checks and writes"
    );
    Ok(())
}

async fn checks_prevent_write_skew(harness: TestStore) -> Result<(), CaseError> {
    check_no_write_skew([&harness, &harness]).await
}

async fn checks_prevent_write_skew_across_two_nodes(harness: TestStore) -> Result<(), CaseError> {
    let other = harness.second_node().await?;
    check_no_write_skew([&harness, &other]).await
}

/// Tests for write skew. Each batch modifies the key that the other one checks.
async fn check_no_write_skew(nodes: [&TestStore; 2]) -> Result<(), CaseError> {
    for round in 0..50 {
        let keys = [format!("x{round}"), format!("y{round}")];
        let done = nodes[0].apply(vec![put(&keys[0], "0"), put(&keys[1], "0")]).await?;
        let outcomes = nodes[0]
            .race(2, |_, task| {
                let (node, items) = (
                    nodes[task].clone(),
                    vec![if_revision(done.revision, check(&keys[task])), put(&keys[1 - task], "1")],
                );
                async move { node.write(items).await }
            })
            .await?;
        let winners =
            outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Applied(_))).count();
        ensure_eq!(winners, 1, "the number of batches applied in round {round}");
    }
    Ok(())
}

async fn update_preserves_the_expiry(harness: TestStore) -> Result<(), CaseError> {
    let update = |key: &str| Item {
        mutation: Mutation::Update { value: "2".into() },
        condition: Some(Condition::Present),
        ..delete(key)
    };
    for (name, item) in
        [("expiring", put_ttl("expiring", "1", 100)), ("lasting", put("lasting", "1"))]
    {
        let before = harness.apply(vec![item]).await?.items[0].header;
        harness.advance(10);
        let after = applied(harness.write_with_idempotency_key(vec![update(name)], name).await?)?;
        let expiry =
            |header: Option<kvstore_types::Header>| header.and_then(|header| header.expires_at);
        ensure_eq!(
            expiry(after.items[0].header),
            expiry(before),
            "the expiry of the {name} key after an update"
        );
        ensure_eq!(harness.header(name).await?, after.items[0].header, "the stored header");
        let retry = applied(harness.write_with_idempotency_key(vec![update(name)], name).await?)?;
        ensure!(
            retry.replayed && retry.items == after.items,
            "the retry of an update must be replayed: {retry:?}"
        );
    }
    Ok(())
}
