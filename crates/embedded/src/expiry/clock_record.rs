//! The state of the store clock that is saved with the data, so that the next startup can tell
//! whether the system clock was wrong.
//!
//! The state must survive a restart, because the store clock may still move back during probation
//! (`clock_discipline/probation.rs`).

use kvstore_types::{DecodeError, Timestamp};

/// The metadata key under which the engine stores the [`ClockRecord`].
pub(crate) const CLOCK_METADATA_KEY: &str = "clock";

/// The clock state that is persisted alongside the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ClockRecord {
    /// A lower bound on the real time, computed without the system clock. It is the time of the
    /// last write before probation began, plus the store's uptime since then. Set only during
    /// probation.
    pub(crate) confirmed: Option<Timestamp>,
    /// The latest timestamp that was assigned before the store clock moved back.
    pub(crate) latest: Timestamp,
}

impl ClockRecord {
    /// Encodes both times as little-endian microseconds. Zero stands for no confirmed time.
    pub(crate) fn encode(self) -> [u8; 16] {
        let mut out = [0; 16];
        let (confirmed, latest) = out.split_at_mut(8);
        let confirmed_time = self.confirmed.unwrap_or(Timestamp::ZERO);
        confirmed.copy_from_slice(&confirmed_time.as_micros().to_le_bytes());
        latest.copy_from_slice(&self.latest.as_micros().to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (confirmed, latest) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Truncated)?;
        let latest = latest.try_into().map_err(|_| DecodeError::OutOfRange)?;

        let confirmed = Timestamp::from_micros(i64::from_le_bytes(*confirmed));
        Ok(Self {
            confirmed: (confirmed != Timestamp::ZERO).then_some(confirmed),
            latest: Timestamp::from_micros(i64::from_le_bytes(latest)),
        })
    }
}
