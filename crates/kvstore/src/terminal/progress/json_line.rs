//! Formats progress as a line of JSON, for `--progress json`.

use kvstore_transfer::{ProgressTotal, ProgressUnit};
use serde::Serialize;

use super::measurement::{Completion, Measurement};

/// A JSON progress line. Fields that do not apply are omitted.
#[derive(Default, Serialize)]
pub(super) struct ProgressLine<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records: Option<u64>,
    bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys_total: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_total: Option<u64>,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    entries_per_second: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    records_per_second: Option<u64>,
    bytes_per_second: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    seconds_left: Option<u64>,
}

impl<'a> ProgressLine<'a> {
    pub(super) fn new(event: &'a str, measurement: &Measurement<'_>) -> Self {
        let mut line = Self {
            event,
            bytes: measurement.done.bytes,
            seconds: (measurement.elapsed.as_secs_f64() * 1000.0).round() / 1000.0,
            bytes_per_second: measurement.bytes_per_second(),
            seconds_left: measurement.seconds_left(),
            ..Self::default()
        };
        line.add_items(measurement);
        line.add_total(measurement);
        line
    }

    fn add_items(&mut self, measurement: &Measurement<'_>) {
        match measurement.unit {
            ProgressUnit::Entries => {
                self.entries = Some(measurement.done.entries);
                self.entries_per_second = Some(measurement.items_per_second());
            }
            ProgressUnit::Records => {
                self.records = Some(measurement.done.entries);
                self.records_per_second = Some(measurement.items_per_second());
            }
            ProgressUnit::BytesOnly => {}
        }
    }

    fn add_total(&mut self, measurement: &Measurement<'_>) {
        let Some(Completion { done, total }) = measurement.completion() else { return };
        match measurement.total {
            ProgressTotal::Bytes(_) => self.bytes_total = Some(total),
            ProgressTotal::Keys { .. } => {
                self.keys = Some(done);
                self.keys_total = Some(total);
            }
            ProgressTotal::Items(_) if measurement.unit == ProgressUnit::Records => {
                self.records_total = Some(total);
            }
            ProgressTotal::Items(_) | ProgressTotal::Unknown => {}
        }
    }
}
