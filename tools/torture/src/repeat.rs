//! Exactly-once semantics of idempotency keys over a crash: requests are retried after the restart. Each must be applied at most once, and
//! a replayed response must equal the first one.

use std::collections::HashMap;

use kvstore_client::Client;

use crate::journal::{Answer, Journal, Op};
use crate::value;
use crate::verify::{Contents, Fault, FaultKind};
use crate::workload::request::{self, Ack};

/// The maximum number of retried requests per restart.
const REPEATS_MAX: usize = 24;

/// The results of the retries.
#[derive(Debug, Default)]
pub(crate) struct Repeats {
    pub(crate) faults: Vec<Fault>,
    /// Retried requests with a response before the crash.
    pub(crate) answered: u64,
    /// Retried requests without a response before the crash.
    pub(crate) unknown: u64,
}

/// Retries the newest idempotent requests among `ops`, whose effects are in `now`. What the retries apply is recorded in `journal`.
pub(crate) async fn repeat(
    client: &Client,
    journal: &Journal,
    ops: &[Op],
    now: &Contents,
) -> anyhow::Result<Repeats> {
    let visible: HashMap<u64, u64> = now
        .values()
        .filter_map(|entry| Some((value::author(&entry.value)?.0, entry.revision)))
        .collect();
    let mut repeats = Repeats::default();
    let repeatable = ops
        .iter()
        .rev()
        .filter(|op| op.idempotency.is_some() && !matches!(op.answer, Answer::NotApplied));
    for op in repeatable.take(REPEATS_MAX) {
        let ticket = journal.begin(Some(op.id), op.writes.clone(), None, op.idempotency.clone());
        let ack = request::send(client, op).await?;
        let first = First::of(op, visible.get(&op.id).copied());
        match first {
            First::Answered(_) => repeats.answered += 1,
            First::Visible(_) | First::Hidden => repeats.unknown += 1,
        }
        if ack.replayed {
            // The original request took effect, and has an entry in the journal. The retry must have no effect.
            journal.not_applied(ticket);
        } else {
            journal.applied(ticket, Some(ack.revision));
        }
        if let Some(detail) = judge(first, &ack) {
            let key = op.writes.first().map(|write| write.key.clone()).unwrap_or_default();
            repeats.faults.push(Fault {
                kind: FaultKind::AppliedTwice,
                key,
                detail: format!("operation {}: {detail}", op.id),
            });
        }
    }
    Ok(repeats)
}

/// The outcome of the original request.
#[derive(Debug, Clone, Copy)]
enum First {
    Answered(u64),
    /// No response, but its value is there.
    Visible(u64),
    /// No response, and its value is not there. It may have been overwritten.
    Hidden,
}

impl First {
    fn of(op: &Op, visible: Option<u64>) -> First {
        match (op.answer, visible) {
            (Answer::Applied { revision: Some(revision), .. }, _) => First::Answered(revision),
            (_, Some(revision)) => First::Visible(revision),
            (_, None) => First::Hidden,
        }
    }
}

fn judge(first: First, ack: &Ack) -> Option<String> {
    let again = ack.revision;
    match first {
        First::Hidden => None,
        First::Answered(revision) | First::Visible(revision) if !ack.replayed => {
            Some(format!("applied as revision {revision}, and its repeat was applied as {again}"))
        }
        First::Answered(revision) | First::Visible(revision) if again != revision => {
            Some(format!("applied as revision {revision}, and its repeat was answered {again}"))
        }
        First::Answered(_) | First::Visible(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_application_is_found() {
        let replayed = |revision| Ack { revision, created: true, replayed: true };
        let fresh = |revision| Ack { revision, created: false, replayed: false };
        for first in [First::Answered(7), First::Visible(7)] {
            assert_eq!(judge(first, &replayed(7)), None);
            assert!(judge(first, &fresh(8)).is_some(), "{first:?} applied again");
            assert!(judge(first, &replayed(8)).is_some(), "{first:?} with another answer");
        }
        assert_eq!(judge(First::Hidden, &replayed(7)), None);
        assert_eq!(judge(First::Hidden, &fresh(8)), None);
    }
}
