//! Passes the outcomes of conditional writes from the sender back to the reader thread.
//!
//! Such a write does not stop the import if its condition fails or its value is rejected, because only
//! the reader knows what the key should hold. The reader takes the receipts while no batch is in flight,
//! and writes each key only once in between. A collection may take several appends for that.

use foldhash::HashMap;
use kvstore_client::{ClientError, EncodedItems};
use kvstore_types::{Key, Revision};
use parking_lot::Mutex;
use serde::Deserialize;

/// The outcome of writing one key.
#[derive(Clone, Default)]
pub(crate) struct Receipt {
    /// The revision of the last request that was applied.
    pub(crate) revision: Option<Revision>,
    /// Why the write was not completed.
    pub(crate) failure: Option<WriteFailure>,
    /// Whether something else has written the key between two appends.
    pub(crate) was_interleaved: bool,
}

#[derive(Clone)]
pub(crate) enum WriteFailure {
    ConditionFailed,
    /// The server cannot hold the value, for this reason.
    Rejected(String),
}

#[derive(Default)]
pub(crate) struct Receipts(Mutex<HashMap<Key, Receipt>>);

impl Receipts {
    pub(crate) fn take(&self) -> HashMap<Key, Receipt> {
        std::mem::take(&mut *self.0.lock())
    }

    pub(super) fn get(&self, key: &Key) -> Receipt {
        self.0.lock().get(key).cloned().unwrap_or_default()
    }

    pub(super) fn set(&self, key: Key, receipt: Receipt) {
        self.0.lock().insert(key, receipt);
    }

    /// Records the same outcome for the items with these indexes.
    pub(super) fn set_items(
        &self,
        items: &EncodedItems,
        indexes: impl IntoIterator<Item = usize>,
        receipt: &Receipt,
    ) -> Result<(), ClientError> {
        for index in indexes {
            let key = items.get(index).and_then(key_of);
            let key = key.ok_or_else(|| ClientError::BadAnswer(format!("no item {index}")))?;
            self.set(key, receipt.clone());
        }
        Ok(())
    }
}

fn key_of(item: &[u8]) -> Option<Key> {
    #[derive(Deserialize)]
    struct Item {
        key: String,
    }

    Key::new(&serde_json::from_slice::<Item>(item).ok()?.key).ok()
}
