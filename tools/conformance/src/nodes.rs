//! Cases for two nodes that share the same data. Each node sees the writes that the other has
//! acknowledged, and a race between them has exactly one winner.

use std::collections::BTreeSet;

use kvstore_types::{Kind, Outcome, Revision};

use super::{
    CaseError,
    assertions::{cases, ensure, ensure_eq},
    test_store::{TestStore, applied, delete, if_absent, if_revision, put, put_ttl},
};

cases! {
    each_node_reads_the_other_nodes_writes: ["C4", "C13"],
    latest_revision_separates_the_writes_of_one_node: ["C36"],
    latest_revision_separates_the_writes_of_both_nodes: ["C36"],
    concurrent_creates_on_two_nodes_have_one_winner: ["C2", "C10"],
    counting_on_two_nodes_loses_no_update: ["C2", "C10", "C12", "C13"],
    revisions_increase_across_deletes_and_creates_on_two_nodes: ["C12", "C13"],
    retry_on_the_other_node_gets_the_original_outcome: ["C19", "C21"],
    concurrent_retries_on_two_nodes_are_applied_once: ["C19", "C21"],
    conditions_prevent_write_skew_across_two_nodes: ["C2", "C10"],
    key_expires_on_both_nodes_at_once: ["C17"],
    transfers_on_two_nodes_preserve_the_total: ["C1", "C2", "C9"],
}

async fn two_nodes(harness: TestStore) -> Result<[TestStore; 2], CaseError> {
    let other = harness.second_node().await?;
    Ok([harness, other])
}

async fn each_node_reads_the_other_nodes_writes(harness: TestStore) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    let mut last = Revision(0);
    for round in 0..60_usize {
        let (writer, reader) = (&nodes[round % 2], &nodes[(round + 1) % 2]);
        let header = writer.put("key", round.to_string()).await?;
        ensure!(header.revision > last, "revision {} must be greater than {last}", header.revision);
        last = header.revision;
        ensure_eq!(
            reader.header("key").await?,
            Some(header),
            "the header read by the other node in round {round}"
        );
        ensure_eq!(
            reader.get_many(&["key"]).await?.len(),
            1,
            "the number of results of a multi-key read"
        );
        ensure_eq!(
            reader.contents().await?.first().map(|entry| entry.header),
            Some(header),
            "the other node's page in round {round}"
        );
        if round % 5 == 4 {
            last = applied(reader.delete("key").await?)?.revision;
            ensure_eq!(writer.get("key").await?, None, "the key that the other node deleted");
        }
    }
    Ok(())
}

async fn latest_revision_separates_the_writes_of_both_nodes(
    harness: TestStore,
) -> Result<(), CaseError> {
    check_latest_revision(two_nodes(harness).await?.each_ref()).await
}

async fn latest_revision_separates_the_writes_of_one_node(
    harness: TestStore,
) -> Result<(), CaseError> {
    check_latest_revision([&harness, &harness]).await
}

async fn check_latest_revision(nodes: [&TestStore; 2]) -> Result<(), CaseError> {
    if !nodes[0].store.capabilities().revision_boundary {
        return Err(CaseError::Skipped("the store allocates revisions in blocks"));
    }

    let mut latest = Revision(0);
    for (writer, reader) in [(0, 0), (0, 1), (1, 1), (1, 0), (0, 0)] {
        let key = format!("key-{latest}");
        let written = nodes[writer].put(&key, "value").await?.revision;
        ensure!(written > latest, "a later write has revision {written}, not above {latest}");
        nodes[reader].get(&key).await?;
        latest = nodes[reader].store.latest_revision().await?;
        ensure!(written <= latest, "an earlier write has revision {written}, above {latest}");
    }
    Ok(())
}

async fn concurrent_creates_on_two_nodes_have_one_winner(
    harness: TestStore,
) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    for round in 0..30 {
        let key = format!("key-{round}");
        let outcomes = nodes[0]
            .race(8, |_, task| {
                let (node, item) =
                    (nodes[task % 2].clone(), if_absent(put(&key, task.to_string())));
                async move { node.write(vec![item]).await }
            })
            .await?;
        let winners =
            outcomes.iter().filter(|outcome| matches!(outcome, Outcome::Applied(_))).count();
        ensure_eq!(winners, 1, "the number of successful creates of {key}");
    }
    Ok(())
}

