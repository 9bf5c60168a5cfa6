//! The facts about the store that the Redis protocol reports to its clients.

use kvstore_storage::ReservedRead;
use kvstore_structures::{Permission, ServiceError, read_page};
use kvstore_types::{Consistency, Page, RangeQuery};

use crate::Session;

impl Session<'_> {
    /// Reads one page of a key range from this node's data. Unlike [`Self::read_range`], it does not
    /// present the head of a hash as a JSON object, which would need another read for each head.
    ///
    /// # Errors
    /// Fails if the memory budget is exhausted or the store fails.
    pub async fn read_stored_range(
        &self,
        query: &RangeQuery,
    ) -> Result<ReservedRead<Page>, ServiceError> {
        self.caller.check_range(Permission::Read, &query.range)?;
        Ok(read_page(&*self.store, query, Consistency::Stale).await?)
    }
}
