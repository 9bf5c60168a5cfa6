//! Reads the function libraries outside a transaction.

use kvstore_structures::{FunctionLibraries, ServiceError, part_keys::LIBRARIES_KEY};
use kvstore_types::{Consistency, Projection};

use crate::Session;

impl Session<'_> {
    /// Reads all libraries. This checks no permissions, because libraries belong to no key.
    ///
    /// # Errors
    /// Fails if the store fails or the entry is corrupt.
    pub async fn function_libraries(&self) -> Result<FunctionLibraries, ServiceError> {
        let consistency = Consistency::Linearizable;
        let entry = self.store.read(&LIBRARIES_KEY, Projection::Full, consistency).await?;
        FunctionLibraries::decode(entry.and_then(|entry| entry.value).as_deref())
    }
}
