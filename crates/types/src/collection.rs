//! Defines `CollectionKind`, the type of a list, set, sorted set, stream or large hash. The entry
//! under a collection's key is its *head*, and the head's media type names the kind.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::MediaType;

const MEDIA_TYPE_PREFIX: &str = "application/vnd.kvstore.";
const MEDIA_TYPE_SUFFIX: &str = "+json";

/// The type of a collection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum CollectionKind {
    /// A sequence of byte strings.
    #[serde(rename = "list")]
    List,
    /// Distinct members.
    #[serde(rename = "set")]
    Set,
    /// Distinct members, ordered by their scores.
    #[serde(rename = "zset")]
    SortedSet,
    /// Entries with fields, ordered by their IDs.
    #[serde(rename = "stream")]
    Stream,
    /// A hash that is too large for one JSON object, or that has field TTLs.
    #[serde(rename = "hash")]
    Hash,
}

impl CollectionKind {
    /// All kinds in the order of their declaration, so that `kind as usize` is a kind's index.
    const ALL: [Self; 5] = [Self::List, Self::Set, Self::SortedSet, Self::Stream, Self::Hash];

    /// Returns the name that the Redis command `TYPE` reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Hash => "hash",
        }
    }

    /// Parses a name returned by [`Self::name`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns the kind of collection whose head has this media type, if any.
    #[must_use]
    #[inline]
    pub fn of(media_type: Option<&MediaType>) -> Option<Self> {
        let name = media_type?.as_str().strip_prefix(MEDIA_TYPE_PREFIX)?;
        Self::from_name(name.strip_suffix(MEDIA_TYPE_SUFFIX)?)
    }

    /// Returns the media type of a head.
    #[must_use]
    pub fn media_type(self) -> MediaType {
        static MEDIA_TYPES: LazyLock<[Option<MediaType>; 5]> = LazyLock::new(|| {
            CollectionKind::ALL.map(|kind| {
                MediaType::new(&[MEDIA_TYPE_PREFIX, kind.name(), MEDIA_TYPE_SUFFIX].concat()).ok()
            })
        });

        // Every kind has a valid media type at its own index, so the default is never used.
        MEDIA_TYPES.get(self as usize).cloned().flatten().unwrap_or_else(MediaType::json)
    }
}
