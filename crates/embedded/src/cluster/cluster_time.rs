//! The cluster's time: followers count on from the leader's, and after a restart of all nodes it begins at the median of their clocks.

use kvstore_types::limits::CLOCK_DOUBT_SECONDS;

use super::{contacts::ANSWER_MAX, introduction::Introduction, member::Member, replica::Replica};
use crate::clock_discipline::Counted;

/// Clocks that differ by less agree, in microseconds: a poll takes its time too.
const AGREEMENT: i64 = 2_000_000;

const fn is_doubtful(ahead: i64) -> bool {
    ahead.unsigned_abs() > CLOCK_DOUBT_SECONDS * 1_000_000
}

impl<E: Replica> Member<E> {
    /// Counts on from the leader's time, so that nothing expires early or late where this node leads next.
    pub(super) fn follow_time(&self, other: &Introduction) {
        // Another cluster has a time of its own.
        if let Some(time) = other.time.filter(|_| other.cluster == self.log.feed.end().store && self.writer.borrow().is_none()) {
            self.set_time(time.as_micros());
        }
    }

    /// What the clock counts as a leadership begins. Without a time from an earlier leader the members' clocks decide; of two the earlier one,
    /// which lets nothing expire early.
    pub(super) async fn agree_on_time(&self) -> Counted {
        if self.clock_ahead.lock().is_none() {
            let answers = self.poll_all(ANSWER_MAX).await;
            let own = self.clock.wall().as_micros();
            let others = answers.iter().filter_map(|answer| answer.report.as_ref());
            let mut clocks: Vec<_> = others.map(|report| report.wall.as_micros()).chain([own]).collect();
            clocks.sort_unstable();
            if let Some(median) = clocks.get((clocks.len() - 1) / 2).filter(|median| (**median - own).abs() > AGREEMENT) {
                self.set_time(*median);
            }
        }
        if self.clock_ahead.lock().is_some() { Counted::StoreTime } else { Counted::Nothing }
    }

    fn set_time(&self, micros: i64) {
        self.clock.correct(micros - self.clock.now().as_micros());
        let ahead = self.clock.wall().as_micros() - micros;
        metrics::gauge!("kvstore_clock_ahead_seconds").set(-ahead as f64 / 1e6);
        let before = self.clock_ahead.lock().replace(ahead);
        if is_doubtful(ahead) && !before.is_some_and(is_doubtful) {
            tracing::error!(ahead_seconds = ahead / 1_000_000, "the clock of this machine differs from the cluster's time");
        }
    }

    /// What is wrong with this machine's clock, if anything is.
    pub(super) fn clock_problem(&self) -> Option<String> {
        // A leader polls no other, and its clock may have been set right since.
        let ahead = self.clock_ahead.lock().map(|_| self.clock.wall().as_micros() - self.clock.now().as_micros());
        let ahead = ahead.filter(|ahead| is_doubtful(*ahead))?;
        Some(format!("the clock of this machine differs by {} seconds from the cluster's time", ahead.abs() / 1_000_000))
    }
}
