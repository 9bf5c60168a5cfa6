//! All keys that begin with the same text: how many there are, and deleting them.

use serde::Deserialize;

use crate::{
    Client, ClientError,
    pages::NextPage,
    send::{AcceptedStatus, RetrySafety},
};

#[derive(Deserialize)]
struct WireCount {
    #[serde(alias = "deleted")]
    count: u64,
    has_more: bool,
    next_cursor: Option<String>,
}

/// Keys that begin with the same text, a part of them at a time.
#[derive(Debug)]
pub struct Prefix {
    client: Client,
    text: String,
    next: NextPage,
}

impl Client {
    /// The keys that begin with this text. Nothing is asked for yet.
    #[must_use]
    pub fn prefix(&self, text: &str) -> Prefix {
        Prefix { client: self.clone(), text: text.to_owned(), next: NextPage::First }
    }
}

impl Prefix {
    /// Counts the next keys. `None` at the end.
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

    /// Deletes the next keys, all or none of them, and says how many there were. `None` at the end.
    ///
    /// # Errors
    /// See [`ClientError`]. After one it can be asked for again: what is gone is gone.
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

    fn url(&self, more: &[(&str, String)]) -> Option<String> {
        let mut query = vec![("prefix", self.text.clone())];
        query.extend(more.iter().cloned());
        match &self.next {
            NextPage::First => {}
            NextPage::After(cursor) => query.push(("cursor", cursor.clone())),
            NextPage::End => return None,
        }
        Some(self.client.address.range(&query))
    }

    fn advance(&mut self, response: WireCount) -> Result<Option<u64>, ClientError> {
        self.next = NextPage::after(response.has_more, response.next_cursor)?;
        Ok(Some(response.count))
    }
}