/// Increments the counter unless it is modified concurrently. Returns whether the increment was
/// applied.
async fn try_increment(node: &TestStore) -> Result<bool, CaseError> {
    let Some(entry) = node.get("count").await? else {
        return Err(CaseError::Failed("the counter is missing".into()));
    };
    let number: u64 = String::from_utf8_lossy(&entry.value.unwrap_or_default()).parse()?;
    let outcome = node
        .write(vec![if_revision(entry.header.revision, put("count", (number + 1).to_string()))])
        .await?;
    Ok(matches!(outcome, Outcome::Applied(_)))
}

async fn counting_on_two_nodes_loses_no_update(harness: TestStore) -> Result<(), CaseError> {
    const INCREMENTS_PER_TASK: u64 = 25;
    let nodes = two_nodes(harness).await?;
    nodes[0].put("count", "0").await?;
    let counted = nodes[0].race(6, |_, task| {
        let node = nodes[task % 2].clone();
        async move {
            let mut added = 0;
            while added < INCREMENTS_PER_TASK {
                added += u64::from(try_increment(&node).await?);
            }
            Ok(())
        }
    });
    counted.await?;
    for node in &nodes {
        ensure_eq!(
            node.value("count").await?,
            Some((6 * INCREMENTS_PER_TASK).to_string().into_bytes()),
            "the counter"
        );
        ensure_eq!(
            node.header("count").await?.map(|header| header.version),
            Some(6 * INCREMENTS_PER_TASK + 1),
            "the counter's version"
        );
    }
    Ok(())
}

async fn revisions_increase_across_deletes_and_creates_on_two_nodes(
    harness: TestStore,
) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    let done = nodes[0].race(6, |_, task| {
        let node = nodes[task % 2].clone();
        async move {
            let mut revisions = Vec::new();
            for round in 0..40 {
                let item = if (round + task) % 2 == 0 {
                    put("key", task.to_string())
                } else {
                    delete("key")
                };
                if let Outcome::Applied(done) = node.write(vec![item]).await? {
                    let version = done.items[0].header.map(|header| header.version);
                    ensure!(
                        done.items[0].kind != Kind::Created || version == Some(1),
                        "a newly created key has version {version:?}"
                    );
                    revisions.push(done.revision);
                }
            }
            // Each write was sent after the previous one was acknowledged.
            ensure!(
                revisions.windows(2).all(|pair| pair[0] < pair[1]),
                "the revisions of task {task} must increase: {revisions:?}"
            );
            Ok(revisions)
        }
    });
    let all: Vec<_> = done.await?.into_iter().flatten().collect();
    ensure_eq!(
        all.iter().collect::<BTreeSet<_>>().len(),
        all.len(),
        "the number of distinct revisions"
    );
    Ok(())
}

async fn retry_on_the_other_node_gets_the_original_outcome(
    harness: TestStore,
) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    for round in 0..10_usize {
        let (items, idempotency_key) =
            (vec![put(&format!("key-{round}"), "1"), delete("none")], format!("once-{round}"));
        let first = applied(
            nodes[round % 2].write_with_idempotency_key(items.clone(), &idempotency_key).await?,
        )?;
        let again = applied(
            nodes[(round + 1) % 2].write_with_idempotency_key(items, &idempotency_key).await?,
        )?;
        ensure!(again.replayed && !first.replayed, "only the retry must be marked as replayed");
        ensure_eq!(
            (again.revision, again.stamp, &again.items),
            (first.revision, first.stamp, &first.items),
            "the outcome of the retry"
        );
        // A store with shards compares only requests with the same smallest key (C20).
        let key =
            if nodes[0].store.shards().is_some() { format!("key-{round}") } else { "else".into() };
        let other = nodes[(round + 1) % 2]
            .write_with_idempotency_key(vec![put(&key, "1")], &idempotency_key)
            .await?;
        ensure_eq!(
            other,
            Outcome::IdempotencyMismatch,
            "a different request with the same idempotency key"
        );
    }
    Ok(())
}

