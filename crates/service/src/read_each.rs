//! Read the values of a pipeline's keys, without copies where the entry cache has them.

use kvstore_storage::ValueVisitor;
use kvstore_types::{Consistency, Key, limits::READ_KEYS_MAX};

use crate::{Permission, ServiceError, Session};

impl Session<'_> {
    /// Shows the values of keys in their order, until `show` says `false`. It may end early, after one key at least.
    ///
    /// # Errors
    /// The first key that was not shown may not be read, or the store failed.
    pub async fn read_each(
        &self,
        keys: &[&str],
        consistency: Consistency,
        visit: &mut ValueVisitor<'_>,
    ) -> Result<(), ServiceError> {
        let permitted = keys
            .iter()
            .take(READ_KEYS_MAX)
            .take_while(|key| !key.is_empty() && self.caller.may_read_str(key))
            .count();
        if permitted == 0 {
            keys.iter()
                .take(1)
                .filter_map(|key| Key::new(key).ok())
                .try_for_each(|key| self.caller.check_key(Permission::Read, &key))?;
            visit(None);
            return Ok(());
        }
        Ok(self
            .store
            .read_each(keys.get(..permitted).unwrap_or_default(), consistency, visit)
            .await?)
    }
}
