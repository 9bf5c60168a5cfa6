//! Tests of the change feed that are specific to PostgreSQL. The conformance suite covers the
//! behavior that all stores share.

mod cursors;
mod ordering;
mod plans;
mod reading;
mod setup;
