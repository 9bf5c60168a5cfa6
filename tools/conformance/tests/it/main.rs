//! The tests of the suite itself: it cites every clause, and it can fail.

mod clauses;
mod faults;
