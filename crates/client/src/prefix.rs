//! Counts or deletes all keys that start with a prefix.

use serde::Deserialize;

use crate::{Client, ClientError, pages::NextPage, response::AcceptedStatus, send::RetrySafety};

#[derive(Deserialize)]
struct WireCount {
    #[serde(alias = "deleted")]
    count: u64,
    has_more: bool,
    next_cursor: Option<String>,
}

/// Counts or deletes the keys with a prefix, one batch at a time.
#[derive(Debug)]
pub struct Prefix {
    client: Client,
    text: String,
    next: NextPage,
}

impl Client {
    /// Returns a handle for the keys that start with `text`. This does not send a request yet.
    #[must_use]
    pub fn prefix(&self, text: &str) -> Prefix {
        Prefix { client: self.clone(), text: text.to_owned(), next: NextPage::First }
    }
}

impl Prefix {
    /// Counts the next batch of keys. Returns `None` after the last batch.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn count_next(&mut self) -> Result<Option<u64>, ClientError> {
        let Some(url) = self.url(&[("count_only", "true".to_owned())]) else { return Ok(None) };
        let response = self
            .client
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.client.http.get(&url))
            .await?;
        self.advance(response.json()?)
    }

    /// Atomically deletes the next batch of keys and returns their number. Returns `None` after the
    /// last batch.
    ///
    /// # Errors
    /// See [`ClientError`]. After an error, you can call this again to delete the remaining keys.
    pub async fn delete_next(&mut self) -> Result<Option<u64>, ClientError> {
        let Some(url) = self.url(&[]) else { return Ok(None) };
        let response = self
            .client
            .send(RetrySafety::NonIdempotent, AcceptedStatus::Success, || {
                self.client.http.delete(&url)
            })
            .await?;
        self.advance(response.json()?)
    }

    /// Returns the URL of the next batch, or `None` after the last batch.
    fn url(&self, extra_parameters: &[(&str, String)]) -> Option<String> {
        let mut query = vec![("prefix", self.text.clone())];
        query.extend(extra_parameters.iter().cloned());
        match &self.next {
            NextPage::First => {}
            NextPage::After(cursor) => query.push(("cursor", cursor.clone())),
            NextPage::End => return None,
        }
        Some(self.client.address.range(&query))
    }

    fn advance(&mut self, response: WireCount) -> Result<Option<u64>, ClientError> {
        self.next = NextPage::from_response(response.has_more, response.next_cursor)?;
        Ok(Some(response.count))
    }
}
