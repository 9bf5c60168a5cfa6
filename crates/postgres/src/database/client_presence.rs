//! Records which nodes have Redis clients. Such a node has a row in `kv_meta`, whose value is the
//! time in microseconds at which the record ends. Unlike an entry, the row uses no revision and does
//! not appear in the change feed.
//!
//! A node's role may not delete from that table, so a new node takes over a row that has ended.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
};

use async_trait::async_trait;
use kvstore_storage::{ClientPresence, StoreError, limits::PRESENCE_SECONDS};

use super::{
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows,
};

const LIFETIME_MICROS: i64 = PRESENCE_SECONDS as i64 * 1_000_000;
/// A record that ends later than this was written before the database's clock was set back.
const REMAINING_MICROS_MAX: i64 = 2 * LIFETIME_MICROS;

pub(super) struct PresenceRows {
    pool: Arc<ConnectionPool>,
    own_name: String,
}

impl PresenceRows {
    pub(super) fn new(pool: &Arc<ConnectionPool>) -> Self {
        // The operating system seeds the hasher.
        let own_name = format!("redis_node:{:016x}", RandomState::new().hash_one(()));
        Self { pool: Arc::clone(pool), own_name }
    }
}

#[async_trait]
impl ClientPresence for PresenceRows {
    async fn announce(&self, has_clients: bool) -> Result<(), StoreError> {
        let lifetime = if has_clients { LIFETIME_MICROS } else { -LIFETIME_MICROS };
        retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Write,
            pooled.execute(
                &pooled.statements.announce_clients,
                &[&self.own_name, &REMAINING_MICROS_MAX, &lifetime],
            ),
        ))?;
        Ok(())
    }

    async fn has_other_nodes(&self) -> Result<bool, StoreError> {
        let row = retried!(self.pool, pooled => pooled.query_one(
            &pooled.statements.has_other_clients,
            &[&self.own_name, &REMAINING_MICROS_MAX],
        ))?;
        rows::column(&row, 0)
    }
}
