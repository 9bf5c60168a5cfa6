//! Clients that race with the garbage collector. Some keep renaming a collection that spans many
//! pages, and the collector must never delete those pages. Others keep creating and removing
//! collections. The collector must delete the pages of each removed collection without harming the
//! next collection under the same key.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Context as _;
use rand::RngExt as _;
use redis::{Pipeline, Value};

use super::connection::{QueueConnection, command, transaction};
use super::contents::{self, ElementPair, RedisType};
use crate::histories::random_duration;
use crate::random;

const ELEMENTS: u64 = 40;
/// A renamed collection is read after this many renames.
const RENAMES_PER_CHECK: u64 = 16;
/// The pauses leave most of the processor time to the jobs.
const RENAME_PAUSE_MS: std::ops::Range<u64> = 0..10;
const RECREATE_PAUSE_MS: std::ops::Range<u64> = 10..50;
/// A TTL that no run outlasts.
const LONG_TTL_SECONDS: u64 = 86_400;
const SHORT_TTL_MS: u64 = 30;
const RENAME_IF_EXISTS_SCRIPT: &str =
    "if redis.call('EXISTS', KEYS[1]) == 1 then redis.call('RENAME', KEYS[1], KEYS[2]) end";

/// A collection that is large enough to be paged at any page size.
pub(super) struct ChurnedCollection {
    key: String,
    kind: RedisType,
    /// Every element contains this number, so that earlier collections under the same key have
    /// different elements.
    generation: u64,
    /// Whether a write with an unknown outcome may have removed the collection or failed to create
    /// it.
    may_be_gone: bool,
}

/// Keeps renaming a collection, and setting and removing its TTL. Returns its final state.
pub(super) async fn rename(
    mut connection: QueueConnection,
    kind: RedisType,
    steps: &AtomicU64,
    stopped: &AtomicBool,
) -> anyhow::Result<Vec<ChurnedCollection>> {
    // A `RENAME` with an unknown outcome may still run after its retry has succeeded. Such a late
    // `RENAME` has no effect, because the retry has removed the source key and no name is used
    // twice.
    let name = |step: u64| format!("renamed:{}:{step}", kind.name());
    let mut collection =
        ChurnedCollection { key: name(0), kind, generation: 0, may_be_gone: false };
    connection.send::<Value>(collection.create()).await?;
    while !stopped.load(Ordering::Relaxed) {
        let step = steps.load(Ordering::Relaxed) + 1;
        let (from, to) = (name(step - 1), name(step));
        if connection.send_at_most_once::<()>(&command(("RENAME", &from, &to))).await?.is_none() {
            connection
                .send::<()>(command(("EVAL", RENAME_IF_EXISTS_SCRIPT, 2, &from, &to)))
                .await?;
        }
        collection.key = to;
        match step % RENAMES_PER_CHECK {
            0 => collection.verify(&mut connection).await?,
            1 => connection.send(command(("EXPIRE", &collection.key, LONG_TTL_SECONDS))).await?,
            8 => connection.send(command(("PERSIST", &collection.key))).await?,
            _ => {}
        }
        steps.store(step, Ordering::Relaxed);
        tokio::time::sleep(random_duration(RENAME_PAUSE_MS)).await;
    }
    Ok(vec![collection])
}

/// Keeps creating and removing collections of all types. Returns those that may still exist.
pub(super) async fn recreate(
    mut connection: QueueConnection,
    client: usize,
    steps: &AtomicU64,
    stopped: &AtomicBool,
) -> anyhow::Result<Vec<ChurnedCollection>> {
    let mut abandoned = Vec::new();
    for (generation, kind) in (0..).zip(RedisType::ALL.into_iter().cycle()) {
        if stopped.load(Ordering::Relaxed) {
            break;
        }
        // A write with an unknown outcome may still take effect, so its key is not used again.
        let key = format!("recreated:{client}:{}", abandoned.len());
        let collection = ChurnedCollection { key, kind, generation, may_be_gone: true };
        match collection.create_and_remove(&mut connection).await? {
            Some(()) => _ = steps.fetch_add(1, Ordering::Relaxed),
            None => abandoned.push(collection),
        }
    }
    Ok(abandoned)
}

impl ChurnedCollection {
    /// Checks that the collection is complete. If `may_be_gone` is set, the key may instead be
    /// missing or hold a string.
    pub(super) async fn verify_unless_gone(
        &self,
        connection: &mut QueueConnection,
    ) -> anyhow::Result<()> {
        let found: String = connection.send(command(("TYPE", &self.key))).await?;
        if self.may_be_gone && ["none", "string"].contains(&found.as_str()) {
            return Ok(());
        }
        self.verify(connection).await
    }

    async fn verify(&self, connection: &mut QueueConnection) -> anyhow::Result<()> {
        let result = contents::verify(connection, &self.key, self.kind, self.elements()).await;
        result.with_context(|| format!("the collection {} is incomplete", self.key))
    }

    /// Creates the collection, checks it, and then deletes it, overwrites it or lets it expire.
    /// Stops and returns `None` as soon as a write has an unknown outcome.
    async fn create_and_remove(
        &self,
        connection: &mut QueueConnection,
    ) -> anyhow::Result<Option<()>> {
        let key = self.key.as_str();
        if connection.send_at_most_once::<Value>(&self.create()).await?.is_none() {
            return Ok(None);
        }
        tokio::time::sleep(random_duration(RECREATE_PAUSE_MS)).await;
        self.verify(connection).await?;
        let removal = match random::rng().random_range(0..4) {
            0 => command(("DEL", key)),
            1 => command(("UNLINK", key)),
            2 => command(("SET", key, "a string")),
            _ => return self.race_with_expiry(connection).await,
        };
        connection.send_at_most_once(&removal).await
    }

    /// Sends `PERSIST` at about the time at which the collection expires. If that succeeds, the
    /// collection must stay complete.
    async fn race_with_expiry(
        &self,
        connection: &mut QueueConnection,
    ) -> anyhow::Result<Option<()>> {
        let expire = command(("PEXPIRE", &self.key, SHORT_TTL_MS));
        if connection.send_at_most_once::<()>(&expire).await?.is_none() {
            return Ok(None);
        }
        tokio::time::sleep(random_duration(0..SHORT_TTL_MS * 3 / 2)).await;
        match connection.send_at_most_once(&command(("PERSIST", &self.key))).await? {
            Some(true) => {
                tokio::time::sleep(random_duration(RECREATE_PAUSE_MS)).await;
                self.verify(connection).await?;
                connection.send_at_most_once(&command(("DEL", &self.key))).await
            }
            Some(false) => Ok(Some(())),
            None => Ok(None),
        }
    }

    /// Returns a transaction that replaces the key with this collection.
    fn create(&self) -> Pipeline {
        let additions = self.elements().into_iter().map(|pair| self.kind.add(&self.key, &pair));
        transaction([vec!["DEL".to_owned(), self.key.clone()]].into_iter().chain(additions))
    }

    fn elements(&self) -> Vec<ElementPair> {
        let element = |number: u64| {
            let padding = "x".repeat(if number.is_multiple_of(8) { 1_000 } else { 10 });
            let has_value = matches!(self.kind, RedisType::SortedSet | RedisType::Hash);
            let value = if has_value { (number % 7).to_string() } else { String::new() };
            (format!("{}:{number}:{padding}", self.generation), value)
        };
        (0..ELEMENTS).map(element).collect()
    }
}
