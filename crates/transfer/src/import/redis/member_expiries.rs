//! Collects the expiry times that Redis 8.12, KeyDB and Dragonfly give to the members of collections.
//!
//! KeyDB writes them after their collection, which an import has sent by then. The pass that
//! validates an RDB file therefore collects them, and the import looks them up.

use anyhow::{Context, ensure};
use foldhash::HashMap;
use kvstore_types::{CollectionKind, GroupRecord};

use super::visitor::{CollectionTrailer, RedisElement, RedisKey, RedisVisitor};
use crate::limits::REDIS_DUMP_TABLE_BYTES_MAX;

/// The approximate memory that an entry of a table takes besides its name.
const ENTRY_BYTES: usize = 96;

/// The expiry times of one collection's members, in Unix milliseconds.
pub(super) type MemberDeadlines = HashMap<Vec<u8>, i64>;

#[derive(Clone, Default)]
pub(crate) struct MemberExpiries {
    /// The collections, by database and name.
    collections: HashMap<(u64, Vec<u8>), MemberDeadlines>,
    /// The latest key, if it is a collection.
    latest: Option<(u64, Vec<u8>)>,
    bytes: usize,
}

impl MemberExpiries {
    pub(super) fn take(&mut self, key: &RedisKey) -> MemberDeadlines {
        if self.collections.is_empty() {
            return MemberDeadlines::default();
        }
        self.collections.remove(&(key.database, key.name.clone())).unwrap_or_default()
    }
}

impl RedisVisitor for MemberExpiries {
    fn string(&mut self, _: &RedisKey, _: &[u8]) -> anyhow::Result<()> {
        self.latest = None;
        Ok(())
    }

    fn begin(&mut self, key: &RedisKey, _: CollectionKind) -> anyhow::Result<()> {
        self.latest = Some((key.database, key.name.clone()));
        Ok(())
    }

    fn element(&mut self, _: RedisElement) -> anyhow::Result<()> {
        Ok(())
    }

    fn group_record(&mut self, _: GroupRecord) -> anyhow::Result<()> {
        Ok(())
    }

    fn end(&mut self, _: CollectionTrailer) -> anyhow::Result<()> {
        Ok(())
    }

    fn unsupported(&mut self, _: &RedisKey, _: &str) -> anyhow::Result<()> {
        self.latest = None;
        Ok(())
    }

    fn member_expiry(&mut self, member: Vec<u8>, deadline: i64) -> anyhow::Result<()> {
        let key = self.latest.clone().context(
            "the RDB file has the expiry time of a member without its collection; save it again",
        )?;

        self.bytes += member.len() + ENTRY_BYTES;
        if !self.collections.contains_key(&key) {
            self.bytes += key.1.len() + ENTRY_BYTES;
        }
        ensure!(
            self.bytes <= REDIS_DUMP_TABLE_BYTES_MAX,
            "the expiry times of the members in the RDB file take more than \
             {REDIS_DUMP_TABLE_BYTES_MAX} bytes; save the keys in several smaller files"
        );

        self.collections.entry(key).or_default().insert(member, deadline);
        Ok(())
    }
}
