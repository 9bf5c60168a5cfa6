//! Records which nodes have a [`NodeRole`]. Such a node has a row in `kv_meta`, whose value is the time
//! in microseconds at which the record ends. Unlike an entry, the row uses no revision and does not
//! appear in the change feed.
//!
//! A row is named `ROLE:ID:PID`, with the process of the connection that wrote it. Version 0.3.0 omits
//! that part, and counts any row that begins with its prefix.
//!
//! A node's database role may not delete from that table, so a new node takes over a row that has ended.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use kvstore_storage::{NodePresence, NodeRole, PresentNode, StoreError, limits::PRESENCE_SECONDS};

use super::{
    pool::{ConnectionPool, pooling_mode::TransactionKind, retried},
    rows,
};

const LIFETIME_MICROS: i64 = PRESENCE_SECONDS as i64 * 1_000_000;
/// A record that ends later than this was written before the database's clock was set back.
const REMAINING_MICROS_MAX: i64 = 2 * LIFETIME_MICROS;

pub(super) struct PresenceRows {
    pool: Arc<ConnectionPool>,
    own_id: u64,
}

impl PresenceRows {
    pub(super) fn new(pool: &Arc<ConnectionPool>) -> Self {
        // The operating system seeds the hasher.
        Self { pool: Arc::clone(pool), own_id: RandomState::new().hash_one(()) }
    }

    /// Returns the name of this node's row without the PID.
    fn own_name(&self, role: NodeRole) -> String {
        format!("{}{:016x}:", name_prefix(role), self.own_id)
    }
}

#[async_trait]
impl NodePresence for PresenceRows {
    fn own_id(&self) -> u64 {
        self.own_id
    }

    async fn announce(&self, role: NodeRole, has_role: bool) -> Result<(), StoreError> {
        let name = self.own_name(role);
        let prefix = name_prefix(role);
        let lifetime = if has_role { LIFETIME_MICROS } else { -LIFETIME_MICROS };

        retried!(self.pool, pooled => pooled.with_session_settings(
            TransactionKind::Write,
            pooled.execute(
                &pooled.statements.announce_node,
                &[&name, &REMAINING_MICROS_MAX, &lifetime, &prefix],
            ),
        ))?;
        Ok(())
    }

    async fn other_nodes(&self, role: NodeRole) -> Result<Vec<PresentNode>, StoreError> {
        let name = self.own_name(role);
        let prefix = name_prefix(role);
        let row = retried!(self.pool, pooled => pooled.query_one(
            &pooled.statements.other_nodes,
            &[&name, &REMAINING_MICROS_MAX, &prefix, &LIFETIME_MICROS],
        ))?;

        let names: Vec<&str> = rows::column(&row, 0)?;
        let silences: Vec<i64> = rows::column(&row, 1)?;
        let disconnected: Vec<bool> = rows::column(&row, 2)?;
        let nodes = names.into_iter().zip(silences).zip(disconnected).map(
            |((name, micros), is_disconnected)| PresentNode {
                id: id_in(name, prefix),
                silence: Duration::from_micros(micros.max(0).cast_unsigned()),
                is_disconnected,
            },
        );
        Ok(nodes.collect())
    }
}

const fn name_prefix(role: NodeRole) -> &'static str {
    match role {
        NodeRole::RedisClients => "redis_node:",
        NodeRole::Cache => "cache_node:",
    }
}

fn id_in(name: &str, prefix: &str) -> Option<u64> {
    let (id, _pid) = name.strip_prefix(prefix)?.split_once(':')?;
    u64::from_str_radix(id, 16).ok()
}
