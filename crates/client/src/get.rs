//! Reading one key.

use kvstore_types::Key;

use crate::{
    Client, ClientError, Entry, RawEntry,
    entry::ResponseEntry,
    send::{AcceptedStatus, BufferedResponse, RetrySafety},
};

impl Client {
    /// Reads a key. `None` where it is absent.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get(&self, key: &Key) -> Result<Option<Entry>, ClientError> {
        let response = self
            .send(RetrySafety::Read, AcceptedStatus::KeyNotFound, || {
                self.http.get(self.address.key(key, &[]))
            })
            .await?;
        if response.status == 404 {
            return Ok(None);
        }
        let ResponseEntry(entry) = response.json()?;
        if entry.key != *key {
            return Err(ClientError::BadAnswer(format!(
                "{key:?} was asked for, and the answer is about {:?}",
                entry.key
            )));
        }
        Ok(Some(entry))
    }

    /// Reads the bytes of a key's value. `None` where the key is absent.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn get_raw(&self, key: &Key) -> Result<Option<RawEntry>, ClientError> {
        let url = self.address.key(key, &[]);
        let response = self
            .send(RetrySafety::Read, AcceptedStatus::KeyNotFound, || {
                self.http.get(&url).header("accept", "application/octet-stream")
            })
            .await?;
        if response.status == 404 {
            return Ok(None);
        }
        raw_entry(response).map(Some)
    }
}

fn raw_entry(response: BufferedResponse) -> Result<RawEntry, ClientError> {
    let missing =
        |name: &str| ClientError::BadAnswer(format!("it has no {name} header that can be read"));
    let revision = response.revision().ok_or_else(|| missing("ETag"))?;
    let version = response
        .header("kv-version")
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| missing("KV-Version"))?;
    Ok(RawEntry { value: response.body, version, revision })
}
