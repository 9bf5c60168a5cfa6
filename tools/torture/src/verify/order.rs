//! Verifies the order of the acknowledged puts to one key. Revisions must be unique and increase in
//! real time, and each conditional write must have seen the revision that it expected (no lost
//! updates).

use super::{
    key::KeyVerifier,
    types::{DurabilityViolation, ViolationKind},
};

pub(super) fn check(key: &KeyVerifier<'_>, violations: &mut Vec<DurabilityViolation>) {
    let mut puts: Vec<AcknowledgedPut> = key
        .puts()
        .filter_map(|(request, revision)| {
            let op = request.op;
            request.completed().map(|completed| AcknowledgedPut {
                op: op.id,
                revision,
                if_match: op.if_match,
                invoked: op.invoked,
                completed,
            })
        })
        .collect();
    puts.sort_by_key(|put| put.revision);
    check_revisions_increase(key, &puts, violations);
    check_conditions(key, &puts, violations);
}

struct AcknowledgedPut {
    op: u64,
    revision: u64,
    if_match: Option<u64>,
    invoked: u64,
    completed: u64,
}

/// Checks that revisions increase. No put may have been acknowledged before a put with a smaller
/// revision was sent. `puts` must be sorted by revision.
fn check_revisions_increase(
    key: &KeyVerifier<'_>,
    puts: &[AcknowledgedPut],
    violations: &mut Vec<DurabilityViolation>,
) {
    let highest = key.baseline.highest_revisions.get(key.name).copied().unwrap_or_default();
    if let Some(put) = puts.first().filter(|put| put.revision <= highest) {
        violations.push(key.violation(
            ViolationKind::WrongRevision,
            format!(
                "operation {} got revision {}, which is not greater than the earlier revision \
                 {highest}",
                put.op, put.revision
            ),
        ));
    }
    let mut earliest_end = u64::MAX;
    for put in puts.iter().rev() {
        if earliest_end < put.invoked {
            let detail = format!(
                "operation {} has revision {}, which is lower than that of an operation \
                 acknowledged before it began",
                put.op, put.revision
            );
            violations.push(key.violation(ViolationKind::WrongRevision, detail));
        }
        earliest_end = earliest_end.min(put.completed);
    }
    for pair in puts.windows(2) {
        if let [first, second] = pair
            && first.revision == second.revision
        {
            violations.push(key.violation(
                ViolationKind::WrongRevision,
                format!(
                    "operations {} and {} share revision {}",
                    first.op, second.op, first.revision
                ),
            ));
        }
    }
}

/// Checks that no other write came between the revision that a conditional put expected and the
/// revision that it created.
fn check_conditions(
    key: &KeyVerifier<'_>,
    puts: &[AcknowledgedPut],
    violations: &mut Vec<DurabilityViolation>,
) {
    let mut previous = None;
    for put in puts {
        if let (Some(expected), Some(between)) = (put.if_match, previous)
            && between > expected
        {
            let detail = format!(
                "operation {} required revision {expected}, but was applied after revision \
                 {between}",
                put.op
            );
            violations.push(key.violation(ViolationKind::LostUpdate, detail));
        }
        previous = Some(put.revision);
    }
}
