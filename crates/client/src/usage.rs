//! Measures the space that keys use.

use serde::{Deserialize, Serialize};

use crate::{Client, ClientError, response::AcceptedStatus, send::RetrySafety};

/// The space that one page of keys uses.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UsagePage {
    /// The totals, which include the keys that are in no folder.
    #[serde(flatten)]
    pub totals: UsageTotals,
    /// The folders in key order. The last one may continue on the next page.
    pub folders: Vec<FolderUsage>,
    /// The ten keys with the most bytes.
    pub largest: Vec<KeyUsage>,
    /// The ten longest collections of each type, with the longest first.
    pub longest: Vec<KeyUsage>,
    /// The most recently changed lists, sorted sets and streams that have at least 100 elements or
    /// pending entries. There are up to ten of each type, with the latest change first.
    #[serde(default)]
    pub active: Vec<KeyUsage>,
    /// The cursor of the next page, or `None` on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// The number and size of some keys.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UsageTotals {
    /// The number of keys.
    pub keys: u64,
    /// The uncompressed size of the keys and their values or elements.
    pub bytes: u64,
    /// The number of keys that never expire.
    pub keys_without_ttl: u64,
}

impl std::ops::AddAssign for UsageTotals {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.keys_without_ttl += other.keys_without_ttl;
    }
}

/// The part of a folder that is on one page.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FolderUsage {
    /// The prefix of the folder's keys, including the delimiter.
    pub prefix: String,
    /// The number and size of those keys.
    #[serde(flatten)]
    pub totals: UsageTotals,
}

/// The size of one key.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyUsage {
    /// The key.
    pub key: String,
    /// `string`, `json`, `list`, `set`, `zset`, `stream` or `hash`. A small hash is `json`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// The uncompressed size of the key and its value, or its elements and consumer groups.
    pub bytes: u64,
    /// The number of elements of a collection.
    pub length: Option<u64>,
    /// The number of unacknowledged entries of a stream that has consumer groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pending: Option<u64>,
    /// The time of the last change, in UTC with six fractional digits. Only `active` has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updated_at: Option<String>,
}

impl Client {
    /// Measures one page of the readable keys with `prefix`. Without a `delimiter`, both `:` and `/`
    /// end a folder's name. `cursor` is the previous page's `next_cursor`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn usage(
        &self,
        prefix: &str,
        delimiter: Option<&str>,
        cursor: Option<&str>,
    ) -> Result<UsagePage, ClientError> {
        let mut query = vec![("prefix", prefix.to_owned())];
        if let Some(delimiter) = delimiter {
            query.push(("delimiter", delimiter.to_owned()));
        }
        if let Some(cursor) = cursor {
            query.push(("cursor", cursor.to_owned()));
        }

        let url = self.address.usage(&query);
        self.send(RetrySafety::Read, AcceptedStatus::Success, || self.http.get(&url)).await?.json()
    }
}
