//! The options of `CLIENT TRACKING`, which are part of a connection's settings.

use std::sync::Arc;

use bytes::Bytes;
use kvstore_structures::CommitRevisions;

use crate::node::client_activity::ClientActivity;

/// The channel to which a RESP2 connection subscribes in order to receive invalidations.
pub(crate) const INVALIDATION_CHANNEL: &str = "__redis__:invalidate";

#[derive(Debug)]
pub(crate) struct TrackingOptions {
    pub(crate) mode: TrackingMode,
    /// Whether the connection's own writes cause no invalidation (`NOLOOP`).
    pub(crate) skips_own_writes: bool,
    /// With `NOLOOP`, this collects the revisions of the current run's writes.
    pub(crate) own_commits: CommitRevisions,
    pub(crate) redirect: Option<Redirect>,
}

/// Selects the keys whose changes are reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// All keys that the connection reads.
    AllReads,
    /// The keys that it reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that it reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with certain prefixes, whether or not the connection has read them (`BCAST`).
    Broadcast(Prefixes),
}

/// The connection that receives the invalidations of another one.
#[derive(Debug, Clone)]
pub(crate) struct Redirect {
    pub(crate) id: u64,
    pub(crate) activity: Arc<ClientActivity>,
}

/// Sorted prefixes, none of which starts with another.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Prefixes(Vec<Bytes>);

impl TrackingOptions {
    /// Returns the prefixes of the broadcast mode, or `None` in any other mode.
    pub(crate) const fn prefixes(&self) -> Option<&Prefixes> {
        match &self.mode {
            TrackingMode::Broadcast(prefixes) => Some(prefixes),
            TrackingMode::AllReads | TrackingMode::OptIn | TrackingMode::OptOut => None,
        }
    }
}

impl Prefixes {
    pub(crate) fn as_slice(&self) -> &[Bytes] {
        &self.0
    }

    /// Returns the prefix with which a name starts.
    pub(crate) fn matching(&self, name: &[u8]) -> Option<&Bytes> {
        let not_after_name = self.0.partition_point(|prefix| **prefix <= *name);
        let candidate = self.0.get(not_after_name.checked_sub(1)?)?;
        name.starts_with(candidate).then_some(candidate)
    }

    /// Returns a prefix that shares keys with this one.
    pub(crate) fn overlapping(&self, prefix: &[u8]) -> Option<&Bytes> {
        self.0.iter().find(|other| overlap(other, prefix))
    }

    /// Adds a prefix for which [`Self::overlapping`] has found nothing.
    pub(crate) fn insert(&mut self, prefix: &[u8]) {
        if let Err(position) = self.0.binary_search_by(|other| (**other).cmp(prefix)) {
            self.0.insert(position, Bytes::copy_from_slice(prefix));
        }
    }
}

/// Returns whether some name starts with both prefixes.
pub(crate) fn overlap(first: &[u8], second: &[u8]) -> bool {
    first.starts_with(second) || second.starts_with(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_matches_only_the_prefix_with_which_it_starts() {
        let mut prefixes = Prefixes::default();
        for prefix in ["c", "ab", "b:", "ab"] {
            prefixes.insert(prefix.as_bytes());
        }
        assert_eq!(prefixes.as_slice(), ["ab", "b:", "c"]);

        for (name, expected) in [
            ("", None),
            ("a", None),
            ("ab", Some("ab")),
            ("abz", Some("ab")),
            ("ac", None),
            ("b:1", Some("b:")),
            ("czz", Some("c")),
            ("d", None),
        ] {
            let found = prefixes.matching(name.as_bytes()).map(|prefix| &**prefix);
            assert_eq!(found, expected.map(str::as_bytes), "{name:?}");
        }
    }
}
