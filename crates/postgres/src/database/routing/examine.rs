//! Checks the routing of a store for `kvstore doctor`, in the same ways as a node does.

use std::sync::Arc;

use futures_util::future::join_all;
use kvstore_storage::OpenError;
use tokio_postgres::Client;

use super::{
    hash::check_hash,
    map::{ShardMap, WorkerAddress, load_map},
    shards::Worker,
};
use crate::database::{
    config::{PostgresConfig, Routing},
    connect::target::EstablishedConnection,
    errors::connect::{SchemaError, open_error},
    schema::routing_marker::check_routing,
    store_clock::{PostgresStoreClock, TimeSource},
};

/// A worker to which a node would send requests.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerRoute {
    pub address: String,
    /// Why this machine cannot use the worker, if it cannot.
    pub problem: Option<String>,
}

pub(crate) async fn examine_routing(
    config: &PostgresConfig,
) -> Result<Vec<WorkerRoute>, OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.target.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);
    let addresses = find_workers(&client, config.routing).await;
    driver_task.abort();

    let clock = Arc::new(PostgresStoreClock::new(TimeSource::Database));
    let checks = addresses.map_err(open_error)?.into_iter().map(async |address| {
        let checked = async { Worker::new(&address, config, &clock)?.check().await };
        WorkerRoute { problem: checked.await.err(), address: address.to_string() }
    });
    Ok(join_all(checks).await)
}

async fn find_workers(
    client: &Client,
    routing: Routing,
) -> Result<Vec<WorkerAddress>, SchemaError> {
    check_routing(client, routing).await?;
    if routing == Routing::Coordinator {
        return Ok(Vec::new());
    }

    check_hash(client, "worker_hash").await?;
    let ShardMap { placements, doubt } = load_map(client).await?;
    if let Some(doubt) = doubt {
        return Err(SchemaError::CannotRoute(doubt.to_string()));
    }

    let mut addresses: Vec<_> = placements.into_iter().map(|placement| placement.worker).collect();
    addresses.sort();
    addresses.dedup();
    Ok(addresses)
}
