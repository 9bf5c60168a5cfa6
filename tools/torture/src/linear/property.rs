//! Property-based tests that run the checker on random histories. It must accept histories of a
//! correct register, reject impossible ones, and agree with the brute-force checker on small
//! histories.

use proptest::prelude::*;
use proptest::test_runner::{Config, FileFailurePersistence};

use super::operation::{OperationOutcome, RegisterCall, RegisterCondition, RegisterOperation};
use super::{brute_force, check};

/// The random parameters of one operation.
#[derive(Debug, Clone, Copy)]
struct RandomStep {
    kind: u8,
    /// The time from the invocation to the effect. `response_delay` is the time from the effect to
    /// the response.
    effect_delay: u64,
    response_delay: u64,
    /// 0 means no response, 1 means "not applied", and any other value means a normal response.
    delivery: u8,
}

fn step(max_delay: u64) -> impl Strategy<Value = RandomStep> {
    (0..8_u8, 0..max_delay, 0..max_delay, 0..12_u8).prop_map(
        |(kind, effect_delay, response_delay, delivery)| RandomStep {
            kind,
            effect_delay,
            response_delay,
            delivery,
        },
    )
}

/// A correct register that executes operations sequentially and records their history.
#[derive(Default)]
struct SequentialRegister {
    state: Option<(u64, u64, u64)>,
    /// The expiry time of the entry.
    expiry: Option<u64>,
    revision: u64,
    operations: Vec<RegisterOperation>,
}

/// The time between the effects of two consecutive operations.
const INTERVAL: u64 = 10;

impl SequentialRegister {
    fn run(steps: &[RandomStep]) -> Vec<RegisterOperation> {
        let mut model = SequentialRegister::default();
        for (n, step) in steps.iter().enumerate() {
            model.step(n as u64, *step);
        }
        model.operations
    }

    fn step(&mut self, n: u64, step: RandomStep) {
        let (value, now) = (n + 1, 1_000 + n * INTERVAL);
        if self.expiry.is_some_and(|expiry| expiry <= now) {
            self.state = None;
        }
        let current = self.state.map(|(_, _, revision)| revision);
        let call = match step.kind {
            0..3 => RegisterCall::Get,
            3 => RegisterCall::Put { value, condition: None, ttl: Some(step.response_delay) },
            4 => RegisterCall::Put { value, condition: Some(RegisterCondition::Absent), ttl: None },
            5 => RegisterCall::Put {
                value,
                condition: current.map(RegisterCondition::Revision),
                ttl: None,
            },
            6 => RegisterCall::Put {
                value,
                condition: Some(RegisterCondition::Revision(self.revision.saturating_sub(1))),
                ttl: None,
            },
            _ => RegisterCall::Delete { condition: None },
        };
        let outcome = match step.delivery {
            0 => OperationOutcome::Unknown,
            1 => OperationOutcome::NotApplied,
            _ => self.execute(call, now),
        };
        // Half of the requests without a response are applied.
        if step.delivery == 0 && step.response_delay.is_multiple_of(2) {
            self.execute(call, now);
        }
        let (invoked, returned) = (now - step.effect_delay, now + step.response_delay);
        self.operations.push(RegisterOperation {
            client: 0,
            key: "k".into(),
            call,
            outcome,
            invoked,
            returned,
        });
    }

    fn execute(&mut self, call: RegisterCall, now: u64) -> OperationOutcome {
        let current = self.state.map(|(_, _, revision)| revision);
        let (RegisterCall::Put { condition, .. } | RegisterCall::Delete { condition }) = call
        else {
            return self.state.map_or(OperationOutcome::NotFound, |(value, version, revision)| {
                OperationOutcome::Found { value, version, revision }
            });
        };
        let is_satisfied = match condition {
            None => true,
            Some(RegisterCondition::Absent) => current.is_none(),
            Some(RegisterCondition::Present) => current.is_some(),
            Some(RegisterCondition::Revision(revision)) => current == Some(revision),
        };
        match call {
            _ if !is_satisfied => OperationOutcome::PreconditionFailed { current },
            RegisterCall::Put { value, ttl, .. } => {
                self.expiry = ttl.map(|ttl| now + ttl);
                self.revision += 2;
                let version = self.state.map_or(1, |(_, version, _)| version + 1);
                self.state = Some((value, version, self.revision));
                OperationOutcome::Stored { version, revision: self.revision }
            }
            _ if self.state.take().is_some() => {
                self.revision += 2;
                OperationOutcome::Deleted
            }
            _ => OperationOutcome::NotFound,
        }
    }
}

