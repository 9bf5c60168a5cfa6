//! Draws progress as a bar on a terminal.

use std::time::Duration;

use indicatif::{HumanBytes, HumanCount, HumanDuration, ProgressBar};
use kvstore_transfer::ProgressTotal;

use super::measurement::{Completion, Measurement};
use crate::terminal::bar;

pub(super) fn draw_bar(progress_bar: &ProgressBar, measurement: &Measurement<'_>) {
    let message = message(measurement);
    let completion = measurement.completion();
    let template = match completion {
        Some(_) => "{bar:10} {percent:>3} %  {wide_msg} ",
        None => "{wide_msg} ",
    };
    let Completion { done, total } = completion.unwrap_or_default();

    progress_bar.set_style(bar::style(template));
    progress_bar.update(|state| {
        state.set_len(total);
        state.set_pos(done);
    });
    progress_bar.set_message(message);
}

/// Returns the text next to the bar. The most important information comes first, because a narrow
/// terminal truncates the message.
fn message(measurement: &Measurement<'_>) -> String {
    let mut parts = vec![time_text(measurement), volume_text(measurement)];
    if let Some(unit) = measurement.unit.name() {
        parts.push(format!("{} {unit}", HumanCount(measurement.done.entries)));
        parts.push(format!("{}/s", HumanCount(measurement.items_per_second())));
    }
    parts.push(format!("{}/s", HumanBytes(measurement.bytes_per_second())));
    parts.join("  ")
}

/// Shows the remaining time, or the elapsed time if the total is unknown.
fn time_text(measurement: &Measurement<'_>) -> String {
    if measurement.completion().is_none() {
        return format!("{:#}", HumanDuration(measurement.elapsed));
    }

    match measurement.seconds_left() {
        Some(seconds) => format!("{:#} left", HumanDuration(Duration::from_secs(seconds))),
        None => "? left".to_owned(),
    }
}

fn volume_text(measurement: &Measurement<'_>) -> String {
    let bytes = HumanBytes(measurement.done.bytes);
    let Some(Completion { done, total }) = measurement.completion() else {
        return bytes.to_string();
    };

    match measurement.total {
        ProgressTotal::Bytes(_) => format!("{bytes}/{}", HumanBytes(total)),
        ProgressTotal::Keys { .. } => format!("{}/{} keys", HumanCount(done), HumanCount(total)),
        ProgressTotal::Items(_) | ProgressTotal::Unknown => bytes.to_string(),
    }
}
