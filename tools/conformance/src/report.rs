//! `ConformanceReport`: what became of each case on one backend, and the table of clauses that goes
//! into the documentation.

use std::fmt;

use super::{Case, CaseError};
use crate::clauses::CLAUSES;

/// What became of a case.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaseVerdict {
    /// The store keeps what the case checks.
    Passed,
    /// It keeps it in a weaker form: what its capabilities leave of it.
    Weaker(&'static str),
    /// It does not.
    Failed(String),
    /// The backend can't run the case.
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
    /// The clauses that it cites.
    pub clauses: &'static [&'static str],
    /// What became of it.
    pub verdict: CaseVerdict,
}

impl CaseResult {
    pub(super) fn of(case: &Case, verdict: CaseVerdict) -> Self {
        Self { name: case.name, clauses: case.clauses, verdict }
    }
}

/// The verdicts of a backend.
#[derive(Debug, Clone)]
pub struct ConformanceReport {
    /// The backend's name.
    pub backend: String,
    /// One for each case.
    pub results: Vec<CaseResult>,
}

impl ConformanceReport {
    /// Cases that passed in a weaker form, with what that form is.
    #[must_use]
    pub fn weaker(&self) -> Vec<(&'static str, &'static str)> {
        let weaker = |result: &CaseResult| match result.verdict {
            CaseVerdict::Weaker(reason) => Some((result.name, reason)),
            _ => None,
        };
        self.results.iter().filter_map(weaker).collect()
    }

    /// Cases that the backend can't run, with the reason.
    pub fn skipped(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.results.iter().filter_map(|result| match result.verdict {
            CaseVerdict::Skipped(reason) => Some((result.name, reason)),
            _ => None,
        })
    }

    /// Cases that passed, failed and were skipped. Those that passed in a weaker form are in none of these.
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

    /// One line for each case that failed: its name, its clauses and what was found. Empty where all is well.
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

    /// The clauses that no passed case cites.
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
