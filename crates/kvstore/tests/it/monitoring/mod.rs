//! Tests what operators observe: logs, metrics, statistics and the slow log.

mod hidden_errors;
pub(crate) mod keys_and_clients;
mod monitor_command;
mod redis_info;
mod status_fields;
mod telemetry;
