//! Reads the change feed. Each call continues from the cursor that the previous call returned.

use std::fmt::Display;

use kvstore_types::{Key, Revision};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    Backoff, Client, ClientError, Entry, entry::ResponseEntry,
    limits::CLIENT_CHANGES_WAIT_SECONDS_MAX, response::AcceptedStatus, send::RetrySafety,
};

/// A change to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key was written.
    Put(Entry),
    /// The key was deleted by the batch with this revision.
    Deleted(Key, Revision),
    /// The key's entry with this revision expired and was deleted.
    Expired(Key, Revision),
}

/// A reader of the change feed, which returns changes in commit order.
#[derive(Debug)]
pub struct Changes {
    client: Client,
    prefix: Option<String>,
    keys_only: bool,
    cursor: Option<String>,
    from_beginning: bool,
    waits: bool,
    is_current: bool,
    is_reset: bool,
    backoff: Backoff,
    /// After a failure, the earliest time at which to send the next request.
    paused_until: Option<Instant>,
}

#[derive(Deserialize)]
struct WireChanges {
    changes: Vec<Box<RawValue>>,
    #[serde(default)]
    current: bool,
    #[serde(default)]
    reset: bool,
    next_cursor: String,
}

/// The fields that all changes have.
#[derive(Deserialize)]
struct WireChange {
    r#type: String,
    key: String,
    revision: u64,
}

impl Client {
    /// Returns a reader for changes to keys that start with `prefix`. It starts after `cursor`, or
    /// at the time of its first request if there is no cursor.
    #[must_use]
    pub fn changes(
        &self,
        prefix: Option<String>,
        keys_only: bool,
        cursor: Option<String>,
    ) -> Changes {
        Changes {
            client: self.clone(),
            prefix,
            keys_only,
            cursor,
            from_beginning: false,
            waits: true,
            is_current: false,
            is_reset: false,
            backoff: Backoff::default(),
            paused_until: None,
        }
    }
}

impl Changes {
    /// Makes the reader first return all existing entries as puts. It starts over in the same way
    /// if the changes after its cursor are no longer retained.
    #[must_use]
    pub fn from_beginning(self) -> Self {
        Self { from_beginning: true, ..self }
    }

    /// Makes each call return at once, even if there are no changes.
    #[must_use]
    pub fn without_waiting(self) -> Self {
        Self { waits: false, ..self }
    }

    /// Returns whether a reader created with [`from_beginning`](Self::from_beginning) had caught up
    /// after the last call.
    #[must_use]
    pub const fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns whether the last call started over. If so, discard all previously received entries,
    /// because those that still exist are sent again.
    #[must_use]
    pub const fn is_reset(&self) -> bool {
        self.is_reset
    }

    /// Returns the next changes, or an empty list if none arrive within the long-poll timeout.
    /// After an error, you can call this again without missing or duplicating changes. That call
    /// first backs off, for at least as long as the server requested.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 410 means that the changes after the cursor are no longer
    /// retained.
    pub async fn next(&mut self) -> Result<Vec<Change>, ClientError> {
        if let Some(until) = self.paused_until {
            tokio::time::sleep_until(until).await;
        }

        let url = self.client.address.changes(&self.query());
        let response = self
            .client
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.client.http.get(&url))
            .await;
        self.paused_until = match &response {
            Ok(_) => None,
            Err(error) => Some(Instant::now() + self.backoff.after(error)),
        };

        let page: WireChanges = response?.json()?;
        self.backoff = Backoff::default();
        let changes =
            page.changes.iter().map(|change| Change::parse(change)).collect::<Result<_, _>>()?;

        self.cursor = Some(page.next_cursor);
        self.is_current = page.current;
        self.is_reset = page.reset;
        Ok(changes)
    }

    /// Returns the cursor after the changes returned so far, which you can pass to
    /// [`Client::changes`] to resume. A reader that was created without a cursor has none until its
    /// first call.
    #[must_use]
    pub fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }

    /// Returns the query parameters of the next request.
    fn query(&self) -> Vec<(&'static str, String)> {
        // The server sends nothing while it waits, so the wait must be shorter than the read
        // timeout.
        let wait = (self.client.timeout.as_secs() / 2).clamp(1, CLIENT_CHANGES_WAIT_SECONDS_MAX);

        let mut query = Vec::new();
        if self.waits {
            query.push(("wait", wait.to_string()));
        }
        if let Some(prefix) = &self.prefix {
            query.push(("prefix", prefix.clone()));
        }
        if self.keys_only {
            query.push(("keys_only", "true".to_owned()));
        }
        if self.from_beginning {
            query.push(("initial", "true".to_owned()));
        }
        if let Some(cursor) = &self.cursor {
            query.push(("cursor", cursor.clone()));
        }
        query
    }
}

impl Change {
    fn parse(document: &RawValue) -> Result<Self, ClientError> {
        let WireChange { r#type, key, revision } =
            serde_json::from_str(document.get()).map_err(invalid_change)?;
        let revision = Revision(revision);

        match r#type.as_str() {
            "put" => {
                let ResponseEntry(entry) =
                    serde_json::from_str(document.get()).map_err(invalid_change)?;
                Ok(Self::Put(entry))
            }
            "delete" => Ok(Self::Deleted(Key::new(&key).map_err(invalid_change)?, revision)),
            "expire" => Ok(Self::Expired(Key::new(&key).map_err(invalid_change)?, revision)),
            other => Err(invalid_change(format!("unknown type {other:?}"))),
        }
    }
}

fn invalid_change(reason: impl Display) -> ClientError {
    ClientError::BadAnswer(format!("invalid change: {reason}"))
}
