//! Tests of the conformance suite itself: it must cover every clause and must be able to fail.

mod clauses;
mod faults;
