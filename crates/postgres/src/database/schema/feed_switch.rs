//! Turns the change feed on or off by creating or dropping its triggers.

use std::time::Duration;

use kvstore_storage::OpenError;
use tokio_postgres::{Client, Error};

use super::{DISABLE_CHANGE_FEED, change::change_schema, distribute::is_distributed};
use crate::database::{
    config::PostgresConfig,
    connect::target::EstablishedConnection,
    errors::connect::{SchemaError, open_error},
    limits::DATABASE_MIGRATION_WAIT_MS_MAX,
    statements::qualifier::SchemaQualifier,
};

/// Connects and turns the feed on or off. The schema must be current.
pub(crate) async fn switch_feed(config: PostgresConfig, is_on: bool) -> Result<(), OpenError> {
    let EstablishedConnection { client, driver, .. } =
        config.connect().await.map_err(open_error)?;
    let driver_task = tokio::spawn(driver);

    let wait = Duration::from_millis(DATABASE_MIGRATION_WAIT_MS_MAX);
    let switched = change_schema(&client, wait, || switch(&client, is_on)).await;

    driver_task.abort();
    switched.map_err(open_error)
}

/// Returns whether the triggers exist.
pub(crate) async fn has_triggers(client: &Client, schema: &SchemaQualifier) -> Result<bool, Error> {
    let sql = schema.qualify(include_str!("../sql/feed_is_on.sql"));
    client.query_typed_one(&sql, &[]).await?.try_get(0)
}

async fn switch(client: &Client, is_on: bool) -> Result<(), SchemaError> {
    let schema = SchemaQualifier::default();
    if has_triggers(client, &schema).await? == is_on {
        return Ok(());
    }

    if is_on && is_distributed(client, &schema).await? {
        return Err(SchemaError::Failed(
            "the change feed needs triggers, which Citus does not allow on a distributed table"
                .into(),
        ));
    }

    // Drop the triggers and empty the log. The log must also be emptied when the feed is turned on,
    // because a node may have logged a few changes before it noticed that the feed was off.
    client.batch_execute(DISABLE_CHANGE_FEED).await?;
    if is_on {
        client.batch_execute(include_str!("../sql/feed_triggers.sql")).await?;
    }

    Ok(())
}
