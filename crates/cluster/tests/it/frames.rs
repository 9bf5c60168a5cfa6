//! Lets a test observe or drop individual messages of in-process peer connections.

use std::{io, sync::Arc};

use kvstore_cluster::{BoxStream, PeerConnector};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

pub(crate) const VOTE: u8 = 3;
pub(crate) const TRANSFER_LEADER: u8 = 5;
pub(crate) const WRITE: u8 = 16;

const HANDSHAKE_BYTES: u64 = 14 + 8 + 32 + 32;

/// The kind of a message, and the side of the connection that sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Frame {
    Sent(u8),
    Received(u8),
}

/// Wraps `connect` so that its connections pass only the frames for which `passes` returns `true`.
pub(crate) fn filter_frames(
    connect: &PeerConnector,
    passes: impl Fn(Frame) -> bool + Send + Sync + 'static,
) -> PeerConnector {
    let (connect, passes) = (Arc::clone(connect), Arc::new(passes));
    Arc::new(move |url| {
        let (connected, passes) = (connect(url), Arc::clone(&passes));
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(256 << 10);
            let (from_caller, to_caller) = tokio::io::split(far);
            let (from_callee, to_callee) = tokio::io::split(connected.await?);
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy(from_caller, to_callee, |kind| passes(Frame::Sent(kind))) => {}
                    _ = copy(from_callee, to_caller, |kind| passes(Frame::Received(kind))) => {}
                }
            });
            Ok(Box::new(near) as BoxStream)
        })
    })
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    passes: impl Fn(u8) -> bool,
) -> io::Result<()> {
    tokio::io::copy(&mut (&mut from).take(HANDSHAKE_BYTES), &mut to).await?;
    loop {
        let mut header = [0; 13];
        from.read_exact(&mut header).await?;
        let [a, b, c, d, .., kind] = header;
        let mut body = vec![0; u32::from_le_bytes([a, b, c, d]) as usize];
        from.read_exact(&mut body).await?;
        if passes(kind) {
            to.write_all(&[&header[..], &body].concat()).await?;
        }
    }
}