async fn concurrent_retries_on_two_nodes_are_applied_once(
    harness: TestStore,
) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    for round in 0..20_u64 {
        let idempotency_key = format!("once-{round}");
        let outcomes = nodes[0].race(8, |_, task| {
            let (node, idempotency_key) = (nodes[task % 2].clone(), idempotency_key.clone());
            async move {
                applied(
                    node.write_with_idempotency_key(vec![put("key", "x")], &idempotency_key)
                        .await?,
                )
            }
        });
        let originals = outcomes.await?.iter().filter(|done| !done.replayed).count();
        ensure_eq!(originals, 1, "the number of writes that were not replayed in round {round}");
        ensure_eq!(
            nodes[1].header("key").await?.map(|header| header.version),
            Some(round + 1),
            "the version after round {round}"
        );
    }
    Ok(())
}

async fn conditions_prevent_write_skew_across_two_nodes(
    harness: TestStore,
) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    for round in 0..60 {
        let (left, right) = (format!("left-{round}"), format!("right-{round}"));
        // Each node creates its own key only if the other node's key is missing, so no serial order
        // allows both batches to be applied.
        let outcomes = nodes[0].race(2, |_, task| {
            let (own, other) = if task == 0 { (&left, &right) } else { (&right, &left) };
            let (node, items) =
                (nodes[task].clone(), vec![put(own, "x"), if_absent(delete(other))]);
            async move { node.write(items).await }
        });
        let winners =
            outcomes.await?.iter().filter(|outcome| matches!(outcome, Outcome::Applied(_))).count();
        ensure_eq!(winners, 1, "the number of batches applied in round {round}");
    }
    Ok(())
}

async fn key_expires_on_both_nodes_at_once(harness: TestStore) -> Result<(), CaseError> {
    let nodes = two_nodes(harness).await?;
    for round in 0..10_usize {
        nodes[round % 2].apply(vec![put_ttl("key", "1", 5)]).await?;
        ensure!(
            nodes[0].get("key").await?.is_some() && nodes[1].get("key").await?.is_some(),
            "the key must exist on both nodes in round {round}"
        );
        nodes[0].advance(6);
        for node in &nodes {
            ensure_eq!(node.get("key").await?, None, "the key after its expiry in round {round}");
            ensure_eq!(
                node.get_many(&["key"]).await?,
                vec![None],
                "a multi-key read after the expiry in round {round}"
            );
        }
        let done = nodes[(round + 1) % 2].apply(vec![if_absent(put("key", "new"))]).await?;
        ensure_eq!(done.items[0].kind, Kind::Created, "the other node's write in round {round}");
    }
    Ok(())
}

/// Transfers one unit between two accounts, unless either account is modified concurrently.
async fn transfer(node: &TestStore, from: &str, to: &str) -> Result<(), CaseError> {
    let read = node.get_many(&[from, to]).await?;
    let mut items = Vec::new();
    for (entry, change) in read.into_iter().flatten().zip([-1, 1]) {
        let balance: i64 = String::from_utf8_lossy(&entry.value.unwrap_or_default()).parse()?;
        items.push(if_revision(
            entry.header.revision,
            put(entry.key.as_str(), (balance + change).to_string()),
        ));
    }
    node.write(items).await.map(drop)
}

async fn transfers_on_two_nodes_preserve_the_total(harness: TestStore) -> Result<(), CaseError> {
    const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
    let nodes = two_nodes(harness).await?;
    nodes[0].apply(ACCOUNTS.iter().map(|key| put(key, "100")).collect()).await?;
    let done = nodes[0].race(6, |_, task| {
        let node = nodes[task % 2].clone();
        async move {
            for round in 0..30 {
                transfer(&node, ACCOUNTS[(task + round) % 4], ACCOUNTS[(task + round * 3 + 1) % 4])
                    .await?;
                let mut sum = 0;
                for entry in node.get_many(&ACCOUNTS).await?.into_iter().flatten() {
                    sum +=
                        String::from_utf8_lossy(&entry.value.unwrap_or_default()).parse::<i64>()?;
                }
                ensure!(
                    sum == 400 || !node.has_common_snapshot(),
                    "the sum of all accounts in one snapshot is {sum}"
                );
            }
            Ok(())
        }
    });
    done.await?;
    let mut sum = 0_i64;
    for key in ACCOUNTS {
        sum += String::from_utf8_lossy(&nodes[1].value(key).await?.unwrap_or_default())
            .parse::<i64>()?;
    }
    ensure_eq!(sum, 400, "the final sum of all accounts");
    nodes[0].snapshot_verdict()
}
