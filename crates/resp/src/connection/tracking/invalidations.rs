//! Sends the messages of client-side caching that wait in a connection's outbox.

use std::{io, sync::Arc};

use kvstore_net::DropReason;
use kvstore_service::Caller;

use crate::{
    connection::{client::ConnectedClient, socket::RespSocket, subscriber::Subscriber},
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

/// Appends the messages to the output. This must be called between two replies.
pub(crate) async fn send_invalidations(
    client: &mut ConnectedClient<'_>,
    subscriber: &Subscriber,
    socket: &mut RespSocket,
) -> io::Result<()> {
    if !client.activity.outbox.has_messages() {
        return Ok(());
    }
    let TakenMessages { invalidations, has_broken_redirect } = client.activity.outbox.take();

    let version = client.version;
    match invalidations {
        Invalidations::None => {}
        Invalidations::WholeCache => {
            send_invalidation(subscriber, socket, version, WHOLE_CACHE).await?
        }
        Invalidations::Keys(invalidations, _reservation) => {
            let caller = receiving_caller(client, socket)?;
            for invalidation in invalidations {
                send_invalidation(
                    subscriber,
                    socket,
                    version,
                    readable_names(&caller, invalidation),
                )
                .await?;
            }
        }
    }

    if has_broken_redirect && version == RespVersion::Resp3 {
        let id = Reply::Integer(client.redirect_id());
        let message = Reply::Push(vec![Reply::bulk("tracking-redir-broken"), id]);
        socket.send(message, RespVersion::Resp3).await?;
    }
    Ok(())
}

/// A blocked client may be first in a queue of clients, so it gets little time to read.
pub(crate) async fn send_invalidations_while_blocked(
    client: &mut ConnectedClient<'_>,
    subscriber: &Subscriber,
    socket: &mut RespSocket,
) -> io::Result<()> {
    let sending = async {
        send_invalidations(client, subscriber, socket).await?;
        socket.flush().await
    };

    tokio::time::timeout(BLOCKED_INVALIDATION_WAIT, sending).await.unwrap_or_else(|_| {
        socket.report_drop(DropReason::LateInvalidation);
        Err(io::ErrorKind::TimedOut.into())
    })
}

/// Fails if the connection's token is no longer valid, which closes the connection.
fn receiving_caller(
    client: &mut ConnectedClient<'_>,
    socket: &RespSocket,
) -> io::Result<Arc<Caller>> {
    client.caller().map_err(|_| {
        socket.report_drop(DropReason::TokenRevoked);
        io::ErrorKind::PermissionDenied.into()
    })
}

/// As in Redis, a RESP2 connection sends nothing unless it is a subscriber.
async fn send_invalidation(
    subscriber: &Subscriber,
    socket: &mut RespSocket,
    version: RespVersion,
    names: Reply,
) -> io::Result<()> {
    let parts = if version == RespVersion::Resp3 {
        vec![Reply::bulk("invalidate"), names]
    } else if subscriber.is_in_resp2_mode(version) {
        vec![Reply::bulk("message"), Reply::bulk(INVALIDATION_CHANNEL), names]
    } else {
        return Ok(());
    };

    socket.send(Reply::Push(parts), version).await
}

/// Returns the names of an invalidation, unless the connection has changed to a token that may not
/// read all of them.
fn readable_names(caller: &Caller, invalidation: Invalidation) -> Reply {
    if !invalidation.keys.iter().all(|named| caller.may_read(&named.key)) {
        return WHOLE_CACHE;
    }
    Reply::Array(invalidation.keys.into_iter().map(|named| Reply::Bulk(named.name)).collect())
}
