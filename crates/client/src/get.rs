//! Reads a single key.

use kvstore_types::Key;

use crate::{
    Client, ClientError, Entry, Problem, RawEntry,
    entry::ResponseEntry,
    response::{AcceptedStatus, BufferedResponse},
    send::RetrySafety,
};

impl Client {
    /// Reads a key. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 409 means that the key holds a large collection, which
    /// [`Client::read_elements`] reads.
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
                "the request was for {key:?}, but the response is for {:?}",
                entry.key
            )));
        }

        if entry.large_collection.is_some() {
            return Err(large_collection_error(key));
        }
        Ok(Some(entry))
    }

    /// Reads the raw bytes of a key's value. Returns `None` if the key does not exist.
    ///
    /// # Errors
    /// See [`ClientError`]. Status 409 means that the key holds a large collection, which
    /// [`Client::read_elements`] reads.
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
    let revision = response.revision().ok_or_else(|| invalid_header("ETag"))?;
    let version = response
        .header("kv-version")
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| invalid_header("KV-Version"))?;
    Ok(RawEntry { value: response.body, version, revision })
}

/// Returns the same kind of error as the server does for a raw read.
fn large_collection_error(key: &Key) -> ClientError {
    let problem = Problem {
        kind: "urn:kvstore:problem:wrong-type".into(),
        status: 409,
        detail: format!(
            "The key {key:?} holds a large collection, which has no single value. Read its \
             elements instead."
        ),
        ..Problem::default()
    };
    ClientError::Refused { problem: Box::new(problem) }
}

fn invalid_header(name: &str) -> ClientError {
    ClientError::BadAnswer(format!("the {name} header is missing or invalid"))
}