/// Changes the outcome of one operation. The resulting history may still be linearizable.
fn mutate(operations: &mut [RegisterOperation], at: prop::sample::Index, mutation: u8) {
    let outcomes: Vec<OperationOutcome> =
        operations.iter().map(|operation| operation.outcome).collect();
    let operation = &mut operations[at.index(outcomes.len())];
    operation.outcome = match (operation.outcome, mutation) {
        (OperationOutcome::Found { value, version, revision }, 0) => {
            OperationOutcome::Found { value, version: version + 1, revision }
        }
        (OperationOutcome::Found { .. }, 1) => OperationOutcome::NotFound,
        (OperationOutcome::Stored { version, revision }, 0) => {
            OperationOutcome::Stored { version, revision: revision + 1 }
        }
        (OperationOutcome::Stored { .. }, 1) => OperationOutcome::NotApplied,
        (OperationOutcome::Stored { .. }, 2) => OperationOutcome::Unknown,
        (OperationOutcome::Deleted, _) => OperationOutcome::NotFound,
        (OperationOutcome::NotFound, 0)
            if matches!(operation.call, RegisterCall::Delete { .. }) =>
        {
            OperationOutcome::Deleted
        }
        (_, _) if operation.call == RegisterCall::Get => *outcomes
            .iter()
            .rev()
            .find(|outcome| matches!(outcome, OperationOutcome::Found { .. }))
            .unwrap_or(&OperationOutcome::NotFound),
        (outcome, _) => outcome,
    };
}

fn config(cases: u32) -> Config {
    Config {
        cases,
        failure_persistence: Some(Box::new(FileFailurePersistence::Off)),
        max_shrink_iters: 2_000,
        ..Config::default()
    }
}

proptest! {
    #![proptest_config(config(300))]

    #[test]
    fn correct_register_history_is_accepted(steps in prop::collection::vec(step(90), 1..200)) {
        let failures = check(&SequentialRegister::run(&steps));
        prop_assert!(failures.is_empty(), "{}", failures[0]);
    }

    #[test]
    fn read_with_wrong_version_or_revision_is_rejected(
        steps in prop::collection::vec(step(40), 1..100), at: prop::sample::Index, revision: bool,
    ) {
        let mut operations = SequentialRegister::run(&steps);
        let acknowledged: Vec<u64> = operations.iter().filter_map(|operation| match (operation.call, operation.outcome) {
            (RegisterCall::Put { value, .. }, OperationOutcome::Stored { .. }) => Some(value),
            _ => None,
        }).collect();
        let is_read = |operation: &&mut RegisterOperation| matches!(operation.outcome, OperationOutcome::Found { value, .. } if acknowledged.contains(&value));
        let mut reads: Vec<&mut RegisterOperation> = operations.iter_mut().filter(is_read).collect();
        prop_assume!(!reads.is_empty());
        let index = at.index(reads.len());
        if let OperationOutcome::Found { version: old_version, revision: old_revision, .. } = &mut reads[index].outcome {
            *(if revision { old_revision } else { old_version }) += 1;
        }
        prop_assert!(!check(&operations).is_empty(), "accepted: {operations:#?}");
    }

    #[test]
    fn read_of_overwritten_value_is_rejected(steps in prop::collection::vec(step(40), 3..100), at: prop::sample::Index) {
        let mut operations = SequentialRegister::run(&steps);
        let puts: Vec<(u64, u64, u64, u64, u64)> = operations.iter().filter_map(|operation| match (operation.call, operation.outcome) {
            (RegisterCall::Put { value, .. }, OperationOutcome::Stored { version, revision }) => {
                Some((value, version, revision, operation.invoked, operation.returned))
            }
            _ => None,
        }).collect();
        // Returns the newest value that had definitely been overwritten before the given time.
        let stale = |invoked: u64| puts.windows(2).filter(move |pair| pair[1].4 < invoked).map(|pair| pair[0]).next_back();
        let mut reads: Vec<&mut RegisterOperation> = operations
            .iter_mut()
            .filter(|operation| operation.call == RegisterCall::Get && operation.response_time().is_some() && stale(operation.invoked).is_some())
            .collect();
        prop_assume!(!reads.is_empty());
        let index = at.index(reads.len());
        let (value, version, revision, _, _) = stale(reads[index].invoked).unwrap();
        reads[index].outcome = OperationOutcome::Found { value, version, revision };
        prop_assert!(!check(&operations).is_empty(), "accepted: {operations:#?}");
    }
}

proptest! {
    #![proptest_config(config(4_000))]

    #[test]
    fn search_agrees_with_brute_force(
        steps in prop::collection::vec(step(60), 1..7),
        mutations in prop::collection::vec((any::<prop::sample::Index>(), 0..3_u8), 0..3),
    ) {
        let mut operations = SequentialRegister::run(&steps);
        for (at, mutation) in mutations {
            mutate(&mut operations, at, mutation);
        }
        let expected = brute_force::is_linearizable(&operations);
        prop_assert_eq!(check(&operations).is_empty(), expected, "{:#?}", operations);
    }
}
