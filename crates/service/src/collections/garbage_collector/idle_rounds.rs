//! Lets a garbage collector skip its rounds while the store does not change, so that the work of an
//! idle server does not grow with its data.
//!
//! Only a write or an expiry can create garbage. A write shows in the store's revision, and each
//! round notes the first expiry among the keys that it has checked.

use std::time::Duration;

use kvstore_structures::ServiceError;
use kvstore_types::{Entry, Revision, Timestamp};
use tokio::time::Instant;

use crate::{Service, limits::COMMIT_DELAY_SECONDS_MAX};

/// The facts about a round that decide whether the next one is needed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RoundSummary {
    /// Whether the round has reached the end of its list.
    pub(crate) is_complete: bool,
    first_expiry: Option<Timestamp>,
}

impl RoundSummary {
    /// Notes that the expiry of this entry would leave garbage behind.
    pub(crate) fn watch_expiry(&mut self, entry: &Entry) {
        self.first_expiry = self.first_expiry.into_iter().chain(entry.header.expires_at).min();
    }
}

#[derive(Default)]
pub(crate) struct IdleRounds(Option<UnchangedStore>);

/// A period in which the store's revision has stayed the same.
struct UnchangedStore {
    revision: Revision,
    seen_at: Instant,
    /// The last complete round, and how long after `seen_at` it began.
    last_round: Option<(RoundSummary, Duration)>,
}

impl IdleRounds {
    /// Awaits `round`, unless it would find nothing that an earlier round has not found.
    pub(crate) async fn run_if_needed(
        &mut self,
        service: &Service,
        round: impl Future<Output = Result<RoundSummary, ServiceError>>,
    ) -> Result<(), ServiceError> {
        let revision = service.store.latest_revision().await?;
        self.0.take_if(|known| known.revision != revision);
        let known = self.0.get_or_insert_with(|| UnchangedStore {
            revision,
            seen_at: Instant::now(),
            last_round: None,
        });
        if !known.needs_round(service) {
            return Ok(());
        }

        known.last_round = None;
        let delay = known.seen_at.elapsed();
        let summary = round.await?;
        if summary.is_complete {
            known.last_round = Some((summary, delay));
        }
        Ok(())
    }
}

impl UnchangedStore {
    fn needs_round(&self, service: &Service) -> bool {
        let Some((summary, delay)) = self.last_round else { return true };

        // An expiry counts even if it is not confirmed yet, because later ones may be.
        let now = service.store.confirmed_time().none_passed_after();
        if summary.first_expiry.is_some_and(|expiry| expiry <= now) {
            return true;
        }

        // On PostgreSQL, a write gets its revision before it commits, so the round may have missed
        // it. That becomes less likely with time, so the rounds are repeated at doubling intervals.
        let may_have_missed_write = !service.store.capabilities().store_wide_order
            && delay < Duration::from_secs(COMMIT_DELAY_SECONDS_MAX);
        may_have_missed_write && self.seen_at.elapsed() >= 2 * delay
    }
}
