//! Following what is written: a position in the history of a store, from which each call reads on.

use kvstore_types::{Key, Revision};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use crate::{
    Backoff, Client, ClientError, Entry,
    entry::ResponseEntry,
    limits::CLIENT_CHANGES_WAIT_SECONDS_MAX,
    send::{AcceptedStatus, RetrySafety},
};

/// What became of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// It was written.
    Put(Entry),
    /// It was deleted, by the batch of this revision.
    Deleted(Key, Revision),
    /// Its entry of this revision had expired, and was removed.
    Expired(Key, Revision),
}

/// The changes of keys, in the order of their commits.
#[derive(Debug)]
pub struct Changes {
    client: Client,
    prefix: Option<String>,
    keys_only: bool,
    cursor: Option<String>,
    from_beginning: bool,
    is_current: bool,
    is_reset: bool,
    backoff: Backoff,
    /// After a failure: no request is sent before.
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

/// What all changes have.
#[derive(Deserialize)]
struct WireChange {
    r#type: String,
    key: String,
    revision: u64,
}

impl Client {
    /// The changes of keys that begin with `prefix`, after a cursor, or from the first call on.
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
            is_current: false,
            is_reset: false,
            backoff: Backoff::default(),
            paused_until: None,
        }
    }
}

impl Changes {
    /// Begins with the entries that are there, as puts, and again where the changes after the cursor are not kept any more.
    #[must_use]
    pub fn from_beginning(self) -> Self {
        Self { from_beginning: true, ..self }
    }

    /// Whether the last call came up to what there was, of a reader from the beginning.
    #[must_use]
    pub const fn is_current(&self) -> bool {
        self.is_current
    }

    /// Whether the last call began anew: entries that were known before it do not count, unless they come again.
    #[must_use]
    pub const fn is_reset(&self) -> bool {
        self.is_reset
    }

    /// The next changes. Waits for them for a while; then there are none. After an error the same can be asked for again, and nothing is
    /// missed or given twice; that call pauses first, for as long as the server asked.
    ///
    /// # Errors
    /// See [`ClientError`]. The status 410 means that the changes after the cursor are not kept any more.
    pub async fn next(&mut self) -> Result<Vec<Change>, ClientError> {
        if let Some(until) = self.paused_until {
            tokio::time::sleep_until(until).await;
        }
        // The server is silent meanwhile.
        let wait = (self.client.timeout.as_secs() / 2).clamp(1, CLIENT_CHANGES_WAIT_SECONDS_MAX);
        let mut query = vec![("wait", wait.to_string())];
        query.extend(self.prefix.clone().map(|prefix| ("prefix", prefix)));
        query.extend(self.keys_only.then(|| ("keys_only", "true".to_owned())));
        query.extend(self.from_beginning.then(|| ("initial", "true".to_owned())));
        query.extend(self.cursor.clone().map(|cursor| ("cursor", cursor)));
        let url = self.client.address.changes(&query);
        let response = self
            .client
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.client.http.get(&url))
            .await;
        self.paused_until =
            response.as_ref().err().map(|error| Instant::now() + self.backoff.after(error));
        let page: WireChanges = response?.json()?;
        self.backoff = Backoff::default();
        let changes =
            page.changes.iter().map(|change| Change::parse(change)).collect::<Result<_, _>>()?;
        (self.cursor, self.is_current, self.is_reset) =
            (Some(page.next_cursor), page.current, page.reset);
        Ok(changes)
    }

    /// The place after all changes that were given, for [`Client::changes`]. There is none before the first call.
    #[must_use]
    pub fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }
}

impl Change {
    fn parse(document: &RawValue) -> Result<Self, ClientError> {
        let bad = |error: String| ClientError::BadAnswer(format!("a change: {error}"));
        let WireChange { r#type, key, revision } =
            serde_json::from_str(document.get()).map_err(|error| bad(error.to_string()))?;
        let key = || Key::new(&key).map_err(|error| bad(error.to_string()));
        match r#type.as_str() {
            "put" => {
                let ResponseEntry(entry) =
                    serde_json::from_str(document.get()).map_err(|error| bad(error.to_string()))?;
                Ok(Self::Put(entry))
            }
            "delete" => Ok(Self::Deleted(key()?, Revision(revision))),
            "expire" => Ok(Self::Expired(key()?, Revision(revision))),
            other => Err(bad(format!("its type is {other:?}"))),
        }
    }
}
