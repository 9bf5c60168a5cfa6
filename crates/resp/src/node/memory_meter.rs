//! Tracks the memory of replies while they are built, and reserves it from the memory budget.

use kvstore_service::{Budget, RejectionReason, Reservation};

use crate::{
    error::{CommandError, REPLY_TOO_LARGE},
    limits::SEND_BYTES,
};

/// Small replies need no reservation, because they are copied into the socket's buffer immediately.
/// Memory for larger replies is reserved in increments.
#[derive(Default)]
pub(crate) struct MemoryMeter {
    bytes: usize,
    reservation: Option<Reservation>,
}

impl MemoryMeter {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds `bytes` to the total. If the budget is exhausted and the reply needs more than half of
    /// it, the error is not retryable, because a retry is unlikely to succeed.
    pub(crate) fn add(&mut self, budget: &Budget, bytes: usize) -> Result<(), CommandError> {
        let total = self.bytes.saturating_add(bytes);
        if total > SEND_BYTES
            && total as u64 > self.reservation.as_ref().map_or(0, Reservation::bytes)
        {
            let wanted = total.next_multiple_of(SEND_BYTES) as u64;
            let reservation = self.reservation.get_or_insert_with(|| budget.empty_reservation());
            let is_reserved = reservation.resize(wanted);
            if !is_reserved {
                return Err(if total as u64 > budget.limit() / 2 {
                    REPLY_TOO_LARGE
                } else {
                    RejectionReason::MemoryFull.into()
                });
            }
        }

        self.bytes = total;
        Ok(())
    }

    /// Lowers the total to an earlier value and releases the excess memory.
    pub(crate) fn release_to(&mut self, bytes: usize) {
        self.bytes = bytes.min(self.bytes);
        if let Some(reservation) = &mut self.reservation {
            let needed = self.bytes.next_multiple_of(SEND_BYTES) as u64;
            let _ = reservation.resize(reservation.bytes().min(needed));
        }
    }
}
