//! Decides which requests may share a batch. A batch that spans shards is much slower, and fails if
//! any of them does, so unrelated requests must not form one.

use std::collections::BTreeMap;

use kvstore_types::{Key, WriteBatch};

use crate::Store;

pub trait Shards: Send + Sync {
    /// Returns a number that identifies the shard of a key. This is cheap.
    fn shard_of(&self, key: &Key) -> u64;
}

/// The shards that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The request has no keys, or the store has no shards.
    Any,
    Shard(u64),
    SeveralShards,
}

impl Destination {
    /// Returns the destination of two requests together.
    fn with(self, other: Self) -> Self {
        match (self, other) {
            (Self::Any, only) | (only, Self::Any) => only,
            _ if self == other => self,
            _ => Self::SeveralShards,
        }
    }
}

/// None of these looks at a key unless the store has shards.
impl dyn Store {
    /// Returns where a request for these keys goes.
    pub fn destination_of<'a>(&self, keys: impl IntoIterator<Item = &'a Key>) -> Destination {
        let Some(shards) = self.shards() else { return Destination::Any };
        let each = keys.into_iter().map(|key| Destination::Shard(shards.shard_of(key)));
        each.fold(Destination::Any, Destination::with)
    }

    pub fn spans_shards(&self, batch: &WriteBatch) -> bool {
        self.destination_of(batch.items().iter().map(|item| &item.key))
            == Destination::SeveralShards
    }

    /// Returns the index of the request with which a batch of these requests begins to span shards.
    pub fn first_to_span_shards(
        &self,
        mut requests: impl Iterator<Item = Vec<Key>>,
    ) -> Option<usize> {
        self.shards()?;
        let mut destination = Destination::Any;
        requests.position(|keys| {
            destination = destination.with(self.destination_of(&keys));
            destination == Destination::SeveralShards
        })
    }

    /// Divides unrelated requests into lists that may share a batch, and passes each list to `visit`.
    pub fn partition<T>(
        &self,
        requests: Vec<T>,
        destination_of: impl Fn(&T) -> Destination,
        mut visit: impl FnMut(Vec<T>),
    ) {
        if self.shards().is_none() {
            return visit(requests);
        }

        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for request in requests {
            match destination_of(&request) {
                Destination::Shard(shard) => by_shard.entry(shard).or_default().push(request),
                // A request that names no keys may turn out to need any shard.
                Destination::Any | Destination::SeveralShards => visit(vec![request]),
            }
        }
        by_shard.into_values().for_each(visit);
    }
}
