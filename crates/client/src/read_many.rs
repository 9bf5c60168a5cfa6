//! Reads multiple keys from one snapshot.

use kvstore_types::Key;
use serde::{Deserialize, Serialize};

use crate::{
    Client, ClientError, Entry, entry::ResponseEntry, response::AcceptedStatus, send::RetrySafety,
};

#[derive(Serialize)]
struct WireKeys<'a> {
    keys: Vec<&'a str>,
}

#[derive(Deserialize)]
struct WireResults {
    results: Vec<Option<ResponseEntry>>,
}

impl Client {
    /// Reads up to 1,000 keys from one snapshot. The results are in the same order as `keys`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn read_many(&self, keys: &[Key]) -> Result<Vec<Option<Entry>>, ClientError> {
        let wire = WireKeys { keys: keys.iter().map(Key::as_str).collect() };
        let url = self.address.read();
        let response = self
            .send(RetrySafety::Read, AcceptedStatus::Success, || self.http.post(&url).json(&wire))
            .await?;

        let WireResults { results } = response.json()?;
        if results.len() != keys.len() {
            return Err(ClientError::BadAnswer(format!(
                "{} keys were requested, but the response has {} results",
                keys.len(),
                results.len()
            )));
        }

        Ok(results.into_iter().map(|entry| Some(entry?.0)).collect())
    }
}
