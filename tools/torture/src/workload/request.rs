//! Sends a journaled request as a put, a delete or a batch. Also provides helpers for requests that
//! are not recorded in the journal.

use anyhow::Context as _;
use bytes::Bytes;
use kvstore_client::{BatchItem, Client, ClientError, DeleteOptions, PutOptions};
use kvstore_types::{Condition, IdempotencyKey, Key, Revision, Ttl};

use crate::journal::{JournalKeyChange, JournalOperation};

/// The contents of an acknowledgment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ack {
    /// The revision of the write, or 0 for a delete.
    pub(crate) revision: u64,
    /// For a put, whether it created the key. For a delete, whether the key existed.
    pub(crate) created_or_deleted: bool,
    pub(crate) replayed: bool,
}

/// Sends a request and returns its acknowledgment.
pub(crate) async fn send(client: &Client, op: &JournalOperation) -> Result<Ack, ClientError> {
    let idempotency = op.idempotency_key.as_deref().and_then(|name| IdempotencyKey::new(name).ok());
    let condition = op.if_match.map(|revision| Condition::Revision(Revision(revision)));
    match op.writes.as_slice() {
        [write] => {
            let key = key(&write.key)?;
            match write.change {
                JournalKeyChange::Delete => {
                    let existed =
                        client.delete(&key, &DeleteOptions { condition, idempotency }).await?;
                    Ok(Ack { revision: 0, created_or_deleted: existed, replayed: false })
                }
                JournalKeyChange::Put { .. } => {
                    let options = PutOptions {
                        ttl: ttl(write.change),
                        condition,
                        idempotency,
                        ..PutOptions::default()
                    };
                    let response =
                        client.put(&key, op.value(0).unwrap_or_default(), &options).await?;
                    Ok(Ack {
                        revision: response.entry.revision.0,
                        created_or_deleted: response.created,
                        replayed: response.replayed,
                    })
                }
            }
        }
        writes => {
            let item = |(item, write): (usize, &crate::journal::KeyWrite)| -> Result<BatchItem, ClientError> {
                let value = op.value(item).unwrap_or_default();
                Ok(BatchItem { key: key(&write.key)?, value, ttl: ttl(write.change), condition: None })
            };
            let items: Vec<BatchItem> =
                writes.iter().enumerate().map(item).collect::<Result<_, _>>()?;
            let response = client.batch(&items, idempotency.as_ref()).await?;
            Ok(Ack {
                revision: response.revision.unwrap_or_default().0,
                created_or_deleted: false,
                replayed: response.replayed,
            })
        }
    }
}

/// Writes one value without recording it in the journal.
pub(crate) async fn put(client: &Client, name: &str, value: Bytes) -> Result<(), ClientError> {
    client.put(&key(name)?, value, &PutOptions::default()).await.map(|_| ())
}

/// Writes a batch of short values without recording it in the journal.
pub(crate) async fn batch(client: &Client, names: &[String]) -> Result<(), ClientError> {
    let item = |name: &String| {
        Ok(BatchItem {
            key: key(name)?,
            value: Bytes::from_static(b"batched"),
            ttl: None,
            condition: None,
        })
    };
    let items: Vec<BatchItem> = names.iter().map(item).collect::<Result<_, ClientError>>()?;
    client.batch(&items, None).await.map(|_| ())
}

/// Reads one value.
pub(crate) async fn get(client: &Client, name: &str) -> anyhow::Result<Option<Bytes>> {
    let entry = client.get_raw(&key(name)?).await.with_context(|| format!("reading {name}"))?;
    Ok(entry.map(|entry| entry.value))
}

/// Deletes one key. Returns `false` if it did not exist.
pub(crate) async fn delete(client: &Client, name: &str) -> Result<bool, ClientError> {
    client.delete(&key(name)?, &DeleteOptions::default()).await
}

fn key(name: &str) -> Result<Key, ClientError> {
    Key::new(name).map_err(|error| {
        ClientError::BadAnswer(format!("the workload generated an invalid key: {error}"))
    })
}

fn ttl(change: JournalKeyChange) -> Option<Ttl> {
    match change {
        JournalKeyChange::Put { ttl: Some(ttl), .. } => Ttl::from_seconds(ttl.as_secs()).ok(),
        JournalKeyChange::Put { ttl: None, .. } | JournalKeyChange::Delete => None,
    }
}
