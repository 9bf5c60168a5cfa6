//! The settings of a batcher, which follow from the options of the import and from its source.

use kvstore_storage::CacheSettings;

use super::key_prefix::KeyPrefix;
use crate::import::{batch::OnInvalid, loss::Loss};

#[derive(Clone)]
pub(crate) struct BatcherSettings {
    pub(crate) on_invalid: OnInvalid,
    pub(crate) accepted_losses: Vec<Loss>,
    /// Whether any other loss ends the import. A dry run continues, to find all of them.
    pub(crate) stops_at_loss: bool,
    pub(crate) prefix: KeyPrefix,
    /// Whether the later item wins if a key occurs twice in a batch. Otherwise, the later item is
    /// invalid.
    pub(crate) last_duplicate_wins: bool,
    /// Whether to look for repeated keys.
    pub(crate) reports_repeated_keys: bool,
    /// Whether string values that contain valid JSON are stored as JSON documents.
    pub(crate) detects_documents: bool,
    /// The keys that the destination may evict.
    pub(crate) cache: Option<CacheSettings>,
}
