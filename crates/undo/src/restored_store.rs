//! Opens the data directory into which the source of an undo has been restored. The store has no
//! listener and no archiver, and it reads no server settings.

use std::{path::Path, sync::Arc};

use anyhow::anyhow;
use kvstore_embedded::{EmbeddedConfig, open_embedded};
use kvstore_service::{ResourceDemand, Service, ServiceLimits, Session};
use kvstore_storage::{OpenError, Store, SystemClock};
use kvstore_types::Consistency;

/// A temporary store with the data that an undo copies.
pub struct RestoredStore {
    store: Arc<dyn Store>,
    service: Service,
}

impl RestoredStore {
    /// Opens a data directory that was restored without its tokens.
    ///
    /// # Errors
    /// Fails if the directory is unusable or corrupt.
    pub fn open(data_dir: &Path) -> Result<Self, OpenError> {
        let config = EmbeddedConfig::new(data_dir);
        let store = open_embedded(&config, Arc::new(SystemClock::default()))?;

        // The service presents a large hash as one JSON object if the hash fits in a value. A limit
        // of zero prevents that, so the hash is copied page by page like any other collection.
        let limits = ServiceLimits { value_bytes_max: 0, ..ServiceLimits::default() };
        let service = Service::new(Arc::clone(&store), config.budget, limits);
        Ok(Self { store, service })
    }

    /// Stops the store, so that its directory can be deleted.
    pub async fn close(self) {
        // The data is temporary, so a failure to flush it does not matter.
        let _ = self.store.shutdown().await;
    }

    /// Calls `read` with a session that has full access.
    pub(crate) async fn with_session<T>(
        &self,
        read: impl AsyncFnOnce(&Session<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        // The restore dropped the tokens, so a caller without a token has full access.
        self.service.reload_tokens(Consistency::Linearizable).await;
        let token = None;
        let caller = self
            .service
            .token_cache()
            .caller(token)
            .map_err(|_| anyhow!("the restored store cannot be read"))?;

        let session = self.service.enter(&caller, ResourceDemand::Control)?;
        read(&session).await
    }
}
