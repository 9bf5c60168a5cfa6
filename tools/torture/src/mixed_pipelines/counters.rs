//! Checks that the history of a counter is linearizable, and that it follows the order of each
//! pipeline. No search is needed, because the returned values define the order.

use std::collections::BTreeSet;

/// A read or an increment that was not rejected.
#[derive(Debug, Clone, Copy)]
pub(super) struct CounterOperation {
    /// The logical times of its pipeline, which no other pipeline has.
    pub(super) invoked: u64,
    pub(super) returned: u64,
    pub(super) is_increment: bool,
    /// The counter after the operation, or `None` if the outcome is unknown.
    pub(super) value: Option<u64>,
}

/// Returns the first anomaly. The operations of a pipeline must be adjacent and in order.
pub(super) fn anomaly(history: &[CounterOperation]) -> Option<String> {
    let mut known: Vec<_> =
        history.iter().filter_map(|operation| Some((operation.value?, operation))).collect();
    // The sort is stable, so it keeps the order within a pipeline.
    known.sort_by_key(|(_, operation)| operation.returned);
    // The highest value after each reply, and whether a read has returned it.
    let mut highest: Vec<(u64, (u64, bool))> = Vec::new();
    for pipeline in known.chunk_by(|(_, a), (_, b)| a.invoked == b.invoked) {
        let invoked = pipeline.first()?.1.invoked;
        let earlier =
            highest.get(..highest.partition_point(|(returned, _)| *returned < invoked))?;
        let mut seen = earlier.last().map_or((0, false), |(_, seen)| *seen);
        for &(value, operation) in pipeline {
            if value < seen.0 + u64::from(operation.is_increment) {
                let source = if seen.1 { "a read" } else { "an increment" };
                return Some(format!("{operation:?} ran after {source} had returned {}", seen.0));
            }
            seen = (value, !operation.is_increment);
            highest.push((
                operation.returned,
                highest.last().map_or(seen, |(_, other)| seen.max(*other)),
            ));
        }
    }
    let mut unclaimed: BTreeSet<u64> =
        (1..=highest.last()?.1.0.min(history.len() as u64 + 1)).collect();
    if let Some((value, _)) =
        known.iter().find(|(value, operation)| operation.is_increment && !unclaimed.remove(value))
    {
        return Some(format!("an increment returned {value}, which is a duplicate or too high"));
    }
    // Every other value needs an increment with an unknown outcome that was sent in time.
    let unknown =
        history.iter().filter(|operation| operation.is_increment && operation.value.is_none());
    let mut sent: Vec<u64> = unknown.map(|operation| operation.invoked).collect();
    sent.sort_unstable();
    unclaimed.into_iter().enumerate().find_map(|(index, value)| {
        let (seen_at, _) = highest.get(highest.partition_point(|(_, seen)| seen.0 < value))?;
        sent.get(index).is_none_or(|sent_at| sent_at > seen_at).then(|| {
            format!(
                "the counter reached {value} through an increment that was rejected or not sent"
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_anomaly_is_reported() {
        let add = |invoked, value| CounterOperation {
            invoked,
            returned: invoked + 5,
            is_increment: true,
            value,
        };
        let read =
            |invoked, value| CounterOperation { is_increment: false, ..add(invoked, Some(value)) };
        assert_eq!(
            anomaly(&[add(0, Some(2)), read(0, 2), add(1, None), read(2, 0), read(10, 2)]),
            None
        );
        for (history, expected) in [
            (vec![add(0, None), read(1, 1), read(10, 0)], "after a read"),
            (vec![add(0, Some(1)), read(0, 0)], "after an increment"),
            (vec![add(0, Some(1)), add(1, Some(1))], "duplicate"),
            (vec![read(0, 1)], "rejected or not sent"),
            (vec![read(0, 1), add(10, None)], "rejected or not sent"),
        ] {
            assert!(anomaly(&history).expect(expected).contains(expected), "{history:?}");
        }
    }
}
