//! Lets concurrent tasks begin their work in the order in which it has arrived.
//!
//! The scheduler starts tasks in any order, and often the newest one first. That would usually
//! reverse two writes that have arrived together. A task therefore is not bound to one piece of
//! work, but takes the oldest piece that has not begun. The next piece begins as soon as that one
//! has to wait, so writes reach the store in order and still share a sync.

use std::{collections::VecDeque, sync::Arc, task::Poll};

use futures_util::{future::BoxFuture, poll};

/// The work that has not begun. Its first step must be short, because the later work waits for it.
pub struct StartOrder<T>(Arc<Shared<T>>);

struct Shared<T> {
    waiting: parking_lot::Mutex<VecDeque<BoxFuture<'static, T>>>,
    /// Held while a piece of work takes its first step.
    beginning: tokio::sync::Mutex<()>,
}

impl<T> Default for StartOrder<T> {
    fn default() -> Self {
        Self(Arc::new(Shared { waiting: Default::default(), beginning: Default::default() }))
    }
}

impl<T: 'static> StartOrder<T> {
    /// Adds work, and returns a future that the caller must spawn. That future may run any of the
    /// added work, so such tasks can only be canceled all together.
    pub fn add<W>(&self, work: W) -> impl Future<Output = T> + use<T, W>
    where
        W: Future<Output = T> + Send + 'static,
    {
        self.0.waiting.lock().push_back(Box::pin(work));
        Arc::clone(&self.0).run_oldest()
    }
}

impl<T> Shared<T> {
    async fn run_oldest(self: Arc<Self>) -> T {
        let beginning = self.beginning.lock().await;
        let oldest = self.waiting.lock().pop_front();
        let mut work = oldest.expect("each task has added one piece of work");
        let first_step = poll!(&mut work);
        drop(beginning);

        match first_step {
            Poll::Ready(output) => output,
            Poll::Pending => work.await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn work_begins_in_order_without_waiting_for_earlier_work_to_finish() {
        let order = StartOrder::default();
        let begun = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let all_have_begun = Arc::new(Barrier::new(5));

        let tasks = Vec::from_iter((0..5).map(|number| {
            let (begun, all_have_begun) = (Arc::clone(&begun), Arc::clone(&all_have_begun));
            order.add(async move {
                begun.lock().push(number);
                all_have_begun.wait().await;
            })
        }));

        join_all(tasks.into_iter().rev()).await;
        assert_eq!(*begun.lock(), [0, 1, 2, 3, 4]);
    }
}
