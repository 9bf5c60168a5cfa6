//! The `instantaneous_` rates of `INFO`. Each is the mean since the previous `INFO`, so measuring it
//! needs no background task.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// An `INFO` that follows another one sooner than this gets the same rates.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Totals, or amounts per second.
#[derive(Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) commands: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

struct Sample {
    taken_at: Instant,
    totals: Traffic,
    /// The rates up to this sample, or `None` for the one from startup.
    rates: Option<Traffic>,
}

pub(crate) struct TrafficRates(Mutex<Sample>);

impl Default for TrafficRates {
    fn default() -> Self {
        Self(Mutex::new(Sample {
            taken_at: Instant::now(),
            totals: Traffic::default(),
            rates: None,
        }))
    }
}

impl TrafficRates {
    /// Returns the amounts per second that have led to these totals.
    pub(crate) fn measure(&self, totals: Traffic) -> Traffic {
        let mut last = self.0.lock();
        let elapsed = last.taken_at.elapsed();
        if let Some(rates) = last.rates
            && elapsed < INTERVAL_MIN
        {
            return rates;
        }

        let rates = Traffic {
            commands: rate(last.totals.commands, totals.commands, elapsed),
            received_bytes: rate(last.totals.received_bytes, totals.received_bytes, elapsed),
            sent_bytes: rate(last.totals.sent_bytes, totals.sent_bytes, elapsed),
        };

        *last = Sample { taken_at: Instant::now(), totals, rates: Some(rates) };
        rates
    }
}

/// Returns the growth of a total per second.
fn rate(before: u64, after: u64, elapsed: Duration) -> u64 {
    (after.saturating_sub(before) as f64 / elapsed.as_secs_f64()).round() as u64
}
