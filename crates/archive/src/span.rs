//! `Span`: from when to when every moment of a history can be restored, as people are shown it.

use std::fmt;

use kvstore_storage::Position;
use kvstore_types::Timestamp;

use crate::history::{History, HistoryId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub history: HistoryId,
    pub from: Position,
    pub to: Position,
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { history, from, to } = self;
        let (begin, end) = (time_text(from.stamp), time_text(to.stamp));
        write!(
            f,
            "history {history} from {begin} (revision {}) to {end} (revision {})",
            from.revision, to.revision
        )
    }
}

/// The spans of a history by the names of its objects, oldest first.
pub(crate) fn spans(history: &History<'_>) -> Vec<Span> {
    let spans = history.stretches.iter().filter_map(|stretch| {
        let from = history.bases_of(stretch.last).next()?;
        let whole = stretch.objects.iter().filter(|object| history.contains(object.last));
        let to = whole.max_by_key(|object| object.last.number)?;
        Some(Span { history: history.id(), from: from.position, to: to.position })
    });
    spans.collect()
}

/// A time as `updated_at` shows it.
#[must_use]
pub fn time_text(time: Timestamp) -> String {
    jiff::Timestamp::from_microsecond(time.as_micros())
        .map_or_else(|_| format!("{} µs", time.as_micros()), |time| format!("{time:.6}"))
}
