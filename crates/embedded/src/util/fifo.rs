//! A FIFO queue that supports removal from the middle, so that a caller who stops waiting can free
//! its job immediately.

use std::collections::BTreeMap;

/// A FIFO queue in which each job has a ticket number that is never reused.
pub(crate) struct Fifo<J> {
    jobs: BTreeMap<u64, J>,
    next: u64,
}

impl<J> Default for Fifo<J> {
    fn default() -> Self {
        Self { jobs: BTreeMap::new(), next: 0 }
    }
}

impl<J> Fifo<J> {
    /// Appends a job and returns its ticket.
    pub(crate) fn push(&mut self, job: J) -> u64 {
        let ticket = self.next;
        self.next += 1;
        self.jobs.insert(ticket, job);
        ticket
    }

    /// Removes the first job if it satisfies `fits`.
    pub(crate) fn pop_if(&mut self, fits: impl FnOnce(&J) -> bool) -> Option<J> {
        self.jobs.first_entry().filter(|first| fits(first.get())).map(|first| first.remove())
    }

    /// Removes the last job.
    pub(crate) fn pop_newest(&mut self) -> Option<J> {
        self.jobs.pop_last().map(|(_, job)| job)
    }

    /// Removes a job by its ticket. Returns `None` if the job has already left the queue.
    pub(crate) fn remove(&mut self, ticket: u64) -> Option<J> {
        self.jobs.remove(&ticket)
    }

    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_from_the_middle_preserves_order() {
        let mut queue = Fifo::default();
        let tickets: Vec<_> = ["a", "b", "c", "d"].into_iter().map(|job| queue.push(job)).collect();
        assert_eq!(queue.remove(tickets[1]), Some("b"));
        assert_eq!(queue.remove(tickets[1]), None, "the job was already removed");
        assert_eq!(queue.pop_if(|job| *job == "c"), None, "the job is not at the front");
        assert_eq!(
            std::iter::from_fn(|| queue.pop_if(|_| true)).collect::<Vec<_>>(),
            ["a", "c", "d"]
        );
        assert_eq!(queue.remove(tickets[3]), None, "the job was already dequeued");
        assert!(queue.is_empty());
    }
}
