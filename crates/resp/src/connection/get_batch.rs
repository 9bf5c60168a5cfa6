//! Reads the keys of several `GET` commands at once, for `fast_gets.rs`. Each value is copied into
//! the socket's output buffer as it is found.

use bytes::Bytes;
use kvstore_service::Session;
use kvstore_types::{CollectionKind, ValueParts};
use smallvec::SmallVec;

use crate::{
    connection::{request::RespRequest, socket::RespSocket, state::RespConnection},
    error::CommandError,
    limits::SEND_BYTES,
    protocol::reply::{RespVersion, write_value},
};

/// The space that the output buffer reserves for each `GET` that has no reply yet.
const TYPICAL_REPLY_BYTES: usize = 128;

/// The position of the key in a `GET` request, which starts with the command name.
const KEY_POSITION: usize = 1;

/// The outcome of one read, which may have covered only the first keys.
#[derive(Default)]
pub(super) struct GetBatch {
    /// The number of keys that the store was asked for.
    pub(super) requested_keys: usize,
    /// The number of replies that are in the output buffer.
    pub(super) buffered_replies: usize,
    /// The number of those replies that are null.
    pub(super) misses: usize,
    /// What has kept the next key from getting a reply, if anything.
    pub(super) obstacle: Option<GetObstacle>,
}

pub(super) enum GetObstacle {
    /// The value is too large for the output buffer.
    LargeValue(Bytes),
    /// The key holds a collection instead of a string.
    Collection,
    Error(CommandError),
}

impl RespConnection<'_> {
    /// Reads at most `keys_max` keys, and stops early if the output buffer is full.
    pub(super) async fn read_get_batch(
        &mut self,
        session: &Session<'_>,
        requests: &[RespRequest<'_>],
        keys_max: usize,
    ) -> GetBatch {
        let mut batch = GetBatch::default();

        // The batch ends before an invalid key, which then starts the next batch and fails it.
        let mut key_texts = SmallVec::<[_; 2]>::with_capacity(requests.len().min(keys_max));
        for request in requests.iter().take(keys_max) {
            match self.client.database.key_text(request.argument(KEY_POSITION)) {
                Ok(key) => key_texts.push(key),
                Err(error) if key_texts.is_empty() => {
                    batch.obstacle = Some(GetObstacle::Error(error));
                    return batch;
                }
                Err(_) => break,
            }
        }
        let keys: SmallVec<[&str; 2]> = key_texts.iter().map(AsRef::as_ref).collect();
        batch.requested_keys = keys.len();

        let version = self.client.version;
        let visit =
            &mut |value: Option<&ValueParts>| batch.buffer_reply(&mut self.socket, value, version);
        let result = session.read_each(&keys, self.client.consistency, visit).await;

        // A collection takes precedence over an error, because the executor reads its key again.
        let has_found_collection = matches!(batch.obstacle, Some(GetObstacle::Collection));
        if let Err(error) = result
            && !has_found_collection
        {
            batch.obstacle = Some(GetObstacle::Error(error.into()));
        }
        batch
    }
}

impl GetBatch {
    /// Buffers the reply for the next key. Returns whether the read may continue.
    #[inline]
    fn buffer_reply(
        &mut self,
        socket: &mut RespSocket,
        value: Option<&ValueParts>,
        version: RespVersion,
    ) -> bool {
        match value {
            Some(value) if CollectionKind::of(value.media_type.as_ref()).is_some() => {
                self.obstacle = Some(GetObstacle::Collection);
                return false;
            }
            Some(value) if value.bytes.len() >= SEND_BYTES => {
                self.obstacle = Some(GetObstacle::LargeValue(value.bytes.clone()));
                return false;
            }
            Some(_) => {}
            None => self.misses += 1,
        }

        let missing_replies = self.requested_keys - self.buffered_replies;
        let output = socket.output_for(missing_replies * TYPICAL_REPLY_BYTES);
        write_value(output, value.map(|value| &value.bytes), version);
        self.buffered_replies += 1;
        output.len() < SEND_BYTES
    }
}
