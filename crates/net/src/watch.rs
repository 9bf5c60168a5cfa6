//! `Watch`: what a guarded socket and the protocol on it tell each other: where requests and answers begin and end, and why reading stopped.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use crate::places::{Place, Seat};

/// What the socket and the connection's protocol tell each other.
#[derive(Debug)]
pub struct Watch {
    /// Told when a request begins and when its answer has left.
    pub seat: Arc<Seat>,
    /// Bytes that came since the last request began and are not part of its body: the next head, as far as it is there.
    pub(crate) head: AtomicUsize,
    /// A request is being answered: what is read now is its body.
    pub(crate) answering: AtomicBool,
    /// The peer has closed its side.
    pub(crate) ended: AtomicBool,
    /// A head did not fit into the memory for buffers.
    pub(crate) no_room: AtomicBool,
    /// The answer goes on until the server stops.
    pub(crate) endless: AtomicBool,
    /// What is read next begins a request.
    pub(crate) between: AtomicBool,
    /// It has been read, and another protocol wants it.
    pub(crate) wanted: AtomicBool,
    /// The protocol ends, and another one goes on with the connection.
    pub(crate) stays_open: AtomicBool,
}

impl Watch {
    /// Of the connection that has this place.
    #[must_use]
    pub fn new(place: &Place) -> Self {
        let (head, [answering, ended, no_room, endless, between, wanted, stays_open]) =
            Default::default();
        Self {
            seat: Arc::clone(&place.seat),
            head,
            answering,
            ended,
            no_room,
            endless,
            between,
            wanted,
            stays_open,
        }
    }

    /// A request has come.
    pub fn begin(&self) {
        self.answering.store(true, Ordering::Relaxed);
        self.head.store(0, Ordering::Relaxed);
        self.seat.began();
    }

    /// The answer's head is ready.
    pub fn answered(&self, is_endless: bool) {
        self.answering.store(false, Ordering::Relaxed);
        self.endless.store(is_endless, Ordering::Relaxed);
    }

    /// Whether what is read after the answer will begin another request.
    pub fn set_between(&self, is_between: bool) {
        self.between.store(is_between, Ordering::Relaxed);
    }

    /// Whether another protocol is to go on: it wants the request that has come.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    /// Whether a protocol that shuts the connection down leaves it open, since another one goes on with it.
    pub fn stay_open(&self, stays: bool) {
        self.stays_open.store(stays, Ordering::Relaxed);
    }

    /// Whether a stop need not wait until the client has read its answer: it reads nothing now, and can resume it.
    pub(crate) fn can_be_cut(&self) -> bool {
        self.endless.load(Ordering::Relaxed) && self.seat.is_stalled()
    }

    /// Whether a request waits for its answer.
    #[must_use]
    pub fn is_answering(&self) -> bool {
        self.answering.load(Ordering::Relaxed)
    }

    /// Whether the peer has closed its side.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    /// Whether a part of a head has come.
    #[must_use]
    pub fn has_partial_head(&self) -> bool {
        self.head.load(Ordering::Relaxed) > 0
    }

    /// Whether the connection ended for want of memory.
    #[must_use]
    pub fn had_no_room(&self) -> bool {
        self.no_room.load(Ordering::Relaxed)
    }
}
