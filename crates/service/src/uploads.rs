//! Memory reservations for request bodies while they arrive. They are charged for what has come, not for what was promised, so several
//! may want more than there is. Then the one that began first goes on and the last gives way: two half uploads never wait for each
//! other.

use std::{
    collections::BTreeMap,
    future::pending,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use kvstore_storage::{Reason, Reservation};
use tokio::{sync::Notify, time::Instant};

use crate::ServiceError;

/// Uploads up to this size have no place in the order: the budget keeps room for them.
const SMALL_BYTES: u64 = 64 << 10;
/// How long the first upload waits for memory, and how often it looks.
const ROOM_WAIT: Duration = Duration::from_secs(5);
const ROOM_LOOK: Duration = Duration::from_millis(10);

/// The large uploads under way, in the order in which they began.
#[derive(Debug, Default)]
pub(crate) struct Uploads(Mutex<Order>);

#[derive(Debug, Default)]
struct Order {
    next: u64,
    under_way: BTreeMap<u64, Arc<Notify>>,
}

impl Uploads {
    fn with<T>(&self, act: impl FnOnce(&mut Order) -> T) -> T {
        act(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A place in the order, until it is dropped.
#[derive(Debug)]
struct Place {
    number: u64,
    gives_way: Arc<Notify>,
    uploads: Arc<Uploads>,
}

impl Place {
    fn take(uploads: &Arc<Uploads>) -> Self {
        let gives_way = Arc::new(Notify::new());
        let number = uploads.with(|order| {
            order.next += 1;
            order.under_way.insert(order.next, Arc::clone(&gives_way));
            order.next
        });
        Self { number, gives_way, uploads: Arc::clone(uploads) }
    }

    /// Has the last upload give way, if this is the first. `false` where it is not.
    fn displaces_last(&self) -> bool {
        self.uploads.with(|order| {
            let is_first =
                order.under_way.first_key_value().is_some_and(|(first, _)| *first == self.number);
            if is_first && order.under_way.len() > 1 {
                order.under_way.pop_last().inspect(|(_, last)| last.notify_one());
            }
            is_first
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.uploads.with(|order| order.under_way.remove(&self.number));
    }
}

/// A request body on its way, with its share of the budget.
#[derive(Debug)]
pub struct Upload<'a> {
    share: Reservation,
    place: Option<Place>,
    uploads: &'a Arc<Uploads>,
}

impl<'a> Upload<'a> {
    pub(crate) const fn new(share: Reservation, uploads: &'a Arc<Uploads>) -> Self {
        Self { share, place: None, uploads }
    }

    /// Holds this many bytes from now on. The first of the large uploads waits for them; others are refused at once.
    ///
    /// # Errors
    /// There are not so many: the caller should come back later.
    pub async fn hold(&mut self, bytes: u64) -> Result<(), ServiceError> {
        if bytes > SMALL_BYTES && self.place.is_none() {
            self.place = Some(Place::take(self.uploads));
        }
        let mut until = None;
        while !self.share.set(bytes) {
            let until = *until.get_or_insert_with(|| Instant::now() + ROOM_WAIT);
            if !self.place.as_ref().is_some_and(Place::displaces_last) || Instant::now() > until {
                return Err(Reason::MemoryFull.into());
            }
            tokio::time::sleep(ROOM_LOOK).await;
        }
        Ok(())
    }

    /// Resolves when this upload must give way to the first.
    pub async fn displaced(&self) {
        match &self.place {
            Some(place) => place.gives_way.notified().await,
            None => pending().await,
        }
    }

    /// The body is there: what it takes is no longer anybody else's to ask for.
    #[must_use]
    pub fn finish(self) -> Reservation {
        self.share
    }
}

#[cfg(test)]
mod tests {
    use kvstore_storage::Budget;

    use super::*;

    const HALF: u64 = 1 << 20;

    #[tokio::test]
    async fn of_two_half_uploads_the_first_goes_on_and_the_last_gives_way() {
        let (budget, uploads) = (Budget::new(2 * HALF), Arc::<Uploads>::default());
        let upload = || Upload::new(budget.nothing(), &uploads);
        let (mut first, mut last) = (upload(), upload());
        first.hold(HALF).await.unwrap();
        last.hold(HALF).await.unwrap();
        assert!(last.hold(HALF + 1).await.is_err(), "it is not the first");
        let gives_way = async move {
            last.displaced().await;
            drop(last);
        };
        let (all, ()) = tokio::join!(first.hold(2 * HALF), gives_way);
        all.unwrap();
        let mut small = upload();
        small.hold(SMALL_BYTES).await.expect("room is kept for small requests");
        drop((first, small));
        assert_eq!(budget.used(), 0);
        assert!(uploads.with(|order| order.under_way.is_empty()));
    }
}
