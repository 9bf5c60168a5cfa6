//! Opens the store that the settings select, closes it at shutdown, and releases it before it is
//! reopened.

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use kvstore_api::PeerConnectionHandler;
use kvstore_cluster::{MembershipSettings, open_cluster_with_timeout};
use kvstore_embedded::{ChangeRetention, EmbeddedConfig, open_embedded};
use kvstore_storage::{Budget, MemoryPlan, OpenError, Store, StoreError, SystemClock};
use kvstore_types::limits::ARCHIVE_HOLD_BYTES_MAX;

use super::{cluster, database};
use crate::{
    error::FatalError,
    exit::Exit,
    settings::{ServerSettings, StorageBackend},
};

/// How long to wait for in-flight requests to release the store before it is reopened.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// An open store and, for a cluster node, the handler for incoming peer connections.
pub(super) type OpenStore = (Arc<dyn Store>, Option<PeerConnectionHandler>);

pub(super) async fn open_store(
    settings: &ServerSettings,
    memory: MemoryPlan,
    budget: &Budget,
    membership: Option<MembershipSettings>,
) -> anyhow::Result<OpenStore> {
    match settings.storage {
        StorageBackend::Embedded => open_data_dir(settings, memory, budget, membership).await,
        StorageBackend::Postgres => Ok((database::open(settings, budget).await?, None)),
    }
}

async fn open_data_dir(
    settings: &ServerSettings,
    memory: MemoryPlan,
    budget: &Budget,
    membership: Option<MembershipSettings>,
) -> anyhow::Result<OpenStore> {
    let config = EmbeddedConfig {
        memory,
        budget: budget.clone(),
        min_free_space_bytes: settings.free_space_floor_mb << 20,
        change_retention: ChangeRetention {
            bytes: settings.changes_kept_mb << 20,
            age: Duration::from_secs(settings.changes_kept_hours * 3_600),
        },
        archive_retention_bytes: settings.archive.location()?.map(|_| ARCHIVE_HOLD_BYTES_MAX),
        cache: settings.eviction.cache(),
        time_limits: settings.time_limits(),
        ..EmbeddedConfig::new(&settings.data_dir)
    };

    let clock = Arc::new(SystemClock::default());
    let election_timeout = Duration::from_millis(settings.election_timeout_ms);
    let opening = tokio::task::spawn_blocking(move || -> Result<OpenStore, OpenError> {
        let Some(membership) = membership else {
            return Ok((open_embedded(&config, clock)?, None));
        };
        let (store, accept) =
            open_cluster_with_timeout(&config, clock, membership, election_timeout)?;
        Ok((store, Some(cluster::peer_connection_handler(accept))))
    });

    let opened = opening.await.context("the task that opens the store was interrupted")?;
    Ok(opened.map_err(FatalError::from)?)
}

/// Shuts the store down. Only a timeout is an error, because a failed flush loses no writes.
pub(super) async fn close(store: &dyn Store) -> Result<(), FatalError> {
    match store.shutdown().await {
        Err(error @ StoreError::Unknown(_)) => Err(FatalError::new(
            Exit::StoreFailed,
            format!(
                "timed out while closing the store: {error}; check the disk, then restart the \
                 server"
            ),
        )),
        Err(error) => {
            tracing::error!(%error, "the final flush failed; all acknowledged writes are safe in \
                the log. Check the disk with `dmesg` and `df`");
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}

/// Waits until all other references to the store are gone and then drops it, which unlocks the data
/// directory.
pub(super) async fn release(store: Arc<dyn Store>, data_dir: &std::path::Path) {
    let released = async {
        while Arc::strong_count(&store) > 1 {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }

        // Dropping the store joins its threads. The threads of a cluster node exit slightly later,
        // so poll the lock.
        let _ = tokio::task::spawn_blocking(|| drop(store)).await;
        while matches!(kvstore_embedded::identify(data_dir), Err(OpenError::InUse(_))) {
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
    };

    // If the store is still in use after the timeout, reopening it fails with an error that
    // explains why.
    let _ = tokio::time::timeout(RELEASE_TIMEOUT, released).await;
}
