//! A first-in-first-out queue with removal from the middle. Whoever gives up waiting frees what it had queued, and its place.

use std::collections::BTreeMap;

/// A queue in the order of arrival. Places are numbers that are never reused.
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
    /// Puts a job at the end, and gives its place.
    pub(crate) fn push(&mut self, job: J) -> u64 {
        let ticket = self.next;
        self.next += 1;
        self.jobs.insert(ticket, job);
        ticket
    }

    /// Takes the first job, if it is one that `fits`.
    pub(crate) fn pop_if(&mut self, fits: impl FnOnce(&J) -> bool) -> Option<J> {
        self.jobs.first_entry().filter(|first| fits(first.get())).map(|first| first.remove())
    }

    /// Takes the last job.
    pub(crate) fn pop_newest(&mut self) -> Option<J> {
        self.jobs.pop_last().map(|(_, job)| job)
    }

    /// Takes a job out of the queue. `None` where its turn has come before.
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
        assert_eq!(queue.remove(tickets[1]), None, "it has left already");
        assert_eq!(queue.pop_if(|job| *job == "c"), None, "it is not the first");
        assert_eq!(
            std::iter::from_fn(|| queue.pop_if(|_| true)).collect::<Vec<_>>(),
            ["a", "c", "d"]
        );
        assert_eq!(queue.remove(tickets[3]), None, "its turn has come");
        assert!(queue.is_empty());
    }
}
