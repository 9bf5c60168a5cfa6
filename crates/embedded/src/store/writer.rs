//! The write path, which consists of the [`Committer`], the [`StoreClock`], the expiry [`sweeper`]
//! and the [`watchdog`]. They start and stop together. On a standalone node they live as long as the
//! store, and in a cluster they live as long as the node is the leader.
//!
//! Before a write is queued for the committer, it passes the [`BulkGate`] and has its headers
//! prefetched. A small write passes the gate without a permit.

use std::{sync::Arc, time::Duration};

use kvstore_storage::{RejectionReason, SpaceClass, StoreError};
use kvstore_types::{Outcome, RestoreBatch, RestoreOutcome, WriteBatch};

use crate::{
    commit::{
        bulk_gate::{BulkGate, permit::BulkPermit},
        committer::Committer,
    },
    disk::free_space::WriteAvailability,
    engine::{Engine, PreparedWrite},
    expiry::{clock_discipline::ClockDiscipline, store_clock::StoreClock, sweeper},
    store::{reads::EngineReader, watchdog},
    util::stop_signal::StoppableThread,
};

pub struct EngineWriter<E: Engine> {
    engine: Arc<E>,
    pub committer: Arc<Committer>,
    pub time: Arc<StoreClock>,
    bulk_gate: BulkGate,
    expiry_sweeper: StoppableThread,
    watchdog: StoppableThread,
}

impl<E: Engine> EngineWriter<E> {
    /// Starts the committer and, if `reclaim_interval` is set, the expiry sweeper. A cluster passes
    /// no `discipline`, because it corrects its clock separately.
    pub fn start(
        engine: &Arc<E>,
        time: StoreClock,
        discipline: Option<ClockDiscipline>,
        reclaim_interval: Option<Duration>,
    ) -> std::io::Result<Self> {
        let time = Arc::new(time);
        let committer = Arc::new(Committer::start(Arc::clone(engine), Arc::clone(&time))?);
        let expiry_sweeper =
            sweeper::start(engine, &committer, &time, discipline, reclaim_interval)?;
        let watchdog = watchdog::start(engine, &committer)?;
        let bulk_gate = BulkGate::new(engine.time_limits().queue_wait);

        Ok(Self {
            engine: Arc::clone(engine),
            committer,
            time,
            bulk_gate,
            expiry_sweeper,
            watchdog,
        })
    }

    pub async fn write(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
        reads: &EngineReader<E>,
    ) -> Result<Outcome, StoreError> {
        self.check_writable(class)?;

        // Give up as soon as the committer closes. A cluster node that becomes the leader again
        // cannot start its next writer while a write is still waiting in this writer.
        let (prepared, permit) = tokio::select! {
            biased;
            result = self.prepare(batch, class, reads) => result?,
            error = self.committer.closed() => return Err(error),
        };
        self.committer.submit(prepared, permit).await
    }

    /// Does the slow steps that must not run on the committer: waits for a permit if the write is
    /// large, prefetches the headers, and waits while the engine is behind.
    async fn prepare(
        &self,
        batch: Arc<WriteBatch>,
        class: SpaceClass,
        reads: &EngineReader<E>,
    ) -> Result<(PreparedWrite, Option<Box<BulkPermit>>), StoreError> {
        // The size of a patch is unknown until the stored value has been read, so a batch with
        // patches passes the gate after the prefetch. Any other batch passes it first.
        let has_patches = batch.patches().next().is_some();
        let mut permit = None;
        if !has_patches {
            permit = self.bulk_gate.enter(&batch, batch.weight()).await?;
        }

        let headers = match &permit {
            Some(permit) => Box::pin(permit.await_prefetch(reads.prefetch(&batch))).await?,
            None => reads.prefetch(&batch).await?,
        };
        let prepared = PreparedWrite { batch, headers: Some(headers), class };
        if has_patches {
            permit = self.bulk_gate.enter(&prepared.batch, prepared.weight()).await?;
        }

        if let Some(permit) = &permit {
            Box::pin(permit.throttle(|bytes| self.engine.write_pressure(bytes))).await;
        }
        Ok((prepared, permit))
    }

    pub async fn restore(&self, batch: Arc<RestoreBatch>) -> Result<RestoreOutcome, StoreError> {
        self.check_writable(SpaceClass::Ordinary)?;
        self.committer.submit_restore(batch).await
    }

    fn check_writable(&self, class: SpaceClass) -> Result<(), StoreError> {
        if self.committer.progress().is_stalled() {
            return Err(RejectionReason::WriteStalled.into());
        }

        match self.engine.write_availability() {
            WriteAvailability::Available => Ok(()),
            // The other classes may use some of the remaining space, for example to delete data.
            WriteAvailability::Low(_) if class != SpaceClass::Ordinary => Ok(()),
            WriteAvailability::Low(shortage) | WriteAvailability::Full(shortage) => {
                Err(shortage.into())
            }
            WriteAvailability::Corrupt => Err(RejectionReason::DataDamaged.into()),
        }
    }

    /// Finishes the queued writes and rejects new ones.
    ///
    /// # Errors
    /// Fails if a write does not finish in time.
    pub async fn stop(&self) -> Result<(), StoreError> {
        // Stop the committer first, because the expiry sweeper may be waiting for a stalled write.
        self.committer.stop().await?;
        self.expiry_sweeper.stop();
        Ok(())
    }
}

impl<E: Engine> Drop for EngineWriter<E> {
    fn drop(&mut self) {
        // If `stop` has detached a stalled committer, waiting for the other threads could block
        // too.
        let was_joined = self.committer.join();
        if was_joined {
            self.expiry_sweeper.stop();
            self.watchdog.stop();
        }
    }
}
