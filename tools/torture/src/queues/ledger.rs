//! Tracks what the clients know about each job, and compares that with what the store recorded.

use std::ops::Range;

use anyhow::{Context as _, ensure};

/// The maximum number of jobs that a violation names.
const JOBS_SHOWN_MAX: usize = 10;

pub(super) struct JobLedger {
    /// The jobs that producers have started to push, by number.
    jobs: Vec<JobHistory>,
    /// The number of jobs that producers may push so far.
    pub(super) released: usize,
    /// The number of distinct jobs that workers have finished.
    pub(super) finished: usize,
    backlog_max: usize,
}

#[derive(Debug, Clone, Copy, Default)]
struct JobHistory {
    producer: usize,
    is_acknowledged: bool,
    is_finished: bool,
    /// The number of writes with an unknown outcome, each of which may have duplicated the job.
    unknown_writes: usize,
}

impl JobLedger {
    pub(super) const fn new(backlog_max: usize) -> Self {
        Self { jobs: Vec::new(), released: 0, finished: 0, backlog_max }
    }

    /// Assigns up to `count` new jobs to a producer.
    pub(super) fn assign(&mut self, producer: usize, count: usize) -> Range<usize> {
        let first = self.jobs.len();
        let end = (first + count).min(self.released).min(self.finished + self.backlog_max);
        self.jobs.resize(end.max(first), JobHistory { producer, ..JobHistory::default() });
        first..self.jobs.len()
    }

    pub(super) fn note_acknowledged(&mut self, jobs: Range<usize>) {
        self.jobs.get_mut(jobs).into_iter().flatten().for_each(|job| job.is_acknowledged = true);
    }

    pub(super) fn note_unknown_write(&mut self, jobs: Range<usize>) {
        self.jobs.get_mut(jobs).into_iter().flatten().for_each(|job| job.unknown_writes += 1);
    }

    pub(super) fn note_finished(&mut self, number: usize) -> anyhow::Result<()> {
        let job = self.jobs.get_mut(number).with_context(|| format!("unknown job {number}"))?;
        self.finished += usize::from(!std::mem::replace(&mut job.is_finished, true));
        Ok(())
    }

    /// Returns a job's producer, so that a worker can check that each producer's jobs arrive in
    /// order. Returns `None` if the job may have been duplicated, because a duplicate can arrive
    /// out of order.
    pub(super) fn producer_if_unique(&self, number: usize) -> Option<usize> {
        self.jobs.get(number).filter(|job| job.unknown_writes == 0).map(|job| job.producer)
    }

    /// Returns the first acknowledged jobs that no worker has finished.
    pub(super) fn unfinished(&self) -> Vec<usize> {
        self.first_jobs(|_, job| job.is_acknowledged && !job.is_finished)
    }

    /// Checks that every job was recorded, and that each duplicate is explained by a write with an
    /// unknown outcome. `waiting` are the jobs that are still in a list. Returns the number of
    /// duplicates.
    pub(super) fn check(&self, recorded: &[usize], waiting: &[usize]) -> anyhow::Result<usize> {
        let mut copies = vec![0; self.jobs.len()];
        let count = |numbers: &[usize], copies: &mut [usize]| {
            numbers.iter().try_for_each(|&number| {
                *copies.get_mut(number).with_context(|| format!("unknown job {number}"))? += 1;
                anyhow::Ok(())
            })
        };
        count(recorded, &mut copies)?;
        let lost = self.first_jobs(|number, _| copies.get(number) == Some(&0));
        ensure!(lost.is_empty(), "acknowledged jobs were lost, starting with {lost:?}");
        count(waiting, &mut copies)?;
        let repeated =
            self.first_jobs(|number, job| copies.get(number) > Some(&(1 + job.unknown_writes)));
        ensure!(repeated.is_empty(), "jobs were duplicated, starting with {repeated:?}");
        Ok(recorded.len() + waiting.len() - self.jobs.len())
    }

    fn first_jobs(&self, matches: impl Fn(usize, &JobHistory) -> bool) -> Vec<usize> {
        let jobs = self.jobs.iter().enumerate().filter(|(number, job)| matches(*number, job));
        jobs.map(|(number, _)| number).take(JOBS_SHOWN_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger_with_three_jobs() -> JobLedger {
        let mut ledger = JobLedger::new(10);
        ledger.released = 3;
        assert_eq!(ledger.assign(0, 5), 0..3);
        ledger
    }

    #[test]
    fn lost_and_invented_jobs_are_violations() {
        let ledger = ledger_with_three_jobs();
        assert_eq!(ledger.check(&[2, 0, 1], &[]).unwrap(), 0);
        assert!(ledger.check(&[0, 2], &[]).unwrap_err().to_string().contains("lost"));
        assert!(ledger.check(&[0, 1, 2, 3], &[]).unwrap_err().to_string().contains("unknown job"));
    }

    #[test]
    fn each_unknown_write_explains_one_duplicate() {
        let mut ledger = ledger_with_three_jobs();
        ledger.note_unknown_write(1..2);
        assert_eq!(ledger.check(&[0, 1, 1, 2], &[]).unwrap(), 1);
        assert!(ledger.check(&[0, 1, 1, 2], &[1]).is_err());
        assert!(ledger.check(&[0, 1, 2, 2], &[]).is_err());
    }
}
