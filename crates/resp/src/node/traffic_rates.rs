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

        let rate = |total: fn(Traffic) -> u64| {
            let amount = total(totals).saturating_sub(total(last.totals));
            (amount as f64 / elapsed.as_secs_f64()).round() as u64
        };
        let rates = Traffic {
            commands: rate(|traffic| traffic.commands),
            received_bytes: rate(|traffic| traffic.received_bytes),
            sent_bytes: rate(|traffic| traffic.sent_bytes),
        };

        *last = Sample { taken_at: Instant::now(), totals, rates: Some(rates) };
        rates
    }
}
