//! Keeps a node's map current, and holds a lease for it whenever Citus changes nothing (`mod.rs`).

use std::{
    convert::Infallible,
    sync::Arc,
    time::{Duration, Instant},
};

use kvstore_storage::{StoreState, job_health};
use tokio::{sync::watch, time::sleep};

use super::{lease_session::LeaseSession, map::ShardMap, shards::Routes};
use crate::database::{
    errors::connect::SchemaError,
    lease::Lease,
    limits::{LEASE_DRAIN_MS_MAX, LEASE_DRAIN_POLL_MS, LEASE_RENEW_MS, SHARD_MAP_RELOAD_MS},
};

const JOB: &str = "send requests directly to the Citus workers";
const RELOAD_INTERVAL: Duration = Duration::from_millis(SHARD_MAP_RELOAD_MS);

/// The result of the latest attempt to load a map, if there has been one.
pub(super) type LoadResult = Option<Result<(), SchemaError>>;

pub(super) struct MapKeeper {
    pub(super) routes: Arc<Routes>,
    pub(super) loaded: watch::Sender<LoadResult>,
}

impl MapKeeper {
    pub(super) async fn run(self) {
        let mut was_leased = false;
        loop {
            let session = LeaseSession::open(&self.routes.context.config).await;
            let is_unreachable = matches!(session, Err(SchemaError::Transient(_)));
            was_leased &= is_unreachable;
            self.routes.is_coordinator_lost.send_replace(was_leased);

            let Err(error) = match session {
                Ok(session) => self.use_session(&session).await,
                Err(error) => Err(error),
            };

            // If the session has failed during a lease, reads are waiting for the next attempt.
            if self.routes.set_lease(None) {
                was_leased = true;
                continue;
            }

            // An outage is already reported with its cause.
            if self.routes.context.main_pool.availability().state() == StoreState::Ready {
                job_health::record_failure(JOB, &error);
            }
            self.loaded.send_replace(Some(Err(error)));
            sleep(RELOAD_INTERVAL).await;
        }
    }

    async fn use_session(&self, session: &LeaseSession) -> Result<Infallible, SchemaError> {
        loop {
            let map = session.load_map().await?;
            self.routes.set_map(&map).map_err(SchemaError::CannotRoute)?;
            job_health::record(JOB, &map.doubt.as_ref().map_or(Ok(()), Err));

            let lease = if map.doubt.is_none() { session.acquire(&map).await? } else { None };
            self.routes.set_lease(lease.as_ref());
            self.loaded.send_replace(Some(Ok(())));

            if let Some(lease) = lease {
                hold(session, &lease, &map).await?;
                self.routes.set_lease(None);
                wait_for_writes(session, &lease).await?;
                session.release(&lease).await?;
            }
            sleep(RELOAD_INTERVAL).await;
        }
    }
}

/// Renews the lease until another session needs its locks, or until the map has changed in a way that
/// needs none of them, as it does when a clone is added.
async fn hold(session: &LeaseSession, lease: &Lease, map: &ShardMap) -> Result<(), SchemaError> {
    loop {
        for _ in 0..SHARD_MAP_RELOAD_MS / LEASE_RENEW_MS {
            sleep(Duration::from_millis(LEASE_RENEW_MS)).await;
            if session.renew(lease).await? {
                return Ok(());
            }
        }

        match session.load_map().await {
            Ok(current) if current == *map => {}
            // The next round reports this error, after the writes have finished.
            Ok(_) | Err(SchemaError::CannotRoute(_)) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

/// The wait is limited, because a worker that hangs must not block its own failover. The writes that
/// are still running then get an unknown outcome.
async fn wait_for_writes(session: &LeaseSession, lease: &Arc<Lease>) -> Result<(), SchemaError> {
    let deadline = Instant::now() + Duration::from_millis(LEASE_DRAIN_MS_MAX);
    while Arc::strong_count(lease) > 1 && Instant::now() < deadline {
        sleep(Duration::from_millis(LEASE_DRAIN_POLL_MS)).await;
        session.renew(lease).await?;
    }
    Ok(())
}
