//! Sends the messages of client-side caching that wait in a connection's outbox.

use std::{io, sync::Arc};

use kvstore_net::DropReason;
use kvstore_service::Caller;

use crate::{
    connection::state::RespConnection,
    limits::BLOCKED_INVALIDATION_WAIT,
    node::tracking::{
        options::INVALIDATION_CHANNEL,
        outbox::TakenMessages,
        queue::{Invalidation, Invalidations},
    },
    protocol::reply::{Reply, RespVersion},
};

/// Takes the place of the names if the client must empty its cache.
const WHOLE_CACHE: Reply = Reply::Null;

impl RespConnection<'_> {
    /// Appends the messages to the output. This must be called between two replies.
    pub(crate) async fn send_invalidations(&mut self) -> io::Result<()> {
        if !self.client.activity.outbox.has_messages() {
            return Ok(());
        }
        let TakenMessages { invalidations, has_broken_redirect } =
            self.client.activity.outbox.take();

        match invalidations {
            Invalidations::None => {}
            Invalidations::WholeCache => self.send_invalidation(WHOLE_CACHE).await?,
            Invalidations::Keys(invalidations, _reservation) => {
                let caller = self.receiving_caller()?;
                for invalidation in invalidations {
                    self.send_invalidation(readable_names(&caller, invalidation)).await?;
                }
            }
        }

        if has_broken_redirect && self.client.version == RespVersion::Resp3 {
            let id = Reply::Integer(self.client.redirect_id());
            let message = Reply::Push(vec![Reply::bulk("tracking-redir-broken"), id]);
            self.socket.send(message, RespVersion::Resp3).await?;
        }
        Ok(())
    }

    /// A blocked client may be first in a queue of clients, so it gets little time to read.
    pub(crate) async fn send_invalidations_while_blocked(&mut self) -> io::Result<()> {
        let sending = async {
            self.send_invalidations().await?;
            self.socket.flush().await
        };

        tokio::time::timeout(BLOCKED_INVALIDATION_WAIT, sending).await.unwrap_or_else(|_| {
            self.socket.report_drop(DropReason::LateInvalidation);
            Err(io::ErrorKind::TimedOut.into())
        })
    }

    /// Fails if the connection's token is no longer valid, which closes the connection.
    fn receiving_caller(&mut self) -> io::Result<Arc<Caller>> {
        self.caller().map_err(|_| {
            self.socket.report_drop(DropReason::TokenRevoked);
            io::ErrorKind::PermissionDenied.into()
        })
    }

    /// As in Redis, a RESP2 connection sends nothing unless it is a subscriber.
    async fn send_invalidation(&mut self, names: Reply) -> io::Result<()> {
        let parts = if self.client.version == RespVersion::Resp3 {
            vec![Reply::bulk("invalidate"), names]
        } else if self.is_resp2_subscriber() {
            vec![Reply::bulk("message"), Reply::bulk(INVALIDATION_CHANNEL), names]
        } else {
            return Ok(());
        };

        self.socket.send(Reply::Push(parts), self.client.version).await
    }
}

/// Returns the names of an invalidation, unless the connection has changed to a token that may not
/// read all of them.
fn readable_names(caller: &Caller, invalidation: Invalidation) -> Reply {
    if !invalidation.keys.iter().all(|named| caller.may_read(&named.key)) {
        return WHOLE_CACHE;
    }
    Reply::Array(invalidation.keys.into_iter().map(|named| Reply::Bulk(named.name)).collect())
}
