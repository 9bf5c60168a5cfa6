//! Tells the server that writes copy existing data, instead of coming from an application.

use reqwest::RequestBuilder;

use crate::Client;

/// Where the keys of an import come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportOrigin {
    /// A file in any format but those of Redis.
    File,
    /// A Redis server or a dump of one.
    Redis,
}

impl Client {
    /// Returns a client whose batches publish no messages. Keys from Redis also count as those of a
    /// Redis client, so they do not protect database 0 from a flush.
    #[must_use]
    pub fn for_import(self, origin: ImportOrigin) -> Self {
        Self { import_origin: Some(origin), ..self }
    }

    /// Starts the request for a batch or an append.
    pub(crate) fn post_values(&self, url: &str) -> RequestBuilder {
        let request = self.http.post(url);
        match self.import_origin {
            None => request,
            Some(ImportOrigin::File) => request.header("kv-import", "file"),
            Some(ImportOrigin::Redis) => request.header("kv-import", "redis"),
        }
    }
}
