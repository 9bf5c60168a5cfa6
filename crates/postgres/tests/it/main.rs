//! The tests against real PostgreSQL and Redis servers, in one binary. They include the conformance
//! suite and failure scenarios for both servers.

mod backends;
mod cache;
mod database;
mod feed;
mod postgres;
mod postgres_availability;
mod postgres_clock;
mod postgres_failures;
mod postgres_growth;
mod postgres_late;
mod postgres_limits;
mod postgres_lock_waits;
mod postgres_migrations;
mod postgres_plans;
mod postgres_races;
mod postgres_requests;
mod postgres_revisions;
mod postgres_sweeper;
mod postgres_tls;
mod postgres_tombstones;
mod postgres_upgrade;
