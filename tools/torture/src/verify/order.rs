//! Verifies the order of the acknowledged puts of one key: revisions are unique and increase in real time, and conditional writes saw the
//! revision that they expected (no lost updates).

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

/// `puts` are sorted by revision: none may have been acknowledged before one with a smaller revision was sent.
fn check_revisions_increase(
    key: &KeyVerifier<'_>,
    puts: &[AcknowledgedPut],
    violations: &mut Vec<DurabilityViolation>,
) {
    let highest = key.baseline.highest_revisions.get(key.name).copied().unwrap_or_default();
    if let Some(put) = puts.first().filter(|put| put.revision <= highest) {
        violations.push(key.violation(
            ViolationKind::WrongRevision,
            format!("operation {} was answered revision {}, after {highest}", put.op, put.revision),
        ));
    }
    let mut earliest_end = u64::MAX;
    for put in puts.iter().rev() {
        if earliest_end < put.invoked {
            let detail = format!(
                "operation {} has revision {}, less than that of one answered before it began",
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

/// No other revision may be between the one that a put expected and its own.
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
                "operation {} asked for revision {expected}, and was applied after {between}",
                put.op
            );
            violations.push(key.violation(ViolationKind::LostUpdate, detail));
        }
        previous = Some(put.revision);
    }
}
