//! Collects the names of the keys that change on a Redis server, with `CLIENT TRACKING` in broadcast mode.
//! That needs Redis 6 and only the ACL category `@connection`.
//!
//! Tracking has a connection of its own, which is read in the background. Redis would otherwise buffer the
//! names while the import waits for kvstore.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use foldhash::HashSet;
use kvstore_types::glob;
use parking_lot::Mutex;
use redis::{PushInfo, PushKind, Value, aio::SendError, cmd, pipe};

use super::connection::{RedisConnection, RedisLogin};
use crate::limits::{REDIS_CHANGED_NAME_OVERHEAD_BYTES, REDIS_CHANGED_NAMES_BYTES_MAX};

/// What tracking has reported. A name may belong to any database, and its key may only have expired.
#[derive(Default)]
pub(super) struct ReportedChanges {
    pub(super) names: HashSet<Vec<u8>>,
    name_bytes: usize,
    /// Whether a database was flushed.
    pub(super) has_flush: bool,
    /// Whether names were dropped because there were too many.
    pub(super) has_overflow: bool,
}

impl ReportedChanges {
    fn add(&mut self, push: PushInfo, pattern: Option<&str>) {
        if push.kind != PushKind::Invalidate {
            return;
        }
        let Some(Value::Array(names)) = push.data.into_iter().next() else {
            self.has_flush = true;
            return;
        };

        for name in names {
            if let Value::BulkString(name) = name
                && pattern.is_none_or(|pattern| glob::matches(pattern.as_bytes(), &name))
            {
                self.add_name(name);
            }
        }
    }

    fn add_name(&mut self, name: Vec<u8>) {
        let bytes = name.len() + REDIS_CHANGED_NAME_OVERHEAD_BYTES;
        if self.name_bytes > REDIS_CHANGED_NAMES_BYTES_MAX {
            self.has_overflow = true;
        } else if self.names.insert(name) {
            self.name_bytes += bytes;
        }
    }
}

pub(super) struct ChangeTracker {
    connection: RedisConnection,
    changes: Arc<Mutex<ReportedChanges>>,
}

impl ChangeTracker {
    /// Starts tracking the names that match `pattern`.
    pub(super) fn start(login: &RedisLogin, pattern: Option<String>) -> anyhow::Result<Self> {
        let changes = Arc::<Mutex<ReportedChanges>>::default();
        let collected = Arc::clone(&changes);
        let collect = move |push| -> Result<(), SendError> {
            collected.lock().add(push, pattern.as_deref());
            Ok(())
        };

        let mut connection = RedisConnection::open(login, Some(Arc::new(collect)))?;
        let tracking = connection.run::<Value>(cmd("CLIENT").arg(&["TRACKING", "ON", "BCAST"]))?;
        tracking.map_err(|error| anyhow!("{}", error.trim_end()))?;
        Ok(Self { connection, changes })
    }

    /// Returns the changes since the last call, including every write that has been acknowledged.
    ///
    /// # Errors
    /// Fails if the connection was lost, because changes may then have been missed.
    pub(super) fn take(&mut self) -> anyhow::Result<ReportedChanges> {
        // Redis sends the names after the replies of the same turn of its event loop, so only the second
        // reply follows the names of a write that has just been acknowledged.
        for _ in 0..2 {
            // A rejected PING is a reply as well.
            self.connection.exchange(pipe().cmd("PING")).context("tracking has ended")?;
        }
        Ok(std::mem::take(&mut *self.changes.lock()))
    }
}
