//! The result of each case on one backend, and the table of clauses for the documentation.

use std::fmt;

use super::{CaseError, ConformanceCase};
use crate::clauses::CLAUSES;

/// The result of a case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaseVerdict {
    /// The store provides the guarantee that the case checks.
    Passed,
    /// The store provides a weaker guarantee, as its capabilities declare.
    Weaker(&'static str),
    /// The store violates the guarantee.
    Failed(String),
    /// The backend cannot run the case.
    Skipped(&'static str),
}

impl From<Result<(), CaseError>> for CaseVerdict {
    fn from(result: Result<(), CaseError>) -> Self {
        match result {
            Ok(()) => Self::Passed,
            Err(CaseError::WeakerGuarantee(reason)) => Self::Weaker(reason),
            Err(CaseError::Failed(reason)) => Self::Failed(reason),
            Err(CaseError::Skipped(reason)) => Self::Skipped(reason),
        }
    }
}

/// A case with its verdict.
#[derive(Debug, Clone)]
pub struct CaseResult {
    /// The case's name.
    pub name: &'static str,
    /// The clauses that the case covers.
    pub clauses: &'static [&'static str],
    /// The result of the case.
    pub verdict: CaseVerdict,
}

impl CaseResult {
    pub(super) fn of(case: &ConformanceCase, verdict: CaseVerdict) -> Self {
        Self { name: case.name, clauses: case.clauses, verdict }
    }
}

/// The results of all cases on one backend.
#[derive(Debug, Clone)]
pub struct ConformanceReport {
    /// The backend's name.
    pub backend: String,
    /// One result per case.
    pub results: Vec<CaseResult>,
}

impl ConformanceReport {
    /// Returns the cases that passed with a weaker guarantee, each with a description of that
    /// guarantee.
    #[must_use]
    pub fn weaker(&self) -> Vec<(&'static str, &'static str)> {
        let weaker = |result: &CaseResult| match result.verdict {
            CaseVerdict::Weaker(reason) => Some((result.name, reason)),
            _ => None,
        };
        self.results.iter().filter_map(weaker).collect()
    }

    /// Returns the cases that the backend cannot run, each with the reason.
    pub fn skipped(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.results.iter().filter_map(|result| match result.verdict {
            CaseVerdict::Skipped(reason) => Some((result.name, reason)),
            _ => None,
        })
    }

    /// Returns the numbers of passed, failed and skipped cases. Cases that passed with a weaker
    /// guarantee are not counted.
    #[must_use]
    pub fn counts(&self) -> (usize, usize, usize) {
        let count = |predicate: fn(&CaseVerdict) -> bool| {
            self.results.iter().filter(|result| predicate(&result.verdict)).count()
        };
        (
            count(|verdict| *verdict == CaseVerdict::Passed),
            count(|verdict| matches!(verdict, CaseVerdict::Failed(_))),
            count(|verdict| matches!(verdict, CaseVerdict::Skipped(_))),
        )
    }

    /// Returns one line for each failed case, with its name, its clauses and the failure.
    #[must_use]
    pub fn failures(&self) -> Vec<String> {
        self.results
            .iter()
            .filter_map(|result| match &result.verdict {
                CaseVerdict::Failed(reason) => Some(format!(
                    "{} on {} ({}): {reason}",
                    result.name,
                    self.backend,
                    result.clauses.join(", ")
                )),
                _ => None,
            })
            .collect()
    }

    /// Returns the clauses that no passing case covers.
    #[must_use]
    pub fn unproven(&self) -> Vec<&'static str> {
        let passed = |result: &CaseResult| {
            matches!(result.verdict, CaseVerdict::Passed | CaseVerdict::Weaker(_))
        };
        let proven = |clause: &str| {
            self.results.iter().any(|result| passed(result) && result.clauses.contains(&clause))
        };
        CLAUSES.iter().map(|(number, _)| *number).filter(|number| !proven(number)).collect()
    }
}

impl fmt::Display for ConformanceReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (passed, failed, skipped) = self.counts();
        let weaker = self.weaker();
        write!(f, "conformance of {}: {passed} passed, ", self.backend)?;
        if !weaker.is_empty() {
            write!(f, "{} passed in a weaker form, ", weaker.len())?;
        }
        writeln!(f, "{failed} failed, {skipped} skipped")?;
        for (name, reason) in weaker {
            writeln!(f, "      weaker: {name}: {reason}")?;
        }
        for (number, about) in CLAUSES {
            let citing: Vec<_> = self
                .results
                .iter()
                .filter(|result| result.clauses.contains(number))
                .map(label)
                .collect();
            if !citing.is_empty() {
                writeln!(f, "{number:>4}  {about}: {}", citing.join(", "))?;
            }
        }
        Ok(())
    }
}

fn label(result: &CaseResult) -> String {
    match result.verdict {
        CaseVerdict::Passed => result.name.to_owned(),
        CaseVerdict::Weaker(_) => format!("{} (weaker)", result.name),
        CaseVerdict::Failed(_) => format!("{} FAILED", result.name),
        CaseVerdict::Skipped(_) => format!("{} (skipped)", result.name),
    }
}
